//! Finds stops in the logs of all partitions between which no transaction is torn. A restore and a
//! recovery first replay each log as far as they would like, and then repeat the replays that this
//! file shortens. A takeover shortens the logs themselves.
//!
//! A step of a transaction names the entries of other logs that it depends on: its *needs*. A cut
//! that meets all needs has each piece of a committed transaction in its partition or in the home's
//! outbox, and no piece of any other. Loading the backup then runs the outboxes.

use std::collections::{BTreeMap, BTreeSet};

use squall_api::partitions::{GroupId, LogEnd, LogNeed, LogNeeds};
use squall_kvserver_core::cross::{Participant, Position};
use squall_kvserver_core::store::Placement;
use squall_raft::core::types::{Index, SnapshotMeta};

/// The needs that have come up during the replay of one log.
#[derive(Clone, Default)]
pub(crate) struct Trail {
    /// Each with the first entry that has it, ascending.
    needs: Vec<(Index, Position)>,
    latest: BTreeMap<GroupId, Index>,
}

impl Trail {
    /// Begins with a snapshot, whose last entry counts for all its needs.
    pub fn starting_at(index: Index, state: &Participant) -> Self {
        let mut trail = Self::default();
        trail.follow(index, state);
        trail
    }

    /// Follows the entry at `index`.
    pub fn follow(&mut self, index: Index, state: &Participant) {
        for need in state.needs() {
            if self.latest.insert(need.group, need.index) != Some(need.index) {
                self.needs.push((index, need));
            }
        }
    }
}

/// One group's part of a cut.
pub(crate) struct End {
    pub placement: Placement,
    /// The last entry that it has in full.
    pub last: SnapshotMeta,
    pub trail: Trail,
}

/// Returns the groups that must stop earlier, each with the first entry that it must leave out.
pub(crate) fn retreats<'a>(
    ends: impl Iterator<Item = &'a End> + Clone,
) -> BTreeMap<GroupId, Index> {
    // The children of a split have their parent's whole log.
    let seals = ends.clone().flat_map(|end| end.placement.seals.iter());
    let logs = ends.map(|end| (end.placement.partition.group, (end.last, end.trail.needs.clone())));
    retreats_among(&logs.collect(), &seals.map(|seal| seal.parent).collect())
}

/// As `retreats`, for the logs of running nodes. All needs of the `complete` groups count as met.
#[must_use]
pub fn retreats_of_logs(
    logs: &BTreeMap<GroupId, (LogEnd, LogNeeds)>,
    mut complete: BTreeSet<GroupId>,
) -> BTreeMap<GroupId, Index> {
    let ancestors = BTreeSet::from_iter(logs.values().flat_map(|(_, own)| &own.ancestors).copied());
    complete.extend(&ancestors);
    let need = |&LogNeed { at, group, term, index }| (at, Position { group, term, index });
    let logs =
        logs.iter().filter(|(group, _)| !ancestors.contains(group)).map(|(group, (end, own))| {
            let last = SnapshotMeta { index: end.index, term: end.term };
            (*group, (last, own.needs.iter().map(need).collect()))
        });
    retreats_among(&logs.collect(), &complete)
}

/// The last entry of a log, and its needs as in a [`Trail`].
type Log = (SnapshotMeta, Vec<(Index, Position)>);

fn retreats_among(
    logs: &BTreeMap<GroupId, Log>,
    complete: &BTreeSet<GroupId>,
) -> BTreeMap<GroupId, Index> {
    let mut retreats = BTreeMap::new();
    loop {
        let is_met = |need: &Position| match logs.get(&need.group) {
            _ if complete.contains(&need.group) => true,
            None => false,
            // A later term lacks a committed entry only if an earlier recovery has given that up.
            Some((last, _)) if last.index < need.index => last.term > need.term,
            // In an earlier term, the log has another entry there, which was never committed.
            Some((last, _)) => {
                last.term >= need.term
                    && retreats.get(&need.group).is_none_or(|at| *at > need.index)
            }
        };
        let unmet = Vec::from_iter(logs.iter().filter_map(|(group, (_, needs))| {
            Some((*group, needs.iter().find(|(_, need)| !is_met(need))?.0))
        }));
        if unmet.iter().all(|(group, index)| retreats.get(group) == Some(index)) {
            return retreats;
        }
        retreats.extend(unmet);
    }
}

/// Describes a cut that is used without its `retreats`; `None` if there are none.
pub(crate) fn describe_tear(retreats: &BTreeMap<GroupId, Index>) -> Option<String> {
    let groups = Vec::from_iter(retreats.keys().map(GroupId::to_string)).join(", ");
    (!retreats.is_empty()).then(|| {
        format!("these partitions may have parts of transactions that others lack: {groups}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(number: u8) -> GroupId {
        GroupId::new(number).unwrap()
    }

    /// A need is the own index, and the other entry's group, term and index.
    fn end(own: u8, last: Index, needs: &[(Index, u8, u64, Index)]) -> End {
        let mut placement = Placement::default();
        placement.partition.group = group(own);
        let need = |&(at, of, term, index)| (at, Position { group: group(of), term, index });
        let trail = Trail { needs: needs.iter().map(need).collect(), ..Trail::default() };
        End { placement, last: SnapshotMeta { index: last, term: 2 }, trail }
    }

    fn stops(ends: &[End]) -> Vec<(u8, Index)> {
        retreats(ends.iter()).into_iter().map(|(group, index)| (group.into(), index)).collect()
    }

    #[test]
    fn retreat_of_one_group_spreads_to_those_that_need_it() {
        let others =
            |first| [first, end(2, 9, &[(3, 1, 2, 4), (6, 1, 2, 5)]), end(3, 9, &[(8, 2, 2, 6)])];
        assert_eq!(stops(&others(end(1, 5, &[]))), []);
        assert_eq!(stops(&others(end(1, 4, &[]))), [(2, 6), (3, 8)]);
    }

    #[test]
    fn entry_of_a_later_term_or_of_an_absent_group_is_missing() {
        assert_eq!(stops(&[end(1, 9, &[]), end(2, 9, &[(7, 1, 3, 4)])]), [(2, 7)]);
        assert_eq!(stops(&[end(1, 9, &[]), end(2, 9, &[(7, 5, 1, 1)])]), [(2, 7)]);
    }

    #[test]
    fn entry_that_an_earlier_recovery_has_lost_holds_up_no_cut() {
        assert_eq!(stops(&[end(1, 9, &[]), end(2, 9, &[(7, 1, 1, 40)])]), []);
    }
}
