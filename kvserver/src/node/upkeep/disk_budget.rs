//! The task that keeps space on the disk for the next snapshots.
//!
//! Logs and spills grow until a snapshot frees them, and that snapshot needs space first. On a
//! short disk the group with the most to free takes one early. Writes then cost more: at worst as
//! much as if logs and changed values had to fit in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use squall_api::partitions::GroupId;
use squall_raft::group::{DiskPressure, DiskUse};

use crate::node::context::SNAPSHOT_WRITERS_MAX;
use crate::node::request::Replica;
use crate::node::routing::RoutingTable;

/// A round follows before writes at this rate could fill the room, within these bounds.
const FAST_BYTES_PER_SECOND: f64 = (2_u64 << 30) as f64;
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Stays free for the writes of one round, and for the unused parts of segments.
const MARGIN_BYTES: u64 = 32 << 20;
/// The files that a snapshot has replaced are gone after a second, and one more for this much.
const FREED_BYTES_PER_SECOND: u64 = 2 << 30;

/// What a node knows in one round.
struct Situation {
    groups: Vec<DiskUse>,
    /// The limit on unsaved values, if the node has one. They count as growth.
    unsaved_bytes_max: Option<u64>,
}

impl Situation {
    fn growth_bytes(&self) -> u64 {
        self.groups.iter().map(|group| group.growth_bytes).sum()
    }

    /// Returns the growth of all groups at which the largest snapshots would just fit.
    fn room_bytes(&self, free_bytes: u64) -> u64 {
        let mut next = Vec::from_iter(self.groups.iter().map(next_snapshot_bytes));
        next.sort_unstable();
        let needed: u64 = next.iter().rev().take(SNAPSHOT_WRITERS_MAX).sum();
        let drafts: u64 = self.groups.iter().filter_map(|group| group.draft_bytes).sum();
        free_bytes
            .saturating_add(drafts + self.growth_bytes())
            .saturating_sub(needed + MARGIN_BYTES)
    }

    /// Returns the growth that is allowed on any disk.
    fn room_bytes_min(&self) -> u64 {
        let floors = || self.groups.iter().map(|group| group.floor_bytes).sum::<u64>();
        self.unsaved_bytes_max.unwrap_or_else(|| floors() / 2 * 3)
    }

    /// Returns the growth at which snapshots begin. The rest is for the writes meanwhile.
    fn early_bytes(&self, room_bytes: u64) -> u64 {
        (room_bytes / 3 * 2).max(self.unsaved_bytes_max.unwrap_or(0) / 2)
    }

    /// Returns the index of the group that should begin a snapshot.
    fn early_snapshot(&self, room_bytes: u64) -> Option<usize> {
        let waiting = || self.groups.iter().enumerate().filter(|(_, it)| it.draft_bytes.is_none());
        let is_due = self.groups.len() - waiting().count() < SNAPSHOT_WRITERS_MAX
            && waiting().map(|(_, it)| it.growth_bytes).sum::<u64>() > self.early_bytes(room_bytes);
        let (index, fullest) =
            waiting().max_by_key(|(_, it)| it.growth_bytes).filter(|_| is_due)?;
        let has_paid =
            self.unsaved_bytes_max.is_some() || fullest.growth_bytes >= fullest.floor_bytes;
        has_paid.then_some(index)
    }

    /// `expected_bytes` is the room once the replaced files are gone.
    fn pressure(&self, room_bytes: u64, expected_bytes: u64) -> DiskPressure {
        let is_writing = self.groups.iter().any(|group| group.draft_bytes.is_some());
        let (growth_bytes, bytes_min) = (self.growth_bytes(), self.room_bytes_min());
        if is_writing && growth_bytes > room_bytes.max(bytes_min / 3 * 4) {
            DiskPressure::Exhausted
        } else if expected_bytes < bytes_min {
            DiskPressure::Short
        } else if growth_bytes > self.early_bytes(expected_bytes) {
            DiskPressure::Urgent
        } else {
            DiskPressure::None
        }
    }
}

/// Small keys take far less in a snapshot than in memory, which the last snapshot shows.
fn next_snapshot_bytes(group: &DiskUse) -> u64 {
    group.state_bytes.min(group.snapshot_bytes + group.growth_bytes)
}

#[derive(Default)]
struct DiskBudget {
    /// As of the last round.
    groups: BTreeMap<GroupId, (DiskUse, DiskPressure)>,
    /// The free space and that of the groups' files. Only other users of the disk change it.
    space_bytes: u64,
    /// The space that the latest snapshot is about to free, and until when that may take.
    freeing: Option<(u64, Instant)>,
}

/// Runs until the root has stopped.
pub(crate) fn budget_disk(table: &RoutingTable, disk_free_bytes: &dyn Fn() -> Option<u64>) {
    let mut budget = DiskBudget::default();
    while table.root().shared.is_running() {
        // A file system that does not report its space sets no limit.
        let left_bytes = budget.run_round(table, disk_free_bytes().unwrap_or(u64::MAX));
        let time_to_fill = Duration::from_secs_f64(left_bytes as f64 / FAST_BYTES_PER_SECOND);
        std::thread::sleep(time_to_fill.clamp(INTERVAL_MIN, INTERVAL_MAX));
    }
}

