//! `kvctl node`: shows what the nodes hold, sets rack and weight, and takes nodes out of service.

use std::ops::ControlFlow;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::{ArgGroup, Subcommand, value_parser};
use serde_json::json;
use squall_api::partitions::{NodeState, NodeView, Operation, Overview, PartitionView, WEIGHT_MAX};
use squall_client::{AdminClient, AdminError};

use super::watch::{Watch, describe_move};
use super::{exit_code, operate};
use crate::cli::Cluster;
use crate::cli::admin::members::show_progress;
use crate::cli::output::{Column, OutputFormat, Progress, Table, mib, or_dash, say};

const NODES: Table<10> = Table([
    Column::left("node", 5),
    Column::left("state", 13),
    Column::left("root", 8),
    Column::right("weight", 6),
    Column::right("replicas", 9),
    Column::right("leads", 6),
    Column::right("MiB", 10),
    Column::right("of MiB", 10),
    Column::left("rack", 12).gap(2),
    Column::last("site"),
]);

pub const HELP: &str = "\
Examples:
  kvctl node drain 2 --wait && kvctl node forget 2    decommissions a running node
  kvctl node forget 2                                 removes a node that is permanently down

To add a node, see `kvctl member --help`.";

const LIST_HELP: &str = "\
The column `root` shows the node's role in the root group, which holds the cluster's metadata.
`leads` is the number of partitions that the node leads, and `of MiB` is how much data it can hold.

Exit code 2: the root group has no leader.";

const SET_HELP: &str = "\
A rack is a failure domain: nodes that may fail together, such as an availability zone. The balancer
puts the replicas of a partition in different racks, if there are enough racks. A node with no rack
counts as a rack of its own.

  kvctl node set 4 --rack zone-b    overrides node3rack=… in the node's configuration file
  kvctl node set 4 --rack ''        uses the rack in the configuration file again
  kvctl node set 4 --weight 200     gives the node twice the share of the default weight, 100

The cluster then rebalances automatically; `kvctl balance plan` shows which replicas will move.";

const DRAIN_HELP: &str = "\
The cluster moves the node's replicas to other nodes. If the node is a voter in the root group,
another node takes over that role. Each partition keeps its full number of replicas during the
drain, and the node keeps serving its clients. The cluster refuses at once if there are too few
other nodes, or if they lack the space.

  kvctl node drain 2 --wait && kvctl node forget 2    decommissions node 2
  kvctl node drain 2 --cancel                         lets the node hold replicas again

It is safe to interrupt the command, and to repeat it. You need not drain a node to restart it. For
a node that is permanently down, see `kvctl node forget --help`.";

const FORGET_HELP: &str = "\
When a node has been unreachable for the time in the setting lost_after_ms, the cluster
re-replicates its partitions to other nodes, but keeps the node as a member. This command starts the
re-replication at once, and removes the member. It also succeeds if the node is not a member.

The cluster refuses if the node is running and still holds replicas: use `kvctl node drain` first.
It also refuses if a partition would have no quorum without the node: see `kvserver recover
--help`.";

#[derive(Subcommand)]
pub enum Node {
    /// List the nodes, each with its state, rack, weight, replicas and data size.
    #[command(after_help = LIST_HELP)]
    List,
    /// Set a node's rack (failure domain) or weight (share of the replicas).
    #[command(after_help = SET_HELP)]
    #[command(group = ArgGroup::new("setting").required(true).multiple(true))]
    Set {
        /// The member's id, as in `kvctl node list`.
        id: u64,
        /// The name of the node's failure domain, such as a rack or an availability zone.
        #[arg(long, group = "setting")]
        rack: Option<String>,
        /// The node's share of the replicas is proportional to this number; the default is 100.
        #[arg(long, group = "setting")]
        #[arg(value_parser = value_parser!(u32).range(1..=i64::from(WEIGHT_MAX)))]
        weight: Option<u32>,
    },
    /// Move all replicas off a node: the first step of decommissioning it.
    #[command(after_help = DRAIN_HELP)]
    Drain {
        /// The member's id, as in `kvctl node list`.
        id: u64,
        /// Wait until the node is drained, with no time limit, and show the progress.
        #[arg(long)]
        wait: bool,
        /// Cancel the drain.
        #[arg(long, conflicts_with = "wait")]
        cancel: bool,
    },
    /// Remove a drained or permanently dead node from the cluster.
    #[command(after_help = FORGET_HELP)]
    Forget {
        /// The member's id, as in `kvctl node list`.
        id: u64,
    },
}

