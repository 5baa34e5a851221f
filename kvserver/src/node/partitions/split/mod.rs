//! The task by which the root's leader advances a split. `step.rs` decides each step, and `plan.rs`
//! records a new split. Each node does its own part in `lifecycle/`.

mod plan;
mod step;

use std::time::{Duration, Instant};

use squall_api::features;
use squall_api::partitions::{PartitionMap, Split, Stage};
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::Seal;
use squall_raft::core::Status;
use squall_resp::Frame;

use self::step::{Action, Observed};
use super::Partitions;
use crate::node::request::Request;

/// How often the leader requests the nodes' reports during a split.
const RETRY_PAUSE: Duration = Duration::from_millis(25);
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(250);
/// After this long in one stage, a majority no longer waits for the other members that respond.
const LAGGARD_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs until the root has stopped.
pub(super) fn run(partitions: &Partitions) {
    let (root, changes) = (&partitions.table.root().shared, &partitions.node.changes);
    // The map, and since when this node has known it.
    let mut known = (root.gauges.placement().map, Instant::now());
    loop {
        let seen = changes.version();
        if !root.is_running() {
            return;
        }
        let map = root.gauges.placement().map;
        if map != known.0 {
            known = (map.clone(), Instant::now());
        }
        let result = match map.current().filter(|_| root.is_leader()) {
            Some(split) => take_step(partitions, &map, split, known.1),
            None if root.is_leader() && starts_split(partitions, &map) => {
                plan_first_split(partitions, &map)
            }
            None => {
                changes.wait(seen);
                continue;
            }
        };
        if let Err(failure) = result {
            log::debug!("the split cannot continue now; retrying: {failure}");
        }
        changes.wait_for(seen, RETRY_PAUSE);
    }
}

/// Whether the cluster is new, and its configuration has partitions.
pub(super) fn starts_split(partitions: &Partitions, map: &PartitionMap) -> bool {
    let gauges = &partitions.table.root().shared.gauges;
    partitions.settings().partitions > 1 && map.splits.is_empty() && gauges.revision() == 0
}

fn plan_first_split(partitions: &Partitions, map: &PartitionMap) -> Result<(), ExecuteFailure> {
    let root = partitions.table.root();
    // A leader that replays its log has no keys yet, either.
    let is_current = root.follower.wait_until_current(Instant::now() + CATCH_UP_TIMEOUT).is_ok();
    if !is_current || !starts_split(partitions, map) {
        return Ok(());
    }
    // All requests wait for this split, so a member that is down must not hold it up.
    partitions.node.levels.require(features::PARTITIONS);
    if partitions.node.level() >= features::PARTITIONS
        && let Ok(planned) = map.plan(0, partitions.settings().partitions as usize)
    {
        partitions.remap(map, &planned)?;
    }
    Ok(())
}

/// `split` has been in its stage `since` then.
fn take_step(
    partitions: &Partitions,
    map: &PartitionMap,
    split: &Split,
    since: Instant,
) -> Result<(), ExecuteFailure> {
    let (table, parent) = (&partitions.table, split.parent);
    let root = &table.root().shared;
    let Some(raft) = root.group.status().map(|status| status.raft) else { return Ok(()) };
    let seen = Observed {
        map,
        layout: &root.gauges.layout(),
        root_members: &raft.membership,
        is_root_settled: !raft.membership.is_joint() && raft.membership_index <= raft.committed,
        standbys: partitions.node.sites.standbys_among(&raft.membership),
        reports: partitions.reports(),
        waits_for_all: since.elapsed() < LAGGARD_TIMEOUT,
    };
    let advances = match step::next(split, &seen) {
        Some(Action::Advance) => true,
        // The parent's reply spares a round of reports.
        Some(Action::Seal(seal)) if table.handle(parent).is_some() => {
            propose_seal(partitions, &seal, &raft)?
        }
        Some(Action::Seal(_)) | None => false,
    };
    if advances && partitions.remap(map, &map.advanced())? {
        let result = match split.stage {
            Stage::Planned => "has passed its keys to the new partitions",
            Stage::Sealed | Stage::Retired => "is no longer needed",
        };
        log::info!("split in progress: group {parent} {result}");
    }
    Ok(())
}

/// Returns whether the parent has applied `seal`, which was made for the root status `seen`.
///
/// The reports may have taken seconds since. Children that begin with a member which was removed
/// meanwhile may never have a quorum.
fn propose_seal(
    partitions: &Partitions,
    seal: &Seal,
    seen: &Status,
) -> Result<bool, ExecuteFailure> {
    let (table, root) = (&partitions.table, &partitions.table.root().shared);
    let Some(_changing) = root.members.changing.try_lock() else { return Ok(false) };
    let has_same_members =
        root.group.status().is_some_and(|now| now.raft.membership == seen.membership);
    // Another leader may change the members at any time.
    if !has_same_members || !root.is_leader() {
        return Ok(false);
    }
    let request = Request::write(seal.to_call());
    Ok(table.send_to_group(seal.split.parent, request, &|| root.is_leader())?.replies
        == [Frame::OK])
}
