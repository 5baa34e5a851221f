//! The lives of a node in a partition, and the invariants of moves.
//!
//! A node that gets a new seat starts with an empty log and another incarnation. For the group it
//! is another member, which has never voted.

use super::{Checker, Member, Seen, incarnation_in};
use crate::plan::REPLICAS;
use squall_raft::core::Membership;
use squall_raft::core::types::{Index, NodeId, Term};

fn count_voters(members: &Membership) -> usize {
    members.ids().filter(|id| members.stays_voter(*id)).count()
}

impl Seen {
    /// Tells the lives of a node apart. In the root it has one, until the run replaces its disk.
    pub(super) fn life_of(&self, node: NodeId) -> u64 {
        self.birth.and(self.members.get(&node)).map_or(0, Member::incarnation)
    }

    /// Prepares the start of a partition's replica, which may happen while its node runs.
    pub(super) fn start_replica(&mut self, node: NodeId, incarnation: u64) {
        if self.life_of(node) != incarnation && self.is_needed(node) {
            fail!(self, "node {node} has replaced its replica while it was a voter");
        }
        self.restart(node);
        let member = self.members.entry(node).or_default();
        if member.found.is_some_and(|found| found.incarnation != incarnation) {
            *member = Member { is_damaged: member.is_damaged, ..Member::default() };
        }
    }

    /// Whether the node's latest replica is a voter of the committed configuration.
    fn is_needed(&self, node: NodeId) -> bool {
        let life = self.life_of(node);
        let names = |members: &Membership| {
            members.is_voter(node) && incarnation_in(members, node) == Some(life)
        };
        life != 0
            && !self.excused.contains(&node)
            && self.committed_members.as_ref().is_some_and(names)
    }

    /// Follows the configurations up to a new commit index. No move or drain leaves a partition
    /// with fewer voters than it had, or than it should have.
    pub(super) fn commit_members(&mut self, leader: NodeId, committed: Index) {
        let newly_committed = (self.committed.0 + 1, 0)..=(committed, Term::MAX);
        for (&(index, term), after) in self.memberships.range(newly_committed) {
            if self.members[&leader].log.get(&index) != Some(&term) {
                continue;
            }
            let before = self.committed_members.replace(after.clone()).unwrap_or_default();
            let is_owed = |id: &NodeId| after.stays_voter(*id) || !self.excused.contains(id);
            let owed = before.ids().filter(|id| before.stays_voter(*id)).filter(is_owed).count();
            if self.birth.is_some() && count_voters(after) < owed.min(REPLICAS.into()) {
                fail!(self, "entry {index} lowers the number of voters: ({before}) to ({after})");
            }
        }
    }

    /// Returns the committed configuration, and those that may still be committed.
    fn possible_members(&self) -> impl Iterator<Item = &Membership> {
        let pending = self.memberships.range((self.committed.0 + 1, 0)..);
        self.committed_members.iter().chain(pending.map(|(_, members)| members))
    }
}

impl Checker {
    /// Records that a node may leave its partitions without a successor: the operator removes it,
    /// or its disk is damaged.
    pub fn excuses(&self, node: NodeId) {
        self.seen().excused.insert(node);
        self.children().iter().for_each(|child| child.excuses(node));
    }

    /// Records damage to the files of a running node. A replica may find it before the node's next
    /// start, because a closed one opens again.
    pub fn damages_running(&self, node: NodeId) {
        self.seen().damaged_while_running.insert(node);
        self.children().iter().for_each(|child| child.damages_running(node));
    }

    /// Returns the nodes that must not delete their replica of this partition now.
    pub fn needed_replicas(&self) -> Vec<NodeId> {
        let seen = self.seen();
        seen.members.keys().copied().filter(|id| seen.is_needed(*id)).collect()
    }

    /// Returns whether the root and all partitions keep a majority without the nodes that are
    /// `absent`, also through the moves in progress.
    ///
    /// A partition may miss one member, because its learners become voters and its surplus leaves.
    pub fn survives(&self, absent: &[NodeId]) -> bool {
        let root = self.membership().unwrap_or_default();
        let partition_survives = |group: &Checker| {
            let seen = group.seen();
            seen.possible_members().all(|members| {
                let is_there = |id| {
                    !absent.contains(&id)
                        && root.contains(id)
                        && incarnation_in(members, id) == Some(seen.life_of(id))
                };
                members.has_quorum(is_there)
                    && members.ids().filter(|id| !is_there(*id)).count() <= 1
            })
        };
        let is_there = |id| !absent.contains(&id);
        let has_root = self.seen().possible_members().all(|members| members.has_quorum(is_there));
        has_root && self.partitions().iter().all(|group| partition_survives(group))
    }
}

