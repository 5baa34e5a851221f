//! `kvctl check`: compares the checksums of each group's replicas at the same log entry.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use squall_client::Reply;
use squall_client::admin_client::Seats;
use squall_client::config::NodeConfig;
use squall_client::status::{Check, NodeStatus};

use crate::cli::output::{Column, OutputFormat, Table, reply_text, say};
use crate::cli::{Cluster, FAILED, NOT_DONE};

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

/// The partitions, and the nodes that must report a check of each.
struct Expected {
    partitions: BTreeSet<u8>,
    /// `None` if every node has every partition.
    seats: Option<Seats>,
}

impl Expected {
    fn includes(&self, node: u64, group: u8) -> bool {
        group == ROOT || self.seats.as_ref().is_none_or(|seats| seats.has(node, group))
    }
}

/// The result of one group.
struct Group<'a> {
    number: u8,
    /// For each replica.
    checks: Vec<(u64, Option<&'a Check>)>,
}

impl<'a> Group<'a> {
    fn of(number: u8, members: &'a [Member], expected: &Expected) -> Self {
        let checks = members.iter().map(|member| (member.node.id, member.checks.get(&number)));
        let checks = checks.filter(|(id, check)| check.is_some() || expected.includes(*id, number));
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
        let index = self.checks.iter().filter_map(|(_, check)| Some(check.as_ref()?.index)).max();
        let table = CHECKS.fitting("index", index.unwrap_or(0));
        say!("{}", table.header());
        for (id, check) in &self.checks {
            let row = match check {
                Some(check) => table.row([id, &check.index, &check.checksum, &check.bytes]),
                None => {
                    let start = table.partial_row(&[id]);
                    format!("{start} no answer within {}", squall_hook::Rounded(timeout))
                }
            };
            say!("{row}");
        }
    }
}

pub fn run(cluster: &Cluster) -> Result<ExitCode> {
    // Before the command: a replica that joins later may get a snapshot in its place.
    let seats = cluster.admin().seats();
    let mut expected =
        Expected { partitions: seats.iter().flat_map(Seats::groups).collect(), seats };
    // Each node computes its checksum when it applies the command, and reports it by this number.
    let number = u64::from(fastrand::u32(1..));
    let reply = cluster.execute(command!["CHECK", number.to_string()])?;
    ensure!(reply == Reply::OK, "{}", reply_text(&reply));

    let members = collect_checks(cluster, number, &mut expected)?;
    let group = |number: &u8| Group::of(*number, &members, &expected);
    let (root, groups) = (group(&ROOT), Vec::from_iter(expected.partitions.iter().map(group)));
    let agree = root.agrees() && groups.iter().all(Group::agrees);
    let complete = members.iter().filter(|member| member.has_all(&expected)).count();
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

/// Polls the members until all have reported the check `number` of their groups, or up to the
/// timeout. Keeps `expected` up to date.
fn collect_checks(cluster: &Cluster, number: u64, expected: &mut Expected) -> Result<Vec<Member>> {
    // Not `Cluster::members`, which falls back on the file: that may lack current members.
    let mut admin = cluster.admin();
    let nodes = admin.members()?.into_iter().filter_map(|member| member.node);
    let mut members: Vec<_> = nodes.map(|node| Member { node, checks: BTreeMap::new() }).collect();
    let started = Instant::now();
    while !members.iter().all(|member| member.has_all(expected))
        && started.elapsed() < cluster.timeout
    {
        for member in &mut members {
            if !member.has_all(expected) {
                member.poll(cluster, number, expected);
            }
        }
        // After a restart, the leader may at first list a name with its earlier address.
        if members.iter().any(|member| member.checks.is_empty()) {
            for node in admin.members().into_iter().flatten().filter_map(|member| member.node) {
                if let Some(member) = members.iter_mut().find(|own| own.node.id == node.id) {
                    member.node = node;
                }
            }
        }
        // A replica that has moved away reports nothing.
        if let Some(seats) = &mut expected.seats
            && let Some(later) = admin.seats()
        {
            seats.retain(&later);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(members)
}

impl Member {
    fn has_all(&self, expected: &Expected) -> bool {
        let groups = expected.partitions.iter().chain([&ROOT]);
        let mut own = groups.filter(|group| expected.includes(self.node.id, **group));
        own.all(|group| self.checks.contains_key(group))
    }

    /// Records the node's checks with `number`, and adds its partitions to the known ones.
    fn poll(&mut self, cluster: &Cluster, number: u64, expected: &mut Expected) {
        let page = cluster.get_json(&self.node, "/status").ok();
        let Some(status) = page.and_then(|page| NodeStatus::deserialize(page).ok()) else { return };
        // Its earlier address may be that of another member now.
        if status.node_id != self.node.id {
            return;
        }
        expected.partitions.extend(status.partitions.iter().map(|partition| partition.group));
        let of_partitions = status.partitions.into_iter().map(|own| (own.group, own.check));
        for (group, check) in of_partitions.chain([(ROOT, status.check)]) {
            let current = check.filter(|check| check.number == number);
            self.checks.extend(current.map(|check| (group, check)));
        }
    }
}
