//! What the loop does without a ready fiber: it spins, then sleeps in its driver.

use super::Worker;
use crate::scheduler::Shared;
use crate::{sys, watchdog};
use core::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Spin time before a sleep: less than the 50 to 100 µs that a virtual CPU needs to wake.
const SPIN: Duration = Duration::from_micros(30);
/// Limit of the exponential backoff after failed spins.
const SLEEPS_WITHOUT_SPIN_MAX: u32 = 256;

impl Worker {
    /// Spins if that has paid off lately, then sleeps. Returns true if woken to search for work.
    pub(super) fn idle(&self, shared: &Shared, spin: &mut Spin) -> bool {
        if spin.should_spin() && !self.driver_picks {
            let found = self.spin(shared);
            spin.record(found);
            if found {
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
        searches
    }

    /// Polls for up to [`SPIN`]. Returns whether there is work.
    fn spin(&self, shared: &Shared) -> bool {
        let begin = Instant::now();
        loop {
            self.poll(Some(Duration::ZERO));
            // SAFETY: on the worker's thread.
            let has_pinned = unsafe { self.owned(|owned| !owned.pinned.is_empty()) };
            if has_pinned || self.has_work(shared) {
                return true;
            }
            if begin.elapsed() >= SPIN {
                return false;
            }
            // The thread that produces the next work may need this CPU.
            sys::yield_thread();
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
    /// On a single CPU no thread can produce work during a spin.
    has_other_cpus: bool,
}

impl Spin {
    pub(super) fn new(shared: &Shared) -> Self {
        Self { sleeps_left: 0, backoff: 0, has_other_cpus: shared.processors > 1 }
    }

    fn should_spin(&mut self) -> bool {
        if self.sleeps_left == 0 {
            return self.has_other_cpus;
        }
        self.sleeps_left -= 1;
        false
    }

    fn record(&mut self, found: bool) {
        if found {
            self.backoff /= 2;
        } else {
            self.backoff = (2 * self.backoff).clamp(1, SLEEPS_WITHOUT_SPIN_MAX);
            self.sleeps_left = self.backoff;
        }
    }
}
