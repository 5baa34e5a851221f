//! std's mutex and condition variable, without poisoning.
//!
//! Most locks of the server are `parking_lot`'s. But a waiter for one of those reads a clock and
//! hashes an address, so a simulation would not repeat. There a lock has waiters only if it is held
//! across I/O, a sleep or a yield. Such a lock is a [`StdMutex`], as is one with a [`Condvar`].
//!
//! The value must be consistent at every step: a panic leaves it to the next holder as it is.

use std::sync::{self, PoisonError, TryLockError};
pub use std::sync::{MutexGuard as StdMutexGuard, WaitTimeoutResult};
use std::time::Duration;

#[derive(Debug, Default)]
pub struct StdMutex<T>(sync::Mutex<T>);

impl<T> StdMutex<T> {
    pub fn new(value: T) -> Self {
        Self(sync::Mutex::new(value))
    }

    pub fn lock(&self) -> StdMutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `None` if another task holds the lock.
    pub fn try_lock(&self) -> Option<StdMutexGuard<'_, T>> {
        match self.0.try_lock() {
            Ok(guard) => Some(guard),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }
}

#[derive(Debug, Default)]
pub struct Condvar(sync::Condvar);

impl Condvar {
    pub fn notify_one(&self) {
        self.0.notify_one();
    }

    pub fn notify_all(&self) {
        self.0.notify_all();
    }

    pub fn wait_while<'a, T>(
        &self,
        guard: StdMutexGuard<'a, T>,
        condition: impl FnMut(&mut T) -> bool,
    ) -> StdMutexGuard<'a, T> {
        self.0.wait_while(guard, condition).unwrap_or_else(PoisonError::into_inner)
    }

    pub fn wait_timeout_while<'a, T>(
        &self,
        guard: StdMutexGuard<'a, T>,
        timeout: Duration,
        condition: impl FnMut(&mut T) -> bool,
    ) -> (StdMutexGuard<'a, T>, WaitTimeoutResult) {
        self.0.wait_timeout_while(guard, timeout, condition).unwrap_or_else(PoisonError::into_inner)
    }
}
