//! The task that keeps all replicas of a node within its `hot_bytes_max`; see `replica/tier/`.
//!
//! Each round divides the room for warm values, starts the snapshot that frees most, and sets the
//! pace of writes. If a replica has lost cold values, the task transfers its leadership and
//! restarts the node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use squall_api::partitions::GroupId;
use squall_hook::spawn_named;
use squall_raft::RaftError;

use crate::node::context::SNAPSHOT_WRITERS_MAX;
use crate::node::replica::{Query, Tier, TierState};
use crate::node::request::Replica;
use crate::node::routing::RoutingTable;

const INTERVAL: Duration = Duration::from_millis(10);
/// The task checks this often whether the node has stopped.
const ROUNDS_PER_CHECK: usize = 25;
/// A group that has not begun its snapshot after this time gets another request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// A transfer of leadership holds the group's writes, so one that fails is repeated only slowly.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(3);

/// A replica in one round.
struct Observed {
    replica: Arc<Replica>,
    state: TierState,
    /// The size of the replica's unsaved values and of its unsaved log.
    unsaved_bytes: u64,
}

impl Observed {
    fn of(replica: Arc<Replica>) -> Self {
        let state = *replica.shared.gauges.tier.lock();
        let unsaved_bytes = state.sizes.unsaved_bytes + replica.shared.group.unsaved_log_bytes();
        Self { replica, state, unsaved_bytes }
    }
}

struct TierController<'a> {
    table: &'a RoutingTable,
    stop_node: &'a dyn Fn(RaftError),
    tier: &'a Tier,
    /// The latest request of a snapshot, and how many the group had begun by then.
    requests: BTreeMap<GroupId, (Instant, u64)>,
    last_round: Instant,
    transferred_at: BTreeMap<GroupId, Instant>,
    /// While the limit shrinks: how many snapshots each group had begun before.
    saves_before: Option<BTreeMap<GroupId, u64>>,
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
        requests: BTreeMap::new(),
        last_round: Instant::now(),
        transferred_at: BTreeMap::new(),
        saves_before: None,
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
        let unsaved_bytes = all.iter().map(|one| one.unsaved_bytes).sum();
        let warm_bytes = Vec::from_iter(all.iter().map(|one| one.state.sizes.warm_bytes));
        let gauges = &self.tier.gauges;
        gauges.unsaved_bytes.store(unsaved_bytes, Relaxed);
        gauges.hot_bytes.store(unsaved_bytes + warm_bytes.iter().sum::<u64>(), Relaxed);
        gauges.cold_bytes.store(all.iter().map(|one| one.state.sizes.cold_bytes).sum(), Relaxed);

        self.follow_limit(&all);
        self.limit_warm_bytes(&all, self.tier.budget().warm_bytes_max(unsaved_bytes, warm_bytes));
        self.request_snapshot(&all);
        self.pace_writes(&all, unsaved_bytes);
        self.tier.close_unused_files();
        if let Some(reason) = all.iter().find_map(lost_values) {
            (self.stop_node)(RaftError::StateLost { reason });
        }
    }

    /// Enforces a lower limit once the writes have room in it, or snapshots cannot make more.
    fn follow_limit(&mut self, all: &[Observed]) {
        if self.tier.is_shrinking() {
            let unaware = Vec::from_iter(all.iter().filter(|one| !one.state.is_known));
            for one in &unaware {
                // An applier looks for the tier after each job.
                one.replica.shared.group.read_at(0, Query::barrier(), drop);
            }
            let saves = all.iter().map(|one| (one.replica.group_id(), one.state.saves));
            let before = self.saves_before.get_or_insert_with(|| saves.collect());
            // The second begins only when the first is complete.
            let has_saved = |one: &Observed| {
                one.state.saves >= before.get(&one.replica.group_id()).map_or(0, |saves| saves + 2)
            };
            let waiting = all.iter().filter(|one| !has_saved(one)).map(|one| one.unsaved_bytes);
            if !unaware.is_empty() || self.tier.budget().wants_snapshot(waiting.sum()) {
                return;
            }
        }
        self.saves_before = None;
        self.tier.enforce_limit();
    }

    fn limit_warm_bytes(&self, all: &[Observed], bytes_max: u64) {
        self.tier.warm_bytes_max.store(bytes_max, Relaxed);
        for one in all.iter().filter(|one| one.state.sizes.warm_bytes > bytes_max) {
            // An applier looks at the limit after each job.
            one.replica.shared.group.read_at(0, Query::barrier(), drop);
        }
    }

    /// A snapshot costs the whole size of its group, so the one with the most changes goes first.
    fn request_snapshot(&mut self, all: &[Observed]) {
        let is_saving = |one: &&Observed| one.state.saving_since.is_some();
        let is_requested = |one: &&Observed| {
            let request = self.requests.get(&one.replica.group_id());
            request.is_some_and(|(at, saves)| {
                *saves == one.state.saves && at.elapsed() < REQUEST_TIMEOUT
            })
        };
        let others = || all.iter().filter(|one| !is_saving(one) && !is_requested(one));
        if all.iter().filter(is_saving).count() < SNAPSHOT_WRITERS_MAX
            && self.tier.budget().wants_snapshot(others().map(|one| one.unsaved_bytes).sum())
            && let Some(fullest) = others().max_by_key(|one| one.unsaved_bytes)
        {
            fullest.replica.shared.group.schedule_snapshot();
            self.requests.insert(fullest.replica.group_id(), (Instant::now(), fullest.state.saves));
        }
    }

    fn pace_writes(&mut self, all: &[Observed], unsaved_bytes: u64) {
        let with_keys = all.iter().filter(|one| !one.replica.shared.has_children());
        let snapshot_time = with_keys.map(|one| one.state.save_time).max().unwrap_or_default();
        let (budget, pace) = (self.tier.write_budget(), &self.tier.pace);
        let led = || all.iter().filter(|one| one.replica.shared.is_leader());
        let led_bytes: u64 = led().map(|one| one.unsaved_bytes).sum();
        let pressure = budget
            .pressure(led_bytes + pace.admitted_bytes(), unsaved_bytes.saturating_sub(led_bytes));
        let now = Instant::now();
        // A round that is late must not let a burst pass.
        let round = (now - std::mem::replace(&mut self.last_round, now)).min(2 * INTERVAL);
        pace.allow(budget.write_allowance(pressure, round, snapshot_time));
        let is_slowed = budget.slows_writes(pressure);
        all.iter().for_each(|one| one.replica.shared.group.set_snapshots_urgent(is_slowed));
        for one in led() {
            let disks = &one.replica.shared.disks;
            let lacks_space = is_slowed && disks.is_own_short() && disks.has_quorum();
            if lacks_space || one.state.is_damaged {
                self.transfer_leadership(&one.replica);
            }
        }
    }

    /// The only voter tries snapshots instead: one succeeds once the damaged key is deleted.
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
        } else {
            group.schedule_snapshot();
        }
    }
}

/// Returns why the node must restart for a replica. A start verifies each snapshot, and a replica
/// without an intact one gets the leader's.
fn lost_values(Observed { replica, state, .. }: &Observed) -> Option<String> {
    let (shared, group) = (&replica.shared, replica.group_id());
    // Until another node leads, this log may have the only copy of an entry, and the other keys
    // are worth serving.
    let has_other_leader = || shared.unless_lost(shared.leader()).is_some_and(|id| id != shared.id);
    if state.is_damaged && has_other_leader() {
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
