//! Prints the status of every member.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::output::say;
use super::{Cluster, FAILED};
use crate::config::NodeConfig;
use crate::explain;
use crate::refusal::is_refusal;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(clap::Args)]
pub struct Status {
    /// Wait until every member has caught up with a leader, or fail after the timeout. Use it after
    /// each step of a rolling restart.
    #[arg(long)]
    wait: bool,
    /// Show the cluster's availability over this period instead, such as 30d or 12h.
    #[arg(long, value_name = "PERIOD", conflicts_with = "wait")]
    since: Option<humantime::Duration>,
}

impl Status {
    /// Succeeds if a member is the leader.
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        if let Some(period) = self.since {
            return super::availability::run(cluster, period.into());
        }
        let started = Instant::now();
        let mut goal = None;
        let (members, nodes, is_healthy) = loop {
            let members = cluster.members();
            let nodes: Vec<Value> = members.iter().map(|node| fetch(cluster, node)).collect();
            let leader = nodes.iter().find(|status| status["role"] == "leader");
            // Keep the first commit index: under load, followers never reach the latest one.
            goal = goal.or(leader.and_then(|status| status["commit"].as_u64()));
            let has_caught_up = |status: &Value| {
                !status["leader"].is_null() && status["applied"].as_u64() >= goal.or(Some(u64::MAX))
            };
            let is_healthy = leader.is_some() && (!self.wait || nodes.iter().all(has_caught_up));
            if is_healthy || !self.wait || started.elapsed() >= cluster.timeout {
                break (members, nodes, is_healthy);
            }
            std::thread::sleep(POLL_INTERVAL);
        };
        if cluster.json {
            say!("{:#}", Value::Array(nodes.clone()));
        } else {
            print_table(&members, &nodes);
        }
        let is_refused = |status: &Value| status["error"].as_str().is_some_and(is_refusal);
        let has_leader = nodes.iter().any(|status| status["role"] == "leader");
        if !cluster.json && !has_leader && !nodes.iter().any(is_refused) {
            eprintln!("{}", super::NO_LEADER_HINT);
        }
        if self.wait && !is_healthy {
            eprintln!(
                "kvctl: not every member has caught up with a leader within {}",
                squall_hook::Rounded(cluster.timeout)
            );
        }
        Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::from(FAILED) })
    }
}

fn fetch(cluster: &Cluster, node: &NodeConfig) -> Value {
    let mut status = cluster.get_json(node, "/status").unwrap_or_else(
        |error| json!({ "node_id": node.id, "role": "unreachable", "error": explain(&error) }),
    );
    // A node of an earlier release sends only the old name.
    for member in status.get_mut("members").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(role) = member.get("part").cloned() {
            member["peer_role"] = role;
        }
    }
    status
}

fn print_table(members: &[NodeConfig], nodes: &[Value]) {
    say!(
        "node  role           term  leader      commit     applied        keys   log MiB  \
         snapshot MiB  redis"
    );
    for (node, status) in members.iter().zip(nodes) {
        let number =
            |name: &str| status[name].as_u64().map_or("-".to_owned(), |value| value.to_string());
        let mib = |name: &str| {
            let bytes = status[name].as_u64();
            bytes
                .map_or("-".to_owned(), |bytes| format!("{:.1}", bytes as f64 / f64::from(1 << 20)))
        };
        say!(
            "{:<5} {:<13} {:>5}  {:>6} {:>11} {:>11} {:>11} {:>9} {:>13}  {}",
            node.id,
            status["role"].as_str().unwrap_or("-"),
            number("term"),
            number("leader"),
            number("commit"),
            number("applied"),
            number("keys"),
            mib("log_bytes"),
            mib("snapshot_bytes"),
            node.redis_address()
        );
    }
    for status in nodes.iter().filter(|status| status["error"].is_string()) {
        let (id, error) = (&status["node_id"], status["error"].as_str().unwrap_or_default());
        eprintln!("kvctl: node {id}: {error}");
    }
    for status in nodes {
        let id = &status["node_id"];
        if status["clock_is_off"] == true {
            eprintln!(
                "kvctl: node {id}: its clock is {} ms off the cluster's time",
                status["clock_offset_ms"]
            );
        }
        for (field, what) in
            [("clock_jumps", "jumps of its clock"), ("damaged_files", "damaged files")]
        {
            if status[field].as_u64() > Some(0) {
                eprintln!("kvctl: node {id}: {what} since its start: {}", status[field]);
            }
        }
    }
    for status in nodes.iter().filter(|status| status["disk_full"] == true) {
        eprintln!("kvctl: node {}: its disk is full; delete keys or free space", status["node_id"]);
    }
}
