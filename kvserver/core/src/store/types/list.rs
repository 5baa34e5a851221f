//! A list: the tree itself, with the elements as entries.

use alloc::vec::Vec;
use core::ops::Range;

use super::{Contents, Direction, Tree};

pub(crate) type List = Tree;

/// An end of a list. For a sorted set, `Left` has the lowest score.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Left,
    Right,
}

impl End {
    /// Returns the direction that leads from this end to the other.
    pub fn inwards(self) -> Direction {
        match self {
            End::Left => Direction::Forward,
            End::Right => Direction::Reverse,
        }
    }

    /// Returns the ranks of up to `count` of `len` elements at this end.
    pub fn ranks(self, count: usize, len: usize) -> Range<usize> {
        match self {
            End::Left => 0..count.min(len),
            End::Right => len.saturating_sub(count)..len,
        }
    }
}

impl List {
    pub fn push_at(&mut self, end: End, element: &[u8]) {
        match end {
            End::Left => self.insert(0, &[element]),
            End::Right => self.push(&[element]),
        }
    }

    pub fn pop_at(&mut self, end: End) -> Option<Vec<u8>> {
        let ranks = end.ranks(1, self.len());
        let element = self.get(ranks.start)?.to_vec();
        self.remove(ranks);
        Some(element)
    }
}
