//! A set: a table without payloads. A small set of integers is in ascending order, as in Redis.

use core::ops::Range;

use squall_resp::parse_integer;

use super::{Contents, Table};

pub type Set = Table;

impl Set {
    pub fn contains(&self, member: &[u8]) -> bool {
        self.payload(member).is_some()
    }

    /// Returns whether the member is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        let number = if self.is_hashed() { None } else { parse_integer(member) };
        let place =
            number.and_then(|_| self.members().position(|other| parse_integer(other) > number));
        !self.contains(member) && self.put(member, [&[], &[]], place.unwrap_or(self.len()))
    }

    pub fn members(&self) -> impl Iterator<Item = &[u8]> {
        self.members_in(0..self.len())
    }

    pub fn members_in(&self, ranks: Range<usize>) -> impl Iterator<Item = &[u8]> {
        self.pairs_in(ranks).map(|(member, _)| member)
    }
}
