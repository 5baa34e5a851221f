//! A mutex: one state word and a wait queue.

use super::error::WaitError;
use super::holder::Holder;
use super::poison::{Poison, PoisonGuard};
use super::shim::{AtomicU32, Ordering, SpinLock, back_off, constructor};
use super::wait::{End, Queue, Reason, WaitLimit, wait, wake};
use crate::context::with_last_worker;
use crate::fiber::WaitKind;
use crate::interrupt::Interrupt;
use core::cell::UnsafeCell;
use core::fmt;
use core::marker::PhantomData;
use core::ops::{Deref, DerefMut};
use std::time::Duration;

const LOCKED: u32 = 1;
/// The queue is not empty. Changes only under the queue's lock.
const QUEUED: u32 = 2;

/// Races that a woken waiter may lose before it is handed the lock. Barging keeps the lock busy
/// while a waiter wakes up; the limit prevents starvation.
pub(super) const PASSED_OVER_MAX: u32 = if cfg!(loom) { 1 } else { 4 };

/// Attempts before a waiter queues: about 4 µs.
const ATTEMPTS: u32 = 6;
/// Waiters that queue immediately after one has spun in vain.
const SKIPPED_SPINS: u32 = 16;

#[derive(Default)]
struct QueueEntry {
    passed_over: u32,
    /// It was handed the lock. Otherwise it must compete for it.
    owns: bool,
}

/// Invariant: if the lock is free and the queue is not empty, a woken waiter is about to try it. If
/// that fails, the new holder finds `QUEUED` when it unlocks.
#[repr(C)]
pub(super) struct RawMutex {
    holder: Holder,
    state: AtomicU32,
    /// A hint: races only change who spins.
    spins_to_skip: AtomicU32,
    queue: SpinLock<Queue<QueueEntry>>,
}

impl RawMutex {
    constructor! {
        fn new() -> Self {
            Self {
                holder: Holder::new(),
                state: AtomicU32::new(0),
                spins_to_skip: AtomicU32::new(0),
                queue: SpinLock::new(Queue::new()),
            }
        }
    }

    #[inline]
    fn try_lock(&self) -> bool {
        let lock = |state| (state & LOCKED == 0).then_some(state | LOCKED);
        self.state.fetch_update(Ordering::Acquire, Ordering::Relaxed, lock).is_ok()
    }

    #[inline]
    fn lock(&self, limit: WaitLimit) -> Result<(), WaitError> {
        match self.state.compare_exchange(0, LOCKED, Ordering::Acquire, Ordering::Relaxed) {
            Ok(_) => Ok(()),
            Err(_) => self.lock_contended(limit),
        }
    }

    /// Takes the lock again for a guard that exists.
    pub(super) fn relock(&self) {
        self.lock_uninterrupted();
        self.holder.set_to_caller();
    }

    #[inline]
    fn lock_uninterrupted(&self) {
        if self.lock(WaitLimit::ENDLESS).is_err() {
            unreachable!("nothing ends this wait but the lock");
        }
    }

    #[cold]
    fn lock_contended(&self, limit: WaitLimit) -> Result<(), WaitError> {
        if self.spin() {
            return Ok(());
        }
        let mut end = End::Back;
        let mut entry = QueueEntry::default();
        loop {
            let queue = self.queue.lock();
            if self.lock_or_mark_queued() {
                return Ok(());
            }
            let reason = Reason::new(WaitKind::Lock, self);
            match wait(&self.queue, queue, |queue| queue, (end, entry), (reason, limit), || ()) {
                Ok(QueueEntry { owns: true, .. }) => return Ok(()),
                Ok(QueueEntry { passed_over, .. }) => {
                    end = End::Front;
                    entry = QueueEntry { passed_over: passed_over + 1, owns: false };
                }
                Err(withdrawn) => {
                    if withdrawn.guard.is_empty() {
                        self.state.fetch_and(!QUEUED, Ordering::Relaxed);
                    }
                    return Err(withdrawn.error);
                }
            }
        }
    }

