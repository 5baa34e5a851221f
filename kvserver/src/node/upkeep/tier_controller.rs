//! The task that keeps all replicas of a node within its `hot_bytes_max`; see `replica/tier/`.
//!
//! Each round divides the room for warm values, wakes the appliers that must spill, and sets
//! the pace of writes. It has a snapshot replace a damaged file. If the peers cannot supply the
//! lost values, the task transfers the replica's leadership, and in the end restarts the node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use squall_api::partitions::GroupId;
use squall_hook::spawn_named;
use squall_raft::RaftError;
use squall_raft::bugs::{Bug, planted};
use squall_raft::group::DiskUse;

use crate::node::replica::{Room, Tier, TierState};
use crate::node::request::Replica;
use crate::node::routing::RoutingTable;

const INTERVAL: Duration = Duration::from_millis(10);
/// The task checks this often whether the node has stopped.
const ROUNDS_PER_CHECK: usize = 25;
/// A lower limit holds at the latest when the unsaved bytes have not fallen for this long.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(2);
/// The sizes of logs and spills at which writes are slowed, and at which they stop.
const GROWTH_SLOW: Growth = Growth { percent_of_all: 105, percent_of_largest: 25 };
const GROWTH_MAX: Growth = Growth { percent_of_all: 115, percent_of_largest: 40 };

/// A snapshot also fails for a damaged value that the peers have overwritten since its view. The
/// next one no longer needs that value.
const UNREADABLE_SNAPSHOTS_MAX: u32 = 3;
/// A transfer of leadership holds the group's writes, so one that fails is repeated only slowly.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(3);

/// A replica in one round.
struct Observed {
    replica: Arc<Replica>,
    state: TierState,
    unapplied_bytes: u64,
    disk: DiskUse,
}

impl Observed {
    fn of(replica: Arc<Replica>) -> Self {
        let (state, group) = (*replica.shared.gauges.tier.lock(), &replica.shared.group);
        Self { state, unapplied_bytes: group.unapplied_bytes(), disk: group.disk_use(), replica }
    }

    fn paced_bytes(&self) -> u64 {
        self.state.unsaved.paced_bytes + self.unapplied_bytes
    }
}

struct TierController<'a> {
    table: &'a RoutingTable,
    stop_node: &'a dyn Fn(RaftError),
    tier: &'a Tier,
    last_round: Instant,
    transferred_at: BTreeMap<GroupId, Instant>,
    /// While the limit shrinks: the fewest unsaved bytes so far, and when that was.
    lowest: Option<(u64, Instant)>,
}

/// Runs until the root has stopped.
pub(crate) fn control_tier(
    table: &RoutingTable,
    disk_free_bytes: &dyn Fn() -> Option<u64>,
    stop_node: &dyn Fn(RaftError),
) {
    let root = &table.root().shared;
    let Some(tier) = table.node.tier.get() else { return };
    let mut controller = TierController {
        table,
        stop_node,
        tier,
        last_round: Instant::now(),
        transferred_at: BTreeMap::new(),
        lowest: None,
    };
    while root.is_running() {
        for _ in 0..ROUNDS_PER_CHECK {
            controller.run_round();
            std::thread::sleep(INTERVAL);
        }
        tier.close_superseded_files(disk_free_bytes);
    }
}

