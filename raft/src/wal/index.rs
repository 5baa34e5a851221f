//! Finds entries in the segments, and reads them while the log is in use.
//!
//! The index is sparse, and only in memory: the log's writer and its recovery build it.

use std::collections::VecDeque;
use std::iter;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::codec::{self, Chain, Kind, Tail};
use super::recovery::{Found, READS, Window};
use super::segment::segment_path;
use super::{Result, WalError};
use crate::bugs::{Bug, planted};
use crate::core::deque::TakeFront;
use crate::core::types::{Entry, Index};

/// A span grows up to this size. A read takes whole spans.
const SPAN_BYTES: u64 = 512 << 10;

/// Adjacent records of one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Place {
    pub sequence: u64,
    pub chain: Chain,
    pub start: Tail,
    pub end: u64,
}

/// Records whose entries are consecutive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    /// The records may have further entries before `first` and after `last`, which do not count.
    pub first: Index,
    pub last: Index,
    pub place: Place,
}

impl Span {
    fn read(&self, dir: &Path) -> Result<Vec<Entry>> {
        let Place { sequence, chain, start, end } = self.place;
        let path = segment_path(dir, sequence);
        let mut window = Window::open(path.clone(), end)?;
        let (mut tail, mut entries) = (start, Vec::<Entry>::new());
        while entries.last().is_none_or(|last| last.index < self.last) {
            let damage =
                || WalError::corrupt(&path, tail.end, self.first, "a synced record is damaged");
            let Found::Record { header, crc, payload } = window.record(chain, tail)? else {
                return Err(damage());
            };
            if header.kind == Kind::Entries as u8 {
                entries.extend(codec::decode_entries(&payload).map_err(|_| damage())?);
            }
            tail = Tail { end: tail.end + header.record_bytes(), link: crc };
        }
        entries.retain(|entry| (self.first..=self.last).contains(&entry.index));
        Ok(entries)
    }
}

/// Where the entries of a log are. Invariant: the spans ascend, and do not overlap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct EntryIndex(VecDeque<Span>);

impl EntryIndex {
    /// Adds the next record with entries. They replace the log from their first index on.
    pub fn add(&mut self, record: Span) {
        match self.0.back_mut() {
            Some(span)
                if (span.place.sequence, span.last + 1)
                    == (record.place.sequence, record.first)
                    && record.place.end - span.place.start.end <= SPAN_BYTES =>
            {
                (span.last, span.place.end) = (record.last, record.place.end);
            }
            Some(&mut Span { last, .. })
                if planted(Bug::IndexKeepsReplacedEntry) && last >= record.first =>
            {
                self.0.extend((record.last > last).then_some(Span { first: last + 1, ..record }));
            }
            _ => {
                self.drop_after(record.first - 1);
                self.0.push_back(record);
            }
        }
    }

    pub fn drop_before(&mut self, first: Index) {
        while self.0.take_front_if(|span| span.last < first).is_some() {}
        if let Some(span) = self.0.front_mut() {
            span.first = span.first.max(first);
        }
    }

    fn drop_after(&mut self, last: Index) {
        self.0.truncate(self.0.partition_point(|span| span.first <= last));
        if let Some(span) = self.0.back_mut() {
            span.last = span.last.min(last);
        }
    }

    fn find(&self, index: Index) -> Option<Span> {
        let span = self.0.get(self.0.partition_point(|span| span.last < index))?;
        (span.first <= index).then_some(*span)
    }
}

/// Reads the entries that a log has written to its segments. Any number of tasks may do that.
pub struct EntryReader {
    dir: PathBuf,
    /// Never held across a wait.
    index: Mutex<EntryIndex>,
    /// A copy of the last entry of the index, or 0.
    last_index: AtomicU64,
}

impl EntryReader {
    pub(super) fn new(dir: &Path, index: EntryIndex) -> Arc<EntryReader> {
        let reader = EntryReader { dir: dir.into(), index: Mutex::default(), last_index: 0.into() };
        reader.update(|own| *own = index);
        Arc::new(reader)
    }

    /// Changes the index: after records are written, and before their segments are retired.
    pub(super) fn update(&self, change: impl FnOnce(&mut EntryIndex)) {
        let mut index = self.index();
        change(&mut index);
        self.last_index.store(index.0.back().map_or(0, |span| span.last), Ordering::Release);
    }

    fn index(&self) -> MutexGuard<'_, EntryIndex> {
        self.index.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the last entry in the segments, or 0. Later ones may be durable in the journal.
    pub(crate) fn last_index(&self) -> Index {
        self.last_index.load(Ordering::Acquire)
    }

    /// Reads entry `first`, and those up to `last` that are stored with it: about 1 MiB at most,
    /// unless one entry is larger. Returns `None` if the segments do not have `first`.
    pub(crate) fn read(&self, first: Index, last: Index) -> Result<Option<Vec<Entry>>> {
        let mut reads = 0;
        loop {
            let Some(span) = self.index().find(first).filter(|_| first <= last) else {
                return Ok(None);
            };
            reads += 1;
            match (Span { first, last: span.last.min(last), ..span }).read(&self.dir) {
                // The disk may have misdirected the read, or a compaction has retired the segment.
                Err(_) if reads < READS || self.index().find(first).is_none() => {}
                result => return result.map(Some),
            }
        }
    }

    /// Reads the entries from `first` to `last` in pieces, and ends after an error. The log must
    /// keep them meanwhile.
    pub(crate) fn pieces(
        &self,
        first: Index,
        last: Index,
    ) -> impl Iterator<Item = Result<Vec<Entry>>> {
        let mut next = Some(first);
        iter::from_fn(move || {
            let first = next.take().filter(|first| *first <= last)?;
            let missing = || WalError::corrupt(&self.dir, 0, first, "no segment has the entry");
            let piece = self.read(first, last).and_then(|piece| piece.ok_or_else(missing));
            Some(piece.inspect(|entries| next = entries.last().map(|entry| entry.index + 1)))
        })
    }
}
