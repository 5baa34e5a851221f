//! Runs the balancer on the root's leader. All that it decides is in the root's layout, so any
//! later leader continues.
//!
//! A round requests the reports of all nodes, and then makes one change of the layout. It replaces
//! only the version that the round began with, so each decision rests on reports that are newer
//! than the previous one.
//!
//! | file | job |
//! |---|---|
//! | `situation.rs`, `attendance.rs` | What a round knows; for how long nodes were up or silent. |
//! | `settle.rs` | Records what has happened: nodes, new partitions, and moves that end. |
//! | `steps.rs` | Begins the steps that `squall_balancer` has planned. |
//! | `settings.rs` | The settings that are in effect. |
//! | `operations.rs`, `refusal.rs`, `overview.rs` | An operator's changes, and view. |

mod attendance;
mod operations;
mod overview;
mod refusal;
mod settings;
mod settle;
mod situation;
mod steps;

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_api::partitions::{Layout, Overview, Seat, SeatState};
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Call, Internal, encode_layout};
use squall_kvserver_frontend::BatchKind;
use squall_raft::core::types::NodeId;
use squall_resp::Frame;

use self::attendance::Attendance;
use self::situation::{Newcomers, Situation};
use super::Partitions;
use crate::node::request::Request;

/// How often the task checks whether it has work.
const TICK: Duration = Duration::from_millis(100);
const IDLE_TICK: Duration = Duration::from_millis(250);
/// The time between two rounds while nothing changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// What the balancer keeps between its rounds. None of it outlasts the node's leadership.
#[derive(Default)]
pub(super) struct Balancer {
    attendance: Mutex<Attendance>,
    latest: Mutex<Option<Arc<Overview>>>,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// Since when there has been work, and none of it has advanced.
    stalled_since: Option<Instant>,
    /// What all copies had sent in the previous round.
    sent_bytes: u64,
}

impl Balancer {
    /// A round that fails has work left, and the latest overview must show for how long.
    fn record_failure(&self) {
        let since = *self.progress.lock().stalled_since.get_or_insert_with(Instant::now);
        if let Some(latest) = &mut *self.latest.lock() {
            Arc::make_mut(latest).stalled_seconds = since.elapsed().as_secs();
        }
    }
}

/// Runs until the root has stopped.
pub(super) fn run(partitions: &Partitions) {
    let root = &partitions.table.root().shared;
    // When the last round ended, and the versions that it has seen.
    let mut last: Option<(Instant, (usize, u64))> = None;
    while root.is_running() {
        let (map, layout) = root.gauges.map_and_layout();
        let versions = (map.version(), layout.version);
        let is_needed = root.is_leader() && (layout.exists() || !map.splits.is_empty());
        let is_due = |(at, seen): (Instant, _)| seen != versions || at.elapsed() >= IDLE_INTERVAL;
        if !is_needed {
            *partitions.balancer.latest.lock() = None;
            *partitions.balancer.progress.lock() = Progress::default();
        } else if layout.is_moving() || last.is_none_or(is_due) {
            if let Err(failure) = run_round(partitions) {
                log::debug!("the balancer cannot plan now; retrying: {failure}");
                partitions.balancer.record_failure();
            }
            last = Some((Instant::now(), versions));
        }
        let is_busy = is_needed && (layout.is_moving() || map.current().is_some());
        std::thread::sleep(if is_busy { TICK } else { IDLE_TICK });
    }
}

fn run_round(partitions: &Partitions) -> Result<(), ExecuteFailure> {
    let mut situation = partitions.observe_as_leader()?;
    if let Some(id) = situation.outdated_member() {
        return Err(ExecuteFailure::Refused(needs_layouts(id)));
    }
    let before = situation.layout.clone();
    settle::settle(&mut situation);
    let has_ended_moves = has_ended_moves(&before, &situation.layout);
    let plan = squall_balancer::plan(&situation.cluster(Newcomers::Wait));
    let begun =
        if situation.layout.is_paused { Vec::new() } else { steps::choose(&situation, plan) };
    begun.iter().for_each(|step| steps::record(&mut situation.layout, step));
    if situation.layout != before && !partitions.relayout(&mut situation)? {
        return Ok(());
    }
    situation.log_changes_since(&before);
    let has_acted = steps::carry_out(partitions, &situation, begun);

    let mut overview = partitions.describe_situation(&situation);
    let has_work = !overview.is_balanced() || !overview.obstacles.is_empty();
    let transfers =
        overview.partitions.iter().flat_map(|it| &it.seats).filter_map(|it| it.transfer);
    let sent_bytes = transfers.map(|transfer| transfer.sent_bytes).sum();
    let progress = &mut *partitions.balancer.progress.lock();
    let has_sent = std::mem::replace(&mut progress.sent_bytes, sent_bytes) < sent_bytes;
    if has_ended_moves || has_acted || has_sent || !has_work {
        (progress.stalled_since, overview.stalled_seconds) = (None, 0);
    }
    if has_work {
        progress.stalled_since.get_or_insert_with(Instant::now);
    }
    *partitions.balancer.latest.lock() = Some(Arc::new(overview));
    Ok(())
}

fn needs_layouts(id: NodeId) -> String {
    format!("node {id} runs a build that cannot move replicas; upgrade it")
}

/// Whether a replica has arrived. One that is given up is no progress.
fn has_ended_moves(before: &Layout, after: &Layout) -> bool {
    after.groups.iter().any(|(group, seats)| {
        let was_joining = |seat: &Seat| {
            let earlier = before.groups.get(group).into_iter().flatten();
            earlier.copied().any(|it| it == Seat { state: SeatState::Joining, ..*seat })
        };
        seats.iter().any(|seat| seat.state == SeatState::Settled && was_joining(seat))
    })
}

impl Partitions {
    /// Returns the view of the balancer's last round, if this node runs it. Does not block.
    pub fn latest_overview(&self) -> Option<Arc<Overview>> {
        self.balancer.latest.lock().clone()
    }

    /// Stores the situation's layout as the next version. Returns false if the root's layout or map
    /// has changed since the situation was observed.
    fn relayout(&self, situation: &mut Situation) -> Result<bool, ExecuteFailure> {
        situation.layout.version += 1;
        let arguments =
            [situation.map.version().to_string().into(), encode_layout(&situation.layout)];
        let calls = vec![Call::internal(Internal::Relayout, arguments)];
        let request = Request::new(BatchKind::Write, Batch { calls, ..Batch::default() });
        Ok(self.table.root().leader.execute(&request)?.outcome.replies == [Frame::Integer(1)])
    }
}
