//! Records when traced requests complete each stage on this node. `/trace` serves the result.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Instant, UNIX_EPOCH};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use squall_client::latency::Stage;
use squall_raft::core::types::{Index, NodeId};
use squall_raft::group::Timeline;

/// Enough for two exports by each of five nodes; see `request/spans.rs`.
const TRACES_MAX: usize = 1024;

/// What one node did with a traced request: the JSON of `/trace`. Times are Unix times.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TraceReport {
    node_id: NodeId,
    /// From this, a reader estimates the offset of the node's clock.
    now_us: u64,
    /// The request's entry, once this node has applied it.
    index: Option<Index>,
    steps: Vec<StepReport>,
}

#[derive(Serialize, Deserialize)]
struct StepReport {
    step: String,
    at_us: u64,
}

impl TraceReport {
    pub fn has_steps(&self) -> bool {
        !self.steps.is_empty()
    }

    /// Adds the notes in the root's report, unless the root has run the request too.
    pub fn with_notes_of(mut self, root: TraceReport) -> Self {
        if root.index.is_none() {
            self.steps.extend(root.steps);
        }
        self
    }

    /// Returns when the request completed `stage`.
    pub fn at_us(&self, stage: Stage) -> Option<u64> {
        self.steps.iter().find(|step| step.step == stage.step()).map(|step| step.at_us)
    }
}

struct Trace {
    id: NonZeroU64,
    index: Option<Index>,
    /// When each stage ended.
    steps: Vec<(Stage, Instant)>,
    /// What this node has done for a request across partitions.
    notes: Vec<(String, Instant)>,
}

impl Trace {
    /// Formats the steps, relative to the first.
    fn describe(&self) -> String {
        let Some(first) = self.steps.iter().map(|(_, at)| *at).min() else { return String::new() };
        let describe = |(stage, at): &(Stage, Instant)| {
            format!(", {} at {} µs", stage.step(), at.duration_since(first).as_micros())
        };
        self.steps.iter().map(describe).collect()
    }
}

pub(crate) struct Traces {
    node: NodeId,
    timeline: Arc<Timeline>,
    /// At most [`TRACES_MAX`] traces, the newest first.
    latest: Mutex<VecDeque<Trace>>,
}

impl Traces {
    pub fn new(node: NodeId, timeline: Arc<Timeline>) -> Self {
        Self { node, timeline, latest: Mutex::default() }
    }

    pub fn record(&self, id: NonZeroU64, steps: &[(Stage, Instant)]) {
        find_or_insert(&mut self.latest.lock(), id).steps.extend_from_slice(steps);
    }

    pub fn note(&self, id: NonZeroU64, text: String) {
        find_or_insert(&mut self.latest.lock(), id).notes.push((text, Instant::now()));
    }

    /// Records that the request was just applied at `index`, and its earlier stages in the log.
    pub(super) fn applied(&self, id: NonZeroU64, index: Index) {
        let mut latest = self.latest.lock();
        let trace = find_or_insert(&mut latest, id);
        trace.index = Some(index);
        trace.steps.extend(self.timeline.appended(index).map(|at| (Stage::Queue, at)));
        trace.steps.extend(self.timeline.committed(index).map(|at| (Stage::Quorum, at)));
        trace.steps.push((Stage::Apply, Instant::now()));
        self.add_sync_step(trace);
        if log::log_enabled!(log::Level::Debug) {
            let steps = trace.describe();
            drop(latest);
            log::debug!("node {}: trace {id:016x} is entry {index}, applied{steps}", self.node);
        }
    }

    /// An entry can be committed before it is durable on this node, so a report tries again.
    fn add_sync_step(&self, trace: &mut Trace) {
        let is_known = trace.steps.iter().any(|(stage, _)| *stage == Stage::Wal);
        if !is_known && let Some(index) = trace.index {
            trace.steps.extend(self.timeline.synced(index).map(|at| (Stage::Wal, at)));
        }
    }

    /// Reports a trace. It has no steps if the node does not know it.
    pub fn report(&self, id: NonZeroU64) -> TraceReport {
        let mut latest = self.latest.lock();
        let now = Instant::now();
        let now_us = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        let mut report = TraceReport { node_id: self.node, now_us, index: None, steps: Vec::new() };
        let Some(trace) = latest.iter_mut().find(|trace| trace.id == id) else { return report };
        self.add_sync_step(trace);
        trace.steps.sort_by_key(|(_, at)| *at);
        report.index = trace.index;
        let stages = trace.steps.iter().map(|(stage, at)| (stage.step(), at));
        for (step, at) in stages.chain(trace.notes.iter().map(|(text, at)| (&text[..], at))) {
            let ago_us = now.saturating_duration_since(*at).as_micros() as u64;
            let at_us = now_us.saturating_sub(ago_us);
            report.steps.push(StepReport { step: step.into(), at_us });
        }
        report
    }
}

fn find_or_insert(latest: &mut VecDeque<Trace>, id: NonZeroU64) -> &mut Trace {
    if let Some(position) = latest.iter().position(|trace| trace.id == id) {
        return &mut latest[position];
    }
    latest.push_front(Trace { id, index: None, steps: Vec::new(), notes: Vec::new() });
    latest.truncate(TRACES_MAX);
    &mut latest[0]
}
