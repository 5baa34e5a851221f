//! A moment in the logs of all partitions.

use std::sync::Arc;

use squall_api::partitions::GroupId;

/// An entry of one group's log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryId {
    pub group: GroupId,
    pub index: u64,
}

/// One index for each group that had keys at some moment. Invariant: they ascend by group.
#[derive(Clone, Debug)]
pub(crate) struct LogIndexes(Arc<[EntryId]>);

impl LogIndexes {
    pub fn new(mut entries: Vec<EntryId>) -> Self {
        entries.sort_by_key(|entry| entry.group);
        Self(entries.into())
    }

    /// For a cluster that was never split.
    pub fn of_root(index: u64) -> Self {
        Self::new(vec![EntryId { group: GroupId::ROOT, index }])
    }

    pub fn entries(&self) -> &[EntryId] {
        &self.0
    }

    /// Whether `entry` came after the moment.
    pub fn precede(&self, entry: EntryId) -> bool {
        match self.0.binary_search_by_key(&entry.group, |known| known.group) {
            Ok(at) => self.0[at].index < entry.index,
            // A later group has a higher number than all. Any other had split before the moment.
            Err(at) => at == self.0.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_groups_follow_the_moment_and_split_ones_do_not() {
        let entry = |group, index| EntryId { group: GroupId::new(group).unwrap(), index };
        let moment = LogIndexes::new(vec![entry(4, 70), entry(1, 50), entry(3, 60)]);
        assert!(moment.precede(entry(1, 51)) && !moment.precede(entry(1, 50)));
        assert!(moment.precede(entry(5, 1)));
        assert!(!moment.precede(entry(2, 99)) && !moment.precede(entry(0, 99)));
    }
}
