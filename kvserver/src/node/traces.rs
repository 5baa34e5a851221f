//! Records when traced requests complete each stage on this node. `/trace` serves the result.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use squall_raft::core::types::{Index, NodeId};
use squall_raft::group::{Stage, Timeline};

/// Traces are requested by hand, so few need to be kept.
const TRACES_MAX: usize = 256;

/// What can happen to a request, as `/trace` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Received,
    Proposed,
    Appended,
    Synced,
    Committed,
    Applied,
    Answered,
}

impl Step {
    fn name(self) -> &'static str {
        match self {
            Step::Received => "received",
            Step::Proposed => "proposed",
            Step::Appended => "appended",
            Step::Synced => "synced",
            Step::Committed => "committed",
            Step::Applied => "applied",
            Step::Answered => "answered",
        }
    }
}

struct Trace {
    id: NonZeroU64,
    index: Option<Index>,
    steps: Vec<(Step, Instant)>,
}

pub(super) struct Traces {
    node: NodeId,
    timeline: Arc<Timeline>,
    latest: Mutex<VecDeque<Trace>>,
}

impl Traces {
    pub fn new(node: NodeId, timeline: Arc<Timeline>) -> Self {
        Self { node, timeline, latest: Mutex::default() }
    }

    pub fn note(&self, id: NonZeroU64, steps: &[(Step, Instant)]) {
        trace(&mut self.lock(), id).steps.extend_from_slice(steps);
    }

    /// Records that the request was just applied at `index`, and its earlier stages in the log.
    pub fn applied(&self, id: NonZeroU64, index: Index) {
        let mut latest = self.lock();
        let trace = trace(&mut latest, id);
        trace.index = Some(index);
        for (step, stage) in
            [(Step::Appended, Stage::Appended), (Step::Committed, Stage::Committed)]
        {
            trace.steps.extend(self.timeline.when(stage, index).map(|at| (step, at)));
        }
        trace.steps.push((Step::Applied, Instant::now()));
        self.find_sync(trace);
        log::debug!("node {}: trace {id:016x} is entry {index}, applied{}", self.node, Way(trace));
    }

    /// An entry can be committed before it is durable on this node.
    fn find_sync(&self, trace: &mut Trace) {
        let is_known = trace.steps.iter().any(|(step, _)| *step == Step::Synced);
        if let Some(index) = trace.index.filter(|_| !is_known) {
            trace
                .steps
                .extend(self.timeline.when(Stage::Synced, index).map(|at| (Step::Synced, at)));
        }
    }

    /// Returns a trace with this node's current time, from which callers estimate the clock offset.
    pub fn to_json(&self, id: NonZeroU64) -> Value {
        let mut latest = self.lock();
        let (now, now_us) = (Instant::now(), SystemTime::now());
        let now_us = now_us.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64);
        let mut found = latest.iter_mut().find(|trace| trace.id == id);
        if let Some(trace) = &mut found {
            self.find_sync(trace);
            trace.steps.sort_by_key(|(_, at)| *at);
        }
        let step = |(step, at): &(Step, Instant)| {
            let ago_us = now.saturating_duration_since(*at).as_micros() as u64;
            json!({ "step": step.name(), "at_us": now_us.saturating_sub(ago_us) })
        };
        json!({
            "node_id": self.node,
            "now_us": now_us,
            "index": found.as_ref().and_then(|trace| trace.index),
            "steps": found.map_or_else(Vec::new, |trace| trace.steps.iter().map(step).collect()),
        })
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Trace>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Finds or creates the trace `id`.
fn trace(latest: &mut VecDeque<Trace>, id: NonZeroU64) -> &mut Trace {
    let at = latest.iter().position(|trace| trace.id == id).unwrap_or_else(|| {
        latest.push_front(Trace { id, index: None, steps: Vec::new() });
        latest.truncate(TRACES_MAX);
        0
    });
    &mut latest[at]
}

/// Displays the steps of a trace, relative to the first.
struct Way<'a>(&'a Trace);

impl std::fmt::Display for Way<'_> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let first = self.0.steps.iter().map(|(_, at)| *at).min();
        self.0.steps.iter().try_for_each(|(step, at)| {
            let us = first.map_or(0, |first| at.saturating_duration_since(first).as_micros());
            write!(out, ", {} at {us} µs", step.name())
        })
    }
}
