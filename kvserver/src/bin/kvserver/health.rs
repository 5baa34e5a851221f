//! `kvserver health`: whether one node is ready for clients, for containers and rolling restarts.
//!
//! It requests `/readyz` of that node, so a failed third node has no effect.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde::Deserialize;
use squall_api::status::{NodeStatus, PeerRole};
use squall_client::ClusterConfig;
use squall_client::http::{self, StatusError};
use squall_rpc::Endpoint;

/// The time in which a node must apply what its leader had committed.
const LAG_MAX: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Fails with the reason unless the node has caught up with a leader and, if required, votes.
pub fn check(id: Option<u64>, must_vote: bool, file: &Path) -> anyhow::Result<()> {
    let mut config = ClusterConfig::load(file)?;
    let id = id.map_or_else(|| crate::own_id::find(&config, file), Ok)?;
    let address = config.node(id)?.admin_address();
    let own = status(&config, id, address)?;
    let leader_id = own.leader().with_context(|| format!("node {id} has no leader"))?;
    let votes = own.member(id).is_some_and(|member| member.role() != PeerRole::Learner);
    ensure!(votes || !must_vote, "node {id} does not vote; run `kvctl node promote {id}`");
    match http::get_text(&config.settings, address, "/readyz?exclude=non_learner") {
        Ok(_) => {}
        Err(StatusError::Refused(page)) => match failures(&page) {
            Some(failures) => bail!("node {id} is not ready: {failures}"),
            None => compare_with_leader(&mut config, &own, leader_id)?,
        },
        Err(error) => return Err(error).context(format!("node {id}")),
    }
    println!("node {id} is ready; node {leader_id} leads");
    Ok(())
}

/// Returns the reasons of the checks that have failed, if the page is a probe's.
fn failures(page: &str) -> Option<String> {
    let failed = page.lines().filter_map(|line| line.strip_prefix("[-]")?.split_once(": "));
    let reasons = Vec::from_iter(failed.map(|(_, reason)| reason));
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

/// Checks a node of an earlier release, which has no `/readyz`, during an upgrade.
fn compare_with_leader(
    config: &mut ClusterConfig,
    own: &NodeStatus,
    leader_id: u64,
) -> anyhow::Result<()> {
    let id = own.node_id;
    let address = config.node(id)?.admin_address();
    let leader_address = admin_address(config, own, leader_id)
        .with_context(|| format!("node {id} has no address for its leader, node {leader_id}"))?;
    let leader = status(config, leader_id, leader_address)?;
    // A follower's own commit index ends with its log, so it does not show the lag.
    let commit = match &leader.raft {
        Some(raft) if leader.is_leader() => raft.commit,
        _ => bail!("node {id} follows node {leader_id}, which no longer leads"),
    };
    let started = Instant::now();
    loop {
        let applied = status(config, id, address)?.raft.map_or(0, |raft| raft.applied);
        if applied >= commit {
            return Ok(());
        }
        ensure!(started.elapsed() < LAG_MAX, "node {id} has applied {applied} of {commit} entries");
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn status(config: &ClusterConfig, id: u64, address: SocketAddr) -> anyhow::Result<NodeStatus> {
    let node = || format!("node {id}");
    let page = http::get_json(&config.settings, address, "/status").with_context(node)?;
    NodeStatus::deserialize(page).with_context(node)
}

/// Returns a member's address from the file or, if it has joined later, from a node's status.
fn admin_address(config: &mut ClusterConfig, status: &NodeStatus, id: u64) -> Option<SocketAddr> {
    if let Ok(node) = config.node(id) {
        return Some(node.admin_address());
    }
    let member = status.member(id)?;
    let listed = member.admin?;
    let Some(host) = member.host.as_deref() else { return Some(listed) };
    let found = Endpoint::Name(host.into(), listed.port()).resolve().unwrap_or_default();
    let address = found.first().copied().unwrap_or(listed);
    // Its certificate may have only the name.
    config.settings.tls = config.settings.tls.take().map(|tls| tls.with_name(address.ip(), host));
    Some(address)
}
