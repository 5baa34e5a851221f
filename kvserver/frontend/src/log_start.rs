//! Where a subscription begins in the logs of all partitions.
//!
//! Only a leader has a group's commit index. Each group's messages flow as soon as its own leader
//! has responded, since some clients do not wait for the confirmation.

use parking_lot::Mutex;
use squall_api::partitions::GroupId;

/// An entry of one group's log.
#[derive(Clone, Copy, Debug)]
pub struct EntryId {
    pub group: GroupId,
    pub index: u64,
}

/// The subscriptions of one command share it.
#[derive(Default)]
pub struct LogStart(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// The first commit index that each group has reported. Invariant: they ascend by group.
    entries: Vec<EntryId>,
    /// They include all groups that had keys at some moment.
    is_complete: bool,
    is_confirmed: bool,
}

impl LogStart {
    /// Records a group's commit index, unless it has an earlier one or is complete.
    pub fn record(&self, entry: EntryId) {
        let Known { entries, is_complete, .. } = &mut *self.0.lock();
        if !*is_complete
            && let Err(at) = entries.binary_search_by_key(&entry.group, |known| known.group)
        {
            entries.insert(at, entry);
        }
    }

    /// Notes that all groups with keys were recorded when `newest` was the last of them. Another
    /// search may have recorded only some of the later ones, so those go.
    pub fn complete(&self, newest: GroupId) {
        let Known { entries, is_complete, .. } = &mut *self.0.lock();
        if !std::mem::replace(is_complete, true) {
            entries.retain(|known| known.group <= newest);
        }
    }

    /// Notes that the subscriber gets its reply, with all indexes or after waiting in vain.
    pub fn confirm(&self) {
        self.0.lock().is_confirmed = true;
    }

    pub fn is_confirmed(&self) -> bool {
        self.0.lock().is_confirmed
    }

    /// Whether it has the indexes of all `groups`.
    pub fn has_all(&self, groups: &[GroupId]) -> bool {
        let entries = &self.0.lock().entries;
        groups.iter().all(|group| entries.iter().any(|entry| entry.group == *group))
    }

    /// Whether it is complete and confirmed.
    pub fn is_settled(&self) -> bool {
        let known = self.0.lock();
        known.is_complete && known.is_confirmed
    }

    /// Whether `entry` is known to have come after the start.
    pub fn precedes(&self, entry: EntryId) -> bool {
        let Known { entries, is_complete, .. } = &*self.0.lock();
        match entries.binary_search_by_key(&entry.group, |known| known.group) {
            Ok(at) => entries[at].index < entry.index,
            // A later group has a higher number than all. Any other had split before the start.
            Err(at) => *is_complete && at == entries.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(group: u8, index: u64) -> EntryId {
        EntryId { group: GroupId::new(group).unwrap(), index }
    }

    #[test]
    fn later_groups_follow_the_start_and_split_ones_do_not() {
        let start = LogStart::default();
        [entry(4, 70), entry(1, 50), entry(3, 60)].into_iter().for_each(|it| start.record(it));
        start.record(entry(6, 80));
        start.complete(GroupId::new(4).unwrap());
        start.record(entry(5, 80));
        assert!(start.precedes(entry(1, 51)) && !start.precedes(entry(1, 50)));
        assert!(start.precedes(entry(5, 1)));
        assert!(!start.precedes(entry(2, 99)) && !start.precedes(entry(0, 99)));
    }

    #[test]
    fn a_group_begins_at_its_first_report_while_others_are_unknown() {
        let start = LogStart::default();
        start.record(entry(1, 50));
        start.record(entry(1, 60));
        assert!(start.precedes(entry(1, 51)));
        assert!(!start.precedes(entry(2, 99)));
    }
}
