//! The task by which a learner with a site reports its progress, and the voter's response.
//! `cluster/sites.rs` derives the lag from them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use squall_client::config::ClusterConfig;
use squall_hook::spawn_named;
use squall_raft::core::types::NodeId;
use squall_rpc::{Method, UNTRACED};

use crate::node::cluster::{Report, ReportResponse};
use crate::node::shared::Shared;

const INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(1);

/// Reports while this node does not vote, until the group has stopped. Needs a site.
pub(crate) fn report_progress(shared: &Arc<Shared>, config: &ClusterConfig) {
    let Some(site) = shared.sites.of(shared.id) else { return };
    while shared.is_running() {
        let members = shared.members.get();
        // Progress in another cluster's log must not count as a copy of theirs.
        let is_apart = !shared.origins.refused().is_empty();
        let receivers: Vec<NodeId> = if members.is_voter(shared.id) || is_apart {
            Vec::new()
        } else if members.contains(shared.id) {
            members.ids().filter(|id| members.is_voter(*id)).collect()
        } else {
            // The leader must know the site before anyone can request a promotion.
            config.nodes.iter().map(|node| node.id).collect()
        };
        for id in receivers {
            let (shared, site) = (shared.clone(), site.clone());
            // In parallel, because a voter that is cut off takes the whole timeout.
            spawn_named(format!("report-to-{id}"), move || send_report(&shared, id, site));
        }
        std::thread::sleep(INTERVAL);
    }
}

fn send_report(shared: &Shared, to: NodeId, site: String) -> Option<()> {
    let client = shared.peers.client(to)?;
    let report =
        Report { site, log_time_ms: shared.gauges.log_time_ms(), applied: shared.group.applied() };
    let body = serde_json::to_vec(&report).ok()?.into();
    let response = client.call_while(Method::KV_SITE_REPORT, body, TIMEOUT, UNTRACED, &|| true);
    let ReportResponse { lag_ms } = serde_json::from_slice(&response.ok()?).ok()?;
    shared.sites.record_own_lag(shared.id, Duration::from_millis(lag_ms?));
    Some(())
}

/// Responds to a learner's report.
pub(crate) fn serve_report(
    shared: &Shared,
    from: NodeId,
    request: &[u8],
) -> serde_json::Result<Bytes> {
    let report: Report = serde_json::from_slice(request)?;
    // Entries without a later time, as those of a switch, do not make its data any older.
    let lacks_writes = report.log_time_ms < shared.gauges.log_time_ms();
    let age = shared.age_of(report.log_time_ms).filter(|_| lacks_writes);
    let lag = shared.sites.record_report(from, report, shared.group.applied(), age);
    let lag_ms = lag.filter(|_| shared.is_leader()).map(|lag| lag.as_millis() as u64);
    serde_json::to_vec(&ReportResponse { lag_ms }).map(Bytes::from)
}
