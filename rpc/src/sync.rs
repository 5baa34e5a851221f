//! The locks of this crate and of `squall-client`: std's, without poisoning.
//!
//! They are not parking_lot's, because most are held across I/O or used with a `Condvar`. A
//! contended parking_lot lock reads a clock and hashes an address, so a simulation would no longer
//! repeat its runs.

use std::sync::{Condvar, MutexGuard, PoisonError};
use std::time::Instant;

/// A lock for a value that is consistent at every step at which its holder can panic.
#[derive(Debug, Default)]
pub struct Mutex<T>(std::sync::Mutex<T>);

impl<T> Mutex<T> {
    pub fn new(value: T) -> Self {
        Self(std::sync::Mutex::new(value))
    }

    #[inline]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits for a notification. Also returns whether `deadline` has passed instead.
pub(crate) fn wait_until<'a, T>(
    condvar: &Condvar,
    guard: MutexGuard<'a, T>,
    deadline: Option<Instant>,
) -> (MutexGuard<'a, T>, bool) {
    let Some(deadline) = deadline else {
        return (condvar.wait(guard).unwrap_or_else(PoisonError::into_inner), false);
    };
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() {
        return (guard, true);
    }
    let (guard, wait) = condvar.wait_timeout(guard, left).unwrap_or_else(PoisonError::into_inner);
    // Confirm with the clock: callers conclude that an expired frame will never be sent.
    (guard, wait.timed_out() && Instant::now() >= deadline)
}
