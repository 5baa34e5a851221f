//! The end of a deleted group's log, in memory, for a backup process that has not read it yet.
//!
//! A node may delete a parent within milliseconds of its split, and never waits for that process.
//! The replica manager saves the entries, and the RPC `KV_COMMITTED` serves them.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use squall_raft::core::types::{Entry, Index};

use super::RaftGroup;

/// As long as a running group holds entries for a silent reader.
const SILENCE_MAX: Duration = Duration::from_secs(300);
/// A reader that lacks more than this gets a gap: the log may be larger than memory.
const SAVED_BYTES_MAX: u64 = 128 << 20;
const PIECE_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct LastEntries(Mutex<Option<Saved>>);

struct Saved {
    /// Invariant: consecutive, and committed.
    entries: Vec<Entry>,
    used_at: Instant,
}

/// A part of a group's committed log.
pub(crate) struct Excerpt {
    pub committed: Index,
    /// The index before the entries, and its entry if the node has it.
    pub after: Index,
    pub previous: Option<Entry>,
    /// `None` if the node lacks the first of them.
    pub entries: Option<Vec<Entry>>,
}

impl LastEntries {
    /// Takes the entries that the group holds for readers, before it stops. Blocks for the disk.
    pub fn save(&self, group: &RaftGroup) {
        let read = |after| group.committed_entries(after, PIECE_BYTES);
        let Some(mut after) = read(None).and_then(|end| end.first_held) else { return };
        let mut entries = VecDeque::from_iter(read(Some(after)).and_then(|first| first.previous));
        let size = |entry: &Entry| entry.data.len() as u64;
        let mut bytes: u64 = entries.iter().map(size).sum();
        while let Some(next) = read(Some(after)).and_then(|next| next.entries)
            && let Some(last) = next.last()
        {
            after = last.index;
            bytes += next.iter().map(size).sum::<u64>();
            entries.extend(next);
            while bytes > SAVED_BYTES_MAX && entries.len() > 1 {
                bytes -= entries.pop_front().as_ref().map_or(0, size);
            }
        }
        *self.0.lock() = Some(Saved { entries: entries.into(), used_at: Instant::now() });
    }

    /// Frees the entries if no reader has requested them for a while.
    pub fn expire(&self) {
        let expired = self.0.lock().take_if(|saved| saved.used_at.elapsed() >= SILENCE_MAX);
        drop(expired);
    }

    /// As [`RaftGroup::committed_entries`]; `None` if no entry is saved.
    pub fn read(&self, after: Option<Index>, bytes_max: usize) -> Option<Excerpt> {
        let mut saved = self.0.lock();
        let Saved { entries, used_at } = saved.as_mut()?;
        *used_at = Instant::now();
        let (first, committed) = (entries.first()?.index, entries.last()?.index);
        let after = after.unwrap_or(committed);
        let (earlier, later) = entries.split_at(entries.partition_point(|it| it.index <= after));
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry.data.len();
            bytes <= bytes_max || entry.index == after + 1
        };
        let has_next = first - 1 <= after;
        let entries = has_next.then(|| later.iter().take_while(fits).cloned().collect());
        let previous = earlier.last().filter(|entry| entry.index == after).cloned();
        Some(Excerpt { committed, after, previous, entries })
    }
}