    /// Tries to take the lock from a holder that runs, which is cheaper than a wait and a wake-up.
    fn spin(&self) -> bool {
        let is_alone =
            with_last_worker(|here| here.is_some_and(|(own, _)| own.sleepers.awake() <= 1));
        // Do not overtake queued waiters.
        if cfg!(loom) || is_alone || self.state.load(Ordering::Relaxed) & QUEUED != 0 {
            return false;
        }
        if let Some(left) = self.spins_to_skip.load(Ordering::Relaxed).checked_sub(1) {
            self.spins_to_skip.store(left, Ordering::Relaxed);
            return false;
        }
        for _ in 0..ATTEMPTS {
            back_off();
            if self.state.compare_exchange(0, LOCKED, Ordering::Acquire, Ordering::Relaxed).is_ok()
            {
                return true;
            }
        }
        // The holder is suspended, or keeps the lock for long.
        self.spins_to_skip.store(SKIPPED_SPINS, Ordering::Relaxed);
        false
    }

    /// Returns true if it took the lock. The caller holds the queue's lock.
    fn lock_or_mark_queued(&self) -> bool {
        let change = |state| match state & LOCKED {
            0 => Some(state | LOCKED),
            _ => (state & QUEUED == 0).then_some(state | QUEUED),
        };
        let before = self.state.fetch_update(Ordering::Acquire, Ordering::Relaxed, change);
        before.is_ok_and(|state| state & LOCKED == 0)
    }

    #[inline]
    pub(super) fn unlock(&self) {
        if self.state.compare_exchange(LOCKED, 0, Ordering::Release, Ordering::Relaxed).is_err() {
            self.unlock_contended();
        }
    }

    #[cold]
    fn unlock_contended(&self) {
        let mut queue = self.queue.lock();
        let hand_over = queue.first().is_some_and(|entry| entry.passed_over >= PASSED_OVER_MAX);
        let next = queue.grant(|entry| entry.owns = hand_over);
        let queued = if queue.is_empty() { 0 } else { QUEUED };
        let locked = if hand_over { LOCKED } else { 0 };
        // The caller holds both locks, so no other thread changes the word.
        self.state.store(queued | locked, Ordering::Release);
        drop(queue);
        wake(next);
    }
}

/// A mutex that suspends fibers directly. An uncontended lock takes one atomic operation.
/// [`crate::sync`] compares it with std's.
///
/// **Fairness.** Unlocking wakes the oldest waiter, but a newcomer may take the lock first. After
/// four such losses the waiter is handed the lock.
///
/// **Poisoning.** After a holder has panicked, [`Mutex::lock`] panics until
/// [`Mutex::clear_poison`], unless its caller is unwinding already.
///
/// ```
/// use squall_fiber::sync::Mutex;
/// use std::sync::Arc;
///
/// let total = Arc::new(Mutex::new(0));
/// let fibers: Vec<_> = (1..=10)
///     .map(|n| {
///         let total = Arc::clone(&total);
///         squall_fiber::spawn(move || *total.lock() += n)
///     })
///     .collect();
/// for fiber in fibers {
///     fiber.join().unwrap();
/// }
/// assert_eq!(*total.lock(), 55);
/// ```
pub struct Mutex<T: ?Sized> {
    raw: RawMutex,
    poison: Poison,
    value: UnsafeCell<T>,
}

// SAFETY: one thread at a time gets `&mut T`, so `T: Send` suffices.
unsafe impl<T: ?Sized + Send> Send for Mutex<T> {}
// SAFETY: as above.
unsafe impl<T: ?Sized + Send> Sync for Mutex<T> {}

impl<T> Mutex<T> {
    constructor! {
        /// Creates an unlocked mutex.
        pub fn new(value: T) -> Self {
            Self { raw: RawMutex::new(), poison: Poison::new(), value: UnsafeCell::new(value) }
        }
    }

    /// Unwraps the data.
    ///
    /// # Panics
    /// When poisoned.
    #[track_caller]
    pub fn into_inner(self) -> T {
        self.poison.check();
        self.value.into_inner()
    }
}

