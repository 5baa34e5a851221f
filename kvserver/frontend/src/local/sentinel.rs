//! The Sentinel port: the cluster as one monitored master, and every node as one of its Sentinels.
//!
//! The master is the leader's Redis port. The Redis ports of the other nodes are its replicas.

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, Parsed, ensure};
use squall_kvserver_core::command::{Call, Local, SentinelCommand, Topic};
use squall_resp::{Frame, array, error};

use crate::topology::Listener;
use crate::{BackendError, Connection, Leaders, Port, Topology};

/// Redis's default. Any voter can become the leader.
const REPLICA_PRIORITY: u32 = 100;

/// Fails the handshake at a node that can name no master. Lettuce asks only the first Sentinel
/// whose handshake succeeds.
pub fn refuse_without_master(connection: &Connection) -> Parsed<()> {
    let cluster = &connection.front.cluster;
    let topology = cluster.status.confirmed_topology(Leaders::Any, connection.session.received);
    ensure!(topology.leader_id.is_some(), Frame::from(BackendError::NoLeader));
    Ok(())
}

/// Refuses the commands that a Sentinel lacks.
pub fn admit(call: &Call) -> Parsed<()> {
    use Local::*;
    let is_available = match call.spec.action.local {
        Some(Sentinel(_) | Auth | Hello | Info | Ping | Quit | Reset | Role | Help) => true,
        Some(ClientGetname | ClientId | ClientInfo | ClientSetinfo | ClientSetname) => true,
        Some(AclWhoami | ClientCapa | CommandCount | CommandDocs | CommandInfo) => true,
        Some(Subscribe(topic) | Unsubscribe(topic)) => topic != Topic::Shard,
        _ => false,
    };
    let name = call.spec.name;
    ensure!(is_available, "ERR unknown command '{name}' at the Sentinel port; use the Redis port");
    Ok(())
}

/// `SENTINEL subcommand [name]`
pub fn run(connection: &mut Connection, command: SentinelCommand, args: &[Bytes]) -> Outcome {
    ensure!(
        connection.client.port == Port::Sentinel,
        "ERR unknown command 'sentinel' at this port; use the Sentinel port (node0sentinelport)"
    );
    let cluster = &connection.front.cluster;
    let confirmed = || cluster.status.confirmed_topology(Leaders::Any, connection.session.received);
    let topology = cluster.status.topology();
    let is_named = args.get(2).is_some_and(|name| *name == topology.sentinel_name);
    match command {
        SentinelCommand::Change => {
            Err(Frame::error("ERR Raft manages this cluster: use `kvctl transfer` or `kvctl node`"))
        }
        SentinelCommand::Myid => Ok(topology.node_name(topology.own_id).into()),
        SentinelCommand::Masters => Ok(array![describe_master(&confirmed())]),
        SentinelCommand::MasterAddress if !is_named => Ok(Frame::NilArray),
        _ if !is_named => Err(Frame::error("ERR No such master with that name")),
        SentinelCommand::MasterAddress => Ok(master_address(&confirmed())),
        SentinelCommand::Master => Ok(describe_master(&confirmed())),
        SentinelCommand::Replicas => {
            let topology = confirmed();
            Ok(Frame::array(topology.replicas().map(|node| describe_replica(&topology, node))))
        }
        SentinelCommand::Sentinels => {
            let describe = |listener| describe_sentinel(&topology, listener);
            Ok(Frame::array(other_sentinels(&topology).map(describe)))
        }
        SentinelCommand::Ckquorum => check_quorum(&confirmed()),
    }
}

/// Nil makes every client try its next Sentinel. At an error, Ruby's would give up.
fn master_address(topology: &Topology) -> Frame {
    let Some(master) = topology.primary(Port::Redis) else { return Frame::NilArray };
    array![master.host.to_owned(), master.port.to_string()]
}

