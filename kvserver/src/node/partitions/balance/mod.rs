//! Runs the balancer on the root's leader. All that it decides is in the root's layout, so any
//! later leader continues.
//!
//! A round requests the reports of all nodes, and then makes one change of the layout. It replaces
//! only the version that the round began with, so each decision rests on reports that are newer
//! than the previous one.
//!
//! | file | job |
//! |---|---|
//! | `cluster_view.rs`, `liveness.rs` | What a round knows; for how long nodes were up or silent. |
//! | `heat.rs` | Which partitions get many commands. |
//! | `reconcile.rs` | Records what has happened: nodes, new partitions, and moves that end. |
//! | `steps.rs` | Begins the steps that `squall_balancer` has planned. |
//! | `settings.rs` | The settings that are in effect. |
//! | `operations.rs`, `refusal.rs`, `overview.rs` | An operator's changes, and view. |

mod cluster_view;
mod heat;
mod liveness;
mod operations;
mod overview;
mod reconcile;
mod refusal;
mod settings;
mod steps;

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_api::partitions::{Assignment, AssignmentState, Layout, Overview};
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Call, Internal, encode_layout};
use squall_kvserver_frontend::BatchKind;
use squall_raft::core::types::NodeId;
use squall_resp::Frame;

use self::cluster_view::{ClusterView, Newcomers};
use self::heat::Heat;
use self::liveness::Liveness;
use super::Partitions;
use crate::node::request::Request;

/// A round that changes the layout causes the next one, which must leave the log to others.
const INTERVAL_MIN: Duration = Duration::from_millis(25);
/// The time between two rounds while a replica moves.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
/// The time between two rounds while nothing changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// What the balancer keeps between its rounds. None of it outlasts the node's leadership.
#[derive(Default)]
pub(super) struct Balancer {
    liveness: Mutex<Liveness>,
    heat: Mutex<Heat>,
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
    let (root, changes) = (&partitions.table.root().shared, &partitions.node.changes);
    // When the last round ended, and the versions that it has seen.
    let mut last: Option<(Instant, (usize, u64))> = None;
    loop {
        let seen = changes.version();
        if !root.is_running() {
            return;
        }
        let (map, layout) = root.gauges.map_and_layout();
        if !root.is_leader() || (!layout.exists() && map.splits.is_empty()) {
            *partitions.balancer.latest.lock() = None;
            *partitions.balancer.progress.lock() = Progress::default();
            *partitions.balancer.heat.lock() = Heat::default();
            changes.wait(seen);
            continue;
        }
        // Only a round shows how far a copy has come, and that a node is silent.
        let interval = if layout.is_moving() { BUSY_INTERVAL } else { IDLE_INTERVAL };
        let versions = (map.version(), layout.version);
        let unchanged_since = last.filter(|(_, known)| *known == versions).map(|(at, _)| at);
        if let Some(left) = unchanged_since.map(|at| interval.saturating_sub(at.elapsed()))
            && !left.is_zero()
        {
            changes.wait_for(seen, left);
            continue;
        }
        if let Err(failure) = run_round(partitions) {
            log::debug!("the balancer cannot plan now; retrying: {failure}");
            partitions.balancer.record_failure();
        }
        last = Some((Instant::now(), versions));
        std::thread::sleep(INTERVAL_MIN);
    }
}

fn run_round(partitions: &Partitions) -> Result<(), ExecuteFailure> {
    let mut view = partitions.observe_as_leader()?;
    if let Some(id) = view.outdated_member() {
        return Err(ExecuteFailure::Refused(needs_layouts(id)));
    }
    let before = view.layout.clone();
    reconcile::reconcile(&mut view);
    let has_ended_moves = has_ended_moves(&before, &view.layout);
    let plan = squall_balancer::plan(&view.cluster(Newcomers::Wait));
    let begun = if view.layout.is_paused { Vec::new() } else { steps::choose(&view, plan) };
    begun.iter().for_each(|step| steps::record(&mut view.layout, step));
    if view.layout != before && !partitions.relayout(&mut view)? {
        return Ok(());
    }
    view.log_changes_since(&before);
    let has_acted = steps::carry_out(partitions, &view, begun);

    let mut overview = partitions.describe_view(&view);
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
    after.groups.iter().any(|(group, assignments)| {
        let was_joining = |assignment: &Assignment| {
            let earlier = before.groups.get(group).into_iter().flatten();
            earlier
                .copied()
                .any(|it| it == Assignment { state: AssignmentState::Joining, ..*assignment })
        };
        assignments.iter().any(|assignment| {
            assignment.state == AssignmentState::Settled && was_joining(assignment)
        })
    })
}

impl Partitions {
    /// Returns the view of the balancer's last round, if this node runs it. Does not block.
    pub fn latest_overview(&self) -> Option<Arc<Overview>> {
        self.balancer.latest.lock().clone()
    }

    /// Stores the view's layout as the next version. Returns false if the root's layout or map
    /// has changed since the view was observed.
    fn relayout(&self, view: &mut ClusterView) -> Result<bool, ExecuteFailure> {
        view.layout.version += 1;
        let arguments = [view.map.version().to_string().into(), encode_layout(&view.layout)];
        let calls = vec![Call::internal(Internal::Relayout, arguments)];
        let request = Request::new(BatchKind::Write, Batch { calls, ..Batch::default() });
        Ok(self.table.root().leader.execute(&request)?.outcome.replies == [Frame::Integer(1)])
    }
}
