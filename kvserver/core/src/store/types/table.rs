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
const HASH_BYTES: usize = size_of::<u32>();

#[derive(Clone, Debug)]
pub(crate) struct Table {
    /// Invariants: no member occurs twice; sorted if `is_hashed`.
    entries: Tree,
    /// Keys the hash of members.
    seed: u64,
    /// Whether it has ever had more than [`SMALL_LEN_MAX`] members.
    is_hashed: bool,
}

/// Returns the hash by which a scan orders a member.
pub(crate) fn member_hash(seed: u64, member: &[u8]) -> u32 {
    (siphash_1_3(seed, 0, member) >> u32::BITS) as u32
}

impl Table {
    pub fn is_hashed(&self) -> bool {
        self.is_hashed
    }

    /// Returns the member and the payload.
    fn split<'a>(&self, entry: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        let mut rest =
            if self.is_hashed { entry.get(HASH_BYTES..).unwrap_or_default() } else { entry };
        let member = codec::take_slice(&mut rest).unwrap_or_default();
        (member, rest)
    }

    /// Returns what the member's entry begins with in a hashed table.
    fn key(&self, member: &[u8]) -> Vec<u8> {
        let hash = member_hash(self.seed, member).to_be_bytes();
        [&hash[..], &Varint::new(member.len() as u64), member].concat()
    }

    /// Returns the rank and the payload.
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

    /// Sets the payload, given in two parts. A new member of a small table gets `rank_if_small`.
    /// Returns whether the member is new.
    pub(super) fn put(&mut self, member: &[u8], payload: [&[u8]; 2], rank_if_small: usize) -> bool {
        if self.is_hashed {
            return self.put_hashed(member, payload);
        }
        let length = Varint::new(member.len() as u64);
        let entry = [&length, member, payload[0], payload[1]];
        let known_rank = self.find(member).map(|(rank, _)| rank);
        match known_rank {
            Some(rank) => self.entries.replace(rank, &entry),
            None => self.entries.insert(rank_if_small, &entry),
        }
        if self.len() > SMALL_LEN_MAX {
            self.convert_to_hashed();
        }
        known_rank.is_none()
    }

    fn put_hashed(&mut self, member: &[u8], payload: [&[u8]; 2]) -> bool {
        let key = self.key(member);
        let entry = [&key, payload[0], payload[1]];
        let found = self.entries.find(&key).map(|(rank, _)| rank);
        match found {
            Ok(rank) => self.entries.replace(rank, &entry),
            Err(rank) => self.entries.insert(rank, &entry),
        }
        found.is_err()
    }

    fn convert_to_hashed(&mut self) {
        let small = self.clone();
        // A new tree would restart the count of edits.
        self.entries.remove(0..small.len());
        self.is_hashed = true;
        for (member, payload) in small.pairs() {
            self.put_hashed(member, [payload, &[]]);
        }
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

    /// See [`Tree::unshared`].
    pub(super) fn unshared<'a>(
        &'a self,
        other: &Self,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.entries.unshared(&other.entries).map(|entry| self.split(entry))
    }

    /// Returns the next cursor, or 0 at the end, and the ranks of about `count` members.
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Range<usize>) {
        if !self.is_hashed {
            return (0, 0..self.len());
        }
        let start = self.rank_of_cursor(cursor);
        let last_entry = self.entries.get(start.saturating_add(count - 1));
        let Some(last_hash) = last_entry.and_then(<[u8]>::first_chunk) else {
            return (0, start..self.len());
        };
        // A page ends after all members of one hash: a cursor cannot point between them.
        let next_cursor = u64::from(u32::from_be_bytes(*last_hash)) + 1;
        let end = self.rank_of_cursor(next_cursor);
        (if end == self.len() { 0 } else { next_cursor }, start..end)
    }

    /// Counts the members whose hash is below `cursor`.
    fn rank_of_cursor(&self, cursor: u64) -> usize {
        match u32::try_from(cursor) {
            Ok(hash) => self.entries.count_below(&hash.to_be_bytes()),
            Err(_) => self.len(),
        }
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

    /// The seed is part of a hashed table, so a backup opens in a cluster with another one.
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