impl TierController<'_> {
    fn run_round(&mut self) {
        // A parent that has retired keeps its last figures.
        let running = self.table.replicas().filter(|one| !one.shared.group.is_stopping());
        let all = Vec::from_iter(running.map(Observed::of));
        let unsaved_bytes =
            all.iter().map(|one| one.state.unsaved.spillable_bytes + one.unapplied_bytes).sum();
        self.tier.paced_bytes.store(all.iter().map(Observed::paced_bytes).sum(), Relaxed);
        let warm_bytes = Vec::from_iter(all.iter().map(|one| one.state.sizes.warm_bytes));
        let gauges = &self.tier.gauges;
        gauges.unsaved_bytes.store(unsaved_bytes, Relaxed);
        gauges.hot_bytes.store(unsaved_bytes + warm_bytes.iter().sum::<u64>(), Relaxed);
        gauges.busy_bytes.store(all.iter().map(|one| one.state.busy_bytes()).sum(), Relaxed);
        gauges.cold_bytes.store(all.iter().map(|one| one.state.sizes.cold_bytes).sum(), Relaxed);

        self.follow_limit(&all);
        let warm_bytes_max = self.tier.budget().warm_bytes_max(unsaved_bytes, warm_bytes);
        self.tier.warm_bytes_max.store(warm_bytes_max, Relaxed);
        all.iter().for_each(|one| self.start_work(one, warm_bytes_max));
        self.pace_writes(&all);
        self.tier.close_unused_files();
        if let Some(reason) = all.iter().find_map(lost_values) {
            (self.stop_node)(RaftError::StateLost { reason });
        }
    }

    /// Enforces a lower limit once the writes have room in it, or spills cannot make more.
    fn follow_limit(&mut self, all: &[Observed]) {
        if self.tier.is_shrinking() {
            if all.iter().any(|one| !one.state.is_known) {
                return;
            }
            let bytes = self.tier.unsaved.get().paced_bytes;
            self.lowest.take_if(|(lowest, _)| bytes < *lowest);
            let (_, since) = *self.lowest.get_or_insert((bytes, Instant::now()));
            let is_saving = self.tier.prefers_snapshots()
                && all.iter().any(|one| one.state.saving_since.is_some());
            let may_fall = is_saving || since.elapsed() < SHRINK_TIMEOUT;
            if may_fall && bytes > self.tier.budget().room().slow_bytes {
                return;
            }
        }
        self.lowest = None;
        self.tier.enforce_limit();
    }

    fn start_work(&self, Observed { replica, state, disk, .. }: &Observed, warm_bytes_max: u64) {
        let batch = self.tier.budget().batch_bytes(state.unsaved, self.tier.unsaved.get());
        let spills = batch.is_some()
            || state.is_spilling
            || state.has_failed_spill
            || state.busy_bytes() > 0;
        let is_outdated =
            !state.is_known || state.failed_reads != self.tier.gauges.failed_reads.load(Relaxed);
        if spills || is_outdated || state.sizes.warm_bytes > warm_bytes_max {
            // An applier looks at the tier after each job.
            replica.shared.barriers.wake(&replica.shared.group);
        }
        // A snapshot replaces all files, and saves what a spill cannot.
        let needs_snapshot = state.has_failed_spill
            || state.has_damaged_file
            || state.is_damaged
            || (batch.is_some()
                && (self.tier.prefers_snapshots() || planted(Bug::MemoryStartsSnapshots)));
        if needs_snapshot && state.saving_since.is_none() && disk.draft_bytes.is_none() {
            replica.shared.group.schedule_snapshot();
        }
    }

    fn pace_writes(&mut self, all: &[Observed]) {
        let now = Instant::now();
        // A round that is late must not let a burst pass.
        let round = (now - std::mem::replace(&mut self.last_round, now)).min(2 * INTERVAL);
        let with_keys = || all.iter().filter(|one| !one.replica.shared.has_children());
        let is_led = |one: &&Observed| one.replica.shared.is_leader();
        let pressure = |room: Room, bytes: fn(&Observed) -> u64| {
            let led_bytes: u64 = with_keys().filter(is_led).map(bytes).sum();
            let followed_bytes = with_keys().map(bytes).sum::<u64>() - led_bytes;
            room.pressure(led_bytes + self.tier.pace.admitted_bytes(), followed_bytes)
        };
        let memory = self.tier.write_budget().room();
        let on_memory = pressure(memory, Observed::paced_bytes);

        let due_bytes = Vec::from_iter(with_keys().map(|one| one.disk.due_bytes));
        let disk = disk_room(&due_bytes, self.tier.growth_bytes_max.load(Relaxed), memory);
        let on_disk = pressure(disk, |one| one.disk.growth_bytes);
        // No write may wait for a throttled snapshot. Groups that grow in step are not overdue yet.
        let growth_bytes: u64 = with_keys().map(|one| one.disk.growth_bytes).sum();
        let snapshots_lag = growth_bytes.max(on_disk) > disk.slow_bytes;
        all.iter().for_each(|one| one.replica.shared.group.hurry_snapshots(snapshots_lag));
        let snapshot_time = with_keys().map(|one| one.state.save_time).max().unwrap_or_default();

        let by_memory = memory.write_allowance(on_memory, round, INTERVAL);
        self.tier.pace.allow(by_memory.min(disk.write_allowance(on_disk, round, snapshot_time)));
        let is_slowed = on_memory > memory.slow_bytes || on_disk > disk.slow_bytes;
        let is_disk_full = all.iter().any(|one| one.replica.shared.disks.is_own_short());
        self.tier.is_disk_full.store(is_disk_full, Relaxed);
        for one in all.iter().filter(is_led) {
            let disks = &one.replica.shared.disks;
            let lacks_space = is_slowed && disks.is_own_short() && disks.has_quorum();
            if lacks_space || one.state.is_damaged {
                self.transfer_leadership(&one.replica);
            }
        }
    }

    fn transfer_leadership(&mut self, replica: &Replica) {
        let (shared, last) = (&replica.shared, self.transferred_at.get(&replica.group_id()));
        if last.is_some_and(|at| at.elapsed() < TRANSFER_INTERVAL) {
            return;
        }
        self.transferred_at.insert(replica.group_id(), Instant::now());
        let group = shared.group.clone();
        if shared.has_other_voter() {
            spawn_named(shared.task_name("hand-over"), move || {
                drop(group.transfer_leadership(None))
            });
        }
    }
}

