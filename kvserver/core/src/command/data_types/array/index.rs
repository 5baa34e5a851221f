//! The indexes of an array in arguments and replies, and the ranges between two of them.

use core::ops::RangeInclusive;

use crate::command::prelude::*;
use crate::store::types::{Array, Direction};

const INVALID: Frame = Frame::error("ERR invalid array index");

pub fn parse(argument: &[u8]) -> Parsed<u64> {
    let index = parse_next(argument)?;
    ensure!(index <= Array::INDEX_MAX, INVALID);
    Ok(index)
}

pub fn parse_all<'a>(arguments: impl IntoIterator<Item = &'a Bytes>) -> Parsed<Vec<u64>> {
    arguments.into_iter().map(|argument| parse(argument)).collect()
}

/// Parses an index, or the number after the last one. As Redis does here, it accepts leading spaces
/// and zeros, a plus sign, and `-0`.
pub fn parse_next(argument: &[u8]) -> Parsed<u64> {
    let text = core::str::from_utf8(argument.trim_ascii_start()).map_err(|_| INVALID)?;
    text.parse::<i128>().ok().and_then(|number| number.try_into().ok()).ok_or(INVALID)
}

/// Returns `count` consecutive indexes, if they exist. `count` is at least 1.
pub fn run(first: u64, count: usize) -> Option<RangeInclusive<u64>> {
    first.checked_add(count as u64).map(|end| first..=end - 1)
}

/// An integer of the protocol is signed, so a larger number has another type.
pub fn reply(index: u64) -> Frame {
    i64::try_from(index).map_or_else(|_| Frame::BigNumber(index.to_string()), Frame::Integer)
}

/// The indexes from one to another, inclusive, in either direction.
#[derive(Clone, Copy)]
pub struct Walk {
    pub first: u64,
    pub last: u64,
}

impl Walk {
    pub fn parse(first: &[u8], last: &[u8]) -> Parsed<Self> {
        Ok(Self { first: parse(first)?, last: parse(last)? })
    }

    pub fn indexes(self) -> RangeInclusive<u64> {
        self.first.min(self.last)..=self.first.max(self.last)
    }

    pub fn len(self) -> u64 {
        self.first.abs_diff(self.last) + 1
    }

    /// Returns the values that exist, each after its index.
    pub fn values(self, array: &Array) -> impl Iterator<Item = (u64, &[u8])> {
        let is_forward = self.first <= self.last;
        let direction = if is_forward { Direction::Forward } else { Direction::Reverse };
        array.range(self.indexes(), direction)
    }

    /// Returns an item for each index, so the caller must bound their number.
    pub fn slots(self, array: &Array) -> impl Iterator<Item = Option<&[u8]>> {
        let mut values = self.values(array).peekable();
        paced(0..self.len()).map(move |step| {
            let found = values.next_if(|(index, _)| index.abs_diff(self.first) == step);
            found.map(|(_, value)| value)
        })
    }
}
