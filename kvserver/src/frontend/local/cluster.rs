//! The cluster port: a Redis Cluster with one shard, whose primary is the leader.
//!
//! Redirection only spares clients a hop, and keeps their view current. A command that a node has
//! accepted takes the usual path, so it is also correct after the node has lost its leadership.

use std::fmt::Write;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, Parsed, ensure, is, parse_integer, text};
use squall_kvserver_core::command::{Call, ClusterCommand, Group, Spec, flag};
use squall_kvserver_core::store::hash::{SLOTS, key_slot};
use squall_resp::{Frame, array, error};

use crate::frontend::topology::Listener;
use crate::frontend::{BackendError, Connection, Port, Topology};

const LAST_SLOT: usize = SLOTS - 1;
const NO_CLUSTER: Frame = Frame::error("ERR This instance has cluster support disabled");

/// Keeps the subcommands that the store executes from the Redis port, which shows no cluster.
#[inline]
pub fn refuse_slot_reads(spec: &Spec) -> Parsed<()> {
    ensure!(spec.group != Group::Cluster || spec.action.local.is_some(), NO_CLUSTER);
    Ok(())
}

/// Refuses the use of other databases, and redirects a command for a key to the primary.
pub fn admit(connection: &Connection, call: &Call) -> Parsed<()> {
    refuse_other_databases(call)?;
    let Some(key) = call.keys().next() else { return Ok(()) };
    // Every node delivers the messages of shard channels.
    let is_served_by_replicas =
        call.spec.has(flag::PUBSUB) || (connection.is_read_only && call.spec.has(flag::READONLY));
    let cluster = &connection.front.cluster;
    if is_served_by_replicas || cluster.is_leader() {
        return Ok(());
    }
    let topology = cluster.confirmed_topology(connection.session.received);
    match topology.primary(Port::Cluster) {
        Some(Listener { member, host, port }) if member.id != topology.own_id => {
            Err(error!("MOVED {} {host}:{port}", key_slot(key)))
        }
        Some(_) => Ok(()),
        None => Err(BackendError::NoLeader.into()),
    }
}

fn refuse_other_databases(call: &Call) -> Parsed<()> {
    let is_other = |index: &Bytes| parse_integer(index).is_some_and(|index| index != 0);
    let args = &call.args;
    let what = match call.spec.name {
        "select" if is_other(&args[1]) => "SELECT",
        "move" => "MOVE",
        "swapdb" => "SWAPDB",
        "copy" if args[3..].windows(2).any(|pair| is(&pair[0], "DB") && is_other(&pair[1])) => {
            "Copying to another database"
        }
        _ => return Ok(()),
    };
    Err(error!("ERR {what} is not allowed in cluster mode"))
}

/// `CLUSTER subcommand`, `READONLY`, `READWRITE` and `ASKING`
pub fn run(connection: &mut Connection, command: ClusterCommand, args: &[Bytes]) -> Outcome {
    ensure!(connection.client.port == Port::Cluster, NO_CLUSTER);
    let cluster = &connection.front.cluster;
    let since = connection.session.received;
    let confirmed = || cluster.confirmed_topology(since);
    match command {
        // No slot ever migrates.
        ClusterCommand::Asking => Ok(Frame::OK),
        ClusterCommand::Change => Err(Frame::error(
            "ERR Raft manages this cluster, which has one shard: use `kvctl member` or `kvctl \
             transfer`",
        )),
        ClusterCommand::Empty => Ok(Frame::EMPTY),
        ClusterCommand::FailureReports => count_failure_reports(&cluster.topology(), &args[2]),
        ClusterCommand::Info => Ok(info(&confirmed())),
        ClusterCommand::Myid => {
            let topology = cluster.topology();
            Ok(topology.node_name(topology.own_id).into())
        }
        ClusterCommand::Myshardid => Ok(cluster.topology().shard_name().into()),
        ClusterCommand::Nodes => Ok(Shard::of(&confirmed())?.nodes()),
        ClusterCommand::ReadOnly | ClusterCommand::ReadWrite => {
            connection.is_read_only = command == ClusterCommand::ReadOnly;
            Ok(Frame::OK)
        }
        ClusterCommand::Replicas => Shard::of(&confirmed())?.replicas_of(&args[2]),
        ClusterCommand::Shards => Ok(Shard::of(&confirmed())?.shards()),
        ClusterCommand::Slots => Ok(Shard::of(&confirmed())?.slots()),
    }
}

