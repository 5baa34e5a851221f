//! `kvctl node`: shows what the nodes hold, sets rack and weight, and drains nodes.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::{ArgGroup, Subcommand, value_parser};
use serde_json::json;
use squall_api::partitions::{NodeState, NodeView, Operation, Overview, PartitionView, WEIGHT_MAX};

use super::watch::{Watch, describe_move};
use super::{add, exit_code, ok_to_stop, operate, remove};
use crate::cli::Cluster;
use crate::cli::admin::members::{self, show_progress};
use crate::cli::output::{Column, OutputFormat, Progress, Table, mib, or_dash, say};

const NODES: Table<11> = Table([
    Column::left("node", 5),
    Column::left("state", 13),
    Column::left("root", 8),
    Column::right("weight", 6),
    Column::right("replicas", 9),
    Column::right("leads", 6),
    Column::right("MiB", 10),
    Column::right("of MiB", 10),
    Column::left("rack", 12).gap(2),
    Column::left("site", 12),
    Column::last("address"),
]);

pub const HELP: &str = "\
The cluster's log has the list of members, so none of these commands needs a change of the other
nodes' files, or a restart.

Examples:
  kvctl node add 4 10.0.0.4:7001    adds a node that has started with `kvserver node --id 4 --join`
  kvctl node remove 2               decommissions a running node, or gives up a dead one
  kvctl node ok-to-stop 3           waits until node 3 may be restarted";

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

  kvctl node drain 2 --wait      empties node 2
  kvctl node drain 2 --cancel    lets the node hold replicas again

It is safe to interrupt the command, and to repeat it. You need not drain a node to restart it, and
`kvctl node remove` drains it by itself.";

#[derive(Subcommand)]
pub enum Node {
    /// List the nodes, each with its state, rack, weight, replicas and data size.
    #[command(after_help = LIST_HELP)]
    List,
    /// Add a running node to the cluster, and wait until it has its data.
    #[command(after_help = add::HELP)]
    Add(add::Add),
    /// Remove nodes, whether they run or are dead, and wait until the cluster is whole.
    #[command(after_help = remove::HELP)]
    Remove(remove::Remove),
    /// Wait until these nodes can stop without making any key unavailable.
    #[command(after_help = ok_to_stop::HELP)]
    OkToStop {
        /// The members' ids, as in `kvctl node list`.
        #[arg(value_name = "ID", required = true)]
        ids: Vec<u64>,
    },
    /// Make a learner a voter, in a cluster without partitions.
    Promote(members::Promote),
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
    /// Move all replicas off a node, which stays a member.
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
    /// Remove a drained or dead node, without waiting. Prefer `kvctl node remove`.
    #[command(hide = true)]
    Forget {
        /// The member's id, as in `kvctl node list`.
        id: u64,
    },
}

impl Node {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        match self {
            Node::List => list(cluster),
            Node::Add(add) => add.run(cluster),
            Node::Remove(remove) => remove.run(cluster),
            Node::OkToStop { ids } => ok_to_stop::run(cluster, &ids),
            Node::Promote(promote) => promote.run(cluster),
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
    let members = cluster.members();
    let address_of = |id| members.iter().find(|node| node.id == id).map(|node| node.rpc_address());
    let cluster_id = format!("{:032x}", cluster.config.settings.cluster_id);
    if cluster.format == OutputFormat::Json {
        let describe = |node: &NodeView| {
            let mut json = json!(node);
            json["rpc"] = json!(address_of(node.id));
            json
        };
        let nodes = Vec::from_iter(overview.nodes.iter().map(describe));
        let balancer = overview.balancer;
        say!("{:#}", json!({ "cluster_id": cluster_id, "balancer": balancer, "nodes": nodes }));
        return Ok(exit_code(&overview));
    }
    say!("{}", NODES.header());
    for node in &overview.nodes {
        say!("{}", to_row(node, overview.balancer, address_of(node.id)));
    }
    if overview.partitions.is_empty() {
        say!("No database is split, so every node has all data.");
    }
    eprintln!("kvctl: cluster_id={cluster_id}");
    Ok(exit_code(&overview))
}

fn to_row(node: &NodeView, root_leader: Option<u64>, address: Option<SocketAddr>) -> String {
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
        &or_dash(address),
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
        format_args!("Node {id} is drained. Remove it with `kvctl node remove {id}`."),
    );
    Ok(ExitCode::SUCCESS)
}

pub fn examine_drain(overview: &Overview, id: u64) -> Result<ControlFlow<(), String>> {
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
    let was_member = remove::is_member(&mut admin, id)?;
    if was_member {
        remove::forget(&mut admin, id)?;
    }
    let text = match was_member {
        true => "is removed; `kvctl wait` shows the progress of any re-replication",
        false => "is not a member",
    };
    let json = json!({ "node_id": id, "was_member": was_member });
    Progress::new(cluster.format).report(json, format_args!("Node {id} {text}."));
    Ok(ExitCode::SUCCESS)
}
