//! Limits the reads of all keys at the cluster port to the node's share. Cluster clients send them
//! to every primary, and add up the replies; see `topology/shares.rs`.

use std::slice;

use squall_kvserver_core::command::prelude::{Outcome, Parsed};
use squall_kvserver_core::command::{Call, Merge, cursor_of_slot, scanned_slot};
use squall_resp::{Frame, array};

use super::cluster::moved;
use super::shards::Shards;
use crate::change_feed::SlotRange;
use crate::{BackendError, Connection, Leaders, OwnSlots, Port};

/// Whether a call for the store must go through [`read`].
#[inline]
pub fn is_limited(connection: &Connection, call: &Call) -> bool {
    connection.client.port == Port::Cluster
        && call.merge().is_some()
        && matches!(call.spec.name, "dbsize" | "keys" | "scan" | "randomkey" | "cluster|slot-stats")
        && connection.front.cluster.routing.is_divided(0)
}

pub fn read(connection: &mut Connection, call: &Call) -> Outcome {
    connection.confirm_access(slice::from_ref(call))?;
    let OwnSlots { routed, share: slots } = own_slots(connection)?;
    if matches!(call.spec.name, "keys" | "scan") {
        connection.listed_keys_at = Some(connection.session.received);
    }
    match call.merge() {
        Some(Merge::Scan) | None => scan(connection, call.clone(), &slots),
        Some(Merge::Sum) if slots.is_empty() => Ok(Frame::Integer(0)),
        // No client adds these up, and a share may be empty.
        Some(Merge::Random) => connection.read_in_slots(call.clone(), &routed, Merge::Random),
        Some(_) if slots.is_empty() => Ok(Frame::EMPTY),
        Some(merge) => connection.read_in_slots(call.clone(), &slots, merge),
    }
}

/// Skips the partitions of other shares.
fn scan(connection: &mut Connection, mut call: Call, own: &[SlotRange]) -> Outcome {
    let slot = scanned_slot(&call.args);
    match own.iter().find(|slots| slot <= *slots.end()) {
        None => return Ok(array!["0", Frame::EMPTY]),
        Some(slots) if slots.contains(&slot) => {}
        Some(later) => call.args[1] = cursor_of_slot(*later.start()).to_string().into(),
    }
    connection.execute_call(call)
}

/// Waits while a partition elects its leader, since no primary might count its keys.
fn own_slots(connection: &Connection) -> Parsed<OwnSlots> {
    let cluster = &connection.front.cluster;
    let mut topology = cluster.status.topology();
    if Shards::complete(&topology).is_err() {
        topology =
            cluster.status.confirmed_topology(Leaders::OfAllSlots, connection.session.received);
    }
    let shards = Shards::complete(&topology)?;
    let (shard, own) = shards.own().zip(OwnSlots::of(&topology)).ok_or(BackendError::NoLeader)?;
    // The client takes this node for a primary, so its sum would be wrong.
    let is_misled = shard.primary.member.id != topology.own_id && !connection.is_read_only;
    if is_misled { Err(moved(shard.first_slot(), shard.primary)) } else { Ok(own) }
}
