//! Which workers sleep, and which one to wake for new work. For the scheduler and its workers.
//!
//! A worker announces its sleep and then checks for work. A producer publishes work and then checks
//! for sleepers. All four accesses are sequentially consistent, so one side sees the other.
//!
//! While a woken worker searches, producers wake no other: it would find the same work. So a thread
//! that lowers the count of searchers must check again on their behalf.

use crate::state::sequentially_consistent_for_loom as order_for_loom;
#[cfg(not(loom))]
use core::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
#[cfg(loom)]
use loom::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

const AWAKE: u8 = 0;
/// Asleep or about to sleep.
const SLEEPING: u8 = 1;
/// Awake, and counted as a searcher.
const SEARCHING: u8 = 2;

/// The sleep states of one scheduler's workers, by index.
pub(crate) struct Sleepers {
    states: Box<[AtomicU8]>,
    /// At least the number of workers in `SLEEPING`.
    sleeping: AtomicUsize,
    searching: AtomicUsize,
}

impl Sleepers {
    pub(crate) fn new(workers: usize) -> Self {
        let states = (0..workers).map(|_| AtomicU8::new(AWAKE)).collect();
        Self { states, sleeping: AtomicUsize::new(0), searching: AtomicUsize::new(0) }
    }

    /// A hint: it may miss a worker that falls asleep in this moment.
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.sleeping.load(Ordering::Relaxed) != 0
    }

    /// A hint, like [`Sleepers::any`].
    pub(crate) fn awake(&self) -> usize {
        self.states.len().saturating_sub(self.sleeping.load(Ordering::Relaxed))
    }

    pub(crate) fn is_sleeping(&self, worker: usize) -> bool {
        self.states[worker].load(Ordering::SeqCst) == SLEEPING
    }

    /// Announces a sleep around `wait`, which must check for work before it blocks. If the result
    /// is true, the worker calls [`Sleepers::end_search`] after it has searched.
    pub(super) fn sleep(&self, worker: usize, wait: impl FnOnce()) -> bool {
        self.sleeping.fetch_add(1, Ordering::SeqCst);
        self.states[worker].swap(SLEEPING, Ordering::SeqCst);
        order_for_loom();
        wait();
        let state = self.states[worker].swap(AWAKE, Ordering::SeqCst);
        if state == SLEEPING {
            self.sleeping.fetch_sub(1, Ordering::SeqCst);
        }
        state == SEARCHING
    }

    /// The caller checks for further work afterwards.
    pub(super) fn end_search(&self) {
        self.searching.fetch_sub(1, Ordering::SeqCst);
        order_for_loom();
    }

    /// True if the worker slept: then the caller must unpark it.
    pub(super) fn claim(&self, worker: usize) -> bool {
        order_for_loom();
        self.is_sleeping(worker) && self.change_sleeper(worker, AWAKE)
    }

    /// Returns a worker that the caller must unpark, unless one searches already.
    pub(crate) fn claim_searcher(&self) -> Option<usize> {
        order_for_loom();
        while self.sleeping.load(Ordering::SeqCst) != 0
            && self.searching.load(Ordering::SeqCst) == 0
        {
            let worker = (0..self.states.len()).find(|worker| self.is_sleeping(*worker))?;
            self.searching.fetch_add(1, Ordering::SeqCst);
            if self.change_sleeper(worker, SEARCHING) {
                return Some(worker);
            }
            // Another producer may have trusted the count meanwhile.
            self.end_search();
        }
        None
    }

    fn change_sleeper(&self, worker: usize, state: u8) -> bool {
        let slept = self.states[worker]
            .compare_exchange(SLEEPING, state, Ordering::SeqCst, Ordering::SeqCst)
            .is_ok();
        if slept {
            self.sleeping.fetch_sub(1, Ordering::SeqCst);
        }
        slept
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use super::*;
    use loom::sync::{Condvar, Mutex};
    use std::sync::Arc;

    /// Two producers give one job each to a worker. Loom reports a lost wake-up as a deadlock.
    fn check(claim: fn(&Sleepers) -> bool) {
        let mut model = loom::model::Builder::new();
        model.preemption_bound = Some(4);
        model.check(move || {
            let shared = Arc::new((
                Sleepers::new(1),
                AtomicUsize::new(0),
                Mutex::new(false),
                Condvar::new(),
            ));
            for shared in [Arc::clone(&shared), Arc::clone(&shared)] {
                loom::thread::spawn(move || {
                    let (sleepers, jobs, token, unparked) = &*shared;
                    jobs.fetch_add(1, Ordering::SeqCst);
                    if claim(sleepers) {
                        *token.lock().unwrap() = true;
                        unparked.notify_one();
                    }
                });
            }
            let (sleepers, jobs, token, unparked) = &*shared;
            let mut done = 0;
            while done < 2 {
                let searches = sleepers.sleep(0, || {
                    if jobs.load(Ordering::SeqCst) == done {
                        let mut token = token.lock().unwrap();
                        while !core::mem::take(&mut *token) {
                            token = unparked.wait(token).unwrap();
                        }
                    }
                });
                done = jobs.load(Ordering::SeqCst);
                if searches {
                    sleepers.end_search();
                }
            }
        });
    }

    #[test]
    fn loom_work_for_one_worker_ends_its_sleep() {
        check(|sleepers| sleepers.claim(0));
    }

    #[test]
    fn loom_work_for_any_worker_ends_a_sleep() {
        check(|sleepers| sleepers.claim_searcher().is_some());
    }
}
