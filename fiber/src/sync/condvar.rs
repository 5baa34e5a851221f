//! A condition variable.

use super::error::WaitError;
use super::mutex::MutexGuard;
use super::shim::{AtomicBool, Ordering, SpinLock, constructor};
use super::wait::{End, Queue, Reason, WaitLimit, wait, wake, wake_all};
use crate::fiber::WaitKind;
use crate::interrupt::Interrupt;
use std::time::Duration;

struct State {
    /// Sequence numbers, so that `notify_all` skips waiters that arrive while it runs.
    queue: Queue<u64>,
    /// The next sequence number.
    count: u64,
}

/// Lets the holder of a [`Mutex`](super::Mutex) wait for a change of the guarded data.
///
/// A wait releases the mutex, and holds it again when it returns, also with an error.
///
/// ```
/// use squall_fiber::sync::{Condvar, Mutex};
/// use std::sync::Arc;
///
/// let pair = Arc::new((Mutex::new(false), Condvar::new()));
/// let theirs = Arc::clone(&pair);
/// let fiber = squall_fiber::spawn(move || {
///     let (is_ready, changed) = &*theirs;
///     *is_ready.lock() = true;
///     changed.notify_one();
/// });
/// let (is_ready, changed) = &*pair;
/// let mut guard = is_ready.lock();
/// changed.wait_while(&mut guard, |is_ready| !*is_ready).unwrap();
/// assert!(*guard);
/// drop(guard);
/// fiber.join().unwrap();
/// ```
pub struct Condvar {
    state: SpinLock<State>,
    /// The queue may have waiters. Written under the lock; see [`Condvar::has_waiters`].
    is_occupied: AtomicBool,
}

impl Condvar {
    constructor! {
        /// Creates a condition variable.
        pub fn new() -> Self {
            Self {
                state: SpinLock::new(State { queue: Queue::new(), count: 0 }),
                is_occupied: AtomicBool::new(false),
            }
        }
    }

    /// Waits for a notification. It never returns spuriously, but the data may change again before
    /// the caller regains the mutex.
    ///
    /// # Errors
    /// What interrupted the wait.
    ///
    /// # Panics
    /// When the mutex has been poisoned meanwhile.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread. Nothing interrupts the relocking.
    #[track_caller]
    pub fn wait<T: ?Sized>(&self, guard: &mut MutexGuard<'_, T>) -> Result<(), Interrupt> {
        self.wait_for(guard, WaitLimit::INTERRUPTIBLE).map_err(WaitError::into_interrupt)
    }

    /// As [`Condvar::wait`], for at most `timeout`.
    ///
    /// # Errors
    /// Why the wait ended without a notification.
    ///
    /// # Panics
    /// As [`Condvar::wait`].
    ///
    /// # Blocking
    /// As [`Condvar::wait`].
    #[track_caller]
    pub fn wait_timeout<T: ?Sized>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        timeout: Duration,
    ) -> Result<(), WaitError> {
        self.wait_for(guard, WaitLimit::at_most(timeout))
    }

    /// Waits while `condition` returns true.
    ///
    /// # Errors
    /// What interrupted the wait, while the condition still held.
    ///
    /// # Panics
    /// As [`Condvar::wait`].
    ///
    /// # Blocking
    /// As [`Condvar::wait`].
    #[track_caller]
    pub fn wait_while<T: ?Sized>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        mut condition: impl FnMut(&mut T) -> bool,
    ) -> Result<(), Interrupt> {
        let mut result = Ok(());
        // The condition decides, however the wait has ended.
        while condition(&mut **guard) {
            result?;
            result = self.wait(guard);
        }
        Ok(())
    }

    /// As [`Condvar::wait_while`], for at most `timeout` in all.
    ///
    /// # Errors
    /// Why the wait ended, while the condition still held.
    ///
    /// # Panics
    /// As [`Condvar::wait`].
    ///
    /// # Blocking
    /// As [`Condvar::wait`].
    #[track_caller]
    pub fn wait_timeout_while<T: ?Sized>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        timeout: Duration,
        mut condition: impl FnMut(&mut T) -> bool,
    ) -> Result<(), WaitError> {
        let limit = WaitLimit::at_most(timeout);
        let mut result = Ok(());
        while condition(&mut **guard) {
            result?;
            result = self.wait_for(guard, limit);
        }
        Ok(())
    }

    /// Wakes the oldest waiter, if any.
    ///
    /// # Blocking
    /// Never.
    pub fn notify_one(&self) {
        if !self.has_waiters() {
            return;
        }
        let mut state = self.state.lock();
        let waiter = state.queue.grant(|_| ());
        self.note_occupancy(&state);
        drop(state);
        wake(waiter);
    }

    /// Wakes all current waiters.
    ///
    /// # Blocking
    /// Never.
    pub fn notify_all(&self) {
        if !self.has_waiters() {
            return;
        }
        let state = self.state.lock();
        let end = state.count;
        wake_all(&self.state, state, |state| {
            let waiter = state.queue.grant_if(|number| *number < end, |_| ());
            self.note_occupancy(state);
            waiter
        });
    }

    /// Relaxed suffices: a notifier that changed the data took the mutex after the waiter released
    /// it, which orders the two.
    fn has_waiters(&self) -> bool {
        self.is_occupied.load(Ordering::Relaxed)
    }

    fn note_occupancy(&self, state: &State) {
        self.is_occupied.store(!state.queue.is_empty(), Ordering::Relaxed);
    }

    #[track_caller]
    fn wait_for<T: ?Sized>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        limit: WaitLimit,
    ) -> Result<(), WaitError> {
        let mutex = guard.raw();
        let mut state = self.state.lock();
        let number = state.count;
        state.count += 1;
        self.is_occupied.store(true, Ordering::Relaxed);
        let reason = (Reason::new(WaitKind::Condvar, self), limit);
        let (place, unlock) = ((End::Back, number), || mutex.unlock());
        let result = wait(&self.state, state, |state| &mut state.queue, place, reason, unlock);
        let result = result.map(|_| ()).map_err(|withdrawn| {
            self.note_occupancy(&withdrawn.guard);
            withdrawn.error
        });
        mutex.relock();
        guard.check_poison();
        result
    }
}

impl Default for Condvar {
    fn default() -> Self {
        Self::new()
    }
}

impl_debug!(Condvar);
