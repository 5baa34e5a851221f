//! The figures of a whole node, from those of its groups.
//!
//! Counters include the groups that have retired, so that they never decrease.

use squall_client::latency::Counted;
use squall_raft::group::GroupStatus;

use crate::node::routing::{Replica, Replicas};
use crate::node::shared::Shared;

/// The running groups at one moment, the root first.
pub(super) struct Groups<'a>(Vec<(&'a Replica, GroupStatus)>);

impl<'a> Groups<'a> {
    /// Blocks for their Raft loops.
    pub fn read(replicas: &'a Replicas) -> Self {
        let running = replicas.all().filter_map(|own| Some((&**own, own.shared.group.status()?)));
        Self(running.collect())
    }

    /// Returns `None` if the group has stopped.
    pub fn status_of(&self, replica: &Replica) -> Option<&GroupStatus> {
        let found = self.0.iter().find(|(own, _)| own.group_id() == replica.group_id());
        found.map(|(_, status)| status)
    }

    pub fn log_bytes(&self) -> u64 {
        self.0.iter().map(|(_, status)| status.log_disk_bytes).sum()
    }

    pub fn snapshot_bytes(&self) -> u64 {
        self.0.iter().map(|(replica, _)| replica.shared.group.snapshot_disk_bytes()).sum()
    }

    pub fn proposal_bytes(&self) -> u64 {
        self.0.iter().map(|(_, status)| status.proposal_bytes as u64).sum()
    }

    pub fn is_disk_full(&self) -> bool {
        self.0.iter().any(|(_, status)| status.disk_full)
    }

    pub fn is_snapshot_running(&self) -> bool {
        self.0.iter().any(|(_, status)| status.snapshot_running)
    }
}

pub(super) fn sum(replicas: &Replicas, counter: impl Fn(&Shared) -> u64) -> u64 {
    replicas.all().map(|replica| counter(&replica.shared)).sum()
}

/// Whether the node knows a leader of each group that has keys.
pub(super) fn has_leaders(replicas: &Replicas) -> bool {
    replicas.serving().all(|replica| replica.shared.unless_lost(replica.shared.leader()).is_some())
}

/// Whether this run of the node began by discarding a wrong state of any group.
pub(super) fn was_repaired(replicas: &Replicas) -> bool {
    replicas.all().any(|replica| replica.shared.repair.has_discarded)
}

/// Returns the durations of the writes that this node has led: each stage by name, then the total.
pub(super) fn write_latencies(replicas: &Replicas) -> Vec<(&'static str, Counted)> {
    let root = replicas.root().router.leader.latencies.iter();
    let mut sums = Vec::from_iter(root.map(|(name, histogram)| (name, histogram.counted())));
    for replica in replicas.all().filter(|replica| !replica.group_id().is_root()) {
        for ((_, sum), (_, histogram)) in
            sums.iter_mut().zip(replica.router.leader.latencies.iter())
        {
            *sum = sum.plus(&histogram.counted());
        }
    }
    sums
}

/// Counts the writes that this node has led in one group.
pub(super) fn writes_of(replica: &Replica) -> u64 {
    let total = replica.router.leader.latencies.iter().last();
    total.map_or(0, |(_, histogram)| histogram.counted().count())
}
