//! Changes as they are kept: encoded one after the other, in pieces that are forgotten whole.
//!
//! Kept as they are, changes hold on to keys and values all over the memory, and by the time they are forgotten, after a hundred thousand
//! others, none of that is in a cache any more. Freeing them one by one took a sixth of a follower's time under load.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{BufMut, Bytes};

use crate::codec;
use crate::store::{Change, ChangeKind};

/// A piece is full when it has so many bytes, or an eighth of all that may be kept.
const PIECE_BYTES_MAX: usize = 64 * 1024;
/// A value from this size on is not copied but shared with the store.
const SHARED_BYTES_MIN: usize = 4 * 1024;

const SET: u8 = 0;
const APPENDED: u8 = 1;
const EXPIRY: u8 = 2;
const REMOVED: u8 = 3;
const EXPIRED: u8 = 4;
const CLEARED: u8 = 5;
const MODIFIED: u8 = 6;
const SWAPPED: u8 = 7;
/// The database is in the bits above the kind.
const KIND_BITS: u32 = 4;

/// The latest changes, up to a number of bytes.
#[derive(Debug)]
pub(super) struct Kept {
    bytes_max: usize,
    /// Invariant: none is empty; each begins where the one before ends.
    pieces: VecDeque<Piece>,
    /// Invariant: the sum of the pieces' bytes.
    bytes: usize,
    last: u64,
}

#[derive(Debug)]
struct Piece {
    /// The revision before the first change.
    after: u64,
    /// For each change the length of the rest, its kind, and what the kind has: a key, a time, a value.
    encoded: Vec<u8>,
    /// Values too large to be copied.
    shared: Vec<Bytes>,
    bytes: usize,
}

/// A kept change, of which only the key has been looked at.
pub(super) struct Entry<'a> {
    pub revision: u64,
    pub database: u8,
    /// `None` if it concerns all.
    pub key: Option<&'a [u8]>,
    kind: u8,
    rest: &'a [u8],
    shared: &'a [Bytes],
}

impl Kept {
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, pieces: VecDeque::new(), bytes: 0, last: 0 }
    }

    /// The revision of the last change.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Changes up to this revision are not here any more.
    pub fn first_after(&self) -> u64 {
        self.pieces.front().map_or(self.last, |piece| piece.after)
    }

    /// Forgets everything: `revision` is the last one now.
    pub fn restart(&mut self, revision: u64) {
        self.pieces.clear();
        (self.bytes, self.last) = (0, revision);
    }

    /// Adds the change that follows the last one, and forgets the oldest if that is too much.
    pub fn push(&mut self, change: &Change) {
        debug_assert_eq!(change.revision, self.last + 1, "revisions have no gaps");
        let piece_bytes = PIECE_BYTES_MAX.min(self.bytes_max / 8);
        if self.pieces.back().is_none_or(|piece| piece.bytes >= piece_bytes) {
            // What is written behind the limit rarely needs more than this.
            let encoded = Vec::with_capacity(piece_bytes + piece_bytes / 16);
            self.pieces.push_back(Piece { after: self.last, encoded, shared: Vec::new(), bytes: 0 });
        }
        let piece = self.pieces.back_mut().expect("there is one now");
        self.bytes += piece.push(&change.kind);
        self.last = change.revision;
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.pieces.pop_front()
        {
            self.bytes -= oldest.bytes;
        }
    }

    /// What follows revision `seen`, which is at least [`Kept::first_after`].
    pub fn after(&self, seen: u64) -> impl Iterator<Item = Entry<'_>> {
        let first = self.pieces.partition_point(|piece| piece.after <= seen).saturating_sub(1);
        let entries = self.pieces.range(first..).flat_map(Piece::entries);
        entries.skip_while(move |entry| entry.revision <= seen)
    }
}

impl Piece {
    /// Returns how many bytes it takes.
    fn push(&mut self, kind: &ChangeKind) -> usize {
        let before = self.encoded.len();
        let mut shared_bytes = 0;
        let out = &mut self.encoded;
        // The length is known in the end; most need one byte for it.
        out.put_u8(0);
        let (database, kind) = kind.locate();
        match kind {
            ChangeKind::Set { key, value, expires_at_ms } => {
                put_key(out, SET, key);
                put_time(out, *expires_at_ms);
                shared_bytes = put_value(out, &mut self.shared, value);
            }
            ChangeKind::Appended { key, suffix } => {
                put_key(out, APPENDED, key);
                shared_bytes = put_value(out, &mut self.shared, suffix);
            }
            ChangeKind::Expiry { key, expires_at_ms } => {
                put_key(out, EXPIRY, key);
                put_time(out, *expires_at_ms);
            }
            ChangeKind::Removed { key } => put_key(out, REMOVED, key),
            ChangeKind::Expired { key } => put_key(out, EXPIRED, key),
            ChangeKind::Cleared => out.put_u8(CLEARED),
            ChangeKind::Modified { key, event } => {
                put_key(out, MODIFIED, key);
                out.put_slice(event.as_bytes());
            }
            ChangeKind::Swapped | ChangeKind::InDatabase(..) => out.put_u8(SWAPPED),
        }
        out[before + 1] |= database << KIND_BITS;
        let length = out.len() - before - 1;
        if length < 0x80 {
            out[before] = length as u8;
        } else {
            let mut prefix = Vec::with_capacity(4);
            codec::put_varint(&mut prefix, length as u64);
            out.splice(before..=before, prefix);
        }
        let bytes = out.len() - before + shared_bytes;
        self.bytes += bytes;
        bytes
    }

    fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let mut rest = &self.encoded[..];
        let next = move || {
            (!rest.is_empty()).then(|| {
                let mut change = take_slice(&mut rest);
                let kind = change[0];
                change = &change[1..];
                let key = (!change.is_empty()).then(|| take_slice(&mut change));
                (kind, key, change)
            })
        };
        (self.after + 1..).zip(std::iter::from_fn(next)).map(|(revision, (kind, key, rest))| Entry {
            revision,
            key,
            database: kind >> KIND_BITS,
            kind: kind % (1 << KIND_BITS),
            rest,
            shared: &self.shared,
        })
    }
}

impl Entry<'_> {
    /// Returns the change as a watcher of its database sees it.
    pub fn change(&self) -> Change {
        let key = || Arc::from(self.key.unwrap_or_default());
        let mut rest = self.rest;
        let kind = match self.kind {
            SET => {
                let expires_at_ms = take_time(&mut rest);
                ChangeKind::Set { key: key(), value: take_value(rest, self.shared), expires_at_ms }
            }
            APPENDED => ChangeKind::Appended { key: key(), suffix: take_value(rest, self.shared) },
            EXPIRY => ChangeKind::Expiry { key: key(), expires_at_ms: take_time(&mut rest) },
            REMOVED => ChangeKind::Removed { key: key() },
            EXPIRED => ChangeKind::Expired { key: key() },
            MODIFIED => {
                ChangeKind::Modified { key: key(), event: String::from_utf8_lossy(rest).into_owned().into() }
            }
            SWAPPED => ChangeKind::Swapped,
            _ => ChangeKind::Cleared,
        };
        Change { revision: self.revision, kind }
    }
}

fn put_key(out: &mut Vec<u8>, kind: u8, key: &[u8]) {
    out.put_u8(kind);
    codec::put_bytes(out, key);
}

/// 0 for none.
fn put_time(out: &mut Vec<u8>, time_ms: Option<u64>) {
    codec::put_varint(out, time_ms.map_or(0, |time_ms| time_ms.saturating_add(1)));
}

fn take_time(input: &mut &[u8]) -> Option<u64> {
    take_number(input).checked_sub(1)
}

/// The last field: the value itself, or its place among the shared ones behind a 1. Returns what is shared.
fn put_value(out: &mut Vec<u8>, shared: &mut Vec<Bytes>, value: &Bytes) -> usize {
    if value.len() < SHARED_BYTES_MIN {
        out.put_u8(0);
        out.put_slice(value);
        return 0;
    }
    out.put_u8(1);
    codec::put_varint(out, shared.len() as u64);
    shared.push(value.clone());
    value.len()
}

fn take_value(input: &[u8], shared: &[Bytes]) -> Bytes {
    match input.split_first() {
        Some((0, value)) => Bytes::copy_from_slice(value),
        Some((_, mut place)) => shared[take_number(&mut place) as usize].clone(),
        None => Bytes::new(),
    }
}

fn take_number(input: &mut &[u8]) -> u64 {
    codec::read_varint(input).expect("it was written by this file, and never left memory")
}

fn take_slice<'a>(input: &mut &'a [u8]) -> &'a [u8] {
    let length = take_number(input) as usize;
    let (slice, rest) = input.split_at(length);
    *input = rest;
    slice
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn kinds() -> impl Strategy<Value = ChangeKind> {
        let key = || prop::collection::vec(any::<u8>(), 0..200).prop_map(Arc::<[u8]>::from);
        let value = || prop::collection::vec(any::<u8>(), 0..2 * SHARED_BYTES_MIN).prop_map(Bytes::from);
        let time = || prop::option::of(0..u64::MAX);
        prop_oneof![
            (key(), value(), time()).prop_map(|(key, value, expires_at_ms)| ChangeKind::Set {
                key,
                value,
                expires_at_ms
            }),
            (key(), value()).prop_map(|(key, suffix)| ChangeKind::Appended { key, suffix }),
            (key(), time()).prop_map(|(key, expires_at_ms)| ChangeKind::Expiry { key, expires_at_ms }),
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
            let mut kept = Kept::new(bytes_max);
            changes.iter().for_each(|change| kept.push(change));
            prop_assert!(kept.bytes <= bytes_max);
            prop_assert_eq!(kept.bytes, kept.pieces.iter().map(|piece| piece.bytes).sum::<usize>());
            prop_assert_eq!(kept.last(), changes.len() as u64);
            let seen = seen.max(kept.first_after());
            let after: Vec<Change> = kept.after(seen).map(|entry| entry.change()).collect();
            prop_assert_eq!(&after[..], &changes[changes.len().min(seen as usize)..]);
        }
    }
}
