//! Responds to inquiries about this node, and sends them to the other members.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::to_vec;
use squall_health::certificates::Certificate;
use squall_health::{InspectError, InspectRequest, Record, Report};
use squall_raft::core::types::NodeId;

use super::admin::Admin;
use super::monitor::{now_ms, resident_bytes};
use crate::lock;

const TIMEOUT: Duration = Duration::from_secs(2);

impl Admin {
    /// Returns this node's response, as JSON.
    pub(super) fn inspect(&self, inquiry: &InspectRequest) -> Result<Vec<u8>, String> {
        let (executor, now_ms) = (&self.executor, now_ms(&self.executor));
        let json = match inquiry {
            InspectRequest::Report(window) => {
                let (workload, samples) = self.monitor.report(executor, window);
                let end_ms = window.end_ms.unwrap_or(now_ms);
                let start_ms = end_ms.saturating_sub(window.length_ms);
                let spans = lock(&self.monitor.journal).spans(start_ms);
                let certificates = Certificate::both(self.config.settings.tls.as_ref());
                to_vec(&Report {
                    status: self.status(),
                    now_ms,
                    resident_bytes: resident_bytes(),
                    memory_bytes_max: executor.memory_limit_bytes(),
                    disk_free_bytes: self.disk_free_bytes(),
                    workload,
                    samples,
                    record: Some(Record { start_ms, end_ms, spans }),
                    certificates: certificates.map(Vec::from).unwrap_or_default(),
                })
            }
            InspectRequest::Availability(period_ms) => {
                to_vec(&lock(&self.monitor.journal).spans(now_ms.saturating_sub(*period_ms)))
            }
            InspectRequest::Page(path) => match self.page(path, false) {
                page if page.status == "200 OK" => to_vec(&page.body),
                page => return Err(page.body),
            },
            InspectRequest::Traces(ids) => {
                to_vec(&Vec::from_iter(ids.iter().map(|id| executor.traces.to_json(*id))))
            }
        };
        json.map_err(|error| error.to_string())
    }

    /// Returns the response of this node and of every member.
    pub(super) fn inspect_all<R: DeserializeOwned + Send + 'static>(
        &self,
        inquiry: &InspectRequest,
    ) -> BTreeMap<NodeId, Result<R, InspectError>> {
        let ids = self.executor.disk_admission.members().ids().chain([self.node.id]).collect();
        self.inspect_nodes(ids, inquiry, TIMEOUT)
    }

    pub(super) fn inspect_nodes<R: DeserializeOwned + Send + 'static>(
        &self,
        ids: Vec<NodeId>,
        inquiry: &InspectRequest,
        timeout: Duration,
    ) -> BTreeMap<NodeId, Result<R, InspectError>> {
        let (own, peers) = (self.node.id, &self.executor.peers);
        // First, so that the timeout of another node does not make the rest seem to lag.
        let here = ids.contains(&own).then(|| Ok(serde_json::from_slice(&self.inspect(inquiry)?)?));
        let others = ids.into_iter().filter(|id| *id != own).map(|id| (id, peers.get(id)));
        let mut responses = inquiry.send_to_all(others, timeout);
        responses.extend(here.map(|response| (own, response)));
        responses
    }

    pub(super) fn disk_free_bytes(&self) -> Option<u64> {
        let dir = self.dir.clone();
        let space = squall_fiber::run_blocking(move || rustix::fs::statvfs(dir)).ok()?;
        Some(space.f_bavail.saturating_mul(space.f_frsize))
    }
}
