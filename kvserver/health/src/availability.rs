//! Combines the nodes' records into the cluster's availability. `docs/monitoring.md` defines it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, Serializer};

/// What a node's clients experienced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Service {
    Serving,
    /// The node knew no leader, and no client was affected.
    Leaderless,
    /// At least a fifth of the commands went unanswered.
    Failing,
}

/// A period in which a node ran with unchanged service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub start_ms: u64,
    pub end_ms: u64,
    pub service: Service,
    pub commands: u64,
    pub unanswered: u64,
}

impl Span {
    pub fn length_ms(&self) -> u64 {
        self.end_ms.saturating_sub(self.start_ms)
    }

    /// Returns the part from `start_ms` on, with its share of the counts.
    pub fn since(self, start_ms: u64) -> Option<Span> {
        let part = Span { start_ms: start_ms.max(self.start_ms), ..self };
        if part.length_ms() == 0 {
            return None;
        }
        let share = part.length_ms() as f64 / self.length_ms() as f64;
        let scale = |count: u64| (count as f64 * share).round() as u64;
        Some(Span { commands: scale(self.commands), unanswered: scale(self.unanswered), ..part })
    }
}

/// One node's spans that reach into a period.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    pub start_ms: u64,
    pub end_ms: u64,
    pub spans: Vec<Span>,
}

/// The sums of one node's spans.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Totals {
    pub running_ms: u64,
    pub unavailable_ms: u64,
    pub commands: u64,
    pub unanswered: u64,
}

impl Totals {
    pub fn plus(mut self, span: &Span) -> Self {
        self.running_ms += span.length_ms();
        if span.service != Service::Serving {
            self.unavailable_ms += span.length_ms();
        }
        self.commands += span.commands;
        self.unanswered += span.unanswered;
        self
    }
}

/// The cluster's availability in a period.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Availability {
    /// The part of the period that the records cover.
    pub recorded_ms: u64,
    /// The time in which no node served, or a node failed its clients.
    pub unavailable_ms: u64,
    /// The part of that in which no node served.
    pub down_ms: u64,
    /// In the order of time; no two touch.
    #[serde(rename = "outages_ms")]
    pub outages: Vec<Outage>,
}

/// A period in which the cluster was unavailable. In JSON it is the pair of its start and its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outage {
    pub start_ms: u64,
    /// After `start_ms`.
    pub end_ms: u64,
}

impl Outage {
    pub fn length_ms(&self) -> u64 {
        self.end_ms - self.start_ms
    }
}

impl Serialize for Outage {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        [self.start_ms, self.end_ms].serialize(serializer)
    }
}

impl Availability {
    /// Evaluates the spans of all nodes from `start_ms` to `end_ms`, or from the first span on.
    pub fn of(spans: &[Span], start_ms: u64, end_ms: u64) -> Self {
        let mut edges: Vec<_> = spans.iter().flat_map(Edge::both_of).collect();
        edges.sort_by_key(|edge| edge.at_ms);
        let mut result = Self { recorded_ms: 0, unavailable_ms: 0, down_ms: 0, outages: vec![] };
        let mut nodes = NodeCounts::default();
        // Between two edges, no node changes its service.
        for (edge, next) in edges.iter().zip(edges.iter().skip(1)) {
            match edge.service {
                Service::Serving => nodes.serving += edge.change,
                Service::Failing => nodes.failing += edge.change,
                Service::Leaderless => {}
            }
            result.add_period(start_ms.max(edge.at_ms), end_ms.min(next.at_ms), &nodes);
        }
        result
    }

    /// Adds a period that follows those before it. It may be empty.
    fn add_period(&mut self, start_ms: u64, end_ms: u64, nodes: &NodeCounts) {
        if start_ms >= end_ms {
            return;
        }
        let length_ms = end_ms - start_ms;
        self.recorded_ms += length_ms;
        if nodes.serving == 0 {
            self.down_ms += length_ms;
        }
        if nodes.serving == 0 || nodes.failing > 0 {
            self.unavailable_ms += length_ms;
            match self.outages.last_mut() {
                Some(last) if last.end_ms == start_ms => last.end_ms = end_ms,
                _ => self.outages.push(Outage { start_ms, end_ms }),
            }
        }
    }

