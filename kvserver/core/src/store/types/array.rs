//! A sparse array: values at indexes, and the index of the next insertion.
//!
//! Only the values that exist take memory and time, however far apart their indexes are.

use core::ops::{Range, RangeInclusive};

use super::{Contents, Direction, Tree, split_u64};
use crate::codec::{self, Sink, Varint};

#[derive(Clone, Debug, Default)]
pub(crate) struct Array {
    /// Invariant: each entry is an index up to [`Array::INDEX_MAX`] and a value, in their order.
    entries: Tree,
    /// Beyond [`Array::INDEX_MAX`] if no insertion is possible.
    next_index: u64,
    edits: u64,
}

impl Array {
    /// So that the length fits a `u64`.
    pub const INDEX_MAX: u64 = squall_rdb::ARRAY_INDEX_MAX;
    pub const ALL: RangeInclusive<u64> = 0..=Self::INDEX_MAX;

    pub fn get(&self, index: u64) -> Option<&[u8]> {
        self.entries.find(&index.to_be_bytes()).ok().map(|(_, value)| value)
    }

    /// Returns whether the index was empty.
    pub fn set(&mut self, index: u64, value: &[u8]) -> bool {
        debug_assert!(index <= Self::INDEX_MAX);
        self.edits += 1;
        let key = index.to_be_bytes();
        let found = self.entries.find(&key).map(|(rank, _)| rank);
        match found {
            Ok(rank) => self.entries.replace(rank, &[&key, value]),
            Err(rank) => self.entries.insert(rank, &[&key, value]),
        }
        found.is_err()
    }

    /// Removes the values at `indexes`, and counts them.
    pub fn remove(&mut self, indexes: RangeInclusive<u64>) -> usize {
        let ranks = self.ranks(indexes);
        self.edits += u64::from(!ranks.is_empty());
        self.entries.remove(ranks.clone());
        ranks.len()
    }

    /// Returns the highest index plus 1.
    pub fn span(&self) -> u64 {
        self.entries.last().map_or(0, |entry| split_u64(entry).0.saturating_add(1))
    }

    pub fn next_index(&self) -> u64 {
        self.next_index
    }

    pub fn seek(&mut self, next_index: u64) {
        self.edits += 1;
        self.next_index = next_index;
    }

    pub fn count(&self, indexes: RangeInclusive<u64>) -> usize {
        self.ranks(indexes).len()
    }

    /// Returns the values that exist at `indexes`, each after its index.
    pub fn range(
        &self,
        indexes: RangeInclusive<u64>,
        direction: Direction,
    ) -> impl Iterator<Item = (u64, &[u8])> {
        self.entries.range(self.ranks(indexes), direction).map(split_u64)
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.entries.iter().map(split_u64)
    }

    /// As [`Tree::unshared`].
    pub fn unshared<'a>(&'a self, other: &Self) -> impl Iterator<Item = (u64, &'a [u8])> + use<'a> {
        self.entries.unshared(&other.entries).map(split_u64)
    }

    fn ranks(&self, indexes: RangeInclusive<u64>) -> Range<usize> {
        let rank = |index: u64| self.entries.count_below(&index.to_be_bytes());
        rank(*indexes.start())..rank(indexes.end().saturating_add(1))
    }
}

impl Contents for Array {
    fn new(_seed: u64) -> Self {
        Self::default()
    }

    fn len(&self) -> usize {
        self.entries.len()
    }

    fn bytes(&self) -> usize {
        self.entries.bytes()
    }

    fn edits(&self) -> u64 {
        self.edits
    }

    fn encode(&self, out: &mut Sink<'_>) {
        out(&Varint::new(self.next_index));
        self.entries.encode(out);
    }

    fn decode(input: &mut &[u8], _seed: u64) -> Option<Self> {
        let next_index = codec::take_varint(input)?;
        Some(Self { entries: Tree::decode(input)?, next_index, edits: 0 })
    }
}
