//! Majority and joint quorums, as pure functions of sets of voters.

use alloc::vec::Vec;

use crate::rules;
use crate::types::NodeId;

/// The state of an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum VoteResult {
    Won,
    Lost,
    Pending,
}

/// A set of voters of which more than half decide.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Majority {
    /// Invariant: sorted, without duplicates.
    voters: Vec<NodeId>,
}

impl Majority {
    /// Creates the majority quorum of `voters`.
    pub fn new(mut voters: Vec<NodeId>) -> Majority {
        voters.sort_unstable();
        voters.dedup();
        Majority { voters }
    }

    /// Returns the voters in ascending order.
    pub fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    /// Returns whether `id` is a voter.
    pub fn contains(&self, id: NodeId) -> bool {
        self.voters.binary_search(&id).is_ok()
    }

    /// Returns the number of voters in a quorum.
    pub fn size(&self) -> usize {
        rules::majority(self.voters.len())
    }

    /// Returns the highest value that a quorum has reached, or 0 without voters.
    pub fn reached(&self, reached: impl Fn(NodeId) -> u64) -> u64 {
        // The array keeps the commit path of usual groups free of allocation.
        let mut stack = [0; 9];
        let mut heap;
        let values = if self.voters.len() <= stack.len() {
            &mut stack[..self.voters.len()]
        } else {
            heap = vec![0; self.voters.len()];
            &mut heap[..]
        };
        if values.is_empty() {
            return 0;
        }
        for (value, &voter) in values.iter_mut().zip(&self.voters) {
            *value = reached(voter);
        }
        values.sort_unstable();
        values[self.voters.len() - self.size()]
    }

    /// Tallies an election. `vote` returns a voter's response, if it has arrived.
    pub fn vote_result(&self, vote: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
        let count = |answer| self.voters.iter().filter(|&&id| vote(id) == answer).count();
        let yes = count(Some(true));
        if yes >= self.size() {
            VoteResult::Won
        } else if yes + count(None) >= self.size() {
            VoteResult::Pending
        } else {
            VoteResult::Lost
        }
    }
}

/// One majority, or in a joint configuration those of old and new voters (dissertation, 4.3).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quorum {
    incoming: Majority,
    outgoing: Option<Majority>,
}

impl Quorum {
    /// Creates a quorum, which is joint if there is `outgoing`.
    pub fn new(incoming: Majority, outgoing: Option<Majority>) -> Quorum {
        Quorum { incoming, outgoing }
    }

    /// Returns whether `id` votes in either set.
    pub fn contains(&self, id: NodeId) -> bool {
        self.incoming.contains(id)
            || self.outgoing.as_ref().is_some_and(|outgoing| outgoing.contains(id))
    }

    /// Like [`Majority::reached`], for both sets.
    pub fn reached(&self, reached: impl Fn(NodeId) -> u64) -> u64 {
        let incoming = self.incoming.reached(&reached);
        self.outgoing.as_ref().map_or(incoming, |outgoing| incoming.min(outgoing.reached(&reached)))
    }

    /// Like [`Majority::vote_result`], for both sets.
    pub fn vote_result(&self, vote: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
        let incoming = self.incoming.vote_result(&vote);
        let outgoing =
            self.outgoing.as_ref().map_or(VoteResult::Won, |outgoing| outgoing.vote_result(&vote));
        match (incoming, outgoing) {
            (VoteResult::Lost, _) | (_, VoteResult::Lost) => VoteResult::Lost,
            (VoteResult::Won, VoteResult::Won) => VoteResult::Won,
            _ => VoteResult::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::{BTreeMap, BTreeSet};

    use super::*;
    use proptest::prelude::*;

    /// Tries every value from the top: the first that enough voters have reached.
    fn reached_naively(values: &[u64]) -> u64 {
        let mut candidates = values.to_vec();
        candidates.sort_unstable_by(|a, b| b.cmp(a));
        candidates
            .into_iter()
            .find(|&c| values.iter().filter(|&&v| v >= c).count() * 2 > values.len())
            .unwrap_or(0)
    }

    proptest! {
        #[test]
        fn reached_equals_the_naive_count(values in prop::collection::vec(0u64..20, 0..12)) {
            let majority = Majority::new((1..=values.len() as u64).collect());
            let reached = majority.reached(|id| values[id as usize - 1]);
            prop_assert_eq!(reached, reached_naively(&values));
        }

        #[test]
        fn a_vote_is_decided_exactly_when_the_missing_answers_cannot_change_it(
            votes in prop::collection::vec(prop::option::of(any::<bool>()), 1..8),
        ) {
            let majority = Majority::new((1..=votes.len() as u64).collect());
            let wins_if = |missing: bool| {
                votes.iter().filter(|v| v.unwrap_or(missing)).count() * 2 > votes.len()
            };
            let expected = match (wins_if(false), wins_if(true)) {
                (true, _) => VoteResult::Won,
                (false, true) => VoteResult::Pending,
                (false, false) => VoteResult::Lost,
            };
            prop_assert_eq!(majority.vote_result(|id| votes[id as usize - 1]), expected);
        }

        /// Compares with the definition: an election is decided if no missing vote can change it,
        /// and a value is reached if a majority of each set has reached it.
        #[test]
        fn a_joint_quorum_needs_both_majorities(
            incoming in prop::collection::btree_set(1u64..8, 1..6),
            outgoing in prop::option::of(prop::collection::btree_set(1u64..8, 1..6)),
            values in prop::collection::vec(0u64..6, 8),
            votes in prop::collection::vec(prop::option::of(any::<bool>()), 8),
        ) {
            let sets: Vec<_> = core::iter::once(&incoming).chain(&outgoing).collect();
            let is_quorum = |yes: &dyn Fn(NodeId) -> bool| {
                sets.iter().all(|set| set.iter().filter(|&&id| yes(id)).count() * 2 > set.len())
            };
            let majority = |set: &BTreeSet<NodeId>| Majority::new(set.iter().copied().collect());
            let quorum = Quorum::new(majority(&incoming), outgoing.as_ref().map(majority));

            let naive = (0..6).rev().find(|&value| is_quorum(&|id| values[id as usize] >= value));
            prop_assert_eq!(quorum.reached(|id| values[id as usize]), naive.unwrap_or(0));

            let open: Vec<NodeId> = (1..8).filter(|&id| votes[id as usize].is_none()).collect();
            let outcomes: BTreeSet<bool> = (0..1u32 << open.len())
                .map(|bits| {
                    let missing: BTreeMap<NodeId, bool> =
                        (0..).zip(&open).map(|(bit, &id)| (id, bits >> bit & 1 == 1)).collect();
                    is_quorum(&|id| votes[id as usize].unwrap_or_else(|| missing[&id]))
                })
                .collect();
            let expected = match (outcomes.contains(&true), outcomes.contains(&false)) {
                (true, true) => VoteResult::Pending,
                (won, _) => if won { VoteResult::Won } else { VoteResult::Lost },
            };
            prop_assert_eq!(quorum.vote_result(|id| votes[id as usize]), expected);
        }
    }
}
