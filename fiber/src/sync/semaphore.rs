//! A counting semaphore: one state word and a wait queue.

use super::error::WaitError;
use super::shim::{AtomicUsize, Ordering, SpinGuard, SpinLock, constructor};
use super::wait::{End, Queue, Reason, WaitLimit, wait, wake_all};
use crate::fiber::WaitKind;
use crate::interrupt::Interrupt;
use crate::worker::spend_in_long_turn;
use std::sync::Arc;
use std::time::Duration;

/// The queue is not empty. This bit, and the permits while it is set, change only under its lock.
const QUEUED: usize = 1;
/// One permit; the bits above count them.
const PERMIT: usize = 2;

/// Limits concurrency by permits. Strictly FIFO: a small request never overtakes a waiting one.
///
/// ```
/// use squall_fiber::sync::Semaphore;
/// use std::sync::Arc;
///
/// let at_most_two = Arc::new(Semaphore::new(2));
/// let fibers: Vec<_> = (0..10)
///     .map(|_| {
///         let at_most_two = Arc::clone(&at_most_two);
///         squall_fiber::spawn(move || {
///             let _permit = at_most_two.acquire().unwrap();
///             assert!(at_most_two.available() < 2);
///         })
///     })
///     .collect();
/// for fiber in fibers {
///     fiber.join().unwrap();
/// }
/// assert_eq!(at_most_two.available(), 2);
/// ```
pub struct Semaphore {
    /// Invariant outside the queue's lock: the first waiter wants more permits than are free.
    state: AtomicUsize,
    /// The number of permits that each waiter wants.
    queue: SpinLock<Queue<usize>>,
}

impl Semaphore {
    /// More permits than this in one semaphore make its calls panic.
    pub const PERMITS_MAX: usize = usize::MAX / PERMIT / 2;

    constructor! {
        /// Creates a semaphore with `permits` free permits.
        ///
        /// # Panics
        /// When `permits` is above [`Semaphore::PERMITS_MAX`].
        pub fn new(permits: usize) -> Self {
            assert!(permits <= Self::PERMITS_MAX, "too many permits");
            Self { state: AtomicUsize::new(permits * PERMIT), queue: SpinLock::new(Queue::new()) }
        }
    }

    /// Counts the free permits.
    pub fn available(&self) -> usize {
        self.state.load(Ordering::Relaxed) / PERMIT
    }