    /// Evaluates the period that all records cover; `None` without a record.
    pub fn of_records(records: &[&Record]) -> Option<Self> {
        let start_ms = records.iter().map(|record| record.start_ms).max()?;
        let end_ms = records.iter().map(|record| record.end_ms).min()?;
        let spans = Vec::from_iter(records.iter().flat_map(|record| &record.spans).copied());
        Some(Self::of(&spans, start_ms, end_ms))
    }

    /// Returns the available share of the recorded time, from 0 to 1.
    pub fn share(&self) -> f64 {
        1.0 - self.unavailable_ms as f64 / self.recorded_ms.max(1) as f64
    }
}

/// What `kvctl status --since` and the console show of a period.
#[derive(Clone, Debug, Serialize)]
pub struct Summary {
    pub end_ms: u64,
    pub availability: Availability,
    pub nodes: BTreeMap<u64, Totals>,
}

impl Summary {
    /// Evaluates the last `period_ms` of each node's spans; `None` if no node has any.
    pub fn of(records: &BTreeMap<u64, &[Span]>, period_ms: u64) -> Option<Self> {
        // A later end would count a node as down only because its record is not written yet.
        let end_ms = records.values().filter_map(|spans| Some(spans.last()?.end_ms)).min()?;
        let start_ms = end_ms.saturating_sub(period_ms);
        let totals = |spans: &[Span]| {
            let within = spans.iter().filter_map(|span| span.since(start_ms));
            within.fold(Totals::default(), |sum, span| sum.plus(&span))
        };
        let all_spans: Vec<Span> = records.values().copied().flatten().copied().collect();
        Some(Self {
            end_ms,
            availability: Availability::of(&all_spans, start_ms, end_ms),
            nodes: records.iter().map(|(id, spans)| (*id, totals(spans))).collect(),
        })
    }
}

/// The start or the end of a span.
struct Edge {
    at_ms: u64,
    service: Service,
    /// What it adds to the number of nodes with that service.
    change: i64,
}

impl Edge {
    fn both_of(&Span { start_ms, end_ms, service, .. }: &Span) -> [Edge; 2] {
        [Edge { at_ms: start_ms, service, change: 1 }, Edge { at_ms: end_ms, service, change: -1 }]
    }
}

/// How many nodes have each service at one time.
#[derive(Default)]
struct NodeCounts {
    serving: i64,
    failing: i64,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Service::*;
    use super::*;

    fn evaluate(start_ms: u64, spans: &[(u64, u64, Service)]) -> Availability {
        let span = |&(start_ms, end_ms, service)| Span {
            start_ms,
            end_ms,
            service,
            commands: 0,
            unanswered: 0,
        };
        Availability::of(&Vec::from_iter(spans.iter().map(span)), start_ms, 100)
    }

    #[test]
    fn restart_of_one_node_is_no_outage() {
        let spans = [(0, 100, Serving), (0, 20, Serving), (50, 60, Leaderless), (60, 100, Serving)];
        assert_eq!(evaluate(0, &spans).share(), 1.0);
    }

    #[test]
    fn outage_that_several_nodes_see_counts_once() {
        let found = evaluate(0, &[(0, 100, Serving), (10, 30, Failing), (20, 35, Failing)]);
        assert_eq!((found.share(), found.down_ms), (0.75, 0));
        assert_eq!(json!(found)["outages_ms"], json!([[10, 35]]));
    }

    #[test]
    fn time_without_any_node_counts_from_the_first_record_on() {
        let spans = [(20, 30, Serving), (70, 100, Serving)];
        for (start_ms, expected) in [(0, (80, 40)), (50, (50, 20))] {
            let found = evaluate(start_ms, &spans);
            assert_eq!((found.recorded_ms, found.down_ms), expected);
        }
    }
}
