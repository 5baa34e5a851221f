//! The nodes as the shards of a Redis Cluster, and the replies that describe them.
//!
//! Each node that leads a part of database 0 is the primary of one shard. Clients give a node one
//! role, and a replica one primary. So the other nodes are the replicas of the first shard,
//! although every node has all keys.

use squall_kvserver_core::command::prelude::{Outcome, Parsed, ensure};
use squall_kvserver_core::store::hash::SLOTS;
use squall_resp::{Frame, array};

use crate::change_feed::SlotRange;
use crate::topology::Listener;
use crate::{BackendError, Port, Topology};

pub struct Shard<'a> {
    pub primary: Listener<'a>,
    replicas: Vec<Listener<'a>>,
    /// Invariant: not empty. They ascend, and none is adjacent to the next.
    pub slots: Vec<SlotRange>,
    /// The highest term of its partitions.
    pub epoch: u64,
}

impl<'a> Shard<'a> {
    pub fn first_slot(&self) -> u16 {
        *self.slots[0].start()
    }

    fn add(&mut self, slots: &SlotRange) {
        match self.slots.last_mut() {
            Some(last) if last.end() + 1 == *slots.start() => *last = *last.start()..=*slots.end(),
            _ => self.slots.push(slots.clone()),
        }
    }

    fn is_led_by(&self, node: Listener) -> bool {
        node.member.id == self.primary.member.id
    }

    /// The primary comes first.
    fn nodes(&self) -> impl Iterator<Item = Listener<'a>> {
        std::iter::once(self.primary).chain(self.replicas.iter().copied())
    }

    /// As [`Self::nodes`], without this node if it is a standby node: no client should read here.
    fn offered(&self) -> impl Iterator<Item = Listener<'a>> {
        self.nodes().filter(|node| !node.member.is_standby)
    }
}

pub struct Shards<'a> {
    topology: &'a Topology,
    /// By their first slot.
    pub all: Vec<Shard<'a>>,
}

impl<'a> Shards<'a> {
    /// They lack the slots of partitions that elect their leader.
    pub fn of(topology: &'a Topology) -> Self {
        let mut all: Vec<Shard> = Vec::new();
        for partition in &topology.partitions {
            let Some(primary) = topology.primary_of(partition) else { continue };
            let at = all.iter().position(|shard| shard.is_led_by(primary)).unwrap_or_else(|| {
                all.push(Shard { primary, replicas: Vec::new(), slots: Vec::new(), epoch: 0 });
                all.len() - 1
            });
            all[at].add(&partition.slots);
            all[at].epoch = all[at].epoch.max(partition.term);
        }
        let is_replica = |node: &Listener| !all.iter().any(|shard| shard.is_led_by(*node));
        let replicas = topology.listeners(Port::Cluster).filter(is_replica).collect();
        if let Some(first) = all.first_mut() {
            first.replicas = replicas;
        }
        Self { topology, all }
    }

    /// Fails unless every slot has a primary. The error makes a client try another node, and keep
    /// its view until then.
    pub fn complete(topology: &'a Topology) -> Parsed<Self> {
        let shards = Self::of(topology);
        ensure!(shards.served_slots() == SLOTS, Frame::from(BackendError::NoLeader));
        Ok(shards)
    }

    pub fn served_slots(&self) -> usize {
        self.all.iter().flat_map(|shard| &shard.slots).map(|slots| slots.len()).sum()
    }

