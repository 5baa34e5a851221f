//! A set: a table without payloads. A small set of integers is in ascending order, as in Redis.

use core::ops::Range;

use squall_resp::parse_integer;

use super::{Contents, Table};

pub(crate) type Set = Table;

impl Set {
    pub fn contains(&self, member: &[u8]) -> bool {
        self.payload(member).is_some()
    }

    /// Returns whether the member is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        let rank = self.rank_for(member);
        if self.contains(member) {
            return false;
        }
        self.put(member, [&[], &[]], rank)
    }

    /// Returns where a new member goes in a small set: an integer before the first larger one.
    fn rank_for(&self, member: &[u8]) -> usize {
        if !self.is_hashed()
            && let Some(number) = parse_integer(member)
        {
            let is_larger = |other| parse_integer(other).is_some_and(|other| other > number);
            return self.members().position(is_larger).unwrap_or(self.len());
        }
        self.len()
    }

    pub fn members(&self) -> impl Iterator<Item = &[u8]> {
        self.members_in(0..self.len())
    }

    /// Returns all members that `other` lacks, and some that it has.
    pub fn unshared_members<'a>(
        &'a self,
        other: &Self,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.unshared(other).map(|(member, _)| member)
    }

    pub fn members_in(&self, ranks: Range<usize>) -> impl Iterator<Item = &[u8]> {
        self.pairs_in(ranks).map(|(member, _)| member)
    }
}
