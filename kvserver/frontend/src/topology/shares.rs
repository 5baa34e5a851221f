//! Divides the keys of database 0 among the primaries, for clients that ask each and add up.
//!
//! Such a client reads the primaries once, and no `MOVED` corrects that list for `SCAN`, `DBSIZE`
//! or keyspace events. In a Redis Cluster a node keeps its shard, so an old list stays complete.
//! Here slots follow their leaders, also to a node that the list lacks.
//!
//! So a primary's *share* does not follow the leaders. Once a client has read the slots, each
//! primary *claims* those that it leads. It keeps them in its share for as long as it is a primary.

use serde::{Deserialize, Serialize};

use super::{LedSlots, Topology};
use crate::change_feed::SlotRange;

/// A part of a primary's share. Nodes exchange their claims in the probes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    slots: SlotRange,
    /// The partition's term at the time. A later claim was made while this one's node seemed down.
    term: u64,
}

/// The slots of the shard of which a node is the primary or a replica. Both lists ascend.
#[derive(Clone, Debug)]
pub struct OwnSlots {
    /// Requests for their keys go to this shard.
    pub routed: Vec<SlotRange>,
    pub share: Vec<SlotRange>,
}

impl OwnSlots {
    /// Returns `None` while a partition elects its leader.
    pub fn of(topology: &Topology) -> Option<Self> {
        let primaries = topology.primaries()?;
        // The other nodes are the replicas of the first shard.
        let own = primaries.iter().find(|id| **id == topology.own_id).or(primaries.first())?;
        let mut slots = Self { routed: Vec::new(), share: Vec::new() };
        for (partition, primary) in topology.partitions.iter().zip(&primaries) {
            if primary == own {
                slots.routed.push(partition.slots.clone());
            }
            if topology.claim_to(partition, &primaries).map_or(*primary, |(id, _)| id) == *own {
                slots.share.push(partition.slots.clone());
            }
        }
        Some(slots)
    }

    pub fn routes(&self, slot: u16) -> bool {
        self.routed.iter().any(|slots| slots.contains(&slot))
    }

    pub fn shares(&self, slot: u16) -> bool {
        self.share.iter().any(|slots| slots.contains(&slot))
    }
}

impl Topology {
    /// Returns the primary of each partition, or `None` if one has none.
    fn primaries(&self) -> Option<Vec<u64>> {
        self.partitions.iter().map(|it| Some(self.primary_of(it)?.member.id)).collect()
    }

    /// Returns the node and the term of the claim that holds for a partition.
    fn claim_to(&self, partition: &LedSlots, primaries: &[u64]) -> Option<(u64, u64)> {
        // After a split, the claim to a parent covers its children.
        let covers = |claim: &&Claim| claim.slots.contains(partition.slots.start());
        let claimants = self.members.iter().filter(|member| primaries.contains(&member.id));
        let claims = claimants
            .flat_map(|member| member.claims.iter().filter(covers).map(|it| (member.id, it.term)));
        claims.max_by_key(|(id, term)| (*term, *id))
    }

    /// Returns this node's claims from now on. It makes new ones only while the map `is_in_use`,
    /// so that the shares of a new cluster are those that the balancer has found.
    pub fn own_claims(&self, is_in_use: bool) -> Vec<Claim> {
        let primaries = self.primaries().unwrap_or_default();
        let claim = |(partition, primary): (&LedSlots, &u64)| {
            let new = is_in_use.then_some((*primary, partition.term));
            let (id, term) = self.claim_to(partition, &primaries).or(new)?;
            (id == self.own_id).then(|| Claim { slots: partition.slots.clone(), term })
        };
        self.partitions.iter().zip(&primaries).filter_map(claim).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClientAddresses, Member};

    /// Three nodes, and three partitions with one slot each.
    struct Nodes(Topology);

    impl Nodes {
        fn new() -> Self {
            let member = |id| {
                let (host, cluster_port) = (format!("node{id}"), Some(7));
                let addresses =
                    ClientAddresses { host, redis_port: 1, sentinel_port: None, cluster_port };
                let claims = Vec::new();
                Member { id, addresses, is_up: true, is_standby: false, applied_index: 0, claims }
            };
            Self(Topology { members: (1..=3).map(member).collect(), ..Topology::default() })
        }

        /// Elects these leaders, lets each node renew its claims, and returns the primaries'
        /// shares.
        fn round(&mut self, term: u64, leaders: [u64; 3], is_in_use: bool) -> [Vec<u16>; 3] {
            let partition = |(slot, id)| LedSlots {
                slots: slot..=slot,
                term,
                leader_id: Some(id),
                is_lost: false,
            };
            self.0.partitions = (0..).zip(leaders).map(partition).collect();
            [1, 2, 3].map(|id| {
                self.0.own_id = id;
                self.0.members[id as usize - 1].claims = self.0.own_claims(is_in_use);
                let share = OwnSlots::of(&self.0).unwrap().share.into_iter().flatten();
                share.filter(|_| leaders.contains(&id)).collect()
            })
        }
    }

    #[test]
    fn share_stays_with_a_primary_that_clients_know() {
        let mut nodes = Nodes::new();
        assert_eq!(nodes.round(1, [1, 1, 1], false), [vec![0, 1, 2], vec![], vec![]]);
        assert_eq!(nodes.round(2, [1, 2, 3], true), [vec![0], vec![1], vec![2]]);
        assert_eq!(nodes.round(3, [3, 1, 2], true), [vec![0], vec![1], vec![2]]);
        assert_eq!(nodes.round(4, [1, 2, 2], true), [vec![0], vec![1, 2], vec![]]);
        assert_eq!(nodes.round(5, [1, 2, 3], true), [vec![0], vec![1, 2], vec![]]);
        assert_eq!(nodes.round(6, [1, 3, 3], false), [vec![0], vec![], vec![1, 2]]);
    }
}
