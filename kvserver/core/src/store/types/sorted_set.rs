//! A sorted set: members by score, then by their bytes. No score is NaN.

use alloc::vec::Vec;
use core::ops::Range;

use super::table::SMALL_LEN_MAX;
use super::{Contents, Direction, Sink, Table, Tree, join_u64, split_u64};

#[derive(Clone, Debug)]
pub(crate) struct SortedSet {
    /// The [`ordinal`] of each score, then its member. Invariant: sorted.
    by_score: Tree,
    /// The ordinal of each member. Invariant: empty until the set is too large for a linear search;
    /// from then on hashed, with exactly the members of `by_score`.
    index: Table,
}

const SIGN: u64 = 1 << 63;

/// Maps scores to integers of the same order. Both zeros are one score.
fn ordinal(score: f64) -> u64 {
    // The addition turns -0 into 0. Negative numbers descend with their bits, so these are flipped.
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

/// The reverse of [`ordinal`].
fn score_of(ordinal: u64) -> f64 {
    f64::from_bits(if ordinal & SIGN == 0 { !ordinal } else { ordinal ^ SIGN })
}

/// Returns the entry of `by_score`.
fn entry(member: &[u8], score: f64) -> Vec<u8> {
    join_u64(ordinal(score), member)
}

/// The reverse of [`entry`].
fn split(entry: &[u8]) -> (&[u8], f64) {
    let (ordinal, member) = split_u64(entry);
    (member, score_of(ordinal))
}

fn add_to_index(index: &mut Table, member: &[u8], score: f64) {
    // Any rank will do: the index is read only once it is hashed.
    index.put(member, [&ordinal(score).to_be_bytes(), &[]], 0);
}

fn indexed_score(payload: &[u8]) -> f64 {
    let (ordinal, _) = split_u64(payload);
    score_of(ordinal)
}

impl SortedSet {
    pub fn is_indexed(&self) -> bool {
        self.index.is_hashed()
    }

    pub fn score(&self, member: &[u8]) -> Option<f64> {
        if self.is_indexed() {
            return self.index.payload(member).map(indexed_score);
        }
        self.iter().find_map(|(other, score)| (other == member).then_some(score))
    }

    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        Some(self.by_score.count_below(&entry(member, self.score(member)?)))
    }

    /// Sets the score of a member whose current score is `old`.
    pub fn set(&mut self, member: &[u8], old: Option<f64>, score: f64) {
        if old == Some(score) {
            return;
        }
        if let Some(old) = old {
            self.by_score.remove_sorted(&entry(member, old));
        }
        self.by_score.insert_sorted(&entry(member, score));
        if self.is_indexed() {
            add_to_index(&mut self.index, member, score);
        } else if self.by_score.len() > SMALL_LEN_MAX {
            for (member, score) in self.by_score.iter().map(split) {
                add_to_index(&mut self.index, member, score);
            }
        }
    }

    /// Returns whether the member existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let Some(score) = self.score(member) else { return false };
        self.index.remove(member);
        self.by_score.remove_sorted(&entry(member, score))
    }

    pub fn remove_range(&mut self, ranks: Range<usize>) {
        for (member, _) in self.by_score.range(ranks.clone(), Direction::Forward).map(split) {
            self.index.remove(member);
        }
        self.by_score.remove(ranks);
    }

    pub fn count_below_score(&self, score: f64) -> usize {
        self.by_score.count_below(&ordinal(score).to_be_bytes())
    }

    /// Counts the members with this score or a lower one.
    pub fn count_up_to_score(&self, score: f64) -> usize {
        self.by_score.count_below(&(ordinal(score) + 1).to_be_bytes())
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

    /// Returns all members that differ from `other`, and some others.
    pub fn unshared<'a>(&'a self, other: &Self) -> impl Iterator<Item = (&'a [u8], f64)> + use<'a> {
        self.by_score.unshared(&other.by_score).map(split)
    }

    pub fn range(
        &self,
        ranks: Range<usize>,
        direction: Direction,
    ) -> impl Iterator<Item = (&[u8], f64)> {
        self.by_score.range(ranks, direction).map(split)
    }

    /// Returns the next cursor, or 0 at the end, and about `count` members with their scores.
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Vec<(&[u8], f64)>) {
        if !self.is_indexed() {
            return (0, self.iter().collect());
        }
        let (next, ranks) = self.index.scan(cursor, count);
        let pairs = self.index.pairs_in(ranks);
        (next, pairs.map(|(member, ordinal)| (member, indexed_score(ordinal))).collect())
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
