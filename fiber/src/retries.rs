//! Reports and slows a loop that retries a wait although its fiber is interrupted.
//!
//! After a cancellation or a deadline every wait returns at once, so `while !done { sleep(..) }`
//! spins. `Wait` calls this file for each such wait. A correct program makes few of them in a row,
//! and then only yields.

use crate::backtrace::Backtrace;
use crate::fiber::{Current, Inner, WaitKind, Wake};
use crate::{driver, foreign, metrics, run_blocking, sys};
use core::cell::Cell;
use core::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A loop spins once it has exceeded both of these.
const RETRIES_FREE: u32 = 1000;
const SPIN_MS_FREE: u64 = 200;
const PAUSE: Duration = Duration::from_millis(10);
/// The loop may be finite work that ignores the interruption, so it pauses once in this many.
const RETRIES_PER_PAUSE: u32 = 256;

/// The interrupted waits of one fiber that have the same cause. Belongs to the fiber.
#[derive(Default)]
pub(crate) struct Retries {
    count: Cell<u32>,
    is_spinning: Cell<bool>,
    first_ms: Cell<u64>,
    /// `None` for a cancellation. A loop that sets a new deadline each time is no retry.
    deadline: Cell<Option<Instant>>,
    /// What the last wait that was no sleep waited for. A loop over many objects is no retry.
    object: Cell<u64>,
}

impl Retries {
    /// Starts again at the end of a region: a fiber may run any number of cancelled groups.
    pub(crate) fn forget(&self) {
        self.count.set(0);
    }

    /// Counts a wait, and returns whether the loop spins.
    fn count(&self, deadline: Option<Instant>, now_ms: u64) -> bool {
        if self.deadline.replace(deadline) != deadline || self.count.get() == 0 {
            self.count.set(0);
            self.is_spinning.set(false);
            self.first_ms.set(now_ms);
        }
        self.count.set(self.count.get().wrapping_add(1));
        self.is_spinning.get()
            || (self.count.get() > RETRIES_FREE && now_ms - self.first_ms.get() > SPIN_MS_FREE)
    }
}

/// Suspends a fiber whose wait has ended with `wake` before it began. `timeout` is that wait's own.
#[cold]
pub(crate) fn give_way(current: Current<'_>, wake: Wake, timeout: Option<Instant>) {
    // fiberize cancels for its own purposes, and a simulation must not depend on real time.
    if foreign::is_enabled() || driver::is_simulated() {
        return current.yield_now();
    }
    let (fiber, retries) = (current.inner(), &current.inner().retries);
    let kind = WaitKind::ALL[usize::from(fiber.wait_kind.load(Ordering::Relaxed))];
    let object = fiber.wait_detail.load(Ordering::Relaxed);
    let is_sleep = matches!(kind, WaitKind::Sleep | WaitKind::Park);
    let is_retry = is_sleep || retries.object.replace(object) == object;
    let deadline = fiber.limits.get().deadline.filter(|_| wake == Wake::Expired);
    if !is_retry || !retries.count(deadline, metrics::coarse_now_ms()) {
        return current.yield_now();
    }
    if !retries.is_spinning.replace(true) {
        // On a thread, because the names of the functions take time and stack.
        if let Some(text) = run_blocking(|| report(fiber, wake)) {
            // In another fiber, because this one may hold the logger's lock.
            drop(crate::spawn(move || crate::warning!("{text}")));
        }
    }
    if retries.count.get() % RETRIES_PER_PAUSE != 0 {
        return current.yield_now();
    }
    let end = Instant::now() + PAUSE;
    current.begin_wait(WaitKind::Sleep, 0).block(Some(timeout.map_or(end, |own| own.min(end))));
}

/// Returns a warning once for each place. The fiber waits for this call.
fn report(fiber: &Inner, wake: Wake) -> Option<String> {
    static PLACES: Mutex<Vec<Backtrace>> = Mutex::new(Vec::new());
    let place = backtrace_when_suspended(fiber);
    if let Some(place) = &place {
        let mut places = PLACES.lock().unwrap_or_else(PoisonError::into_inner);
        if places.contains(place) {
            return None;
        }
        places.push(place.clone());
    }
    Some(format!(
        "{} spins: {}, so each sleep or wait returns at once, and its loop retries. End \
         the loop when {}, or wait inside a shield. Until then the runtime slows it down\n{}",
        fiber.description(),
        if wake == Wake::Expired { "its deadline has passed" } else { "it is cancelled" },
        crate::advice::get().is_interrupted,
        place.map_or_else(String::new, |place| place.to_string()).trim_end()
    ))
}

/// Returns `None` for a fiber with a dedicated thread, which makes the call itself.
fn backtrace_when_suspended(fiber: &Inner) -> Option<Backtrace> {
    if crate::in_fiber() {
        return None;
    }
    while !fiber.trace.is_suspended() {
        sys::yield_thread();
    }
    let chain = fiber.trace.capture(fiber.guard_end.load(Ordering::Relaxed))?;
    Some(Backtrace::new(&chain, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loop_spins_after_many_retries_and_some_time() {
        let (many, few) = (Retries::default(), Retries::default());
        assert!((0..10 * RETRIES_FREE).all(|_| !many.count(None, 5)));
        assert!(many.count(None, 6 + SPIN_MS_FREE));
        assert!((0..RETRIES_FREE).all(|second| !few.count(None, u64::from(second) * 1000)));
    }

    #[test]
    fn new_deadlines_are_no_retries() {
        let (retries, start) = (Retries::default(), Instant::now());
        let at = |ms| Some(start + Duration::from_millis(ms));
        assert!((0..10 * u64::from(RETRIES_FREE)).all(|ms| !retries.count(at(ms), ms)));
    }
}
