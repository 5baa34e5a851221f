//! The figures of a whole node, from the figures of its groups.
//!
//! Counters include the groups that have retired or moved away, so that they never decrease.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use squall_client::latency::Counted;
use squall_raft::group::GroupStatus;

use crate::node::request::{Replica, Router};
use crate::node::routing::Replicas;

/// The running groups at one moment, the root first.
pub(super) struct Groups(Vec<(Arc<Replica>, GroupStatus)>);

impl Groups {
    /// Blocks for their Raft loops.
    pub fn read(replicas: &Replicas) -> Self {
        let running =
            replicas.all().filter_map(|own| own.shared.group.status().map(|status| (own, status)));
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

pub(super) fn sum(replicas: &Replicas, counter: impl Fn(&Router) -> u64) -> u64 {
    replicas.routers().map(counter).sum()
}

pub(super) fn scrubs(router: &Router) -> u64 {
    let present = router.replica().map_or(0, |own| own.shared.group.scrubs());
    router.gauges().past_scrubs.load(Relaxed) + present
}

pub(super) fn damaged_files(router: &Router) -> u64 {
    let present = router.replica().map_or(0, |own| own.shared.group.damaged_files());
    router.gauges().past_damaged_files.load(Relaxed) + present
}

/// Whether the node knows a leader of each group that has keys.
pub(super) fn has_leaders(replicas: &Replicas) -> bool {
    replicas.serving().all(Router::has_leader)
}

/// Whether this run of the node began by discarding a wrong state of any group.
pub(super) fn was_repaired(replicas: &Replicas) -> bool {
    replicas.all().any(|replica| replica.shared.repair.has_discarded)
}

/// Returns the durations of the writes that this node has led: each stage by name, then the total.
pub(super) fn write_latencies(replicas: &Replicas) -> Vec<(&'static str, Counted)> {
    let root = replicas.root_router().gauges().latencies.iter();
    let mut sums = Vec::from_iter(root.map(|(name, histogram)| (name, histogram.counted())));
    for router in replicas.routers().filter(|router| !router.group_id().is_root()) {
        for ((_, sum), (_, histogram)) in sums.iter_mut().zip(router.gauges().latencies.iter()) {
            *sum = sum.plus(&histogram.counted());
        }
    }
    sums
}

/// Counts the writes that this node has led in one group.
pub(super) fn writes_of(router: &Router) -> u64 {
    let total = router.gauges().latencies.iter().last();
    total.map_or(0, |(_, histogram)| histogram.counted().count())
}
