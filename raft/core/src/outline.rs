//! What stays in memory of the committed entries whose commands are only on disk.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::deque::TakeFront;
use crate::types::{Entry, EntryKind, Index, SnapshotMeta, Term};

/// A run ends at this size, which is the precision of sizes.
const RUN_BYTES: u64 = 1 << 20;

/// Consecutive entries of one term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    pub first: Index,
    pub last: Index,
    pub term: Term,
    bytes: u64,
}

impl Run {
    fn len(self) -> u64 {
        self.last + 1 - self.first
    }

    /// Returns the part from `first` to `last`, as if all entries had the same size.
    fn within(self, first: Index, last: Index) -> Run {
        let part = Run { first: self.first.max(first), last: self.last.min(last), ..self };
        Run { bytes: self.bytes * part.len() / self.len(), ..part }
    }
}

/// The terms, sizes and configurations of consecutive entries: 32 bytes for each MiB of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outline {
    /// Invariant: each begins after the one before it.
    pub(crate) runs: VecDeque<Run>,
    configurations: Vec<Entry>,
}

impl Outline {
    /// Adds the entry that follows the last one.
    pub fn push(&mut self, entry: &Entry) {
        let (index, term, bytes) = (entry.index, entry.term, entry.data.len() as u64);
        debug_assert!(self.last().is_none_or(|last| last.index + 1 == index));
        match self.runs.back_mut() {
            Some(run) if run.term == term && run.bytes < RUN_BYTES => {
                (run.last, run.bytes) = (index, run.bytes + bytes);
            }
            _ => self.runs.push_back(Run { first: index, last: index, term, bytes }),
        }
        if entry.kind == EntryKind::Members {
            // A copy, because the data may share an allocation with commands.
            self.configurations.push(Entry { data: entry.data.to_vec().into(), ..*entry });
        }
    }

    /// Returns the position of the first entry.
    pub fn first(&self) -> Option<SnapshotMeta> {
        self.runs.front().map(|run| SnapshotMeta { index: run.first, term: run.term })
    }

    /// Returns the position of the last entry.
    pub fn last(&self) -> Option<SnapshotMeta> {
        self.runs.back().map(|run| SnapshotMeta { index: run.last, term: run.term })
    }

    /// Returns the term of an entry; `None` if the outline lacks it.
    pub fn term(&self, index: Index) -> Option<Term> {
        let run = self.runs.get(self.runs.partition_point(|run| run.last < index))?;
        (run.first <= index).then_some(run.term)
    }

    /// Returns the entries of kind [`EntryKind::Members`], oldest first.
    pub fn configurations(&self) -> &[Entry] {
        &self.configurations
    }

    /// Drops the entries before `first`.
    pub fn drop_before(&mut self, first: Index) {
        while self.runs.take_front_if(|run| run.last < first).is_some() {}
        if let Some(run) = self.runs.front_mut() {
            *run = run.within(first, run.last);
        }
        self.configurations.retain(|entry| entry.index >= first);
    }

    /// Drops the entries after `last`.
    pub fn drop_after(&mut self, last: Index) {
        self.runs.truncate(self.runs.partition_point(|run| run.first <= last));
        if let Some(run) = self.runs.back_mut() {
            *run = run.within(run.first, last);
        }
        self.configurations.retain(|entry| entry.index <= last);
    }

    /// The last position up to `index` with a term up to `term`.
    pub(crate) fn last_at_most(&self, index: Index, term: Term) -> Option<(Index, Term)> {
        let known = self.runs.partition_point(|run| run.first <= index && run.term <= term);
        let run = self.runs.get(known.checked_sub(1)?)?;
        Some((run.last.min(index), run.term))
    }

    /// The first of the entries that end at `last` and have about `bytes_max`.
    pub(crate) fn start_of_last(&self, last: Index, mut bytes_max: u64) -> Index {
        let mut start = last + 1;
        for run in self.runs.iter().rev().filter(|run| run.first <= last) {
            let run = run.within(run.first, last);
            if run.bytes > bytes_max {
                return start - run.len() * bytes_max / run.bytes;
            }
            (start, bytes_max) = (run.first, bytes_max - run.bytes);
        }
        start
    }
}
