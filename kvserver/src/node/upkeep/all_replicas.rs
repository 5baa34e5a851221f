//! The task that tidies up across all replicas of a node, also those that have retired and so have
//! no task of their own.

use std::time::Duration;

use squall_api::features;
use squall_api::partitions::{AssignmentState, Layout};
use squall_client::config::Settings;
use squall_raft::core::types::NodeId;

use crate::node::request::GroupHandle;
use crate::node::routing::RoutingTable;

const INTERVAL: Duration = Duration::from_millis(250);
/// How long watchers that are behind a split can read the parent's changes.
const PARENT_FEED_LIFETIME: Duration = Duration::from_secs(60);

/// Runs until the root has stopped.
pub(crate) fn tend_replicas(table: &RoutingTable, settings: &Settings) {
    let (root, changes) = (&table.root().shared, &table.node.changes);
    loop {
        let seen = changes.version();
        if !root.is_running() {
            return;
        }
        if !table.routes().is_split() {
            changes.wait(seen);
            continue;
        }
        // The start has opened all logs before it runs this task.
        if table.node.level() >= features::JOURNAL {
            table.node.journal.enable();
            table.node.journal.close_if_idle();
        }
        for replica in table.replicas() {
            let shared = &replica.shared;
            shared.last_entries.expire();
            if shared.has_children() {
                shared.change_feed.drop_if_closed_for(PARENT_FEED_LIFETIME);
                shared.backlog.expire();
            } else if !replica.group_id().is_root() && shared.serves_keys() {
                shared.publish_progress();
            }
        }
        if settings.memory_bytes_max > 0 {
            find_colocated(table, &root.gauges.layout());
        }
        changes.wait_for(seen, INTERVAL);
    }
}

/// Tells each group which other groups share `memory_bytes_max` with it: the groups on its fullest
/// node. The root gets this node's groups, for the node's own reports.
fn find_colocated(table: &RoutingTable, layout: &Layout) {
    if layout.groups.is_empty() {
        return;
    }
    let nodes_of = |handle: &GroupHandle| {
        let all =
            layout.assignments(handle.group_id(), handle.partition.parent).unwrap_or_default();
        // A copy that has begun must not make the partitions of its target full.
        let present = all.iter().filter(|it| it.state != AssignmentState::Joining);
        Vec::from_iter(present.map(|assignment| assignment.node))
    };
    let all = Vec::from_iter(table.serving().map(|handle| (handle, nodes_of(handle))));
    let bytes_at = |node: &NodeId| -> u64 {
        let held = all.iter().filter(|(_, nodes)| nodes.contains(node));
        held.map(|(handle, _)| handle.gauges().current().store_bytes()).sum()
    };
    let set_node = |handle: &GroupHandle, node: NodeId| {
        let elsewhere = all.iter().filter(|(_, nodes)| !nodes.is_empty() && !nodes.contains(&node));
        handle.gauges().set_not_colocated(elsewhere.map(|(other, _)| other.group_id()));
    };
    for (handle, nodes) in all.iter().filter(|(handle, _)| handle.remote().is_none()) {
        if let Some(fullest) = nodes.iter().copied().max_by_key(bytes_at) {
            set_node(handle, fullest);
        }
    }
    set_node(table.root_handle(), table.node.id);
}
