//! The figures of a whole node, from the figures of its groups.
//!
//! Counters include the groups that have retired or moved away, so that they never decrease.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use squall_client::latency::Counted;
use squall_raft::group::GroupStatus;

use crate::node::request::{GroupHandle, Replica};
use crate::node::routing::RoutingTable;

/// The running groups at one moment, the root first.
pub(super) struct Groups(Vec<(Arc<Replica>, GroupStatus)>);

impl Groups {
    /// Blocks for their Raft loops.
    pub fn read(table: &RoutingTable) -> Self {
        let running = table
            .replicas()
            .filter_map(|own| own.shared.group.status().map(|status| (own, status)));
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

pub(super) fn sum(table: &RoutingTable, counter: impl Fn(&GroupHandle) -> u64) -> u64 {
    table.handles().map(counter).sum()
}

pub(super) fn log_syncs(handle: &GroupHandle) -> u64 {
    let present = handle.replica().map_or(0, |own| own.shared.group.log_syncs());
    handle.gauges().past_log_syncs.load(Relaxed) + present
}

pub(super) fn scrubs(handle: &GroupHandle) -> u64 {
    let present = handle.replica().map_or(0, |own| own.shared.group.scrubs());
    handle.gauges().past_scrubs.load(Relaxed) + present
}

pub(super) fn damaged_files(handle: &GroupHandle) -> u64 {
    let present = handle.replica().map_or(0, |own| own.shared.group.damaged_files());
    handle.gauges().past_damaged_files.load(Relaxed) + present
}

/// Whether the node knows a leader of each group that has keys.
pub(super) fn has_leaders(table: &RoutingTable) -> bool {
    table.serving().all(GroupHandle::has_leader)
}

/// Whether this run of the node began by discarding a wrong state of any group.
pub(super) fn was_repaired(table: &RoutingTable) -> bool {
    table.replicas().any(|replica| replica.shared.repair.has_discarded)
}

/// Returns the durations of the writes that this node has led: each stage by name, then the total.
pub(super) fn write_latencies(table: &RoutingTable) -> Vec<(&'static str, Counted)> {
    let root = table.root_handle().gauges().latencies.iter();
    let mut sums = Vec::from_iter(root.map(|(name, histogram)| (name, histogram.counted())));
    for handle in table.handles().filter(|handle| !handle.group_id().is_root()) {
        for ((_, sum), (_, histogram)) in sums.iter_mut().zip(handle.gauges().latencies.iter()) {
            *sum = sum.plus(&histogram.counted());
        }
    }
    sums
}

/// Counts the writes that this node has led in one group.
pub(super) fn writes_of(handle: &GroupHandle) -> u64 {
    let total = handle.gauges().latencies.iter().last();
    total.map_or(0, |(_, histogram)| histogram.counted().count())
}