fn info(topology: &Topology) -> Frame {
    let (state, slots_ok) = match topology.primary(Port::Cluster) {
        Some(_) => ("ok", SLOTS),
        None => ("fail", 0),
    };
    let mut text = format!("cluster_state:{state}\r\n");
    for (name, value) in [
        ("slots_assigned", SLOTS as u64),
        ("slots_ok", slots_ok as u64),
        ("slots_pfail", 0),
        ("slots_fail", (SLOTS - slots_ok) as u64),
        ("known_nodes", topology.listeners(Port::Cluster).count() as u64),
        ("size", 1),
        ("current_epoch", topology.term),
        ("my_epoch", topology.term),
    ] {
        // Writing to a string cannot fail.
        let _ = write!(text, "cluster_{name}:{value}\r\n");
    }
    Frame::text(&text)
}

/// Nodes do not gossip, so the only report is this node's own.
fn count_failure_reports(topology: &Topology, name: &[u8]) -> Outcome {
    Ok(u64::from(!find_node(topology, name)?.member.is_up).into())
}

fn find_node<'a>(topology: &'a Topology, name: &[u8]) -> Parsed<Listener<'a>> {
    let is_named = |node: &Listener| topology.node_name(node.member.id).as_bytes() == name;
    let node = topology.listeners(Port::Cluster).find(is_named);
    node.ok_or_else(|| error!("ERR Unknown node {}", text(name)))
}

/// The only shard, while it has a primary.
struct Shard<'a> {
    topology: &'a Topology,
    primary: Listener<'a>,
}

impl<'a> Shard<'a> {
    /// The error makes a client try another node, and keep its view until then.
    fn of(topology: &'a Topology) -> Parsed<Self> {
        let primary = topology.primary(Port::Cluster).ok_or(BackendError::NoLeader)?;
        Ok(Self { topology, primary })
    }

    fn is_primary(&self, node: Listener) -> bool {
        node.member.id == self.primary.member.id
    }

    fn replicas(&self) -> impl Iterator<Item = Listener<'a>> {
        self.topology.listeners(Port::Cluster).filter(|node| !self.is_primary(*node))
    }

    /// The primary comes first.
    fn all(&self) -> impl Iterator<Item = Listener<'a>> {
        std::iter::once(self.primary).chain(self.replicas())
    }

    /// As [`Self::all`], without this node if it is a standby node: no client should read here.
    fn offered(&self) -> impl Iterator<Item = Listener<'a>> {
        self.all().filter(|node| !node.member.is_standby)
    }

    fn name(&self, node: Listener) -> String {
        self.topology.node_name(node.member.id)
    }

    /// `CLUSTER SLOTS`. As in Redis, it omits failed replicas.
    fn slots(&self) -> Frame {
        let mut range: Vec<Frame> = vec![0_u64.into(), LAST_SLOT.into()];
        for node in self.offered().filter(|node| node.member.is_up) {
            let metadata = Frame::fields([]);
            range.push(array![
                node.host.to_owned(),
                u64::from(node.port),
                self.name(node),
                metadata
            ]);
        }
        array![Frame::Array(range)]
    }

    /// `CLUSTER SHARDS`
    fn shards(&self) -> Frame {
        let describe = |node: Listener| {
            Frame::fields([
                ("id", self.name(node).into()),
                ("port", u64::from(node.port).into()),
                ("ip", node.host.to_owned().into()),
                ("endpoint", node.host.to_owned().into()),
                ("role", if self.is_primary(node) { "master" } else { "replica" }.into()),
                ("replication-offset", node.member.applied_index.into()),
                ("health", if node.member.is_up { "online" } else { "fail" }.into()),
            ])
        };
        let nodes = Frame::array(self.offered().map(describe));
        array![Frame::fields([("slots", array![0_u64, LAST_SLOT]), ("nodes", nodes)])]
    }

    /// `CLUSTER NODES`
    fn nodes(&self) -> Frame {
        Frame::text(&self.all().map(|node| self.line(node) + "\n").collect::<String>())
    }

    /// `CLUSTER REPLICAS node-id`
    fn replicas_of(&self, name: &[u8]) -> Outcome {
        let node = find_node(self.topology, name)?;
        ensure!(self.is_primary(node), "ERR The specified node is not a master");
        Ok(Frame::array(self.replicas().map(|replica| self.line(replica))))
    }

    /// Describes a node as a line of `CLUSTER NODES`. There is no cluster bus, so its port and the
    /// times of its pings are 0.
    fn line(&self, node: Listener) -> String {
        let Listener { member, host, port } = node;
        let myself = if member.id == self.topology.own_id { "myself," } else { "" };
        let (role, primary, slots) = if self.is_primary(node) {
            ("master", "-".to_owned(), format!(" 0-{LAST_SLOT}"))
        } else {
            ("slave", self.name(self.primary), String::new())
        };
        let (failure, link) =
            if member.is_up { ("", "connected") } else { (",fail", "disconnected") };
        let name = self.name(node);
        let epoch = self.topology.term;
        format!(
            "{name} {host}:{port}@0 {myself}{role}{failure} {primary} 0 0 {epoch} {link}{slots}"
        )
    }
}
