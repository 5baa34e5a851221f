//! The buffer of the change feed: packed changes, in chunks that are evicted whole.
//!
//! Freeing changes one by one costs a sixth of a loaded follower's time, in cache misses.

use std::collections::VecDeque;

use crate::store::{ChangeLog, Noted};

/// A chunk is full at this size, or at an eighth of the buffer's limit.
const PIECE_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct ChangeBuffer {
    bytes_max: usize,
    /// Invariant: the chunks are contiguous, and none is empty.
    pieces: VecDeque<Piece>,
    /// Invariant: the sum of the chunks' bytes.
    bytes: usize,
    last: u64,
}

#[derive(Debug)]
struct Piece {
    /// The revision before the first change.
    after: u64,
    changes: ChangeLog,
    bytes: usize,
}

impl ChangeBuffer {
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, pieces: VecDeque::new(), bytes: 0, last: 0 }
    }

    /// Returns the revision of the last change.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Returns the last evicted revision.
    pub fn first_after(&self) -> u64 {
        self.pieces.front().map_or(self.last, |piece| piece.after)
    }

    /// Empties the buffer, and continues after `revision`.
    pub fn restart(&mut self, revision: u64) {
        self.pieces.clear();
        (self.bytes, self.last) = (0, revision);
    }

    /// Appends the next change, and evicts the oldest chunks beyond the limit.
    pub fn push(&mut self, change: Noted) {
        let piece_bytes = PIECE_BYTES_MAX.min(self.bytes_max / 8);
        if self.pieces.back().is_none_or(|piece| piece.bytes >= piece_bytes) {
            // The change that crosses the limit usually fits into the extra capacity.
            let changes = ChangeLog::with_capacity(piece_bytes + piece_bytes / 16);
            self.pieces.push_back(Piece { after: self.last, changes, bytes: 0 });
        }
        let piece = self.pieces.back_mut().expect("there is one now");
        let bytes = piece.changes.push(change);
        piece.bytes += bytes;
        self.bytes += bytes;
        self.last += 1;
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.pieces.pop_front()
        {
            self.bytes -= oldest.bytes;
        }
    }

    /// Returns the changes after `seen`, which is at least [`Self::first_after`].
    pub fn after(&self, seen: u64) -> impl Iterator<Item = (u64, Noted<'_>)> {
        let first = self.pieces.partition_point(|piece| piece.after <= seen).saturating_sub(1);
        let entries = self
            .pieces
            .range(first..)
            .flat_map(|piece| (piece.after + 1..).zip(piece.changes.iter()));
        entries.skip_while(move |(revision, _)| *revision <= seen)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use bytes::Bytes;
    use std::sync::Arc;

    use super::*;
    use crate::store::{Change, ChangeKind};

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
        fn what_is_kept_is_what_was_pushed(kinds in prop::collection::vec(kinds(), 0..50), bytes_max in 0..100_000_usize, seen in 0..60_u64) {
            let changes: Vec<Change> =
                (1..).zip(kinds).map(|(revision, kind)| Change { revision, kind }).collect();
            let mut kept = ChangeBuffer::new(bytes_max);
            changes.iter().for_each(|change| kept.push((&change.kind).into()));
            prop_assert!(kept.bytes <= bytes_max);
            prop_assert_eq!(kept.bytes, kept.pieces.iter().map(|piece| piece.bytes).sum::<usize>());
            prop_assert_eq!(kept.last(), changes.len() as u64);
            let seen = seen.max(kept.first_after());
            let after: Vec<Change> = kept.after(seen).map(|(revision, change)| Change { revision, kind: change.to_kind() }).collect();
            prop_assert_eq!(&after[..], &changes[changes.len().min(seen as usize)..]);
        }
    }
}
