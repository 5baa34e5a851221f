//! The cluster port: a Redis Cluster whose primaries are the leaders of database 0.
//!
//! Redirection only spares clients a hop, and keeps their view current. A command that a node has
//! accepted takes the usual path, so it is also correct after the node has lost its leadership.

use std::fmt::Write;
use std::time::Duration;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, Parsed, ensure, is, parse_integer, text};
use squall_kvserver_core::command::{Call, ClusterCommand, Group, Local, Spec, flag};
use squall_kvserver_core::store::hash::{SLOTS, key_slot};
use squall_resp::{Frame, error};

use super::shards::{Shard, Shards};
use crate::topology::Listener;
use crate::{BackendError, Connection, Leaders, OwnSlots, Port, Topology};

/// A program that scans a node expects it to serve the keys that it has listed. After this long the
/// connection gets `MOVED` again, which corrects its client's map.
const LISTED_KEYS_SERVED: Duration = Duration::from_secs(60);
const NO_CLUSTER: Frame = Frame::error("ERR This instance has cluster support disabled");

/// Keeps the subcommands that the store executes from the Redis port, which shows no cluster.
#[inline]
pub fn refuse_slot_reads(spec: &Spec) -> Parsed<()> {
    ensure!(spec.group != Group::Cluster || spec.action.local.is_some(), NO_CLUSTER);
    Ok(())
}

/// Refuses the use of other databases, and redirects a command for a key to its primary.
pub fn admit(connection: &Connection, call: &Call) -> Parsed<()> {
    refuse_other_databases(call)?;
    let Some(key) = call.keys().next() else { return Ok(()) };
    let cluster = &connection.front.cluster;
    if cluster.routing.leads_key(key) {
        return Ok(());
    }
    let slot = key_slot(key) as u16;
    if is_served_without_leading(connection, call, slot) {
        return Ok(());
    }
    let topology =
        cluster.status.confirmed_topology(Leaders::OfSlot(slot), connection.session.received);
    let partition = topology.partitions.iter().find(|partition| partition.slots.contains(&slot));
    match partition.and_then(|partition| topology.primary_of(partition)) {
        Some(primary) if primary.member.id != topology.own_id => Err(moved(slot, primary)),
        Some(_) => Ok(()),
        None => Err(BackendError::NoLeader.into()),
    }
}

fn is_served_without_leading(connection: &Connection, call: &Call, slot: u16) -> bool {
    let cluster = &connection.front.cluster;
    let own_slots = || OwnSlots::of(&cluster.status.topology());
    if call.spec.has(flag::PUBSUB) {
        // The replicas of a shard serve its channels, too; see `shared/own_slots.rs`.
        return !cluster.routing.is_divided(0)
            || matches!(call.spec.action.local, Some(Local::Unsubscribe(_)))
            || own_slots().is_some_and(|own| own.routes(slot));
    }
    let has_listed_keys =
        connection.listed_keys_at.is_some_and(|at| at.elapsed() < LISTED_KEYS_SERVED);
    (connection.is_read_only && call.spec.has(flag::READONLY))
        || (has_listed_keys && own_slots().is_some_and(|own| own.shares(slot)))
}

pub fn moved(slot: u16, Listener { host, port, .. }: Listener) -> Frame {
    error!("MOVED {slot} {host}:{port}")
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
    let confirmed = || cluster.status.confirmed_topology(Leaders::OfAllSlots, since);
    match command {
        // No slot ever migrates.
        ClusterCommand::Asking => Ok(Frame::OK),
        ClusterCommand::Change if cluster.routing.is_divided(0) => Err(Frame::error(
            "ERR Raft manages this cluster: use `kvctl node` or `kvctl database split`",
        )),
        ClusterCommand::Change => Err(Frame::error(
            "ERR Raft manages this cluster, which has one shard: use `kvctl node` or `kvctl \
             transfer`",
        )),
        ClusterCommand::Empty => Ok(Frame::EMPTY),
        ClusterCommand::FailureReports => {
            count_failure_reports(&cluster.status.topology(), &args[2])
        }
        ClusterCommand::Info => Ok(info(&confirmed())),
        ClusterCommand::Myid => {
            let topology = cluster.status.topology();
            Ok(topology.node_name(topology.own_id).into())
        }
        ClusterCommand::Myshardid => {
            let topology = cluster.status.topology();
            Ok(topology.shard_name(Shards::of(&topology).own().map_or(0, Shard::first_slot)).into())
        }
        ClusterCommand::Nodes if is_lettuce(connection) => {
            Ok(Shards::complete(&confirmed())?.nodes_with_a_replica_for_each_shard())
        }
        ClusterCommand::Nodes => Ok(Shards::complete(&confirmed())?.nodes()),
        ClusterCommand::ReadOnly | ClusterCommand::ReadWrite => {
            connection.is_read_only = command == ClusterCommand::ReadOnly;
            Ok(Frame::OK)
        }
        ClusterCommand::Replicas => {
            let topology = confirmed();
            Shards::complete(&topology)?.replicas_of(find_node(&topology, &args[2])?)
        }
        ClusterCommand::Shards => Ok(Shards::complete(&confirmed())?.shards()),
        ClusterCommand::Slots => Ok(Shards::complete(&confirmed())?.slots()),
    }
}

/// Lettuce gives this name to the connections over which it reads the topology.
fn is_lettuce(connection: &Connection) -> bool {
    connection.client.state().name == "lettuce#ClusterTopologyRefresh"
}

fn info(topology: &Topology) -> Frame {
    let shards = Shards::of(topology);
    // As with `cluster-require-full-coverage no`: clients do not connect to a cluster that fails.
    let state = if shards.served_slots() == SLOTS { "ok" } else { "fail" };
    let lost = topology.partitions.iter().filter(|partition| partition.is_lost);
    let slots_ok = shards.served_slots().saturating_sub(lost.map(|it| it.slots.len()).sum());
    let epoch = topology.partitions.iter().map(|partition| partition.term).max().unwrap_or(0);
    let mut text = format!("cluster_state:{state}\r\n");
    for (name, value) in [
        ("slots_assigned", SLOTS as u64),
        ("slots_ok", slots_ok as u64),
        ("slots_pfail", 0),
        ("slots_fail", (SLOTS - slots_ok) as u64),
        ("known_nodes", topology.listeners(Port::Cluster).count() as u64),
        ("size", shards.all.len().max(1) as u64),
        ("current_epoch", epoch),
        ("my_epoch", shards.own().map_or(epoch, |shard| shard.epoch)),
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
