//! Ends the turn of a fiber whose calls always succeed at once. Hooks and channels count.
//!
//! The budget is time, because a fiber may compute for any time between two calls. A clock read
//! costs 20 ns, so a short turn makes none, and a fast caller makes one in 16 calls. A channel's
//! operation is too fast even for that, so it spends only in a turn that the watchdog has seen.

use super::WorkerThread;
use crate::clock::Moment;
use crate::context::with_current;
use crate::fiber::{Current, Suspend};
use crate::tls;
use core::cell::Cell;
use std::time::Duration;

const TURN: Duration = Duration::from_micros(500);
/// Calls before the clock starts: a request and its reply fit.
const FREE_CALLS: u16 = 3;
const STRIDE_MAX: u16 = 16;
/// The stride doubles while two clock reads are closer than this.
const FAST: Duration = Duration::from_micros(50);

/// The budget of the fiber that runs on one thread.
pub(super) struct Budget {
    /// Calls until the next clock read.
    calls_left: Cell<u16>,
    /// Calls between two clock reads; 0 before the first.
    stride: Cell<u16>,
    started: Cell<Moment>,
    checked: Cell<Moment>,
}

impl Budget {
    pub(super) fn new() -> Self {
        let now = Cell::new(Moment::now());
        Self {
            calls_left: Cell::new(FREE_CALLS),
            stride: Cell::new(0),
            started: now.clone(),
            checked: now,
        }
    }

    #[inline(always)]
    pub(super) fn refill(&self) {
        self.calls_left.set(FREE_CALLS);
        self.stride.set(0);
    }

    /// Reads the clock, and returns whether the turn has time left.
    fn check(&self) -> bool {
        let now = Moment::now();
        if self.stride.get() == 0 {
            self.started.set(now);
        }
        let is_fast = now < self.checked.replace(now) + FAST;
        self.stride.set(if is_fast { (2 * self.stride.get()).clamp(1, STRIDE_MAX) } else { 1 });
        self.calls_left.set(self.stride.get() - 1);
        now < self.started.get() + TURN
    }
}

impl Current<'_> {
    /// Counts a call that might wait. After 0.5 ms without a wait the worker polls for events and
    /// runs its other fibers first. The caller has not begun a wait.
    ///
    /// ```
    /// squall_fiber::with_current(|current| current.map(|current| current.spend_budget()));
    /// ```
    ///
    /// # Blocking
    /// May suspend the fiber.
    #[inline(always)]
    pub fn spend_budget(self) {
        let Some(thread) = self.worker_thread() else { return };
        let calls_left = &thread.budget.calls_left;
        match calls_left.get() {
            0 => self.check_budget(),
            left => calls_left.set(left - 1),
        }
    }

    #[cold]
    fn check_budget(self) {
        if self.may_suspend() && self.worker_thread().is_some_and(WorkerThread::is_turn_over) {
            // SAFETY: `Current` exists only inside the fiber that it names.
            unsafe { self.inner().suspend(Suspend::Preempt) };
            // This fiber gets no free calls.
            self.worker_thread().inspect(|thread| _ = thread.budget.check());
        }
    }
}

impl WorkerThread {
    fn is_turn_over(&self) -> bool {
        // A driver that picks is a simulation, which must not depend on real time.
        if self.worker().driver_picks || self.budget.check() {
            return false;
        }
        // A fiber that has lost its worker would stall it again, unless its calls are frequent.
        let is_frequent = self.budget.stride.get() == STRIDE_MAX;
        (is_frequent || self.hold().is_some()) && !tls::holds_loader_lock()
    }
}

/// Counts an operation of `sync` that might wait. The caller has not begun a wait.
#[inline(always)]
pub(crate) fn spend_in_long_turn() {
    #[cold]
    fn spend(current: Current<'_>) {
        current.spend_budget();
    }
    // Loom's threads are no fibers.
    if cfg!(loom) {
        return;
    }
    let is_long = |current: &Current<'_>| {
        current.worker_thread().is_some_and(|thread| thread.worker().pace.is_nudged())
    };
    with_current(|current| current.filter(is_long).map(spend));
}
