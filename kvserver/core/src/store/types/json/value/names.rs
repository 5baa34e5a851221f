//! The names of an object's members: in the order of their insertion, and found by name.

use alloc::vec::Vec;

use crate::codec::Varint;
use crate::store::types::{Contents, Tree, split_u64};

/// Up to this many names are searched linearly.
const UNINDEXED_LEN_MAX: usize = 32;

/// Each name has a *ticket*, a number that rises with each insertion. A removal changes the ranks
/// of the later names, but not their tickets. Tickets are not part of the state.
#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    /// Each ticket with its name, sorted.
    by_ticket: Tree,
    /// The [`index_key`] of each name with its ticket, sorted. Invariant: has all names, or none.
    by_name: Tree,
}

impl Names {
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.by_ticket.iter().map(|entry| split_u64(entry).1)
    }

    pub fn rank_of(&self, name: &[u8]) -> Option<usize> {
        if !self.is_indexed() {
            return self.iter().position(|own| own == name);
        }
        let (_, ticket) = self.by_name.find(&index_key(name)).ok()?;
        // Until a name is removed, each ticket is its rank.
        let has_gaps = self.by_ticket.edits() != self.by_ticket.len() as u64;
        Some(if has_gaps {
            self.by_ticket.count_below(ticket)
        } else {
            split_u64(ticket).0 as usize
        })
    }

    /// Appends a name that it lacks.
    pub fn push(&mut self, name: &[u8]) {
        // Each change counts as an edit, so this exceeds all earlier tickets.
        let ticket = self.by_ticket.edits();
        self.by_ticket.push(&[&ticket.to_be_bytes(), name]);
        if self.is_indexed() {
            index(&mut self.by_name, ticket, name);
        } else if self.by_ticket.len() > UNINDEXED_LEN_MAX {
            for (ticket, name) in self.by_ticket.iter().map(split_u64) {
                index(&mut self.by_name, ticket, name);
            }
        }
    }

    /// Removes `name`, which has `rank`.
    pub fn remove(&mut self, rank: usize, name: &[u8]) {
        self.by_ticket.remove(rank..rank + 1);
        if self.is_indexed() {
            self.by_name.remove_sorted(&index_key(name));
        }
    }

    fn is_indexed(&self) -> bool {
        self.by_name.len() > 0
    }
}

fn index(by_name: &mut Tree, ticket: u64, name: &[u8]) {
    let key = index_key(name);
    by_name.insert(by_name.count_below(&key), &[&key, &ticket.to_be_bytes()]);
}

/// The checksum lets a search decide by the first bytes, although names often begin alike. The
/// length makes sure that no key is the beginning of another.
fn index_key(name: &[u8]) -> Vec<u8> {
    [&crc32c::crc32c(name).to_be_bytes()[..], &Varint::new(name.len() as u64), name].concat()
}
