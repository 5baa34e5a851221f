//! Compacted entries that stay in memory for a reader outside the group, such as a backup process.
//!
//! A compaction never waits for that reader. The log on disk keeps its entries as for a lagging
//! peer, unless the disk is short. These entries then spare the reader a gap if it is only a little
//! behind. The Raft loop owns them.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::schedule::ENTRY_OVERHEAD_BYTES;
use crate::core::types::{Entry, Index};

/// A reader is gone after this long without a request.
const SILENCE_MAX: Duration = Duration::from_secs(300);
/// Further readers get only what the log and these readers keep.
const READERS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct HeldEntries {
    /// By id: the first entry that the reader needs, and when it reported that.
    readers: BTreeMap<u64, (Index, Instant)>,
    /// Invariant: consecutive, and committed.
    entries: VecDeque<Entry>,
    /// Invariant: the size of `entries`, at most `bytes_max`.
    bytes: u64,
    bytes_max: u64,
}

impl HeldEntries {
    pub fn new(bytes_max: u64) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Records that a reader needs the entries from `first` on. With 0 it needs all, as with 1.
    pub fn set_reader(&mut self, id: u64, first: Index, now: Instant) {
        if self.readers.len() < READERS_MAX || self.readers.contains_key(&id) {
            self.readers.insert(id, (first.max(1), now));
        }
    }

    /// Forgets silent readers, and frees what no reader needs. Returns whether it has freed any.
    pub fn trim(&mut self, now: Instant) -> bool {
        if self.readers.is_empty() {
            return false;
        }
        self.readers.retain(|_, (_, seen_at)| now < *seen_at + SILENCE_MAX);
        let (first, bytes_before) = (self.first_needed().unwrap_or(Index::MAX), self.bytes);
        while self.entries.front().is_some_and(|entry| entry.index < first) {
            self.pop_oldest();
        }
        if self.entries.is_empty() {
            self.entries.shrink_to_fit();
        }
        self.bytes < bytes_before
    }

    /// Returns `None` without a reader.
    pub fn first_needed(&self) -> Option<Index> {
        self.readers.values().map(|(first, _)| *first).min()
    }

    /// Takes consecutive entries that a compaction drops. Beyond the limit, the oldest are freed.
    pub fn hold(&mut self, entries: impl IntoIterator<Item = Entry>) {
        for entry in entries {
            if self.entries.back().is_some_and(|last| last.index + 1 != entry.index) {
                (self.entries, self.bytes) = (VecDeque::new(), 0);
            }
            self.bytes += size(&entry);
            self.entries.push_back(entry);
            while self.bytes > self.bytes_max {
                self.pop_oldest();
            }
        }
    }

    fn pop_oldest(&mut self) {
        self.bytes -= self.entries.pop_front().as_ref().map_or(0, size);
    }

    /// As `Raft::committed_entries`; `None` if `first` is not held.
    pub fn read(&self, first: Index, bytes_max: usize) -> Option<Vec<Entry>> {
        let at = usize::try_from(first.checked_sub(self.entries.front()?.index)?).ok()?;
        let mut bytes = self.entries.get(at)?.data.len();
        let fits = |entry: &&Entry| {
            bytes += entry.data.len();
            bytes <= bytes_max
        };
        let count = 1 + self.entries.range(at + 1..).take_while(fits).count();
        Some(self.entries.range(at..at + count).cloned().collect())
    }
}

fn size(entry: &Entry) -> u64 {
    entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::types::EntryKind;

    fn entry(index: Index) -> Entry {
        Entry { index, term: 1, kind: EntryKind::Command, data: vec![0; 36].into() }
    }

    fn read(held: &HeldEntries, first: Index, bytes_max: usize) -> Option<Vec<Index>> {
        Some(held.read(first, bytes_max)?.iter().map(|entry| entry.index).collect())
    }

    #[test]
    fn reader_without_entries_needs_the_first_that_a_log_can_have() {
        let mut held = HeldEntries::new(400);
        held.set_reader(1, 0, Instant::now());
        assert_eq!(held.first_needed(), Some(1));
    }

    #[test]
    fn entries_are_bounded_consecutive_and_freed_with_their_readers() {
        let (mut held, now) = (HeldEntries::new(400), Instant::now());
        held.set_reader(1, 1, now);
        held.hold((1..=6).map(entry));
        assert_eq!((read(&held, 2, 999), read(&held, 7, 999)), (None, None));
        assert_eq!(read(&held, 3, 999), Some(vec![3, 4, 5, 6]));
        assert_eq!((read(&held, 4, 0), read(&held, 4, 72)), (Some(vec![4]), Some(vec![4, 5])));

        held.set_reader(2, 6, now);
        assert!(!held.trim(now), "the slower reader counts");
        held.set_reader(1, 5, now);
        assert!(held.trim(now));
        assert_eq!((read(&held, 4, 999), read(&held, 5, 999)), (None, Some(vec![5, 6])));
        held.hold([entry(9)]);
        assert_eq!((read(&held, 6, 999), read(&held, 9, 999)), (None, Some(vec![9])));

        assert!(!held.trim(now + SILENCE_MAX / 2));
        assert!(held.trim(now + SILENCE_MAX));
        assert_eq!((held.first_needed(), read(&held, 9, 999)), (None, None));
    }
}
