//! The entries that a recovery or a repair has found. A long log leaves the older ones on disk.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use super::Result;
use super::index::{EntryIndex, EntryReader, Place, Span};
use crate::core::Outline;
use crate::core::deque::TakeFront;
use crate::core::types::{Entry, Index, SnapshotMeta};

/// Which of a log's entries its reader keeps in memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Load {
    #[default]
    All,
    /// The last `bytes`, but at least the last entry and those that may not be committed.
    Tail { bytes: u64 },
}

/// Consecutive entries.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FoundEntries {
    load: Load,
    /// Invariant: committed, and directly before `recent`.
    pub old: Outline,
    pub recent: VecDeque<Entry>,
    /// Invariant: the memory of `recent`.
    recent_bytes: u64,
    /// Has at least the entries that came from segments.
    index: EntryIndex,
}

impl FoundEntries {
    pub fn new(load: Load) -> FoundEntries {
        FoundEntries { load, ..FoundEntries::default() }
    }

    /// Takes all entries.
    pub fn take(&mut self) -> FoundEntries {
        std::mem::replace(self, FoundEntries::new(self.load))
    }

    pub fn first_index(&self) -> Option<Index> {
        self.old.first().or(self.recent.front().map(Entry::position)).map(|first| first.index)
    }

    pub fn last(&self) -> Option<SnapshotMeta> {
        self.recent.back().map(Entry::position).or(self.old.last())
    }

    pub fn len(&self) -> u64 {
        self.first_index().zip(self.last()).map_or(0, |(first, last)| last.index + 1 - first)
    }

    /// Adds the entries of the record at `place`. They replace those from their first
    /// index on, or after a gap all. `commit` is that of the last hard state before the record.
    pub fn add(&mut self, entries: Vec<Entry>, place: Place, commit: Index) {
        let (first, last) = (entries[0].index, entries[entries.len() - 1].index);
        match self.last() {
            Some(known) if known.index >= first => self.drop_after(first - 1),
            Some(known) if known.index + 1 < first => drop(self.take()),
            _ => {}
        }
        self.index.add(Span { first, last, place });
        self.extend(entries);
        let Load::Tail { bytes } = self.load else { return };
        while self.recent_bytes > bytes
            && let Some(entry) = self.pop_up_to(commit.min(last - 1))
        {
            self.old.push(&entry);
        }
    }

    /// Adds the next entries, which stay in memory.
    pub fn extend(&mut self, entries: Vec<Entry>) {
        self.recent_bytes += entries.iter().map(memory_bytes).sum::<u64>();
        self.recent.extend(entries);
    }

    pub fn drop_before(&mut self, first: Index) {
        self.old.drop_before(first);
        self.index.drop_before(first);
        while self.pop_up_to(first - 1).is_some() {}
    }

    pub fn drop_after(&mut self, last: Index) {
        self.old.drop_after(last);
        let kept = self.recent.partition_point(|entry| entry.index <= last);
        self.recent_bytes -= self.recent.drain(kept..).map(|it| memory_bytes(&it)).sum::<u64>();
    }

    /// Reads the last entry from the segments in `dir`, if [`Self::drop_after`] has left only old
    /// ones.
    pub fn load_last(&mut self, dir: &Path) -> Result<()> {
        if let Some(SnapshotMeta { index, .. }) = self.old.last().filter(|_| self.recent.is_empty())
        {
            for piece in self.reader(dir).pieces(index, index) {
                self.extend(piece?);
            }
            self.old.drop_after(index - 1);
        }
        Ok(())
    }

    pub fn reader(&self, dir: &Path) -> Arc<EntryReader> {
        EntryReader::new(dir, self.index.clone())
    }

    fn pop_up_to(&mut self, last: Index) -> Option<Entry> {
        let entry = self.recent.take_front_if(|entry| entry.index <= last)?;
        self.recent_bytes -= memory_bytes(&entry);
        Some(entry)
    }
}

fn memory_bytes(entry: &Entry) -> u64 {
    (size_of::<Entry>() + entry.data.len()) as u64
}
