//! `kvctl check`: compares the checksums of all nodes' states at the same log entry, in each group.

use std::collections::{BTreeMap, BTreeSet};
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

const ROOT: u8 = 0;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const CHECKS: Table<4> = Table([
    Column::left("node", 5),
    Column::right("index", 11),
    Column::left("checksum", 8).gap(2),
    Column::right("bytes", 13),
]);

struct Member {
    node: NodeConfig,
    /// By group, as far as the node has reported this run's checks.
    checks: BTreeMap<u8, Check>,
}

/// The result of one group.
struct Group<'a> {
    number: u8,
    /// For each member.
    checks: Vec<(u64, Option<&'a Check>)>,
}

impl<'a> Group<'a> {
    fn of(number: u8, members: &'a [Member]) -> Self {
        let checks = members.iter().map(|member| (member.node.id, member.checks.get(&number)));
        Self { number, checks: checks.collect() }
    }

    fn agrees(&self) -> bool {
        let checks = Vec::from_iter(self.checks.iter().filter_map(|(_, check)| *check));
        checks.windows(2).all(|pair| pair[0] == pair[1])
    }

    fn nodes_json(&self) -> Value {
        self.checks.iter().map(|(id, check)| json!({ "node_id": id, "check": check })).collect()
    }

    fn to_json(&self) -> Value {
        json!({ "group": self.number, "agree": self.agrees(), "nodes": self.nodes_json() })
    }

    fn print(&self, timeout: Duration) {
        say!("{}", CHECKS.header());
        for (id, check) in &self.checks {
            let row = match check {
                Some(check) => CHECKS.row([id, &check.index, &check.checksum, &check.bytes]),
                None => {
                    let start = CHECKS.partial_row(&[id]);
                    format!("{start} no answer within {}", squall_hook::Rounded(timeout))
                }
            };
            say!("{row}");
        }
    }
}

pub fn run(cluster: &Cluster) -> Result<ExitCode> {
    // Each node computes its checksum when it applies the command, and reports it by this number.
    let number = u64::from(fastrand::u32(1..));
    let reply = cluster.execute(command!["CHECK", number.to_string()])?;
    ensure!(reply == Reply::OK, "{}", reply_text(&reply));

    let (members, partitions) = collect_checks(cluster, number)?;
    let root = Group::of(ROOT, &members);
    let groups = Vec::from_iter(partitions.iter().map(|group| Group::of(*group, &members)));
    let agree = root.agrees() && groups.iter().all(Group::agrees);
    let complete = members.iter().filter(|member| member.has_all(&partitions)).count();
    let is_complete = complete == members.len();
    match cluster.format {
        OutputFormat::Text => {
            if !groups.is_empty() {
                say!("the root");
            }
            root.print(cluster.timeout);
            for group in &groups {
                say!(
                    "\npartition {}{}",
                    group.number,
                    if group.agrees() { "" } else { " DIFFERS" }
                );
                group.print(cluster.timeout);
            }
        }
        OutputFormat::Json => {
            let nodes = root.nodes_json();
            let mut result = json!({ "agree": agree, "complete": is_complete, "nodes": nodes });
            if !groups.is_empty() {
                result["partitions"] = groups.iter().map(Group::to_json).collect();
            }
            say!("{result}");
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
            "kvctl: {complete} of {} nodes hold the same state; the others did not answer",
            members.len()
        );
        return Ok(ExitCode::from(FAILED));
    }
    Ok(ExitCode::SUCCESS)
}

/// Polls the members until all have reported the check `number` of each group, or up to the
/// timeout. Also returns the partitions that any member has.
fn collect_checks(cluster: &Cluster, number: u64) -> Result<(Vec<Member>, BTreeSet<u8>)> {
    // Not `Cluster::members`, which falls back on the file: that may lack current members.
    let nodes = cluster.admin().members()?.into_iter().filter_map(|member| member.node);
    let mut members: Vec<_> = nodes.map(|node| Member { node, checks: BTreeMap::new() }).collect();
    let mut partitions = BTreeSet::new();
    let started = Instant::now();
    while !members.iter().all(|member| member.has_all(&partitions))
        && started.elapsed() < cluster.timeout
    {
        for member in &mut members {
            if !member.has_all(&partitions) {
                member.poll(cluster, number, &mut partitions);
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok((members, partitions))
}

impl Member {
    fn has_all(&self, partitions: &BTreeSet<u8>) -> bool {
        partitions.iter().chain([&ROOT]).all(|group| self.checks.contains_key(group))
    }

    /// Records the node's checks with `number`, and adds its partitions to the known ones.
    fn poll(&mut self, cluster: &Cluster, number: u64, partitions: &mut BTreeSet<u8>) {
        let page = cluster.get_json(&self.node, "/status").ok();
        let Some(status) = page.and_then(|page| NodeStatus::deserialize(page).ok()) else { return };
        partitions.extend(status.partitions.iter().map(|partition| partition.group));
        let of_partitions = status.partitions.into_iter().map(|own| (own.group, own.check));
        for (group, check) in of_partitions.chain([(ROOT, status.check)]) {
            let current = check.filter(|check| check.number == number);
            self.checks.extend(current.map(|check| (group, check)));
        }
    }
}
