//! The commands that turn one list into another.
//!
//! The elements that both share stay. Redis changes the ends of a list by position, and its middle
//! only by value. So a marker first takes the place at which elements go or come.

use alloc::vec::Vec;
use core::ops::Range;

use super::commands::{KeyCommands, word};
use crate::host::io;
use crate::store::types::{Contents, Direction, List};

/// What a command for the middle costs the other server, which walks the list for it: as much as
/// pushing this fraction of the elements.
const LSET_COST_DIVISOR: usize = 2048;
const SEARCH_COST_DIVISOR: usize = 64;

pub(super) fn create(list: &List, out: &mut KeyCommands) -> io::Result<()> {
    push(list, 0..list.len(), Direction::Forward, out)
}

fn push(
    list: &List,
    ranks: Range<usize>,
    direction: Direction,
    out: &mut KeyCommands,
) -> io::Result<()> {
    let name = if direction == Direction::Forward { "RPUSH" } else { "LPUSH" };
    out.send_all(name, &[], list.range(ranks, direction).map(|element| [element]))
}

/// Ranks of the old list, and those of the new one that take their place.
struct Hunk {
    old: Range<usize>,
    new: Range<usize>,
}

impl Hunk {
    /// Leaves out the equal elements at both ends.
    fn narrowed(mut self, old: &List, new: &List) -> Self {
        let count_equal = |hunk: &Self, direction| {
            let old = old.range(hunk.old.clone(), direction);
            old.zip(new.range(hunk.new.clone(), direction)).take_while(|(a, b)| a == b).count()
        };
        let leading = count_equal(&self, Direction::Forward);
        self.old.start += leading;
        self.new.start += leading;
        let trailing = count_equal(&self, Direction::Reverse);
        self.old.end -= trailing;
        self.new.end -= trailing;
        self
    }

    /// Estimates its cost, in pushes of the whole list divided by [`LSET_COST_DIVISOR`].
    fn cost(&self) -> usize {
        let (old_len, new_len) = (self.old.len(), self.new.len());
        let searches = new_len.saturating_sub(old_len) + usize::from(old_len > new_len);
        old_len + searches * (LSET_COST_DIVISOR / SEARCH_COST_DIVISOR)
    }
}

pub(super) struct ListChange<'a> {
    old_len: usize,
    new: &'a List,
    /// From the first to the last element that both lists share.
    kept: Hunk,
    /// The differences within `kept`, in order. A shared element follows each.
    middle: Vec<Hunk>,
    /// An element that no list has: it names a revision that was unknown when they were written.
    marker: Vec<u8>,
}

impl<'a> ListChange<'a> {
    /// Returns `None` if writing the whole list is cheaper.
    pub fn plan(old: &List, new: &'a List, revision: u64) -> Option<Self> {
        let runs = old.shared_runs(new);
        let (first, last) = (runs.first()?, runs.last()?);
        debug_assert!(runs.is_sorted_by_key(|run| run.other_rank), "no change reorders nodes");
        let kept = Hunk {
            old: first.rank..last.rank + last.len,
            new: first.other_rank..last.other_rank + last.len,
        };
        let gaps = runs.iter().zip(&runs[1..]).map(|(before, after)| Hunk {
            old: before.rank + before.len..after.rank,
            new: before.other_rank + before.len..after.other_rank,
        });
        let middle = gaps.map(|gap| gap.narrowed(old, new)).filter(|hunk| hunk.cost() > 0);
        let middle = Vec::from_iter(middle);
        let marker = word(format_args!("\0marker of an export at revision {revision}\0"));
        let is_cheaper = middle.iter().map(Hunk::cost).sum::<usize>() <= LSET_COST_DIVISOR;
        is_cheaper.then_some(Self { old_len: old.len(), new, kept, middle, marker })
    }

    pub fn write(&self, out: &mut KeyCommands) -> io::Result<()> {
        let Self { old_len, new, kept, .. } = self;
        // From the back, so that the old ranks stay valid.
        for hunk in self.middle.iter().rev() {
            self.write_hunk(hunk, out)?;
        }
        if kept.old.len() < *old_len {
            let last = word(format_args!("-{}", old_len - kept.old.end + 1));
            out.send("LTRIM", &[&word(kept.old.start), &last])?;
        }
        push(new, 0..kept.new.start, Direction::Reverse, out)?;
        push(new, kept.new.end..new.len(), Direction::Forward, out)
    }

    fn write_hunk(&self, hunk: &Hunk, out: &mut KeyCommands) -> io::Result<()> {
        let marker = &self.marker[..];
        let mut elements = self.new.range(hunk.new.clone(), Direction::Forward);
        for rank in hunk.old.clone() {
            out.send("LSET", &[&word(rank), elements.next().unwrap_or(marker)])?;
        }
        let (old_len, new_len) = (hunk.old.len(), hunk.new.len());
        if old_len > new_len {
            out.send("LREM", &[&word(old_len - new_len), marker])?;
        } else if old_len < new_len {
            // The next element lends its place to the marker.
            let next = self.new.get(hunk.new.end).expect("a shared element follows each hunk");
            out.send("LSET", &[&word(hunk.old.end), marker])?;
            for element in elements {
                out.send("LINSERT", &[b"BEFORE", marker, element])?;
            }
            out.send("LSET", &[&word(hunk.old.start + new_len), next])?;
        }
        Ok(())
    }
}
