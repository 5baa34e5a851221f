//! Remembers the list elements that were put back lately (`command/put_back.rs`). Several of them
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
struct Return {
    element: Fingerprint,
    /// The revision at which it was taken.
    taken: u64,
    /// In log time.
    returned_ms: u64,
}

/// Oldest first.
#[derive(Debug, Default)]
pub(crate) struct Returns(VecDeque<Return>);

impl Returns {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn remember(&mut self, element: Fingerprint, taken: u64, now_ms: u64) {
        if self.0.len() == REMEMBERED_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Return { element, taken, returned_ms: now_ms });
    }

    /// Forgets an element that is taken again, and returns when it was taken first.
    pub fn forget(&mut self, element: Fingerprint) -> Option<u64> {
        let position = self.0.iter().position(|known| known.element == element)?;
        self.0.remove(position).map(|known| known.taken)
    }

    pub fn forget_old(&mut self, now_ms: u64) {
        let is_old = |known: &Return| now_ms.saturating_sub(known.returned_ms) > REMEMBERED_MS;
        while self.0.front().is_some_and(is_old) {
            self.0.pop_front();
        }
    }

    /// Counts the first of `elements` that were taken before revision `taken`, and have come back.
    pub fn count_ahead(&self, taken: u64, elements: impl Iterator<Item = Fingerprint>) -> usize {
        let earlier = self.0.iter().filter(|known| known.taken < taken);
        let mut earlier: Vec<_> = earlier.map(|known| known.element).collect();
        let is_earlier = |element: &Fingerprint| {
            let position = earlier.iter().position(|known| known == element);
            position.map(|position| earlier.swap_remove(position)).is_some()
        };
        elements.take_while(is_earlier).count()
    }

    /// Appends their number, then the three numbers of each, as varints.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0.len() as u64);
        for known in &self.0 {
            for number in [known.element.into(), known.taken, known.returned_ms] {
                put_varint(out, number);
            }
        }
    }

    pub(super) fn read(input: &mut impl BufRead) -> io::Result<Self> {
        let mut returns = Self::default();
        for _ in 0..read_varint(input)? {
            let element = read_varint(input)? as Fingerprint;
            returns.remember(element, read_varint(input)?, read_varint(input)?);
        }
        Ok(returns)
    }
}
