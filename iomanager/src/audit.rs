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

#[derive(Debug)]
pub(crate) struct Audit {
    /// Each slot, with its edge counts when it was last seen. It is in no other audit.
    slots: heap::Vec<(&'static Slot, [u32; 2])>,
    due: Option<Instant>,
    polls: u8,
}

impl Audit {
    pub(crate) fn new() -> Self {
        Self { slots: heap::vec(), due: None, polls: 0 }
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
        let now = Instant::now();
        let left = self.due.get_or_insert(now + PERIOD).saturating_duration_since(now);
        if left.is_zero() {
            self.due = None;
            self.slots.retain_mut(|(slot, seen_edges)| slot.audit(seen_edges));
        }
        left
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        self.slots.iter().for_each(|(slot, _)| slot.leave_audit());
    }
}
