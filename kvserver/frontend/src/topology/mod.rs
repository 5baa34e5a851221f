//! Where clients reach the members of the cluster, as the Sentinel port and the cluster port report
//! it. The node's directory collects it.

mod shares;

use serde::{Deserialize, Serialize};

pub use self::shares::{Claim, OwnSlots};
use crate::change_feed::SlotRange;

/// The ports that speak the Redis protocol. They share the users, the limits and the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// Looks like a single Redis server.
    Redis,
    /// Looks like a Sentinel that monitors the cluster. It gives no access to keys.
    Sentinel,
    /// Looks like a node of a Redis Cluster.
    Cluster,
}

impl Port {
    /// Returns the server's mode, for `HELLO` and `INFO`.
    pub fn mode(self) -> &'static str {
        match self {
            Port::Redis => "standalone",
            Port::Sentinel => "sentinel",
            Port::Cluster => "cluster",
        }
    }
}

/// The addresses that a node announces to clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientAddresses {
    /// An IP address or a host name.
    pub host: String,
    pub redis_port: u16,
    pub sentinel_port: Option<u16>,
    pub cluster_port: Option<u16>,
}

#[derive(Clone, Debug)]
pub struct Member {
    pub id: u64,
    pub addresses: ClientAddresses,
    /// It has responded to the latest probe, and is not stopping.
    pub is_up: bool,
    pub is_standby: bool,
    pub applied_index: u64,
    pub claims: Vec<Claim>,
}

/// A partition of database 0.
#[derive(Clone, Debug)]
pub struct LedSlots {
    pub slots: SlotRange,
    pub term: u64,
    /// `None` also if the leader is down.
    pub leader_id: Option<u64>,
    /// It has had no leader for longer than an election, and this node is not cut off.
    pub is_lost: bool,
}

/// The leaders that a client asks for.
#[derive(Clone, Copy)]
pub enum Leaders {
    /// The one of [`Topology::leader_id`].
    Any,
    /// The leader of one slot of database 0.
    OfSlot(u16),
    OfAllSlots,
}

/// One node's view of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Topology {
    /// The part of the cluster's id that clients may know.
    pub cluster_id: String,
    pub sentinel_name: String,
    pub own_id: u64,
    pub term: u64,
    /// The root's leader, or while that is down, a partition's. `None` if all are down.
    pub leader_id: Option<u64>,
    /// They ascend, and cover all slots.
    pub partitions: Vec<LedSlots>,
    /// The number of voters that an election needs.
    pub quorum: usize,
    /// Those whose addresses are known, by id.
    pub members: Vec<Member>,
}

/// One end of a connection that a client can open.
#[derive(Clone, Copy)]
pub struct Listener<'a> {
    pub member: &'a Member,
    pub host: &'a str,
    pub port: u16,
}

impl Member {
    /// Returns `None` if the member has not opened this port.
    pub fn listener(&self, port: Port) -> Option<Listener<'_>> {
        let port = match port {
            Port::Redis => self.addresses.redis_port,
            Port::Sentinel => self.addresses.sentinel_port?,
            Port::Cluster => self.addresses.cluster_port?,
        };
        Some(Listener { member: self, host: &self.addresses.host, port })
    }
}

impl Topology {
    /// Has the Sentinel ports of both sites. Of the standby's other ports it has only this node's,
    /// so that no client sends its reads there.
    pub fn listeners(&self, port: Port) -> impl Iterator<Item = Listener<'_>> {
        let is_listed = move |member: &&Member| {
            !member.is_standby || port == Port::Sentinel || member.id == self.own_id
        };
        self.members.iter().filter(is_listed).filter_map(move |member| member.listener(port))
    }

    /// Returns where the clients of `port` should send their commands: to the leader, which saves a
    /// hop. While the leader lacks the port, as in a rolling upgrade, the first member at its
    /// site that has it stands in.
    pub fn primary(&self, port: Port) -> Option<Listener<'_>> {
        self.listener_for(self.leader_id?, port)
    }

    /// Returns the Redis ports of the active site, except the primary's.
    pub fn replicas(&self) -> impl Iterator<Item = Listener<'_>> {
        let primary = self.primary(Port::Redis).map(|primary| primary.member.id);
        let is_replica =
            move |it: &Listener| !it.member.is_standby && Some(it.member.id) != primary;
        self.listeners(Port::Redis).filter(is_replica)
    }

    /// As [`Self::primary`], for the cluster port and a partition. Clients need a primary for every
    /// slot, so another leader stands in for that of a lost partition.
    pub fn primary_of(&self, partition: &LedSlots) -> Option<Listener<'_>> {
        let stand_in = || self.partitions.iter().find_map(|other| other.leader_id);
        let leader_id = if partition.is_lost { stand_in() } else { partition.leader_id };
        self.listener_for(leader_id?, Port::Cluster)
    }

    fn listener_for(&self, leader_id: u64, port: Port) -> Option<Listener<'_>> {
        let active = || self.listeners(port).filter(|listener| !listener.member.is_standby);
        let of_leader = active().find(|listener| listener.member.id == leader_id);
        of_leader.or_else(|| active().find(|listener| listener.member.is_up))
    }

    /// Returns a member's name in Redis's form of 40 hexadecimal digits. Tools show the first 8.
    pub fn node_name(&self, id: u64) -> String {
        let low_half = id as u32;
        format!("{low_half:08x}{:0>16}{id:016x}", self.cluster_id)
    }

    /// As [`Self::node_name`], for a primary in its role as a replica of another.
    pub fn replica_name(&self, id: u64, primary_id: u64) -> String {
        self.node_name(primary_id << u32::BITS | id)
    }

    /// As [`Self::node_name`], for the shard that begins at a slot. No node has such an id.
    pub fn shard_name(&self, first_slot: u16) -> String {
        self.node_name(u64::from(first_slot) << (u64::BITS - u16::BITS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, cluster_port: Option<u16>, is_up: bool) -> Member {
        let host = format!("node{id}");
        let addresses = ClientAddresses { host, redis_port: 1, sentinel_port: None, cluster_port };
        Member { id, addresses, is_up, is_standby: false, applied_index: 0, claims: Vec::new() }
    }

    #[test]
    fn live_member_stands_in_for_a_leader_without_the_port() {
        let members =
            vec![member(1, Some(2), false), member(2, None, true), member(3, Some(2), true)];
        let mut topology = Topology { leader_id: Some(2), members, ..Topology::default() };
        let primary = |topology: &Topology, port| Some(topology.primary(port)?.member.id);
        assert_eq!(primary(&topology, Port::Redis), Some(2));
        assert_eq!(primary(&topology, Port::Cluster), Some(3));
        topology.members[2].is_standby = true;
        assert_eq!(primary(&topology, Port::Cluster), None);
        topology.members[2].is_standby = false;
        topology.leader_id = None;
        assert_eq!(primary(&topology, Port::Cluster), None);
    }
}