    /// Takes one permit.
    ///
    /// # Errors
    /// What interrupted the wait. An interrupted fiber still gets a free permit.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread.
    #[inline]
    pub fn acquire(&self) -> Result<SemaphorePermit<'_>, Interrupt> {
        self.acquire_many(1)
    }

    /// Takes `permits` atomically.
    ///
    /// # Errors
    /// As [`Semaphore::acquire`].
    ///
    /// # Panics
    /// When `permits` is above [`Semaphore::PERMITS_MAX`].
    ///
    /// # Blocking
    /// As [`Semaphore::acquire`].
    #[inline]
    pub fn acquire_many(&self, permits: usize) -> Result<SemaphorePermit<'_>, Interrupt> {
        self.take(permits, WaitLimit::INTERRUPTIBLE).map_err(WaitError::into_interrupt)?;
        Ok(SemaphorePermit { semaphore: self, permits })
    }

    /// Takes `permits` atomically, waiting at most for `timeout`.
    ///
    /// # Errors
    /// On timeout or interruption.
    ///
    /// # Panics
    /// As [`Semaphore::acquire_many`].
    ///
    /// # Blocking
    /// As [`Semaphore::acquire`].
    pub fn try_acquire_for(
        &self,
        permits: usize,
        timeout: Duration,
    ) -> Result<SemaphorePermit<'_>, WaitError> {
        self.take(permits, WaitLimit::at_most(timeout))?;
        Ok(SemaphorePermit { semaphore: self, permits })
    }

    /// Takes one permit if that needs no waiting.
    ///
    /// # Blocking
    /// Never.
    #[inline]
    pub fn try_acquire(&self) -> Option<SemaphorePermit<'_>> {
        self.try_acquire_many(1)
    }

    /// Takes `permits` atomically if that needs no waiting.
    ///
    /// # Panics
    /// As [`Semaphore::acquire_many`].
    ///
    /// # Blocking
    /// Never.
    #[inline]
    pub fn try_acquire_many(&self, permits: usize) -> Option<SemaphorePermit<'_>> {
        self.try_take(permits).then(|| SemaphorePermit { semaphore: self, permits })
    }

    /// Like [`Semaphore::acquire`], but the permit keeps the semaphore alive.
    ///
    /// # Errors
    /// As [`Semaphore::acquire`].
    ///
    /// # Blocking
    /// As [`Semaphore::acquire`].
    pub fn acquire_owned(self: Arc<Self>) -> Result<OwnedSemaphorePermit, Interrupt> {
        self.take(1, WaitLimit::INTERRUPTIBLE).map_err(WaitError::into_interrupt)?;
        Ok(OwnedSemaphorePermit { semaphore: self })
    }

    /// Adds permits: new ones, or those of a permit that was forgotten.
    ///
    /// # Panics
    /// When there are then more than [`Semaphore::PERMITS_MAX`].
    ///
    /// # Blocking
    /// Never.
    #[inline]
    pub fn add_permits(&self, permits: usize) {
        let add = |state| (state & QUEUED == 0).then(|| Self::sum(state, permits));
        if self.state.fetch_update(Ordering::Release, Ordering::Relaxed, add).is_err() {
            self.add_permits_contended(permits);
        }
    }

    fn sum(state: usize, permits: usize) -> usize {
        assert!(permits <= Self::PERMITS_MAX - state / PERMIT, "too many permits");
        state + permits * PERMIT
    }

    #[cold]
    fn add_permits_contended(&self, permits: usize) {
        let queue = self.queue.lock();
        let add = |state| Some(Self::sum(state, permits));
        // The closure never declines.
        let _ = self.state.fetch_update(Ordering::AcqRel, Ordering::Relaxed, add);
        self.distribute(queue);
    }

    #[inline]
    fn try_take(&self, permits: usize) -> bool {
        assert!(permits <= Self::PERMITS_MAX, "too many permits");
        let take = |state| {
            (state & QUEUED == 0 && state / PERMIT >= permits).then(|| state - permits * PERMIT)
        };
        self.state.fetch_update(Ordering::Acquire, Ordering::Relaxed, take).is_ok()
    }

    #[inline]
    fn take(&self, permits: usize, limit: WaitLimit) -> Result<(), WaitError> {
        spend_in_long_turn();
        if self.try_take(permits) { Ok(()) } else { self.take_contended(permits, limit) }
    }

    #[cold]
    fn take_contended(&self, permits: usize, limit: WaitLimit) -> Result<(), WaitError> {
        let queue = self.queue.lock();
        while self.state.load(Ordering::Relaxed) & QUEUED == 0 {
            if self.try_take(permits) {
                return Ok(());
            }
            let mark = |state: usize| (state / PERMIT < permits).then_some(state | QUEUED);
            if self.state.fetch_update(Ordering::Relaxed, Ordering::Relaxed, mark).is_ok() {
                break;
            }
        }
        let reason = Reason::new(WaitKind::Semaphore, self);
        let place = (End::Back, permits);
        match wait(&self.queue, queue, |queue| queue, place, (reason, limit), || ()) {
            Ok(_) => Ok(()),
            Err(withdrawn) => {
                // The next waiters may want fewer permits.
                self.distribute(withdrawn.guard);
                Err(withdrawn.error)
            }
        }
    }

    /// Grants permits in order and updates `QUEUED`, which must be set unless the queue is empty.
    fn distribute(&self, queue: SpinGuard<'_, Queue<usize>>) {
        wake_all(&self.queue, queue, |queue| {
            let available = self.available();
            let mut taken = 0;
            let waiter = queue.grant_if(|wanted| *wanted <= available, |wanted| taken = *wanted);
            self.state.fetch_sub(taken * PERMIT, Ordering::Relaxed);
            if queue.is_empty() {
                self.state.fetch_and(!QUEUED, Ordering::Relaxed);
            }
            waiter
        });
    }
}

impl_debug!(Semaphore, |this| available: this.available());

/// Permits that go back to their [`Semaphore`] when dropped.
#[derive(Debug)]
#[must_use = "the permits go back as soon as this is dropped"]
pub struct SemaphorePermit<'a> {
    semaphore: &'a Semaphore,
    permits: usize,
}

impl SemaphorePermit<'_> {
    /// Keeps the permits from going back; [`Semaphore::add_permits`] may return them later.
    pub fn forget(self) {
        core::mem::forget(self);
    }
}

impl Drop for SemaphorePermit<'_> {
    fn drop(&mut self) {
        self.semaphore.add_permits(self.permits);
    }
}

/// A permit that returns to its [`Semaphore`] when dropped.
#[derive(Debug)]
#[must_use = "the permit goes back as soon as this is dropped"]
pub struct OwnedSemaphorePermit {
    semaphore: Arc<Semaphore>,
}

impl Drop for OwnedSemaphorePermit {
    fn drop(&mut self) {
        self.semaphore.add_permits(1);
    }
}
