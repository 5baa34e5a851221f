//! `kvctl node`: shows what the nodes hold, sets rack and weight, and takes nodes out of service.

use std::ops::ControlFlow;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::{ArgGroup, Subcommand, value_parser};
use serde_json::json;
use squall_api::partitions::{NodeState, NodeView, Operation, Overview, PartitionView, WEIGHT_MAX};

use super::watch::{Watch, describe_move};
use super::{exit_code, operate};
use crate::kvctl::Cluster;
use crate::kvctl::admin::members::show_progress;
use crate::kvctl::output::{Column, OutputFormat, Progress, Table, mib, or_dash, say};
use crate::{AdminClient, AdminError};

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

const SET_HELP: &str = "\
The balancer keeps the replicas of a partition in different racks, as far as there are racks. A rack
is whatever fails together, such as a zone. A node without one counts as a rack of its own.

  kvctl node set 4 --rack zone-b    overrides the line node3rack=… of the node's file
  kvctl node set 4 --rack ''        returns to that line
  kvctl node set 4 --weight 200     gives the node twice the share of one with the default, 100

Replicas then move by themselves; `kvctl balance plan` shows which.";

const DRAIN_HELP: &str = "\
The node passes its replicas, and its vote in the root, to other nodes. Each partition keeps all its
replicas meanwhile, and the node serves its clients throughout. The cluster refuses at once if the
other nodes are too few, or lack the space.

  kvctl node drain 2 --wait && kvctl node forget 2    shrinks the cluster
  kvctl node drain 2 --cancel                         lets the node have replicas again

It is safe to interrupt the command, and to repeat it. A restart needs no drain. For a node that is
gone for good, see `kvctl node forget --help`.";

const FORGET_HELP: &str = "\
The cluster makes a silent node's replicas again after lost_after_ms, and the node stays a member.
This command does so now, and removes the member. It succeeds if the node is no member.

The cluster refuses if the node responds and has replicas: use `kvctl node drain`. It also refuses
if a partition would have no majority without the node: see `kvserver recover --help`.";

#[derive(Subcommand)]
pub enum Node {
    /// Show each member with its state, and the replicas that it holds. Exit code 2: the root has
    /// no leader.
    List,
    /// Set a node's rack or weight.
    #[command(after_help = SET_HELP)]
    #[command(group = ArgGroup::new("setting").required(true).multiple(true))]
    Set {
        /// The member's id, as in `kvctl node list`.
        id: u64,
        /// The nodes of a rack may fail together.
        #[arg(long, group = "setting")]
        rack: Option<String>,
        /// The node's share of the replicas is proportional to it.
        #[arg(long, group = "setting")]
        #[arg(value_parser = value_parser!(u32).range(1..=i64::from(WEIGHT_MAX)))]
        weight: Option<u32>,
    },
    /// Move all replicas off a node, so that it can be removed.
    #[command(after_help = DRAIN_HELP)]
    Drain {
        /// The member's id, as in `kvctl node list`.
        id: u64,
        /// Show the progress until the node is empty, however long that takes.
        #[arg(long)]
        wait: bool,
        /// End the drain.
        #[arg(long, conflicts_with = "wait")]
        cancel: bool,
    },
    /// Remove a node that is drained, or one that is gone for good, whose replicas are made again.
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
                let text = format_args!(
                    "Node {id} has the setting; `kvctl balance plan` shows what follows."
                );
                operate(cluster, Operation::SetNode { node: id, rack, weight }, text)
            }
            Node::Drain { id, cancel: true, .. } => {
                let text = format_args!("Node {id} takes replicas again.");
                operate(cluster, Operation::Undrain { node: id }, text)
            }
            Node::Drain { id, wait: false, .. } => {
                let text = format_args!(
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
        format!("the cluster continues the drain; `kvctl node drain {id} --cancel` ends it");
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
        return Ok(ControlFlow::Continue(format!("node {id} still votes in the root")));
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
        true => "is removed; `kvctl balance wait` shows the progress of any new replicas",
        false => "is no member",
    };
    let json = json!({ "node_id": id, "was_member": was_member });
    Progress::new(cluster.format).report(json, format_args!("Node {id} {text}."));
    Ok(ExitCode::SUCCESS)
}

/// Only a leader's list proves that a node is no member: another may be out of date.
fn is_member(admin: &mut AdminClient, id: u64) -> Result<bool, AdminError> {
    let members = admin.members()?;
    let is_current = members.iter().any(|member| member.leads);
    Ok(!is_current || members.iter().any(|member| member.id == id))
}
