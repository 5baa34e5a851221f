//! Remembers the list elements that were put back lately (`command/put_back/`). Several of them
//! arrive in any order, and must end up in the order in which they were taken.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::codec::{put_varint, read_varint};
use crate::host::io::{self, BufRead};

/// Beyond either bound an element that comes back can overtake one that was taken before it.
const REMEMBERED_MAX: usize = 1024;
const REMEMBERED_MS: u64 = 10 * 60 * 1000;

/// A checksum of an element with its database and key. A collision only changes the order.
pub(crate) type Fingerprint = u32;

#[derive(Clone, Copy, Debug)]
struct PutBack {
    element: Fingerprint,
    /// The store's revision when a client took the element.
    taken_revision: u64,
    /// In log time.
    put_back_ms: u64,
}

/// Oldest first. Invariant: at most [`REMEMBERED_MAX`].
#[derive(Clone, Debug, Default)]
pub(crate) struct PutBacks(VecDeque<PutBack>);

impl PutBacks {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn remember(&mut self, element: Fingerprint, taken_revision: u64, now_ms: u64) {
        if self.0.len() == REMEMBERED_MAX {
            self.0.pop_front();
        }
        self.0.push_back(PutBack { element, taken_revision, put_back_ms: now_ms });
    }

    /// Forgets an element that is taken again, and returns the revision at which it was taken
    /// first.
    pub fn forget(&mut self, element: Fingerprint) -> Option<u64> {
        let index = self.0.iter().position(|known| known.element == element)?;
        self.0.remove(index).map(|known| known.taken_revision)
    }

    /// Returns what [`Self::forget`] would.
    pub fn first_taken(&self, element: Fingerprint) -> Option<u64> {
        self.0.iter().find(|known| known.element == element).map(|known| known.taken_revision)
    }

    pub fn forget_old(&mut self, now_ms: u64) {
        let is_old = |known: &PutBack| now_ms.saturating_sub(known.put_back_ms) > REMEMBERED_MS;
        while self.0.front().is_some_and(is_old) {
            self.0.pop_front();
        }
    }

    /// Counts the first of `elements` that were taken before `taken_revision`, and were put back.
    pub fn count_ahead(
        &self,
        taken_revision: u64,
        elements: impl Iterator<Item = Fingerprint>,
    ) -> usize {
        let earlier = self.0.iter().filter(|known| known.taken_revision < taken_revision);
        let mut earlier: Vec<Fingerprint> = earlier.map(|known| known.element).collect();
        let mut count = 0;
        for element in elements {
            let Some(index) = earlier.iter().position(|known| *known == element) else { break };
            // A list can have equal elements, and each counts once.
            earlier.swap_remove(index);
            count += 1;
        }
        count
    }

    /// Appends their number, then the three numbers of each, as varints.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0.len() as u64);
        for known in &self.0 {
            put_varint(out, known.element.into());
            put_varint(out, known.taken_revision);
            put_varint(out, known.put_back_ms);
        }
    }

    pub(super) fn read(input: &mut impl BufRead) -> io::Result<Self> {
        let mut put_backs = Self::default();
        for _ in 0..read_varint(input)? {
            let element = read_varint(input)? as Fingerprint;
            let taken_revision = read_varint(input)?;
            let put_back_ms = read_varint(input)?;
            put_backs.remember(element, taken_revision, put_back_ms);
        }
        Ok(put_backs)
    }
}
