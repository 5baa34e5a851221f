//! `kvctl check`: compares the checksums of all nodes' states at the same log entry.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::Reply;
use crate::config::NodeConfig;
use crate::kvctl::output::{Column, OutputFormat, Table, reply_text, say};
use crate::kvctl::{Cluster, FAILED, NOT_DONE};
use crate::status::{Check, NodeStatus};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

const CHECKS: Table<4> = Table([
    Column::left("node", 5),
    Column::right("index", 11),
    Column::left("checksum", 8).gap(2),
    Column::right("bytes", 13),
]);

struct Member {
    node: NodeConfig,
    /// `None` until the node reports this run's check.
    check: Option<Check>,
}

impl Member {
    fn to_json(&self) -> Value {
        json!({ "node_id": self.node.id, "check": self.check })
    }
}

pub fn run(cluster: &Cluster) -> Result<ExitCode> {
    // Each node computes its checksum when it applies the command, and reports it by this number.
    let number = u64::from(fastrand::u32(1..));
    let reply = cluster.execute(command!["CHECK", number.to_string()])?;
    ensure!(reply == Reply::OK, "{}", reply_text(&reply));

    let members = collect_checks(cluster, number)?;
    let checks: Vec<&Check> = members.iter().filter_map(|member| member.check.as_ref()).collect();
    let agree = checks.windows(2).all(|pair| pair[0] == pair[1]);
    let is_complete = checks.len() == members.len();
    match cluster.format {
        OutputFormat::Text => print_table(&members, cluster.timeout),
        OutputFormat::Json => {
            let nodes: Value = members.iter().map(Member::to_json).collect();
            say!("{}", json!({ "agree": agree, "complete": is_complete, "nodes": nodes }));
        }
    }
    if !agree {
        eprintln!(
            "kvctl: the nodes do NOT hold the same state; a node that differs from a majority \
             repairs itself, and `kvctl doctor` shows the result"
        );
        return Ok(ExitCode::from(NOT_DONE));
    }
    if !is_complete {
        eprintln!(
            "kvctl: {} of {} nodes hold the same state; the others did not answer",
            checks.len(),
            members.len()
        );
        return Ok(ExitCode::from(FAILED));
    }
    Ok(ExitCode::SUCCESS)
}

/// Polls the members until all have reported the check `number`, or up to the timeout.
fn collect_checks(cluster: &Cluster, number: u64) -> Result<Vec<Member>> {
    // Not `Cluster::members`, which falls back on the file: that may lack current members.
    let nodes = cluster.admin().members()?.into_iter().filter_map(|member| member.node);
    let mut members: Vec<_> = nodes.map(|node| Member { node, check: None }).collect();
    let is_pending = |member: &Member| member.check.is_none();
    let started = Instant::now();
    while members.iter().any(is_pending) && started.elapsed() < cluster.timeout {
        for member in members.iter_mut().filter(|member| is_pending(member)) {
            let latest = latest_check(cluster, &member.node);
            member.check = latest.filter(|check| check.number == number);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(members)
}

fn latest_check(cluster: &Cluster, node: &NodeConfig) -> Option<Check> {
    let page = cluster.get_json(node, "/status").ok()?;
    NodeStatus::deserialize(page).ok()?.check
}

fn print_table(members: &[Member], timeout: Duration) {
    say!("{}", CHECKS.header());
    for Member { node, check } in members {
        let row = match check {
            Some(check) => CHECKS.row([&node.id, &check.index, &check.checksum, &check.bytes]),
            None => {
                let start = CHECKS.partial_row(&[&node.id]);
                format!("{start} no answer within {}", squall_hook::Rounded(timeout))
            }
        };
        say!("{row}");
    }
}