/// A size, as shares of the sizes at which the groups' snapshots are due.
struct Growth {
    percent_of_all: u64,
    /// For the writes during one snapshot. Many small groups need less of that than a large one.
    percent_of_largest: u64,
}

impl Growth {
    fn bytes(&self, due_bytes: &[u64]) -> u64 {
        let (all, largest) = (due_bytes.iter().sum::<u64>(), due_bytes.iter().max().unwrap_or(&0));
        (all * self.percent_of_all + largest * self.percent_of_largest) / 100
    }
}

/// Returns the room for a node's logs and spills, of which `fitting_bytes` fit on its disk. It is
/// never less than the room in `memory`.
fn disk_room(due_bytes: &[u64], fitting_bytes: u64, memory: Room) -> Room {
    let (least, most) = (memory.bytes_max, fitting_bytes.max(memory.bytes_max));
    Room {
        slow_bytes: GROWTH_SLOW.bytes(due_bytes).clamp(least / 6 * 5, most / 6 * 5),
        bytes_max: GROWTH_MAX.bytes(due_bytes).clamp(least, most),
    }
}

/// Returns why the node must restart for a replica. A start verifies each snapshot, and a replica
/// without an intact one gets the leader's.
fn lost_values(Observed { replica, state, .. }: &Observed) -> Option<String> {
    let (shared, group) = (&replica.shared, replica.group_id());
    // Until another node leads, this log may have the only copy of an entry, and the other keys
    // are worth serving.
    let has_other_leader = || shared.unless_lost(shared.leader()).is_some_and(|id| id != shared.id);
    if state.unreadable_snapshots >= UNREADABLE_SNAPSHOTS_MAX && has_other_leader() {
        return Some(format!("a cold value of group {group} on disk is damaged or unreadable"));
    }
    // A file that is open keeps its space.
    (shared.group.lacks_snapshot() && state.sizes.cold_bytes + state.sizes.warm_bytes > 0).then(
        || {
            format!(
                "the disk is full, and group {group} must release the file with its cold values"
            )
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMORY: Room = Room { slow_bytes: 40, bytes_max: 60 };

    #[test]
    fn writes_are_slowed_only_once_a_snapshot_is_due() {
        for groups in [1, 2, 16, 1000] {
            let room = disk_room(&vec![100; groups], u64::MAX, MEMORY);
            assert!((100 * groups as u64..room.bytes_max).contains(&room.slow_bytes), "{groups}");
        }
    }

    #[test]
    fn room_follows_the_largest_group_and_the_disk() {
        let bytes_max = |due: &[u64], fitting| disk_room(due, fitting, MEMORY).bytes_max;
        assert_eq!(bytes_max(&[100; 16], u64::MAX), 1880);
        assert_eq!([u64::MAX, 900, 0].map(|fitting| bytes_max(&[1600], fitting)), [2480, 900, 60]);
    }
}
