//! The buffer of the change feed: packed changes, in chunks that are evicted whole.
//!
//! Freeing changes one by one costs a sixth of a loaded follower's time, in cache misses.

use std::collections::VecDeque;

use squall_kvserver_core::store::{ChangeLog, ChangeRef};

/// A chunk is full at this size. A small buffer has smaller ones, so that it has `CHUNKS_MIN`.
const CHUNK_BYTES_MAX: usize = 64 * 1024;
const CHUNKS_MIN: usize = 8;

#[derive(Debug, Default)]
pub(super) struct ChangeBuffer {
    bytes_max: usize,
    /// Invariant: the chunks are contiguous, and none is empty.
    chunks: VecDeque<Chunk>,
    /// Invariant: the sum of the chunks' bytes, and at most `bytes_max`.
    bytes: usize,
    /// The revision of the last change, which may be evicted.
    last: u64,
}

#[derive(Debug)]
struct Chunk {
    /// The revision before the first change.
    after: u64,
    changes: ChangeLog,
    bytes: usize,
}

impl ChangeBuffer {
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Returns the revision of the last change.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Returns the last evicted revision.
    pub fn first_after(&self) -> u64 {
        self.chunks.front().map_or(self.last, |chunk| chunk.after)
    }

    /// Empties the buffer, and continues after `revision`.
    pub fn restart(&mut self, revision: u64) {
        self.chunks.clear();
        self.bytes = 0;
        self.last = revision;
    }

    /// Appends the next change, and evicts the oldest chunks beyond the limit.
    #[inline]
    pub fn push(&mut self, change: ChangeRef) {
        let chunk_bytes = CHUNK_BYTES_MAX.min(self.bytes_max / CHUNKS_MIN);
        if self.chunks.back().is_none_or(|chunk| chunk.bytes >= chunk_bytes) {
            // The change that crosses the limit usually fits into the extra capacity.
            let changes = ChangeLog::with_capacity(chunk_bytes + chunk_bytes / 16);
            self.chunks.push_back(Chunk { after: self.last, changes, bytes: 0 });
        }
        let chunk = self.chunks.back_mut().expect("a chunk was added if there was none");
        let bytes = chunk.changes.push(change);
        chunk.bytes += bytes;
        self.bytes += bytes;
        self.last += 1;
        debug_assert_eq!(chunk.after + chunk.changes.len() as u64, self.last);
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.chunks.pop_front()
        {
            self.bytes -= oldest.bytes;
        }
    }

    /// Returns the changes after `seen`, which is at least [`Self::first_after`].
    pub fn after(&self, seen: u64) -> impl Iterator<Item = (u64, ChangeRef<'_>)> {
        debug_assert!(seen >= self.first_after());
        let first = self.chunks.partition_point(|chunk| chunk.after <= seen).saturating_sub(1);
        let entries = self
            .chunks
            .range(first..)
            .flat_map(|chunk| (chunk.after + 1..).zip(chunk.changes.iter()));
        entries.skip_while(move |(revision, _)| *revision <= seen)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use proptest::prelude::*;
    use squall_kvserver_core::store::{Change, ChangeKind};

    use super::*;

    fn kinds() -> impl Strategy<Value = ChangeKind> {
        let key = || prop::collection::vec(any::<u8>(), 0..200).prop_map(Arc::<[u8]>::from);
        let value = || prop::collection::vec(any::<u8>(), 0..2 * 4096_usize).prop_map(Bytes::from);
        let time = || prop::option::of(0..u64::MAX);
        prop_oneof![
            (key(), value(), time()).prop_map(|(key, value, expires_at_ms)| ChangeKind::Set {
                key,
                value,
                expires_at_ms
            }),
            (key(), value()).prop_map(|(key, suffix)| ChangeKind::Appended { key, suffix }),
            (key(), time())
                .prop_map(|(key, expires_at_ms)| ChangeKind::Expiry { key, expires_at_ms }),
            key().prop_map(|key| ChangeKind::Removed { key }),
            key().prop_map(|key| ChangeKind::Expired { key }),
            Just(ChangeKind::Cleared),
        ]
    }

    proptest! {
        #[test]
        fn buffer_returns_the_pushed_changes(
            kinds in prop::collection::vec(kinds(), 0..50),
            bytes_max in 0..100_000_usize,
            seen in 0..60_u64,
        ) {
            let changes: Vec<Change> =
                (1..).zip(kinds).map(|(revision, kind)| Change { revision, kind }).collect();
            let mut buffer = ChangeBuffer::new(bytes_max);
            for change in &changes {
                buffer.push((&change.kind).into());
            }
            prop_assert!(buffer.bytes <= bytes_max);
            prop_assert_eq!(
                buffer.bytes,
                buffer.chunks.iter().map(|chunk| chunk.bytes).sum::<usize>()
            );
            prop_assert_eq!(buffer.last(), changes.len() as u64);
            let seen = seen.max(buffer.first_after());
            let after: Vec<Change> = buffer
                .after(seen)
                .map(|(revision, change)| Change { revision, kind: change.to_kind() })
                .collect();
            prop_assert_eq!(&after[..], &changes[changes.len().min(seen as usize)..]);
        }
    }
}
