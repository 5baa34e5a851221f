//! Finds the node that serves each partition, as a client of Redis Cluster does.

use super::Cluster;
use crate::load::store::slot_range;
use anyhow::{Context, Result};
use squall_api::partitions::SLOTS;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::thread;
use std::time::Duration;

/// Each poll wakes all groups, and probes their leaders.
const LEADERS_POLL: Duration = Duration::from_millis(100);

/// Some slots, and the cluster port that serves them.
type Shard = (RangeInclusive<u16>, SocketAddr);

/// Divides the slots as a split does.
fn slots_of(partitions: u16) -> impl Iterator<Item = RangeInclusive<u16>> {
    let count = usize::from(partitions);
    let start = move |part: usize| (part * usize::from(SLOTS) / count) as u16;
    (0..count).map(move |part| start(part)..=start(part + 1) - 1)
}

impl Cluster {
    /// Forms a Redis Cluster, in which each node has the slots of one partition.
    pub fn join_primaries(&mut self) -> Result<()> {
        self.wait_until("the Redis servers", |cluster| {
            Ok(cluster.nodes().all(|node| cluster.store.call(node, &["PING"]).is_ok()))
        })?;
        let first = self.store.address(0);
        let bus = self.store.call(0, &["CLUSTER", "NODES"])?;
        let bus = bus.split(['@', ',', ' ']).nth(2).context("the port of the cluster bus")?;
        let meet = ["CLUSTER", "MEET", &first.ip().to_string(), &first.port().to_string(), bus];
        for (node, slots) in slots_of(self.partitions).enumerate() {
            let [first, last] = [slots.start(), slots.end()].map(u16::to_string);
            self.store.call(node, &["CLUSTER", "ADDSLOTSRANGE", &first, &last])?;
            self.store.call(node, &meet)?;
        }
        let is_up = |cluster: &mut Self| {
            let mut infos = cluster.nodes().map(|it| cluster.store.call(it, &["CLUSTER", "INFO"]));
            Ok(infos.all(|info| info.is_ok_and(|info| info.contains("cluster_state:ok"))))
        };
        self.wait_until("the Redis Cluster", is_up).map(drop)
    }

    /// Returns each partition with its leader.
    pub(super) fn shards(&self) -> Result<Vec<Shard>> {
        let served = parse_nodes(&self.store.call_cluster_port(0, &["CLUSTER", "NODES"])?);
        let with_leader = |slots: RangeInclusive<u16>| {
            let found = served.iter().find(|(served, _)| served.contains(slots.start()));
            Ok((slots, found.context("a partition has no leader")?.1))
        };
        slots_of(self.partitions).map(with_leader).collect()
    }

    /// Waits until each node leads its share of the partitions.
    pub fn wait_for_leaders(&mut self) -> Result<()> {
        let waited = self.wait_until("the leaders to spread", |cluster| {
            thread::sleep(LEADERS_POLL);
            Ok(cluster.shards().is_ok_and(|shards| cluster.is_even(&shards)))
        });
        waited.map(drop).with_context(|| format!("the partitions are {:?}", self.shards()))
    }

    fn is_even(&self, shards: &[Shard]) -> bool {
        let share = shards.len() / self.nodes().len();
        self.nodes().all(|node| {
            let address = self.store.cluster_address(node);
            let led = shards.iter().filter(|(_, leader)| Some(*leader) == address).count();
            (share..=share + 1).contains(&led)
        })
    }
}

/// Returns the slots in a reply to `CLUSTER NODES`.
fn parse_nodes(reply: &str) -> Vec<Shard> {
    let of_line = |line: &str| {
        let mut fields = line.split(' ');
        let address: SocketAddr = fields.nth(1)?.split('@').next()?.parse().ok()?;
        let ranges = fields.skip(6).filter_map(|range| slot_range(range).ok());
        Some(Vec::from_iter(ranges.map(|slots| (slots, address))))
    };
    reply.lines().filter_map(of_line).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primaries_have_their_ranges_and_replicas_none() {
        let reply = "a 127.0.0.1:1@0 myself,master - 0 0 3 connected 0-99 200-16383\n\
                     b 127.0.0.1:2@12,host master - 0 17 3 connected 100-199\n\
                     c 127.0.0.1:3@0 slave a 0 0 3 connected\n";
        let ports = parse_nodes(reply).into_iter().map(|(slots, address)| (slots, address.port()));
        assert_eq!(Vec::from_iter(ports), [(0..=99, 1), (200..=16383, 1), (100..=199, 2)]);
    }
}
