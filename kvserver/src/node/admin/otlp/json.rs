//! Encodes spans in OTLP's JSON.

use serde_json::{Value, json};
use squall_client::latency::Stage;
use squall_raft::core::types::NodeId;

use crate::node::replica::TraceReport;
use crate::node::request::{RequestSpan, random_id};

/// Each stage that has a span, and the stage at whose end it starts.
const STAGES: [(Stage, Stage); 6] = [
    (Stage::Propose, Stage::Parse),
    (Stage::Queue, Stage::Propose),
    (Stage::Wal, Stage::Queue),
    (Stage::Quorum, Stage::Queue),
    (Stage::Apply, Stage::Quorum),
    (Stage::Reply, Stage::Apply),
];
const KIND_INTERNAL: u8 = 1;
const KIND_SERVER: u8 = 2;
const STATUS_ERROR: u8 = 2;

/// The fields that all spans have.
struct Span<'a> {
    name: &'a str,
    kind: u8,
    trace_id: u128,
    span_id: u64,
    parent_span_id: Option<u64>,
    start_us: u64,
    end_us: u64,
}

impl Span<'_> {
    fn to_json(&self) -> Value {
        let mut span = json!({
            "name": self.name,
            "kind": self.kind,
            "traceId": format!("{:032x}", self.trace_id),
            "spanId": format!("{:016x}", self.span_id),
            "startTimeUnixNano": format!("{}000", self.start_us),
            "endTimeUnixNano": format!("{}000", self.end_us.max(self.start_us)),
        });
        if let Some(parent) = self.parent_span_id {
            span["parentSpanId"] = format!("{parent:016x}").into();
        }
        span
    }
}

pub(super) fn request_span(request: &RequestSpan) -> Value {
    let name = &request.operation.to_uppercase();
    let mut span = Span {
        name,
        kind: KIND_SERVER,
        trace_id: request.trace_id,
        span_id: request.span_id,
        parent_span_id: request.parent_span_id.map(u64::from),
        start_us: request.start_us,
        end_us: request.end_us,
    }
    .to_json();
    span["attributes"] = json!([
        attribute("db.system.name", "redis"),
        attribute("db.operation.name", name),
        attribute("db.namespace", request.database),
        { "key": "squall.commands", "value": { "intValue": request.commands } },
    ]);
    if request.has_failed {
        span["status"] = json!({ "code": STATUS_ERROR });
    }
    span
}

/// Converts one node's steps to children of the request's span.
pub(super) fn stage_spans(request: &RequestSpan, report: &TraceReport) -> Vec<Value> {
    let mut spans = Vec::new();
    for (stage, previous) in STAGES {
        let Some(start_us) = report.at_us(previous) else { continue };
        let Some(end_us) = report.at_us(stage) else { continue };
        let span = Span {
            name: stage.name(),
            kind: KIND_INTERNAL,
            trace_id: request.trace_id,
            span_id: random_id(),
            parent_span_id: Some(request.span_id),
            start_us,
            end_us,
        };
        spans.push(span.to_json());
    }
    spans
}

/// Attributes spans to a node.
pub(super) fn resource(cluster_id: &str, node: NodeId, spans: Vec<Value>) -> Value {
    let attributes = [
        attribute("service.name", "squall"),
        attribute("service.namespace", cluster_id),
        attribute("service.instance.id", node),
    ];
    let scope = json!({ "scope": { "name": "squall" }, "spans": spans });
    json!({ "resource": { "attributes": attributes }, "scopeSpans": [scope] })
}

/// Returns the body of a request to the collector.
pub(super) fn export(resources: Vec<Value>) -> String {
    json!({ "resourceSpans": resources }).to_string()
}

fn attribute(key: &str, value: impl ToString) -> Value {
    json!({ "key": key, "value": { "stringValue": value.to_string() } })
}
