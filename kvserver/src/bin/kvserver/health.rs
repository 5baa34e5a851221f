//! `kvserver health`: whether one node is ready for clients, for containers and rolling restarts.
//!
//! It reads only the status of that node and of its leader, so a failed third node has no effect.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;
use squall_client::{ClusterConfig, http};

/// The time in which a node must apply what its leader had committed.
const LAG_MAX: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Fails with the reason unless the node has caught up with a leader.
pub fn check(id: Option<u64>, file: &Path) -> anyhow::Result<()> {
    let config = ClusterConfig::load(file)?;
    let id = id.map_or_else(|| crate::own_id::find(&config, file), Ok)?;
    let status = |id: u64, address| {
        http::get_json(&config.settings, address, "/status").with_context(|| format!("node {id}"))
    };
    let address = config.node(id)?.admin_address();
    let own = status(id, address)?;
    let leader_id = own["leader"].as_u64().with_context(|| format!("node {id} has no leader"))?;
    let leader_address = admin_address(&config, &own, leader_id)
        .with_context(|| format!("node {id} has no address for its leader, node {leader_id}"))?;
    let leader = status(leader_id, leader_address)?;
    // A follower's own commit index ends with its log, so it does not show the lag.
    let commit = (leader["commit"].as_u64().filter(|_| leader["role"] == "leader"))
        .with_context(|| format!("node {id} follows node {leader_id}, which no longer leads"))?;
    let started = Instant::now();
    loop {
        let applied = status(id, address)?["applied"].as_u64().unwrap_or(0);
        if applied >= commit {
            println!("node {id} is ready; node {leader_id} leads");
            return Ok(());
        }
        ensure!(started.elapsed() < LAG_MAX, "node {id} has applied {applied} of {commit} entries");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns a member's address from the file or, if it has joined later, from a node's status.
fn admin_address(config: &ClusterConfig, status: &Value, id: u64) -> Option<SocketAddr> {
    if let Ok(node) = config.node(id) {
        return Some(node.admin_address());
    }
    let member = status["members"].as_array()?.iter().find(|member| member["node_id"] == id)?;
    member["admin"].as_str()?.parse().ok()
}
