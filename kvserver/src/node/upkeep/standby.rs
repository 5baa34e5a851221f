//! The task by which a learner with a site reports its progress, and the voter's response.
//! `cluster/sites.rs` derives the lag from them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::partitions::{AssignmentState, Partition};
use squall_client::config::ClusterConfig;
use squall_hook::spawn_named;
use squall_raft::core::types::NodeId;
use squall_rpc::{Method, UNTRACED};

use crate::node::cluster::{GroupProgress, Lag, Report, ReportResponse};
use crate::node::shared::Shared;

const INTERVAL: Duration = Duration::from_millis(100);
const SITE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(1);

/// Reports while this node does not vote, until the group has stopped. It needs a site,
/// which an operator may set at any time.
/// `shared` is the root's, and `progress` describes the root and then each partition.
pub(crate) fn report_progress(
    shared: &Arc<Shared>,
    config: &ClusterConfig,
    progress: impl Fn() -> Vec<GroupProgress>,
) {
    while shared.is_running() {
        let Some(site) = shared.node.sites.of(shared.id) else {
            std::thread::sleep(SITE_CHECK_INTERVAL);
            continue;
        };
        let members = shared.members.get();
        // Progress in another cluster's log must not count as a copy of theirs.
        let is_apart = !shared.node.origins.refused().is_empty();
        let receivers: Vec<NodeId> = if members.is_voter(shared.id) || is_apart {
            Vec::new()
        } else if members.contains(shared.id) {
            members.ids().filter(|id| members.is_voter(*id)).collect()
        } else {
            // The leader must know the site before anyone can request a promotion.
            config.nodes.iter().map(|node| node.id).collect()
        };
        for id in receivers {
            let mut partitions = progress();
            let GroupProgress { applied, log_time_ms, .. } = partitions.remove(0);
            let report = Report { site: site.clone(), applied, log_time_ms, partitions };
            let shared = shared.clone();
            // In parallel, because a voter that is cut off takes the whole timeout.
            spawn_named(format!("report-to-{id}"), move || send_report(&shared, id, &report));
        }
        std::thread::sleep(INTERVAL);
    }
}

fn send_report(shared: &Shared, to: NodeId, report: &Report) -> Option<()> {
    let client = shared.peers.client(to)?;
    let body = serde_json::to_vec(report).ok()?.into();
    let sent = Instant::now();
    let response = client.call_while(Method::KV_SITE_REPORT, body, TIMEOUT, UNTRACED, &|| true);
    let ReportResponse { lag_ms, is_unbounded, site_lag_ms } =
        serde_json::from_slice(&response.ok()?).ok()?;
    let lag =
        if is_unbounded { Lag::Unbounded } else { Lag::AtMost(Duration::from_millis(lag_ms?)) };
    shared.node.sites.record_own_lag(shared.id, lag);
    shared
        .node
        .sites
        .record_site_complete_until(sent.checked_sub(Duration::from_millis(site_lag_ms?))?);
    Some(())
}

/// Responds to a learner's report. `own` describes this node's groups.
pub(crate) fn serve_report(
    shared: &Shared,
    own: &[GroupProgress],
    from: NodeId,
    request: &[u8],
) -> serde_json::Result<Bytes> {
    let report: Report = serde_json::from_slice(request)?;
    let layout = shared.gauges.layout();
    // Another standby node may keep a partition. If none has it yet, all of them lag.
    let is_expected = |Partition { group, parent, .. }| {
        let Some(assignments) = layout.assignments(group, parent).filter(|_| !group.is_root())
        else {
            return true;
        };
        let settled =
            assignments.iter().filter(|assignment| assignment.state == AssignmentState::Settled);
        let nodes = settled.map(|assignment| assignment.node);
        let keepers = Vec::from_iter(nodes.filter(|id| shared.node.sites.is_standby(*id)));
        keepers.is_empty() || keepers.contains(&from)
    };
    let age_of = |time_ms| shared.age_of(time_ms);
    let lag = shared.node.sites.record_report(from, report, own, is_expected, age_of);
    let lag = lag.filter(|_| shared.is_leader());
    let response = ReportResponse {
        lag_ms: lag.and_then(Lag::bound).map(|lag| lag.as_millis() as u64),
        is_unbounded: lag == Some(Lag::Unbounded),
        site_lag_ms: shared.node.sites.lag_of_site().map(|lag| lag.as_millis() as u64),
    };
    serde_json::to_vec(&response).map(Bytes::from)
}
