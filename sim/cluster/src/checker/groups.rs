//! The checkers of a divided store. They form a tree: a seal gives a checker its children.

use super::{Checker, Member, Seen};
use squall_api::partitions::{GroupId, Partition, Split};
use squall_kvserver_core::command::Call;
use squall_kvserver_core::state_machine::{Entry as Request, SnapshotSummary};
use squall_raft::core::Membership;
use squall_raft::core::types::{Entry, EntryKind, Index, NodeId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// How a group came from its parent's seal.
#[derive(Debug, Clone, Copy)]
pub(super) struct Birth {
    pub partition: Partition,
    /// The log index of the seal.
    pub index: Index,
}

pub(super) fn is_seal(call: &Call) -> bool {
    call.spec.name == "seal"
}

/// Returns the split and the children's first members, if the entry has a seal.
pub(super) fn seal_in(entry: &Entry) -> Option<(Split, Membership)> {
    if entry.kind != EntryKind::Command {
        return None;
    }
    let requests = Request::decode_all(&entry.data).ok()?;
    let call = requests.iter().flat_map(|request| &request.batch().calls).find(|c| is_seal(c))?;
    Some((Split::take(&mut &call.args[1][..])?, Membership::decode(&call.args[2])?))
}

impl Seen {
    /// Creates the children's checkers. For them the seal is the entry of their first members.
    pub(super) fn seal(&mut self, entry: &Entry, split: &Split, members: &Membership) {
        let Entry { index, term, .. } = *entry;
        self.pending_seal = Some(index);
        let inherit = |(id, member): (&NodeId, &Member)| {
            (*id, Member { is_damaged: member.is_damaged, ..Member::default() })
        };
        for partition in split.children.iter().copied() {
            let seen = Seen {
                birth: Some(Birth { partition, index }),
                log: [(index, (term, entry.data.clone()))].into(),
                members: self.members.iter().map(inherit).collect(),
                membership: Some((index, members.clone())),
                committed_members: Some(members.clone()),
                excused: self.excused.clone(),
                damaged_while_running: self.damaged_while_running.clone(),
                memberships: [((index, term), members.clone())].into(),
                all_states: self.all_states.as_ref().map(|_| BTreeMap::new()),
                level: self.level,
                first_level: self.level,
                ..Seen::default()
            };
            self.children.push(Arc::new(Checker { seen: Mutex::new(seen), ..Checker::default() }));
        }
    }

    /// Drops the children if `state`, which follows the pending seal, has not split.
    pub(super) fn settle_seal(&mut self, mut state: &[u8]) {
        let (_, placement) =
            SnapshotSummary::read_with_placement(&mut state).expect("a state machine wrote it");
        self.pending_seal = None;
        if !placement.is_sealed() {
            self.children.clear();
        }
    }
}

impl Checker {
    pub fn partition(&self) -> Partition {
        self.seen().birth.map_or(Partition::UNSPLIT, |birth| birth.partition)
    }

    pub(super) fn children(&self) -> Vec<Arc<Checker>> {
        self.seen().children.clone()
    }

    pub(super) fn descendants(&self) -> Vec<Arc<Checker>> {
        let with_own = |child: Arc<Checker>| [child.descendants(), vec![child]].concat();
        self.children().into_iter().flat_map(with_own).collect()
    }

    /// Returns the descendants that have keys: none if this group has never split.
    pub fn partitions(&self) -> Vec<Arc<Checker>> {
        self.descendants().into_iter().filter(|group| group.children().is_empty()).collect()
    }

    /// Returns the descendants that have split.
    pub fn sealed(&self) -> Vec<GroupId> {
        let sealed = self.descendants().into_iter().filter(|group| !group.children().is_empty());
        sealed.map(|group| group.partition().group).collect()
    }

    /// Sets whether this group's Raft messages are lost. Other groups are not affected.
    pub fn set_cut(&self, is_cut: bool) {
        self.seen().is_cut = is_cut;
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use squall_api::partitions::PartitionMap;
    use squall_kvserver_core::command::{Batch, Seal};
    use squall_kvserver_core::state_machine::{LeaderMemory, Proposal};
    use squall_raft::group::Observer;

    /// Returns an entry of term 1 with one call.
    pub fn entry(index: Index, call: Call) -> Entry {
        let commands = Batch { calls: vec![call], ..Batch::default() };
        let level = Some(squall_api::features::LEVEL);
        let proposal = Proposal { value_bytes_max: 100, level, commands, ..Proposal::default() };
        let data = Request::encode_all(&[Request::new(proposal, LeaderMemory::default(), 0)]);
        Entry { index, term: 1, kind: EntryKind::Command, data }
    }

    /// Returns the seal that gives database 0 the groups 2 and 3, and the others group 1.
    pub fn seal(index: Index) -> Entry {
        let split = PartitionMap::default().plan(0, 2).unwrap().splits.remove(0);
        let seal = Seal { split, members: Membership::of_voters(1..=3), candidates: vec![1; 3] };
        entry(index, seal.to_call())
    }

    #[test]
    fn each_child_has_its_own_votes_and_the_root_reports_its_violations() {
        let root = Checker::default();
        assert!(root.of_group(2).is_none());
        root.applies(1, &seal(5));
        root.applies(2, &seal(5));
        assert_eq!(root.partitions().len(), 3);
        let [second, third] = [2, 3].map(|group| root.of_group(group).unwrap());
        second.votes(1, 2, 7);
        third.votes(1, 3, 7);
        assert_eq!(root.violations(), Vec::<String>::new());
        root.starts(1);
        third.votes(1, 2, 7);
        assert_eq!(root.violations(), ["group 3: node 1 voted for both 3 and 2 in term 7"]);
    }
}
