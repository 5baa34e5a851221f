//! Decides when a busy worker polls: after 61 turns, or after 1 ms if the turns are long.
//!
//! A clock read takes as long as a switch. So the worker reads the clock in strides that double
//! while its turns are short, and not at all once a stride reaches from one poll to the next. The
//! watchdog's *nudge* begins the short strides again. For the worker's loop and the watchdog.

use crate::clock::Moment;
use core::cell::Cell;
use core::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

/// Turns between two polls, so that ready fibers cannot starve I/O, timers or the injection queue.
const TURNS_MAX: u32 = 61;
const INTERVAL: Duration = Duration::from_millis(1);
/// A stride that takes less is doubled.
const SHORT_STRIDE: Duration = Duration::from_micros(500);
/// A request and the fiber that it wakes need no clock read.
const STRIDE_FIRST: u32 = 2;

/// The cells belong to the worker's thread.
pub(super) struct Pace {
    /// Turns until the next check. A nudge that the worker overwrites takes effect at that check.
    turns_left: AtomicU32,
    is_nudged: AtomicBool,
    /// A simulation must not depend on real time.
    counts_only: bool,
    stride: Cell<u32>,
    /// Turns from the next check to the next poll, at most.
    turns_after_check: Cell<u32>,
    checked: Cell<Moment>,
    polled: Cell<Moment>,
}

impl Pace {
    pub(super) fn new(counts_only: bool) -> Self {
        let now = Cell::new(Moment::now());
        Self {
            turns_left: AtomicU32::new(0),
            is_nudged: AtomicBool::new(false),
            counts_only,
            stride: Cell::new(TURNS_MAX),
            turns_after_check: Cell::new(0),
            checked: now.clone(),
            polled: now,
        }
    }

    #[inline(always)]
    pub(super) fn turns_left(&self) -> u32 {
        self.turns_left.load(Ordering::Relaxed)
    }

    /// Counts a turn. `left` is a recent result of [`Pace::turns_left`], and not 0.
    #[inline(always)]
    pub(super) fn count_turn(&self, left: u32) {
        self.turns_left.store(left - 1, Ordering::Relaxed);
    }

    /// Makes the worker check the time after its present turn. Any thread may call it.
    pub(super) fn nudge(&self) {
        if !self.counts_only {
            self.is_nudged.store(true, Ordering::Relaxed);
            self.turns_left.store(0, Ordering::Relaxed);
        }
    }

    /// Whether the present turn may be a long one.
    #[inline(always)]
    pub(super) fn is_nudged(&self) -> bool {
        self.is_nudged.load(Ordering::Relaxed)
    }

    /// Called when no turn is left. Counts the next one, and returns whether to poll before it.
    #[inline]
    pub(super) fn check(&self, now: impl FnOnce() -> Moment) -> bool {
        let is_nudged = self.is_nudged();
        if self.stride.get() == TURNS_MAX && self.turns_after_check.get() == 0 && !is_nudged {
            self.count_turn(TURNS_MAX);
            return true;
        }
        self.is_nudged.store(false, Ordering::Relaxed);
        let now = now();
        let is_fast = now < self.checked.replace(now) + SHORT_STRIDE && !is_nudged;
        self.stride.set(if is_fast { TURNS_MAX.min(2 * self.stride.get()) } else { 1 });
        let is_due = self.turns_after_check.get() == 0 || now >= self.polled.get() + INTERVAL;
        if is_due {
            self.polled.set(now);
            self.turns_after_check.set(TURNS_MAX);
        }
        self.count_turn(self.take_stride());
        is_due
    }

    /// Called after a wait for events.
    pub(super) fn restart(&self, now: Moment) {
        self.is_nudged.store(false, Ordering::Relaxed);
        self.stride.set(if self.counts_only { TURNS_MAX } else { STRIDE_FIRST });
        self.checked.set(now);
        self.polled.set(now);
        self.turns_after_check.set(TURNS_MAX - 1);
        self.turns_left.store(self.take_stride(), Ordering::Relaxed);
    }

    fn take_stride(&self) -> u32 {
        let turns = self.stride.get().min(self.turns_after_check.get());
        self.turns_after_check.set(self.turns_after_check.get() - turns);
        turns
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    /// Runs turns of the given length. Returns the numbers of polls and of clock reads.
    fn run(pace: &Pace, now: &mut Moment, turns: u32, length: Duration) -> (u32, u32) {
        let (mut polls, mut reads) = (0, 0);
        for _ in 0..turns {
            match pace.turns_left() {
                0 => {
                    let read = || {
                        reads += 1;
                        *now
                    };
                    polls += u32::from(pace.check(read));
                }
                left => pace.count_turn(left),
            }
            *now = *now + length;
        }
        (polls, reads)
    }

    const SHORT: Duration = Duration::from_nanos(50);
    const LONG: Duration = Duration::from_millis(2);

    #[test]
    fn short_turns_poll_by_count_and_soon_read_no_clock() {
        let (pace, mut now) = (Pace::new(false), Moment::now());
        pace.restart(now);
        assert_eq!(run(&pace, &mut now, 2 * TURNS_MAX, SHORT), (2, 5));
        assert_eq!(run(&pace, &mut now, 100 * TURNS_MAX, SHORT), (100, 0));
    }

    #[test]
    fn long_turns_poll_each_time_after_a_wait_or_a_nudge() {
        let (pace, mut now) = (Pace::new(false), Moment::now());
        pace.restart(now);
        assert_eq!(run(&pace, &mut now, 10, LONG).0, 10 - STRIDE_FIRST);
        run(&pace, &mut now, 1000, SHORT);
        now = now + LONG;
        pace.nudge();
        assert_eq!(run(&pace, &mut now, 10, LONG).0, 10);
    }

    #[test]
    fn simulation_only_counts() {
        let (pace, mut now) = (Pace::new(true), Moment::now());
        pace.restart(now);
        pace.nudge();
        assert_eq!(run(&pace, &mut now, 3 * TURNS_MAX, LONG), (3, 0));
    }
}
