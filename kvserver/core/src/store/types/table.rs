//! Members with a payload each: the base of hashes, sets, and the index of a sorted set.
//!
//! An entry is the member after its length, then the payload. A small table keeps the order of
//! insertion, as Redis does and as programs expect. Once it has been large, each entry begins with
//! 32 bits of a keyed hash of the member, the tree is sorted, and a scan cursor is such a hash.

use alloc::vec::Vec;
use core::ops::Range;

use super::{Contents, Direction, Sink, Tree, split_u64};
use crate::codec::{self, Varint};
use crate::store::hash::siphash_1_3;

/// Up to this many members are searched linearly.
pub(super) const SMALL_LEN_MAX: usize = 128;
const HASH_BYTES: usize = 4;

#[derive(Clone, Debug)]
pub struct Table {
    entries: Tree,
    seed: u64,
    is_hashed: bool,
}

impl Table {
    pub(super) fn is_hashed(&self) -> bool {
        self.is_hashed
    }

    fn split<'a>(&self, entry: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        let mut rest =
            if self.is_hashed { entry.get(HASH_BYTES..).unwrap_or_default() } else { entry };
        (codec::take_slice(&mut rest).unwrap_or_default(), rest)
    }

    /// Returns what the member's entry begins with.
    fn key(&self, member: &[u8]) -> Vec<u8> {
        let hash = siphash_1_3(self.seed, 0, member).to_be_bytes();
        [&hash[..HASH_BYTES], &Varint::new(member.len() as u64), member].concat()
    }

    fn find(&self, member: &[u8]) -> Option<(usize, &[u8])> {
        if self.is_hashed {
            return self.entries.find(&self.key(member)).ok();
        }
        self.pairs()
            .enumerate()
            .find_map(|(rank, (other, payload))| (other == member).then_some((rank, payload)))
    }

    pub(super) fn payload(&self, member: &[u8]) -> Option<&[u8]> {
        self.find(member).map(|(_, payload)| payload)
    }

    /// Sets the payload, given in two parts. A new member of a small table gets the rank `place`.
    /// Returns whether the member is new.
    pub(super) fn put(&mut self, member: &[u8], [first, second]: [&[u8]; 2], place: usize) -> bool {
        let (key, length);
        let (found, parts) = if self.is_hashed {
            key = self.key(member);
            (self.entries.find(&key).map(|(rank, _)| rank), [&key, &[][..], first, second])
        } else {
            length = Varint::new(member.len() as u64);
            (self.find(member).map(|(rank, _)| rank).ok_or(place), [&length, member, first, second])
        };
        match found {
            Ok(rank) => self.entries.replace(rank, &parts),
            Err(rank) => self.entries.insert(rank, &parts),
        }
        if !self.is_hashed && self.len() > SMALL_LEN_MAX {
            let small = self.clone();
            self.entries.remove(0..small.len());
            self.is_hashed = true;
            small.pairs().for_each(|(member, payload)| _ = self.put(member, [payload, &[]], 0));
        }
        found.is_err()
    }

    /// Returns whether the member existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let Some((rank, _)) = self.find(member) else { return false };
        self.remove_at(rank);
        true
    }

    pub fn remove_at(&mut self, rank: usize) {
        self.entries.remove(rank..rank + 1);
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.pairs_in(0..self.len())
    }

    pub(super) fn pairs_in(&self, ranks: Range<usize>) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.entries.range(ranks, Direction::Forward).map(|entry| self.split(entry))
    }

    /// Returns the next cursor, or 0 at the end, and the ranks of about `count` members.
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Range<usize>) {
        if !self.is_hashed {
            return (0, 0..self.len());
        }
        let rank = |cursor: u64| {
            u32::try_from(cursor)
                .map_or(self.len(), |hash| self.entries.seek(&hash.to_be_bytes()).0)
        };
        let start = rank(cursor);
        // A page ends after all members of one hash: a cursor cannot point between them.
        let last = self.entries.get(start.saturating_add(count - 1)).and_then(<[u8]>::first_chunk);
        let next = last.map_or(u64::MAX, |hash| u64::from(u32::from_be_bytes(*hash)) + 1);
        let end = rank(next);
        (if end == self.len() { 0 } else { next }, start..end)
    }
}

impl Contents for Table {
    fn new(seed: u64) -> Self {
        Self { entries: Tree::default(), seed, is_hashed: false }
    }

    fn len(&self) -> usize {
        self.entries.len()
    }

    fn bytes(&self) -> usize {
        self.entries.bytes()
    }

    fn edits(&self) -> u64 {
        self.entries.edits()
    }

    /// The seed is part of a sorted table, so a backup opens in a cluster with another one.
    fn encode(&self, out: &mut Sink<'_>) {
        out(&[self.is_hashed.into()]);
        if self.is_hashed {
            out(&self.seed.to_be_bytes());
        }
        self.entries.encode(out);
    }

    fn decode(input: &mut &[u8], mut seed: u64) -> Option<Self> {
        let is_hashed = *input.split_off_first()? != 0;
        if is_hashed {
            (seed, *input) = split_u64(input);
        }
        Some(Self { entries: Tree::decode(input)?, seed, is_hashed })
    }
}
