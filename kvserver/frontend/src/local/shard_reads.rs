//! Limits the reads of all keys at the cluster port to the node's shard. Cluster clients send them
//! to every primary, and add up the replies.

use std::slice;

use squall_kvserver_core::command::prelude::{Outcome, Parsed};
use squall_kvserver_core::command::{Call, Merge, cursor_of_slot, scanned_slot};
use squall_resp::{Frame, array};

use super::shards::Shards;
use crate::change_feed::SlotRange;
use crate::{BackendError, Connection, Leaders, Port};

/// Whether a call for the store must go through [`run`].
#[inline]
pub fn is_limited(connection: &Connection, call: &Call) -> bool {
    connection.client.port == Port::Cluster
        && call.merge().is_some()
        && matches!(call.spec.name, "dbsize" | "keys" | "scan" | "randomkey" | "cluster|slot-stats")
        && connection.front.cluster.is_divided(0)
}

/// Executes a checked call, and writes its reply.
#[inline(never)] // Its frame would deepen the stack of every connection.
pub fn run(connection: &mut Connection, call: &Call) {
    connection.drain_pipeline();
    if connection.has_left() {
        return;
    }
    let reply = read(connection, call).unwrap_or_else(|error| error);
    let reply = connection.recorded(call, reply);
    connection.send_reply_to(call, reply);
}

fn read(connection: &mut Connection, call: &Call) -> Outcome {
    connection.confirm_access(slice::from_ref(call))?;
    let slots = own_slots(connection)?;
    match call.merge() {
        Some(Merge::Scan) | None => scan(connection, call.clone(), &slots),
        Some(merge) => connection.read_in_slots(call.clone(), &slots, merge),
    }
}

/// Skips the partitions of other shards.
fn scan(connection: &mut Connection, mut call: Call, own: &[SlotRange]) -> Outcome {
    let slot = scanned_slot(&call.args);
    match own.iter().find(|slots| slot <= *slots.end()) {
        None => return Ok(array!["0", Frame::EMPTY]),
        Some(slots) if slots.contains(&slot) => {}
        Some(later) => call.args[1] = cursor_of_slot(*later.start()).to_string().into(),
    }
    connection.execute_call(call)
}

/// Waits while a partition has no leader, since no shard would count its keys.
fn own_slots(connection: &Connection) -> Parsed<Vec<SlotRange>> {
    let cluster = &connection.front.cluster;
    let mut topology = cluster.topology();
    if Shards::complete(&topology).is_err() {
        topology = cluster.confirmed_topology(Leaders::OfAllSlots, connection.session.received);
    }
    Ok(Shards::complete(&topology)?.own().ok_or(BackendError::NoLeader)?.slots.clone())
}