impl<T: ?Sized> Mutex<T> {
    /// Takes the lock. Nothing interrupts the wait; see [`Mutex::lock_interruptible`].
    ///
    /// # Panics
    /// When poisoned.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread. Deadlocks if the caller holds the lock.
    #[inline]
    #[track_caller]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.raw.lock_uninterrupted();
        self.locked()
    }

    /// Like [`Mutex::lock`], but cancellation and [`crate::with_deadline`] end the wait.
    ///
    /// # Errors
    /// What interrupted the wait. An interrupted fiber still gets a free lock.
    ///
    /// # Panics
    /// When poisoned.
    ///
    /// # Blocking
    /// As [`Mutex::lock`].
    #[inline]
    #[track_caller]
    pub fn lock_interruptible(&self) -> Result<MutexGuard<'_, T>, Interrupt> {
        self.raw.lock(WaitLimit::INTERRUPTIBLE).map_err(WaitError::into_interrupt)?;
        Ok(self.locked())
    }

    /// As [`Mutex::lock_interruptible`], and waits no longer than `timeout`.
    ///
    /// # Errors
    /// On timeout or interruption.
    ///
    /// # Panics
    /// When poisoned.
    ///
    /// # Blocking
    /// As [`Mutex::lock`].
    #[track_caller]
    pub fn try_lock_for(&self, timeout: Duration) -> Result<MutexGuard<'_, T>, WaitError> {
        if !self.raw.try_lock() {
            self.raw.lock(WaitLimit::at_most(timeout))?;
        }
        Ok(self.locked())
    }

    /// Takes the lock if it is free.
    ///
    /// # Panics
    /// When poisoned.
    ///
    /// # Blocking
    /// Never.
    #[inline]
    #[track_caller]
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.raw.try_lock().then(|| self.locked())
    }

    #[inline]
    #[track_caller]
    fn locked(&self) -> MutexGuard<'_, T> {
        let guard = self.guard();
        self.poison.check();
        guard
    }

    /// Called when the lock has been taken.
    #[inline]
    fn guard(&self) -> MutexGuard<'_, T> {
        self.raw.holder.set_to_caller();
        MutexGuard { mutex: self, poison_guard: Poison::poison_guard(), _not_send: PhantomData }
    }

    /// Whether a holder has panicked.
    pub fn is_poisoned(&self) -> bool {
        self.poison.is_set()
    }

    /// Declares the data consistent again.
    pub fn clear_poison(&self) {
        self.poison.clear();
    }

    /// Borrows the data without locking.
    ///
    /// # Panics
    /// When poisoned.
    #[track_caller]
    pub fn get_mut(&mut self) -> &mut T {
        self.poison.check();
        self.value.get_mut()
    }
}

impl<T: Default> Default for Mutex<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> From<T> for Mutex<T> {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

impl<T: ?Sized + fmt::Debug> fmt::Debug for Mutex<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Mutex");
        match self.raw.try_lock().then(|| self.guard()) {
            Some(guard) => debug.field("value", &&*guard),
            None => debug.field("value", &format_args!("<locked>")),
        };
        debug.field("is_poisoned", &self.is_poisoned()).finish_non_exhaustive()
    }
}

/// Holds a [`Mutex`] until dropped, also when its fiber changes workers.
#[must_use = "the lock is released as soon as the guard is dropped"]
pub struct MutexGuard<'a, T: ?Sized> {
    mutex: &'a Mutex<T>,
    poison_guard: PoisonGuard,
    /// As in std: the guard stays with its fiber or thread.
    _not_send: PhantomData<*const ()>,
}

// SAFETY: through `&MutexGuard<T>` only `&T` can be reached.
unsafe impl<T: ?Sized + Sync> Sync for MutexGuard<'_, T> {}

impl<T: ?Sized> MutexGuard<'_, T> {
    pub(super) fn raw(&self) -> &RawMutex {
        &self.mutex.raw
    }

    #[track_caller]
    pub(super) fn check_poison(&self) {
        self.mutex.poison.check();
    }
}

impl<T: ?Sized> Deref for MutexGuard<'_, T> {
    type Target = T;
    #[inline]
    fn deref(&self) -> &T {
        // SAFETY: the guard holds the lock.
        unsafe { &*self.mutex.value.get() }
    }
}

impl<T: ?Sized> DerefMut for MutexGuard<'_, T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: the guard holds the lock and is borrowed mutably.
        unsafe { &mut *self.mutex.value.get() }
    }
}

impl<T: ?Sized> Drop for MutexGuard<'_, T> {
    #[inline]
    fn drop(&mut self) {
        self.mutex.poison.leave(self.poison_guard);
        self.mutex.raw.unlock();
    }
}

impl<T: ?Sized + fmt::Debug> fmt::Debug for MutexGuard<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}

impl<T: ?Sized + fmt::Display> fmt::Display for MutexGuard<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&**self, f)
    }
}
