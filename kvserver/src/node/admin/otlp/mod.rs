//! The task that exports traces by OTLP over HTTP.
//!
//! A log entry carries only a short id. The node that received the request collects the other
//! nodes' steps under that id (`replica/traces.rs`), and exports them within the client's trace.

mod collector;
mod json;

use std::time::Duration;

use squall_health::InspectRequest;

use self::collector::{Collector, ExportError};
use super::inspect::inspect_all;
use super::parts::Admin;
use crate::node::replica::TraceReport;
use crate::node::request::RequestSpan;

const INTERVAL: Duration = Duration::from_millis(400);
/// The time that followers get to sync and apply an entry after the client has its reply.
const SETTLING: Duration = Duration::from_millis(100);

/// Runs until the group stops, unless no collector is configured.
pub(crate) fn export_traces(admin: &Admin) {
    let Some(spans) = &admin.spans else { return };
    let Some((host, path)) = &admin.config.settings.otlp_endpoint else { return };
    let collector = Collector::new(host, path);
    let is_running = || admin.root.is_running();
    let mut was_failing = false;
    while is_running() {
        std::thread::sleep(INTERVAL);
        let requests = spans.take();
        if requests.is_empty() {
            continue;
        }
        std::thread::sleep(SETTLING);
        let result = collector.export(&collect(admin, &requests), is_running);
        if let Err(error) = &result {
            if !matches!(error, ExportError::Partial(_)) {
                spans.count_dropped(requests.len());
            }
            if !was_failing {
                log::warn!("traces for {} (otlp_endpoint) are dropped: {error}", collector.url);
            }
        }
        was_failing = result.is_err();
    }
}

/// Returns the body of an export: the requests, and their stages on every node that responds.
fn collect(admin: &Admin, requests: &[RequestSpan]) -> String {
    let cluster_id = admin.config.settings.cluster_id_short();
    let own_spans = requests.iter().map(json::request_span).collect();
    let mut resources = vec![json::resource(&cluster_id, admin.node.id, own_spans)];
    let ids = requests.iter().map(|request| request.entry_trace).collect();
    for (node, reports) in inspect_all::<Vec<TraceReport>>(admin, &InspectRequest::Traces(ids)) {
        let mut spans = Vec::new();
        for (request, report) in requests.iter().zip(reports.unwrap_or_default()) {
            spans.extend(json::stage_spans(request, &report));
        }
        resources.push(json::resource(&cluster_id, node, spans));
        std::thread::yield_now();
    }
    json::export(resources)
}
