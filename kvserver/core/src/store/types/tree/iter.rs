//! Iterates over a range of ranks in either direction, and lets other fibers run meanwhile.

use alloc::vec::Vec;
use core::ops::Range;

use super::{Tree, leaf};
use crate::codec;
use crate::host::yield_to_fibers;
use crate::store::types::Direction;

/// An iterator yields after this many bytes, so no loop over it delays consensus.
const YIELD_AFTER_BYTES: usize = 32 * 1024;

pub(crate) struct Iter<'a> {
    tree: &'a Tree,
    /// Those that are left. Invariant: the tree has them.
    ranks: Range<usize>,
    direction: Direction,
    /// The rest of the current leaf, going forward.
    ahead: &'a [u8],
    /// The same in reverse. A leaf can be read only forwards, so its entries are collected.
    behind: Vec<&'a [u8]>,
    bytes_since_yield: usize,
}

impl<'a> Iter<'a> {
    pub(super) fn new(tree: &'a Tree, ranks: Range<usize>, direction: Direction) -> Self {
        Self { tree, ranks, direction, ahead: &[], behind: Vec::new(), bytes_since_yield: 0 }
    }

    /// Moves to the leaf that holds `rank`, and returns that entry.
    fn enter_leaf(&mut self, rank: usize) -> Option<&'a [u8]> {
        if self.bytes_since_yield >= YIELD_AFTER_BYTES {
            self.bytes_since_yield = 0;
            yield_to_fibers();
        }
        let (entries, rank) = self.tree.root.as_ref()?.leaf_at(rank);
        self.bytes_since_yield += entries.len();
        if self.direction == Direction::Reverse && !self.ranks.is_empty() {
            self.behind.extend(leaf::entries(entries).take(rank));
        }
        self.ahead = &entries[leaf::offset(entries, rank)..];
        codec::take_slice(&mut self.ahead)
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        match self.direction {
            Direction::Forward => {
                let rank = self.ranks.next()?;
                codec::take_slice(&mut self.ahead).or_else(|| self.enter_leaf(rank))
            }
            Direction::Reverse => {
                let rank = self.ranks.next_back()?;
                self.behind.pop().or_else(|| self.enter_leaf(rank))
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}
