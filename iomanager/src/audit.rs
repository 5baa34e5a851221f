//! Finds waits that a close without a hook would leave asleep. Each worker's driver owns an audit.
//!
//! Such a close removes the epoll registration, but the descriptor table still records it. A wait
//! for the number's next file would then get no event. So a worker lists the slots in which its
//! fibers wait, and has the kernel confirm the registration of those that stay without an event.
//! That costs one system call for a long wait, and none for a busy descriptor.

use crate::descriptor::Slot;
use squall_fiber::heap;
use std::time::{Duration, Instant};

/// A wait that has no registration is up to two periods late.
const PERIOD: Duration = Duration::from_millis(200);
/// Polls of a busy worker between two clock reads.
const POLLS_PER_CHECK: u8 = 32;
/// Each slot may cost a system call, during which the worker's fibers wait.
const SLOTS_PER_POLL_MAX: usize = 256;

#[derive(Debug)]
pub(crate) struct Audit {
    /// Each slot, with its edge counts when it was last seen. It is in no other audit.
    slots: heap::Vec<(&'static Slot, [u32; 2])>,
    /// The current pass has yet to audit this many slots, at the start of the list.
    unaudited: usize,
    due: Option<Instant>,
    polls: u8,
}

impl Audit {
    pub(crate) fn new() -> Self {
        Self { slots: heap::vec(), unaudited: 0, due: None, polls: 0 }
    }

    pub(crate) fn add(&mut self, slot: &'static Slot) {
        self.slots.push((slot, slot.all_edges()));
    }

    /// Audits the slots if that is due. Returns the timeout for the poll that follows.
    #[inline]
    pub(crate) fn before_poll(&mut self, timeout: Option<Duration>) -> Option<Duration> {
        self.polls = (self.polls + 1) % POLLS_PER_CHECK;
        if self.slots.is_empty() || (timeout == Some(Duration::ZERO) && self.polls != 0) {
            return timeout;
        }
        let left = self.run_if_due();
        Some(timeout.map_or(left, |timeout| timeout.min(left)))
    }

    /// Returns how long the worker may sleep: not at all after a run, which may wake fibers.
    fn run_if_due(&mut self) -> Duration {
        if self.unaudited == 0 {
            let now = Instant::now();
            let left = self.due.get_or_insert(now + PERIOD).saturating_duration_since(now);
            if !left.is_zero() {
                return left;
            }
            (self.due, self.unaudited) = (None, self.slots.len());
        }
        for index in (0..self.unaudited).rev().take(SLOTS_PER_POLL_MAX) {
            let (slot, seen_edges) = &mut self.slots[index];
            if !slot.audit(seen_edges) {
                self.slots.swap_remove(index);
            }
            self.unaudited = index;
        }
        Duration::ZERO
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        self.slots.iter().for_each(|(slot, _)| slot.leave_audit());
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn long_pass_continues_in_the_next_polls() {
        let (mut audit, slot) = (Audit::new(), crate::descriptor::slot(1000).unwrap());
        (0..2 * SLOTS_PER_POLL_MAX + 1).for_each(|_| audit.add(slot));
        audit.due = Some(Instant::now());
        for left in [SLOTS_PER_POLL_MAX + 1, 1, 0] {
            assert_eq!(audit.before_poll(None), Some(Duration::ZERO));
            assert_eq!(audit.slots.len(), left);
        }
        assert_eq!(audit.before_poll(None), None);
    }
}