#[cfg(test)]
mod tests {
    use super::super::groups::tests::seal;
    use super::*;
    use squall_raft::core::types::{Entry, EntryKind, HardState, SnapshotMeta};
    use squall_raft::group::{Observer, RecoveredState};
    use std::sync::Arc;

    const SEAL: Index = 5;

    fn start(group: &Checker, node: NodeId, incarnation: u64) {
        let (hard_state, vote_floor) = (HardState::default(), SnapshotMeta::default());
        group.recovers(node, RecoveredState { hard_state, incarnation, joining: true, vote_floor });
        group.writes(node, 0, Some(SnapshotMeta { index: SEAL, term: 1 }), &[]);
    }

    /// Each voter's incarnation is its id.
    fn commit(group: &Checker, voters: &[NodeId]) {
        let incarnations = Vec::from_iter(voters.iter().map(|id| (*id, *id)));
        let data = Membership::of_voters(voters.iter().copied()).bound(&incarnations).encode();
        let index = group.committed().max(SEAL) + 1;
        let entries = [Entry { index, term: 1, kind: EntryKind::Members, data }];
        for node in 1..=4 {
            group.writes(node, index, None, &entries);
            group.synced(node, index);
        }
        group.commits(1, index);
    }

    /// Returns a root with four voters, and one of its partitions. Each has the voters 1 to 3.
    fn cluster() -> (Checker, Arc<Checker>) {
        let root = Checker::default();
        let data = Membership::of_voters(1..=4).encode();
        root.applies(1, &Entry { index: SEAL - 1, term: 1, kind: EntryKind::Members, data });
        root.applies(1, &seal(SEAL));
        for group in root.partitions() {
            (1..=4).for_each(|node| start(&group, node, node));
            commit(&group, &[1, 2, 3]);
        }
        let group = root.partitions().remove(0);
        (root, group)
    }

    #[test]
    fn new_life_has_not_voted_unless_it_keeps_its_incarnation() {
        for (incarnation, violations) in [(33, 0), (3, 3)] {
            let (root, group) = cluster();
            group.votes(3, 1, 7);
            commit(&group, &[1, 2, 4]);
            start(&group, 3, incarnation);
            group.votes(3, 2, 7);
            assert_eq!(root.violations().len(), violations, "{:?}", root.violations());
        }
    }

    #[test]
    fn voter_keeps_its_replica_and_its_place_unless_it_is_excused() {
        let faults: [fn(&Checker); 2] =
            [|group| start(group, 3, 33), |group| commit(group, &[1, 2])];
        for fault in faults {
            let (root, group) = cluster();
            assert_eq!(group.needed_replicas(), [1, 2, 3]);
            fault(&group);
            assert_eq!(root.violations().len(), 1, "{:?}", root.violations());
            let (root, group) = cluster();
            root.excuses(3);
            fault(&group);
            assert_eq!(root.violations(), Vec::<String>::new());
        }
    }

    #[test]
    fn replica_that_opens_again_lacks_entries_only_after_damage_to_its_node() {
        for (damaged, violations) in [(3, 0), (2, 2)] {
            let (root, group) = cluster();
            group.seen().members.entry(3).or_default().kept = SEAL + 1;
            root.damages_running(damaged);
            let hard_state = HardState::default();
            let vote_floor = SnapshotMeta { index: SEAL + 1, term: 1 };
            let found = RecoveredState { hard_state, incarnation: 3, joining: false, vote_floor };
            group.recovers(3, found);
            group.writes(3, 0, Some(SnapshotMeta::default()), &[]);
            assert_eq!(root.violations().len(), violations, "{:?}", root.violations());
        }
    }

    #[test]
    fn each_partition_may_miss_one_member() {
        let (root, group) = cluster();
        assert!(root.survives(&[3, 4]) && !root.survives(&[2, 3]));
        commit(&group, &[1, 2, 4]);
        assert!(root.survives(&[3, 4]) && !root.survives(&[2, 4]));
        root.forgets(4);
        assert!(root.survives(&[3]) && !root.survives(&[2]));
    }
}
