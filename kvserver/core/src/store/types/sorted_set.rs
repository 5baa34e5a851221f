//! A sorted set: members by score, then by their bytes. No score is NaN.

use alloc::vec::Vec;
use core::ops::Range;

use super::table::SMALL_LEN_MAX;
use super::{Contents, Direction, Sink, Table, Tree, join_u64, split_u64};

#[derive(Clone, Debug)]
pub(crate) struct SortedSet {
    /// The [`ordinal`] of each score, then its member.
    by_score: Tree,
    /// The ordinal of each member. Empty until the set is too large for a linear search.
    index: Table,
}

const SIGN: u64 = 1 << 63;

/// Maps scores to integers of the same order. Both zeros are one score.
fn ordinal(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

fn split(entry: &[u8]) -> (&[u8], f64) {
    let (ordinal, member) = split_u64(entry);
    (member, f64::from_bits(if ordinal & SIGN == 0 { !ordinal } else { ordinal ^ SIGN }))
}

impl SortedSet {
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        if self.index.is_hashed() {
            return self.index.payload(member).map(|ordinal| split(ordinal).1);
        }
        self.iter().find_map(|(other, score)| (other == member).then_some(score))
    }

    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        Some(self.by_score.seek(&join_u64(ordinal(self.score(member)?), member)).0)
    }

    /// Sets the score of a member whose current score is `old`.
    pub fn set(&mut self, member: &[u8], old: Option<f64>, score: f64) {
        if old == Some(score) {
            return;
        }
        if let Some(old) = old {
            self.by_score.remove_sorted(&join_u64(ordinal(old), member));
        }
        self.by_score.insert_sorted(&join_u64(ordinal(score), member));
        let is_indexed = self.index.is_hashed();
        let mut index =
            |(member, score)| _ = self.index.put(member, [&ordinal(score).to_be_bytes(), &[]], 0);
        if is_indexed {
            index((member, score));
        } else if self.by_score.len() > SMALL_LEN_MAX {
            self.by_score.iter().map(split).for_each(index);
        }
    }

    /// Returns whether the member existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let Some(score) = self.score(member) else { return false };
        self.index.remove(member);
        self.by_score.remove_sorted(&join_u64(ordinal(score), member))
    }

    pub fn remove_range(&mut self, ranks: Range<usize>) {
        self.by_score
            .range(ranks.clone(), Direction::Forward)
            .for_each(|entry| _ = self.index.remove(split(entry).0));
        self.by_score.remove(ranks);
    }

    pub fn count_below_score(&self, score: f64) -> usize {
        self.by_score.seek(&ordinal(score).to_be_bytes()).0
    }

    /// Counts the members with this score or a lower one.
    pub fn count_up_to_score(&self, score: f64) -> usize {
        self.by_score.seek(&(ordinal(score) + 1).to_be_bytes()).0
    }

    /// Counts the lower members of a set whose scores are all equal.
    pub fn count_below_member(&self, member: &[u8]) -> usize {
        self.partition_point(|other| other < member)
    }

    /// As [`SortedSet::count_below_member`], with the member itself.
    pub fn count_up_to_member(&self, member: &[u8]) -> usize {
        self.partition_point(|other| other <= member)
    }

    /// Returns the rank of the first member that is not `is_before`, by a binary search.
    fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let mut ranks = 0..self.len();
        while !ranks.is_empty() {
            let middle = ranks.start.midpoint(ranks.end);
            let (member, _) = split(self.by_score.get(middle).unwrap_or_default());
            if is_before(member) {
                ranks.start = middle + 1;
            } else {
                ranks.end = middle;
            }
        }
        ranks.start
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], f64)> {
        self.by_score.iter().map(split)
    }

    pub fn range(
        &self,
        ranks: Range<usize>,
        direction: Direction,
    ) -> impl Iterator<Item = (&[u8], f64)> {
        self.by_score.range(ranks, direction).map(split)
    }

    /// See [`Table::scan`].
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Vec<(&[u8], f64)>) {
        if !self.index.is_hashed() {
            return (0, self.iter().collect());
        }
        let (next, ranks) = self.index.scan(cursor, count);
        let pairs = self.index.pairs_in(ranks);
        (next, pairs.map(|(member, ordinal)| (member, split(ordinal).1)).collect())
    }
}

impl Contents for SortedSet {
    fn new(seed: u64) -> Self {
        Self { by_score: Tree::default(), index: Table::new(seed) }
    }

    fn len(&self) -> usize {
        self.by_score.len()
    }

    fn bytes(&self) -> usize {
        self.by_score.bytes() + self.index.bytes()
    }

    fn edits(&self) -> u64 {
        self.by_score.edits()
    }

    fn encode(&self, out: &mut Sink<'_>) {
        self.by_score.encode(out);
        self.index.encode(out);
    }

    fn decode(input: &mut &[u8], seed: u64) -> Option<Self> {
        Some(Self { by_score: Tree::decode(input)?, index: Table::decode(input, seed)? })
    }
}
