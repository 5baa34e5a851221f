//! What the loop does without a ready fiber: it spins, then sleeps in its driver.

use super::Worker;
use crate::clock::Moment;
use crate::scheduler::Shared;
use crate::{sys, watchdog};
use core::sync::atomic::Ordering;
use std::time::Duration;

/// Spin time before a sleep: less than the 50 to 100 µs that a virtual CPU needs to wake.
const SPIN: Duration = Duration::from_micros(30);
/// Limit of the exponential backoff after failed spins.
const SLEEPS_WITHOUT_SPIN_MAX: u32 = 256;
/// A spin that takes this long has yielded the CPU to a thread that computes. That costs the rest
/// of its time slice, whereas an event can make a sleeping worker preempt it.
const DISPLACED: Duration = Duration::from_micros(500);
/// The pause after such a spin is so many times its length, which limits the loss to 1 %.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_secs(2);

impl Worker {
    /// Spins if that has paid off lately, then sleeps. Returns true if woken to search for work.
    pub(super) fn idle(&self, shared: &Shared, spin: &mut Spin) -> bool {
        let begin = Moment::now();
        self.stats.busy.end(begin);
        if spin.should_spin(begin) && !self.driver_picks {
            let (found, end) = self.spin(shared, begin);
            spin.record(found, begin, end);
            if found {
                self.end_idle(end);
                return false;
            }
        }
        let searches = shared.sleepers.sleep(self.index, || {
            if self.has_work(shared) || shared.is_finished() {
                self.poll(Some(Duration::ZERO));
            } else {
                self.parks.fetch_add(1, Ordering::Relaxed);
                let next = self.timers.lock().next_deadline();
                self.poll(next.map(|deadline| deadline.saturating_duration_since(self.now())));
            }
        });
        watchdog::worker_woke();
        self.end_idle(Moment::now());
        searches
    }

    fn end_idle(&self, now: Moment) {
        self.stats.busy.begin(now);
        self.pace.restart(now);
    }

    /// Polls for up to [`SPIN`]. Returns whether there is work, and when the last poll began.
    fn spin(&self, shared: &Shared, begin: Moment) -> (bool, Moment) {
        let mut now = begin;
        loop {
            self.poll(Some(Duration::ZERO));
            // SAFETY: on the worker's thread.
            let has_pinned = unsafe { self.owned(|owned| !owned.pinned.is_empty()) };
            let found = has_pinned || self.has_work(shared);
            if found || now >= begin + SPIN {
                return (found, now);
            }
            // The thread that produces the next work may need this CPU.
            sys::yield_thread();
            now = Moment::now();
        }
    }

    fn has_work(&self, shared: &Shared) -> bool {
        self.inbox_len.load(Ordering::SeqCst) != 0
            || shared.has_injected()
            || shared.workers.iter().any(|worker| worker.queue.len() != 0)
    }
}

/// Exponential backoff for spinning, which wastes CPU time when threads outnumber CPUs.
pub(super) struct Spin {
    sleeps_left: u32,
    backoff: u32,
    /// Set while other threads compete for the CPU.
    paused_until: Option<Moment>,
    /// On a single CPU no thread can produce work during a spin.
    has_other_cpus: bool,
}

impl Spin {
    pub(super) fn new(processors: usize) -> Self {
        Self { sleeps_left: 0, backoff: 0, paused_until: None, has_other_cpus: processors > 1 }
    }

    fn should_spin(&mut self, now: Moment) -> bool {
        if self.sleeps_left == 0 {
            self.paused_until.take_if(|until| *until <= now);
            return self.has_other_cpus && self.paused_until.is_none();
        }
        self.sleeps_left -= 1;
        false
    }

    fn record(&mut self, found: bool, begin: Moment, end: Moment) {
        if end >= begin + DISPLACED {
            self.paused_until = Some(end + PAUSE_MAX.min(PAUSE_FACTOR * end.since(begin)));
        } else if found {
            self.backoff /= 2;
        } else {
            self.backoff = (2 * self.backoff).clamp(1, SLEEPS_WITHOUT_SPIN_MAX);
            self.sleeps_left = self.backoff;
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn work_that_is_found_after_a_time_slice_pauses_the_spins() {
        let (mut spin, future) = (Spin::new(2), Moment::now() + Duration::from_secs(3600));
        spin.record(true, future, future + SPIN);
        assert!(spin.should_spin(future));
        spin.record(true, future, future + Duration::from_millis(4));
        assert_eq!(spin.paused_until, Some(future + Duration::from_millis(404)));
        assert!((0..1000).all(|_| !spin.should_spin(future)));
        assert!(spin.should_spin(future + Duration::from_millis(404)));
    }
}