impl Node {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        match self {
            Node::List => list(cluster),
            Node::Set { id, rack, weight } => {
                let text = format!(
                    "Node {id} is updated; `kvctl balance plan` shows any resulting moves."
                );
                operate(cluster, Operation::SetNode { node: id, rack, weight }, text)
            }
            Node::Drain { id, cancel: true, .. } => {
                let text = format!("Node {id} accepts replicas again.");
                operate(cluster, Operation::Undrain { node: id }, text)
            }
            Node::Drain { id, wait: false, .. } => {
                let text = format!(
                    "Node {id} is draining; `kvctl node drain {id} --wait` shows the progress."
                );
                operate(cluster, Operation::Drain { node: id }, text)
            }
            Node::Drain { id, .. } => drain_and_wait(cluster, id),
            Node::Forget { id } => forget(cluster, id),
        }
    }
}

fn list(cluster: &Cluster) -> Result<ExitCode> {
    let overview = cluster.admin().overview()?;
    if cluster.format == OutputFormat::Json {
        say!("{:#}", json!({ "balancer": overview.balancer, "nodes": overview.nodes }));
        return Ok(exit_code(&overview));
    }
    say!("{}", NODES.header());
    for node in &overview.nodes {
        say!("{}", to_row(node, overview.balancer));
    }
    if overview.partitions.is_empty() {
        say!("No database is split, so every node has all data.");
    }
    Ok(exit_code(&overview))
}

fn to_row(node: &NodeView, root_leader: Option<u64>) -> String {
    let health = match node.state {
        NodeState::Up => "up",
        NodeState::Down => "down",
        NodeState::Lost => "lost",
    };
    let drain = match node {
        _ if node.is_drained() => ",drained",
        NodeView { is_draining: true, .. } => ",draining",
        _ => "",
    };
    let role = match node {
        _ if root_leader == Some(node.id) => "leader",
        NodeView { votes_in_root: true, .. } => "voter",
        NodeView { is_standby: true, .. } => "standby",
        _ => "learner",
    };
    NODES.row([
        &node.id,
        &format!("{health}{drain}"),
        &role,
        &node.weight,
        &node.replicas,
        &node.leaders,
        &mib(node.bytes),
        &or_dash(node.capacity_bytes.map(mib)),
        &or_dash(node.rack.as_ref()),
        &or_dash(node.site.as_ref()),
    ])
}

fn drain_and_wait(cluster: &Cluster, id: u64) -> Result<ExitCode> {
    let mut admin = cluster.admin();
    let version = admin.operate(Operation::Drain { node: id })?;
    let mut watch = Watch::new(cluster, admin)?;
    let afterwards =
        format!("the cluster continues the drain; `kvctl node drain {id} --cancel` cancels it");
    watch.until(version, &afterwards, |overview| examine_drain(overview, id))?;
    watch.progress.report(
        json!({ "version": version, "node_id": id, "is_drained": true }),
        format_args!("Node {id} is drained. Remove it with `kvctl node forget {id}`."),
    );
    Ok(ExitCode::SUCCESS)
}

fn examine_drain(overview: &Overview, id: u64) -> Result<ControlFlow<(), String>> {
    let node = overview.node(id).with_context(|| format!("node {id} was removed meanwhile"))?;
    ensure!(node.is_draining, "the drain of node {id} was cancelled");
    if node.is_drained() {
        return Ok(ControlFlow::Break(()));
    }
    if node.replicas == 0 {
        return Ok(ControlFlow::Continue(format!("node {id} is still a voter in the root group")));
    }
    let has_seat = |view: &&PartitionView| view.seats.iter().any(|seat| seat.node == id);
    let size = mib(overview.partitions.iter().filter(has_seat).map(|view| view.bytes).sum());
    let first = overview.moving().find(has_seat).map(|view| format!("; {}", describe_move(view)));
    let (count, first) = (node.replicas, first.unwrap_or_default());
    Ok(ControlFlow::Continue(format!("replicas on node {id}: {count}, with {size} MiB{first}")))
}

fn forget(cluster: &Cluster, id: u64) -> Result<ExitCode> {
    let mut admin = cluster.admin().with_progress(show_progress);
    let was_member = is_member(&mut admin, id)?;
    if was_member {
        match admin.operate(Operation::Forget { node: id }).and_then(|_| admin.remove(id)) {
            // Another command has removed it meanwhile.
            Err(AdminError::Refused(_)) if !is_member(&mut admin, id)? => {}
            result => drop(result?),
        }
    }
    let text = match was_member {
        true => "is removed; `kvctl balance wait` shows the progress of any re-replication",
        false => "is not a member",
    };
    let json = json!({ "node_id": id, "was_member": was_member });
    Progress::new(cluster.format).report(json, format_args!("Node {id} {text}."));
    Ok(ExitCode::SUCCESS)
}

/// Only a leader's list proves that a node is not a member: another may be out of date.
fn is_member(admin: &mut AdminClient, id: u64) -> Result<bool, AdminError> {
    let members = admin.members()?;
    let is_current = members.iter().any(|member| member.leads);
    Ok(!is_current || members.iter().any(|member| member.id == id))
}
