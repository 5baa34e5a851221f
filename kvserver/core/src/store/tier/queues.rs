//! Decides which warm value leaves memory next, by S3-FIFO (Yang et al., SOSP 2023).
//!
//! A value enters on *probation*, and leaves from there unless it is used again. So a scan passes
//! through that queue, and leaves the *main* one alone. A value that returns soon after it has left
//! goes to the main queue at once: the table of *ghosts* remembers it.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::ValueId;
use crate::store::hash::siphash_1_3;

/// Probation gives up values first while it has more than this fraction of all.
const PROBATION_FRACTION: usize = 10;
/// The uses that end a probation. A scan may use a key twice, as with `STRLEN` and `GET`.
const USES_TO_STAY: u8 = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    Probation,
    Main,
}

/// Invariant: each warm record has an entry. An entry may outlive its record.
#[derive(Debug, Default)]
pub(super) struct Queues {
    probation: VecDeque<ValueId>,
    main: VecDeque<ValueId>,
    /// Fingerprints of positions. A later one replaces an earlier one in its cell.
    ghosts: Vec<u16>,
    /// Seeds the choice of the half of the values that become ghosts.
    draws: u64,
}

impl Queues {
    pub fn len(&self) -> usize {
        self.probation.len() + self.main.len()
    }

    /// Adds a value that has just become warm.
    pub fn admit(&mut self, id: ValueId) {
        let is_ghost = self.ghost_of(id).is_some_and(|(cell, fingerprint)| *cell == fingerprint);
        self.push(if is_ghost { Queue::Main } else { Queue::Probation }, id);
    }

    pub fn push(&mut self, queue: Queue, id: ValueId) {
        match queue {
            Queue::Probation => self.probation.push_back(id),
            Queue::Main => self.main.push_back(id),
        }
    }

    /// Takes the next value that may have to leave. [`Self::judge`] must follow if it is warm.
    pub fn pop_candidate(&mut self) -> Option<(Queue, ValueId)> {
        let is_long = self.probation.len() * PROBATION_FRACTION > self.len();
        self.pop(if is_long { Queue::Probation } else { Queue::Main })
    }

    pub fn pop(&mut self, queue: Queue) -> Option<(Queue, ValueId)> {
        let id = match queue {
            Queue::Probation => self.probation.pop_front(),
            Queue::Main => self.main.pop_front(),
        };
        id.map(|id| (queue, id))
    }

    /// Returns the uses with which a candidate stays; `None` if it leaves.
    pub fn judge(&mut self, queue: Queue, id: ValueId, uses: u8) -> Option<u8> {
        let kept_uses = match queue {
            Queue::Probation => (uses >= USES_TO_STAY).then_some(1),
            Queue::Main => uses.checked_sub(1),
        };
        match kept_uses {
            Some(_) => self.main.push_back(id),
            None if queue == Queue::Probation && uses > 0 => self.add_ghost(id),
            None => {}
        }
        kept_uses
    }

    fn add_ghost(&mut self, id: ValueId) {
        // A larger table would remember a scan until the next one.
        if !(self.len() / 3..=self.len()).contains(&self.ghosts.len()) {
            self.ghosts = vec![0; self.len() / 2];
        }
        // Otherwise the values of one cell that are read in a cycle would always erase each other.
        self.draws += 1;
        let is_drawn = siphash_1_3(self.draws, 0, &[]).is_multiple_of(2);
        if let Some((cell, fingerprint)) = self.ghost_of(id).filter(|_| is_drawn) {
            *cell = fingerprint;
        }
    }

    /// The lower bits of a position are a keyed hash.
    fn ghost_of(&mut self, id: ValueId) -> Option<(&mut u16, u16)> {
        let index = (id.position as usize).checked_rem(self.ghosts.len())?;
        Some((&mut self.ghosts[index], id.position as u16 | 1))
    }

    /// Returns the entries that `keeps` selects.
    pub fn filtered(&self, keeps: impl Fn(&ValueId) -> bool) -> Self {
        let filter = |queue: &VecDeque<ValueId>| queue.iter().copied().filter(&keeps).collect();
        Self { probation: filter(&self.probation), main: filter(&self.main), ..Self::default() }
    }
}
