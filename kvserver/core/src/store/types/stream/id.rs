//! The id of a stream's entry, and its form at the start of an entry of a tree.

use core::fmt;
use core::ops::{Range, RangeInclusive};

use super::{Contents, Tree};

/// Milliseconds in the upper half, a sequence number in the lower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(pub u128);

impl Id {
    pub const MIN: Id = Id(0);
    pub const MAX: Id = Id(u128::MAX);

    pub fn new(ms: u64, sequence: u64) -> Self {
        Self(u128::from(ms) << 64 | u128::from(sequence))
    }

    pub fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub fn previous(self) -> Option<Id> {
        self.0.checked_sub(1).map(Id)
    }

    pub fn next(self) -> Option<Id> {
        self.0.checked_add(1).map(Id)
    }

    /// Returns the bytes that sort as ids do.
    pub(super) fn key(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    pub(super) fn take(input: &mut &[u8]) -> Option<Id> {
        let (key, rest) = input.split_first_chunk()?;
        *input = rest;
        Some(Id(u128::from_be_bytes(*key)))
    }

    /// Returns the id with which an entry of a tree begins.
    pub(super) fn of(mut entry: &[u8]) -> Id {
        Id::take(&mut entry).unwrap_or_default()
    }
}

impl fmt::Display for Id {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.ms(), self.0 as u64)
    }
}

/// Returns the ranks of these ids in a tree whose entries begin with one.
pub(super) fn ranks(tree: &Tree, ids: RangeInclusive<Id>) -> Range<usize> {
    let start = tree.count_below(&ids.start().key());
    let end = ids.end().next().map_or(tree.len(), |end| tree.count_below(&end.key()));
    start..end
}