/// Without a leader this node describes itself, as down. Clients of `SENTINEL MASTERS` then try
/// their next Sentinel, whereas some would give up at an error.
fn describe_master(topology: &Topology) -> Frame {
    let master = topology.primary(Port::Redis);
    let flags = if master.is_some() { "master" } else { "s_down,o_down,master,disconnected" };
    let own = || topology.listeners(Port::Redis).find(|own| own.member.id == topology.own_id);
    let (id, host, port) = match master.or_else(own) {
        Some(Listener { member, host, port }) => (member.id, host, port),
        // It is not a member yet.
        None => (topology.own_id, "", 0),
    };
    text_fields([
        ("name", topology.sentinel_name.clone()),
        ("ip", host.to_owned()),
        ("port", port.to_string()),
        ("runid", topology.node_name(id)),
        ("flags", flags.to_owned()),
        ("role-reported", "master".to_owned()),
        ("config-epoch", topology.term.to_string()),
        ("num-slaves", topology.replicas().count().to_string()),
        ("num-other-sentinels", other_sentinels(topology).count().to_string()),
        ("quorum", topology.quorum.to_string()),
    ])
}

fn describe_replica(topology: &Topology, Listener { member, host, port }: Listener) -> Frame {
    let flags = if member.is_up { "slave" } else { "s_down,slave,disconnected" };
    let master = topology.primary(Port::Redis);
    let link = if member.is_up && master.is_some() { "ok" } else { "err" };
    text_fields([
        ("name", format!("{host}:{port}")),
        ("ip", host.to_owned()),
        ("port", port.to_string()),
        ("runid", topology.node_name(member.id)),
        ("flags", flags.to_owned()),
        ("role-reported", "slave".to_owned()),
        ("master-link-status", link.to_owned()),
        ("master-host", master.map_or("?", |master| master.host).to_owned()),
        ("master-port", master.map_or(0, |master| master.port).to_string()),
        ("slave-priority", REPLICA_PRIORITY.to_string()),
        ("slave-repl-offset", member.applied_index.to_string()),
    ])
}

fn other_sentinels(topology: &Topology) -> impl Iterator<Item = Listener<'_>> {
    topology.listeners(Port::Sentinel).filter(|listener| listener.member.id != topology.own_id)
}

fn describe_sentinel(topology: &Topology, Listener { member, host, port }: Listener) -> Frame {
    let flags = if member.is_up { "sentinel" } else { "s_down,sentinel,disconnected" };
    text_fields([
        ("name", topology.node_name(member.id)),
        ("ip", host.to_owned()),
        ("port", port.to_string()),
        ("runid", topology.node_name(member.id)),
        ("flags", flags.to_owned()),
    ])
}

/// Sentinel sends numbers as text, too.
fn text_fields<const N: usize>(fields: [(&'static str, String); N]) -> Frame {
    Frame::fields(fields.map(|(name, value)| (name, value.into())))
}

fn check_quorum(topology: &Topology) -> Outcome {
    let usable = topology.members.iter().filter(|member| member.is_up).count();
    if topology.leader_id.is_none() {
        let quorum = topology.quorum;
        return Err(error!("NOQUORUM {usable} usable Sentinels. A leader needs {quorum} voters"));
    }
    let status = "Quorum and failover authorization can be reached";
    Ok(Frame::Status(format!("OK {usable} usable Sentinels. {status}").into()))
}

/// Returns the field `master0` of `INFO`.
pub fn master_summary(topology: &Topology) -> String {
    let name = &topology.sentinel_name;
    let state = match topology.primary(Port::Redis) {
        Some(Listener { host, port, .. }) => format!("status=ok,address={host}:{port}"),
        None => "status=odown,address=:0".to_owned(),
    };
    let (replicas, sentinels) =
        (topology.replicas().count(), other_sentinels(topology).count() + 1);
    format!("name={name},{state},slaves={replicas},sentinels={sentinels}")
}
