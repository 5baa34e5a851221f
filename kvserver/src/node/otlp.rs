//! Exports traces by OTLP over HTTP, as JSON.
//!
//! A log entry carries only a short id. The node that received the request collects the other
//! nodes' steps under that id (`traces.rs`), and exports them within the client's trace.

use std::num::NonZeroU64;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use squall_client::execute::{ExecuteFailure, Request};
use squall_health::InspectRequest;
use squall_kvserver_core::command::Batch;
use squall_resp::Frame;

use super::admin::Admin;
use super::collector::{Collector, ExportError};
use crate::config::Settings;
use crate::latency::Stage;
use crate::lock;
use crate::trace_parent::TraceParent;

const INTERVAL: Duration = Duration::from_millis(400);
/// The time that followers get to sync and apply an entry after the client has its reply.
const SETTLING: Duration = Duration::from_millis(100);
/// Requests in one export. All nodes' together must fit in `traces.rs`.
const QUEUE_MAX: usize = 100;
/// Each stage's span, and the step at which it starts.
const SPANS: [(Stage, Stage); 6] = [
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

pub(super) struct Exporter {
    collector: Collector,
    one_in: u64,
    requests: AtomicU64,
    /// The span of each request, by its id in the log.
    queue: Mutex<Vec<(NonZeroU64, Value)>>,
    pub dropped: AtomicU64,
}

impl Exporter {
    pub fn new(settings: &Settings) -> Option<Self> {
        let (requests, queue, dropped) = Default::default();
        Some(Self {
            collector: Collector::new(settings.otlp_endpoint.as_ref()?),
            one_in: settings.trace_one_in,
            requests,
            queue,
            dropped,
        })
    }

    /// Returns whether to trace a request that has no trace id.
    pub fn samples(&self) -> bool {
        self.one_in > 0 && self.requests.fetch_add(1, Relaxed).is_multiple_of(self.one_in)
    }

    /// Returns an id for a request, unless the queue is full.
    pub fn admit(&self) -> Option<NonZeroU64> {
        let is_full = lock(&self.queue).len() >= QUEUE_MAX;
        self.dropped.fetch_add(is_full.into(), Relaxed);
        if is_full { None } else { NonZeroU64::new(random_id()) }
    }

    /// Queues a request that has just ended. Keys, values and error texts stay out of traces.
    #[cold]
    pub fn record(
        &self,
        request: &Request<Batch>,
        parent: &TraceParent,
        took: Duration,
        replies: Result<&[Frame], &ExecuteFailure>,
    ) {
        let calls = &request.commands.calls;
        let (Some(id), Some(first)) = (request.trace, calls.first()) else { return };
        let trace_id = match parent.trace_id {
            0 => u128::from(random_id()) << 64 | u128::from(id.get()),
            given => given,
        };
        let (name, end) =
            (first.spec.name.to_uppercase(), UNIX_EPOCH.elapsed().unwrap_or_default());
        let times_us = [end.saturating_sub(took), end].map(|at| at.as_micros() as u64);
        let mut span = span(&name, KIND_SERVER, &format!("{trace_id:032x}").into(), times_us);
        if parent.span_id != 0 {
            span["parentSpanId"] = format!("{:016x}", parent.span_id).into();
        }
        span["attributes"] = json!([
            attribute("db.system.name", "redis"),
            attribute("db.operation.name", name),
            attribute("db.namespace", request.commands.database),
            { "key": "squall.commands", "value": { "intValue": calls.len() } },
        ]);
        if !replies.is_ok_and(|replies| !replies.iter().any(Frame::is_error)) {
            span["status"] = json!({ "code": STATUS_ERROR });
        }
        lock(&self.queue).push((id, span));
    }

    /// Runs until the group stops.
    pub fn run(&self, admin: &Admin) {
        let mut was_failing = false;
        let is_running = || admin.executor.group.status().is_some();
        while is_running() {
            std::thread::sleep(INTERVAL);
            let (ids, requests): (Vec<_>, Vec<_>) = lock(&self.queue).drain(..).unzip();
            if ids.is_empty() {
                continue;
            }
            std::thread::sleep(SETTLING);
            let mut resources = vec![resource(admin, admin.node.id, &requests)];
            for (node, traces) in admin.inspect_all::<Vec<Value>>(&InspectRequest::Traces(ids)) {
                let spans = traces.iter().flatten().zip(&requests).flat_map(stages);
                resources.push(resource(admin, node, &Vec::from_iter(spans)));
                std::thread::yield_now();
            }
            let body = json!({ "resourceSpans": resources }).to_string();
            let result = self.collector.export(&body, is_running);
            if let Err(error) = &result {
                if !matches!(error, ExportError::Partial(_)) {
                    self.dropped.fetch_add(requests.len() as u64, Relaxed);
                }
                if !was_failing {
                    let url = &self.collector.url;
                    log::warn!("traces for {url} (otlp_endpoint) are dropped: {error}");
                }
            }
            was_failing = result.is_err();
        }
    }
}

/// Converts one node's steps to children of the request's span.
fn stages((trace, request): (&Value, &Value)) -> impl Iterator<Item = Value> {
    let at_us = |stage: Stage| {
        trace["steps"].as_array()?.iter().find(|step| step["step"] == stage.step())?["at_us"]
            .as_u64()
    };
    SPANS.into_iter().filter_map(move |(stage, start)| {
        let mut span =
            span(stage.name(), KIND_INTERNAL, &request["traceId"], [at_us(start)?, at_us(stage)?]);
        span["parentSpanId"] = request["spanId"].clone();
        Some(span)
    })
}

fn span(name: &str, kind: u8, trace_id: &Value, [start_us, end_us]: [u64; 2]) -> Value {
    json!({
        "name": name,
        "kind": kind,
        "traceId": trace_id,
        "spanId": format!("{:016x}", random_id()),
        "startTimeUnixNano": format!("{start_us}000"),
        "endTimeUnixNano": format!("{}000", end_us.max(start_us)),
    })
}

fn resource(admin: &Admin, node: u64, spans: &[Value]) -> Value {
    let attributes = [
        attribute("service.name", "squall"),
        attribute("service.namespace", admin.config.settings.cluster_id_short()),
        attribute("service.instance.id", node),
    ];
    let scope = json!({ "scope": { "name": "squall" }, "spans": spans });
    json!({ "resource": { "attributes": attributes }, "scopeSpans": [scope] })
}

fn attribute(key: &str, value: impl ToString) -> Value {
    json!({ "key": key, "value": { "stringValue": value.to_string() } })
}

fn random_id() -> u64 {
    getrandom::u64().unwrap_or_default().max(1)
}