    /// Returns the shard of which this node is the primary or a replica.
    pub fn own(&self) -> Option<&Shard<'a>> {
        let is_own = |shard: &&Shard| shard.primary.member.id == self.topology.own_id;
        self.all.iter().find(is_own).or(self.all.first())
    }

    fn name(&self, node: Listener) -> String {
        self.topology.node_name(node.member.id)
    }

    /// `CLUSTER SLOTS`. As in Redis, it omits failed replicas.
    pub fn slots(&self) -> Frame {
        let address = |node: Listener| {
            let metadata = Frame::fields([]);
            array![node.host.to_owned(), u64::from(node.port), self.name(node), metadata]
        };
        let mut ranges = Vec::from_iter(
            self.all.iter().flat_map(|shard| shard.slots.iter().map(move |slots| (slots, shard))),
        );
        ranges.sort_by_key(|(slots, _)| *slots.start());
        Frame::array(ranges.into_iter().map(|(slots, shard)| {
            let nodes = shard.offered().filter(|node| node.member.is_up).map(address);
            Frame::Array(bounds(slots).into_iter().chain(nodes).collect())
        }))
    }

    /// `CLUSTER SHARDS`
    pub fn shards(&self) -> Frame {
        Frame::array(self.all.iter().map(|shard| {
            let describe = |node: Listener| {
                Frame::fields([
                    ("id", self.name(node).into()),
                    ("port", u64::from(node.port).into()),
                    ("ip", node.host.to_owned().into()),
                    ("endpoint", node.host.to_owned().into()),
                    ("role", if shard.is_led_by(node) { "master" } else { "replica" }.into()),
                    ("replication-offset", node.member.applied_index.into()),
                    ("health", if node.member.is_up { "online" } else { "fail" }.into()),
                ])
            };
            Frame::fields([
                ("slots", Frame::Array(shard.slots.iter().flat_map(bounds).collect())),
                ("nodes", Frame::array(shard.offered().map(describe))),
            ])
        }))
    }

    /// `CLUSTER NODES`
    pub fn nodes(&self) -> Frame {
        Frame::text(&self.lines())
    }

    fn lines(&self) -> String {
        let mut text = String::new();
        for shard in &self.all {
            text.extend(shard.nodes().map(|node| self.line(shard, node) + "\n"));
        }
        text
    }

    /// `CLUSTER NODES` for a client that reads a slot only at a replica of its shard, and knows
    /// nodes by their names. A shard without a live replica gets the next primary, under a further
    /// name.
    pub fn nodes_with_a_replica_for_each_shard(&self) -> Frame {
        let mut text = self.lines();
        let next_shards = self.all.iter().cycle().skip(1);
        for (shard, next) in self.all.iter().zip(next_shards) {
            if !shard.is_led_by(next.primary) && !shard.offered().skip(1).any(|it| it.member.is_up)
            {
                let Listener { member, host, port } = next.primary;
                let name = self.topology.replica_name(member.id, shard.primary.member.id);
                let (primary, epoch) = (self.name(shard.primary), shard.epoch);
                text += &format!("{name} {host}:{port}@0 slave {primary} 0 0 {epoch} connected\n");
            }
        }
        Frame::text(&text)
    }

    /// `CLUSTER REPLICAS node-id`
    pub fn replicas_of(&self, node: Listener) -> Outcome {
        let shard = self.all.iter().find(|shard| shard.is_led_by(node));
        let shard = shard.ok_or(Frame::error("ERR The specified node is not a master"))?;
        Ok(Frame::array(shard.replicas.iter().map(|replica| self.line(shard, *replica))))
    }

    /// Describes a node as a line of `CLUSTER NODES`. There is no cluster bus, so its port and the
    /// times of its pings are 0.
    fn line(&self, shard: &Shard, node: Listener) -> String {
        let Listener { member, host, port } = node;
        let myself = if member.id == self.topology.own_id { "myself," } else { "" };
        let (role, primary, slots) = if shard.is_led_by(node) {
            let range = |slots: &SlotRange| format!(" {}-{}", slots.start(), slots.end());
            ("master", "-".to_owned(), shard.slots.iter().map(range).collect())
        } else {
            ("slave", self.name(shard.primary), String::new())
        };
        let (failure, link) =
            if member.is_up { ("", "connected") } else { (",fail", "disconnected") };
        let (name, epoch) = (self.name(node), shard.epoch);
        format!(
            "{name} {host}:{port}@0 {myself}{role}{failure} {primary} 0 0 {epoch} {link}{slots}"
        )
    }
}

fn bounds(slots: &SlotRange) -> [Frame; 2] {
    [*slots.start(), *slots.end()].map(|slot| u64::from(slot).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClientAddresses, LedSlots, Member};

    /// Three nodes, and four equal partitions with these leaders.
    fn topology(leaders: [Option<u64>; 4]) -> Topology {
        let member = |id| {
            let (host, cluster_port) = (format!("node{id}"), Some(7));
            let addresses =
                ClientAddresses { host, redis_port: 1, sentinel_port: None, cluster_port };
            Member {
                id,
                addresses,
                is_up: true,
                is_standby: false,
                applied_index: 0,
                claims: Vec::new(),
            }
        };
        let partition = |(at, leader_id): (u16, _)| LedSlots {
            slots: at * 4096..=at * 4096 + 4095,
            term: 1,
            leader_id,
            is_lost: false,
        };
        Topology {
            own_id: 1,
            members: (1..=3).map(member).collect(),
            partitions: (0..).zip(leaders).map(partition).collect(),
            ..Topology::default()
        }
    }

    #[test]
    fn leader_of_several_partitions_has_one_shard() {
        let topology = topology([2, 3, 3, 2].map(Some));
        let [first, second, third] = [1, 2, 3].map(|id| topology.node_name(id));
        let expected = format!(
            "{second} node2:7@0 master - 0 0 1 connected 0-4095 12288-16383\n\
             {first} node1:7@0 myself,slave {second} 0 0 1 connected\n\
             {third} node3:7@0 master - 0 0 1 connected 4096-12287\n"
        );
        assert_eq!(Shards::complete(&topology).unwrap().nodes(), Frame::text(&expected));
    }

    #[test]
    fn another_primary_stands_in_for_a_lost_partition() {
        let mut topology = topology([None, Some(3), Some(1), Some(2)]);
        topology.partitions[0].is_lost = true;
        let first = Shards::complete(&topology).unwrap().all.remove(0);
        assert_eq!((first.primary.member.id, first.slots), (3, vec![0..=8191]));
    }

    #[test]
    fn partition_without_a_leader_leaves_its_slots_unserved() {
        let topology = topology([Some(2), None, Some(1), Some(2)]);
        assert!(Shards::complete(&topology).is_err());
        let shards = Shards::of(&topology);
        assert_eq!(shards.served_slots(), 3 * 4096);
        assert_eq!(shards.own().unwrap().first_slot(), 8192);
    }
}
