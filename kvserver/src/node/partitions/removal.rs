//! The task that takes a node out of its partitions once the root has removed it. The node may have
//! missed that removal.

use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, Survey};
use squall_raft::RaftError;

use super::Partitions;
use crate::node::parallel::in_parallel;

/// How often a learner of the root without a leader checks that it is still a member.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const TRANSFER_INTERVAL: Duration = Duration::from_millis(250);

/// Runs until all groups have stopped.
pub(super) fn run(partitions: &Partitions) {
    let (table, changes) = (&partitions.table, &partitions.node.changes);
    let mut checked_at = Instant::now();
    loop {
        let seen = changes.version();
        if !table.root().shared.is_running() {
            break;
        }
        if checked_at.elapsed() >= CHECK_INTERVAL {
            if has_missed_removal(partitions) {
                partitions.fail(Arc::new(RaftError::Evicted));
            }
            checked_at = Instant::now();
        }
        changes.wait_for(seen, CHECK_INTERVAL.saturating_sub(checked_at.elapsed()));
    }
    // Only a node with a root can tell the partitions of this node's removal.
    while table.replicas().any(|replica| replica.shared.is_running()) {
        in_parallel(partitions.led_partitions(), &|| true, |replica, _| {
            replica.shared.group.transfer_leadership(None)
        });
        std::thread::sleep(TRANSFER_INTERVAL);
    }
}

/// Whether the root has removed this node while that was away. A voter learns it when it
/// campaigns, but a learner sends nothing by itself.
fn has_missed_removal(partitions: &Partitions) -> bool {
    let root = &partitions.table.root().shared;
    let is_stranded = root.leader_loss().is_some() && root.gauges.layout().exists();
    let Some(own) = is_stranded.then(|| root.group.status()).flatten().map(|it| it.raft) else {
        return false;
    };
    if !own.membership.contains(root.id) || own.membership_index > own.applied {
        return false;
    }
    let reports = partitions.reports();
    // A leader that has applied as much knows that this node was added.
    Survey::of(reports.values()).leader(GroupId::ROOT).is_some_and(|leader| {
        leader.applied > own.applied
            && !leader.is_changing_members
            && !leader.voters.contains(&root.id)
            && !leader.learners.contains(&root.id)
    })
}
