//! Records when traced requests complete each stage on this node. `/trace` serves the result.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::{Arc, Mutex};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use squall_raft::core::types::{Index, NodeId};
use squall_raft::group::Timeline;

use crate::latency::Stage;
use crate::lock;

/// Enough for two exports by each of five nodes; see `otlp.rs`.
const TRACES_MAX: usize = 1024;

struct Trace {
    id: NonZeroU64,
    index: Option<Index>,
    steps: Vec<(Stage, Instant)>,
}

impl Trace {
    /// Formats the steps, relative to the first.
    fn describe(&self) -> String {
        let Some(first) = self.steps.iter().map(|(_, at)| *at).min() else { return String::new() };
        let us = |at: &Instant| at.duration_since(first).as_micros();
        self.steps
            .iter()
            .map(|(stage, at)| format!(", {} at {} µs", stage.step(), us(at)))
            .collect()
    }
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

    pub fn note(&self, id: NonZeroU64, steps: &[(Stage, Instant)]) {
        trace(&mut lock(&self.latest), id).steps.extend_from_slice(steps);
    }

    /// Records that the request was just applied at `index`, and its earlier stages in the log.
    pub fn applied(&self, id: NonZeroU64, index: Index) {
        let mut latest = lock(&self.latest);
        let trace = trace(&mut latest, id);
        trace.index = Some(index);
        trace.steps.extend(self.timeline.appended(index).map(|at| (Stage::Queue, at)));
        trace.steps.extend(self.timeline.committed(index).map(|at| (Stage::Quorum, at)));
        trace.steps.push((Stage::Apply, Instant::now()));
        self.find_sync(trace);
        log::debug!(
            "node {}: trace {id:016x} is entry {index}, applied{}",
            self.node,
            trace.describe()
        );
    }

    /// An entry can be committed before it is durable on this node.
    fn find_sync(&self, trace: &mut Trace) {
        let is_known = trace.steps.iter().any(|(stage, _)| *stage == Stage::Wal);
        if let Some(index) = trace.index.filter(|_| !is_known) {
            trace.steps.extend(self.timeline.synced(index).map(|at| (Stage::Wal, at)));
        }
    }

    /// Returns a trace with this node's current time, from which callers estimate the clock offset.
    pub fn to_json(&self, id: NonZeroU64) -> Value {
        let mut latest = lock(&self.latest);
        let (now, now_us) = (Instant::now(), SystemTime::now());
        let now_us = now_us.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64);
        let mut found = latest.iter_mut().find(|trace| trace.id == id);
        if let Some(trace) = &mut found {
            self.find_sync(trace);
            trace.steps.sort_by_key(|(_, at)| *at);
        }
        let step = |(stage, at): &(Stage, Instant)| {
            let ago_us = now.saturating_duration_since(*at).as_micros() as u64;
            json!({ "step": stage.step(), "at_us": now_us.saturating_sub(ago_us) })
        };
        json!({
            "node_id": self.node,
            "now_us": now_us,
            "index": found.as_ref().and_then(|trace| trace.index),
            "steps": found.map_or_else(Vec::new, |trace| trace.steps.iter().map(step).collect()),
        })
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