impl DiskBudget {
    /// Returns the growth that is left before the first early snapshot.
    fn run_round(&mut self, table: &RoutingTable, free_bytes: u64) -> u64 {
        let replicas =
            Vec::from_iter(table.replicas().filter(|one| !one.shared.group.is_stopping()));
        let tier = table.node.tier.get().filter(|tier| tier.limit().is_some());
        let disk_use = |one: &Arc<Replica>| {
            // A parent has passed its keys on, and takes no snapshot while the children need its
            // log.
            let mut own = if one.shared.has_children() {
                DiskUse::default()
            } else {
                one.shared.group.disk_use()
            };
            own.growth_bytes +=
                tier.map_or(0, |_| one.shared.gauges.tier.lock().unsaved.paced_bytes);
            own
        };
        let now = Situation {
            groups: replicas.iter().map(disk_use).collect(),
            unsaved_bytes_max: tier.map(|tier| tier.budget().room().bytes_max),
        };
        let free_bytes =
            free_bytes.saturating_sub(tier.map_or(0, |tier| tier.unsaved.get().paced_bytes));
        replicas
            .iter()
            .zip(&now.groups)
            .for_each(|(one, own)| self.note_freeing(one.group_id(), own));
        let room_bytes = now.room_bytes(free_bytes);
        let expected_bytes = now.room_bytes(self.soon_free_bytes(&now, free_bytes));

        if let Some(index) = now.early_snapshot(expected_bytes) {
            replicas[index].shared.group.schedule_snapshot();
        }
        if let Some(tier) = table.node.tier.get() {
            tier.growth_bytes_max.store(expected_bytes.max(now.room_bytes_min()), Relaxed);
        }
        let pressure = now.pressure(room_bytes, expected_bytes);
        let earlier = std::mem::take(&mut self.groups);
        for (one, own) in replicas.iter().zip(&now.groups) {
            // On a full disk only deletions pass, and they may be what lets a snapshot fit.
            let must_accept = own.growth_bytes == 0 || one.shared.disks.is_own_short();
            let pressure = if must_accept { pressure.min(DiskPressure::Short) } else { pressure };
            let before = earlier.get(&one.group_id()).map(|(_, pressure)| *pressure);
            if pressure.max(before.unwrap_or_default()) != DiskPressure::None {
                one.shared.group.set_disk_pressure(pressure);
            }
            self.groups.insert(one.group_id(), (*own, pressure));
        }
        now.early_bytes(room_bytes).saturating_sub(now.growth_bytes())
    }

    /// Adds the space of replaced files that still exist: what is missing since the last round.
    fn soon_free_bytes(&mut self, now: &Situation, free_bytes: u64) -> u64 {
        let of_files =
            |it: &DiskUse| it.snapshot_bytes + it.growth_bytes + it.draft_bytes.unwrap_or(0);
        let space_bytes = free_bytes.saturating_add(now.groups.iter().map(of_files).sum());
        self.freeing.take_if(|(_, until)| *until < Instant::now());
        let freeing_bytes = self.freeing.map_or(0, |(bytes, _)| bytes);
        let missing_bytes = self.space_bytes.saturating_sub(space_bytes).min(freeing_bytes);
        self.space_bytes = space_bytes + missing_bytes;
        free_bytes + missing_bytes
    }

    fn note_freeing(&mut self, group: GroupId, own: &DiskUse) {
        let Some((before, _)) = self.groups.get(&group) else { return };
        if before.snapshots != own.snapshots {
            let bytes = before.snapshot_bytes + before.growth_bytes;
            let time = Duration::from_secs(1 + bytes / FREED_BYTES_PER_SECOND);
            self.freeing = Some((bytes, Instant::now() + time));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Groups of 1,000 MiB that have grown by so much.
    fn node(growth_mib: &[u64]) -> Situation {
        let group = |mib: &u64| DiskUse {
            state_bytes: 1000 * MIB,
            snapshot_bytes: 1000 * MIB,
            growth_bytes: mib * MIB,
            floor_bytes: 64 * MIB,
            ..DiskUse::default()
        };
        Situation { groups: growth_mib.iter().map(group).collect(), unsaved_bytes_max: None }
    }

    #[test]
    fn fullest_group_takes_a_snapshot_while_two_still_fit() {
        let node = node(&[100, 400, 100]);
        let chosen = |free_mib| node.early_snapshot(node.room_bytes(free_mib * MIB));
        assert_eq!([2400, 2300, 0].map(chosen), [None, Some(1), Some(1)]);
    }

    #[test]
    fn replaced_files_count_as_free_but_larger_data_does_not() {
        let (mut budget, mut node) = (DiskBudget::default(), node(&[0]));
        assert_eq!(budget.soon_free_bytes(&node, 3000 * MIB), 3000 * MIB);
        node.groups[0].snapshot_bytes += 500 * MIB;
        budget.freeing = Some((1000 * MIB, Instant::now() + Duration::from_secs(600)));
        for free_mib in [1500, 2500] {
            assert_eq!(budget.soon_free_bytes(&node, free_mib * MIB), 2500 * MIB);
        }
    }

    #[test]
    fn shortest_disk_leaves_the_floor_or_the_limit_on_memory() {
        assert_eq!([63, 64].map(|mib| node(&[mib]).early_snapshot(0)), [None, Some(0)]);
        let tiered = |mib| Situation { unsaved_bytes_max: Some(24 * MIB), ..node(&[mib]) };
        assert_eq!([12, 13].map(|mib| tiered(mib).early_snapshot(0)), [None, Some(0)]);
    }

    #[test]
    fn writes_wait_only_for_a_snapshot_in_progress_that_needs_the_rest() {
        let mut node = node(&[600]);
        let pressure = |node: &Situation, free_mib| {
            let room_bytes = node.room_bytes(free_mib * MIB);
            node.pressure(room_bytes, room_bytes)
        };
        assert_eq!(pressure(&node, 0), DiskPressure::Short);
        node.groups[0].draft_bytes = Some(700 * MIB);
        let expected = [DiskPressure::None, DiskPressure::Urgent, DiskPressure::Exhausted];
        assert_eq!([700, 400, 300].map(|free_mib| pressure(&node, free_mib)), expected);
    }
}
