//! Both sides of the RPC `KV_INSPECT`: this node's reports, and the requests for those of others.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::{json, to_vec};
use squall_health::certificates::Certificate;
use squall_health::{InspectError, InspectRequest, PartitionsReport, Record, Report, Window};
use squall_raft::core::types::NodeId;

use super::history::resident_bytes;
use super::http::{MetricsFormat, Status};
use super::parts::Admin;
use super::{pages, status};

const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns this node's response, as JSON.
pub(crate) fn inspect(admin: &Admin, request: &InspectRequest) -> Result<Vec<u8>, String> {
    let now_ms = admin.root.cluster_time_ms();
    let json = match request {
        InspectRequest::Report(window) => to_vec(&report(admin, window, now_ms)),
        InspectRequest::Availability(period_ms) => {
            to_vec(&admin.history.spans_since(now_ms.saturating_sub(*period_ms)))
        }
        InspectRequest::History(period_ms) => to_vec(&admin.history.last(*period_ms, now_ms)),
        InspectRequest::Page(path) => {
            let page = pages::get(admin, path, MetricsFormat::Text);
            if page.status != Status::Ok {
                return Err(page.body);
            }
            to_vec(&page.body)
        }
        InspectRequest::Traces(ids) => {
            let reports: Vec<_> = ids.iter().map(|id| admin.trace(*id)).collect();
            to_vec(&reports)
        }
    };
    json.map_err(|error| error.to_string())
}

fn report(admin: &Admin, window: &Window, now_ms: u64) -> Report {
    let (mut workload, samples) = admin.history.report(&admin.root, window);
    workload.large_busy_key = admin.node.gauges.tiers.busy_key();
    let end_ms = window.end_ms.unwrap_or(now_ms);
    let start_ms = end_ms.saturating_sub(window.length_ms);
    let spans = admin.history.spans_since(start_ms);
    Report {
        status: json!(status::collect(admin)),
        now_ms,
        resident_bytes: resident_bytes(),
        memory_bytes_max: admin.memory_limit_bytes(),
        disk_free_bytes: admin.disk_free_bytes(),
        workload,
        samples,
        record: Some(Record { start_ms, end_ms, spans }),
        certificates: Certificate::both(admin.config.settings.tls.as_ref())
            .map(Vec::from)
            .unwrap_or_default(),
        transitional_keys: admin.transition.keys.clone(),
        settings: admin.partitions.settings_of_file(),
        has_own_password: admin.transition.changes_password()
            && !admin.node.front_state.access.default_user().inherits_password,
        partitions: report_partitions(admin),
        overview: admin.partitions.latest_overview().as_deref().cloned(),
        paused_ms: admin.history.paused_ms(),
    }
}

fn report_partitions(admin: &Admin) -> Option<PartitionsReport> {
    let is_split = !admin.root.gauges.placement().map.splits.is_empty();
    is_split.then(|| PartitionsReport {
        node: admin.partitions.report(),
        cores: std::thread::available_parallelism().map_or(1, usize::from),
        split_stage_ms: admin.history.split_stage_ms(),
        maxmemory_bytes: admin.cluster_memory_limit_bytes(),
    })
}

/// Returns the response of this node and of every member.
pub(super) fn inspect_all<R: DeserializeOwned + Send + 'static>(
    admin: &Admin,
    request: &InspectRequest,
) -> BTreeMap<NodeId, Result<R, InspectError>> {
    let ids: Vec<_> = admin.root.members.get().ids().chain([admin.node.id]).collect();
    inspect_nodes(admin, &ids, request, TIMEOUT)
}

/// Returns the responses of nodes, among which this one may be.
pub(super) fn inspect_nodes<R: DeserializeOwned + Send + 'static>(
    admin: &Admin,
    ids: &[NodeId],
    request: &InspectRequest,
    timeout: Duration,
) -> BTreeMap<NodeId, Result<R, InspectError>> {
    let own = admin.node.id;
    let mut responses = BTreeMap::new();
    // First, so that the timeout of another node does not make the rest seem to lag.
    if ids.contains(&own) {
        let respond = || Ok(serde_json::from_slice(&inspect(admin, request)?)?);
        responses.insert(own, respond());
    }
    let others = ids.iter().filter(|id| **id != own).map(|id| (*id, admin.root.peers.client(*id)));
    responses.extend(request.send_to_all(others, timeout));
    responses
}
