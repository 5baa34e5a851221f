//! A reader-writer lock: one state word and one FIFO queue for readers and writers.

use super::error::WaitError;
use super::holder::Holder;
use super::mutex::PASSED_OVER_MAX;
use super::poison::{Poison, PoisonGuard};
use super::shim::{AtomicUsize, Ordering, SpinGuard, SpinLock, constructor};
use super::wait::{End, Queue, Reason, WaitLimit, wait, wake, wake_all};
use crate::fiber::WaitKind;
use crate::interrupt::Interrupt;
use core::cell::UnsafeCell;
use core::fmt;
use core::marker::PhantomData;
use core::ops::{Deref, DerefMut};
use std::time::Duration;

const WRITER: usize = 1;
/// The queue is not empty. Changes only under the queue's lock.
const QUEUED: usize = 2;
/// One reader; the bits above count them.
const READER: usize = 4;
/// Half the range, so that the count cannot overflow.
const READERS_MAX: usize = usize::MAX / 2;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

struct QueueEntry {
    access: Access,
    passed_over: u32,
    /// It was handed the lock. Otherwise it is a writer that must compete for it.
    owns: bool,
}

/// Invariant: if the lock is free and the queue is not empty, a woken writer is about to try it. If
/// that fails, the new holder finds `QUEUED` when it unlocks.
///
/// While the lock is held and `QUEUED` is set, readers join only under the queue's lock. So a sole
/// holder that also has the queue's lock is the word's only writer.
#[repr(C)]
struct RawRwLock {
    holder: Holder,
    state: AtomicUsize,
    queue: SpinLock<Queue<QueueEntry>>,
}

impl RawRwLock {
    constructor! {
        fn new() -> Self {
            let queue = SpinLock::new(Queue::new());
            Self { holder: Holder::new(), state: AtomicUsize::new(0), queue }
        }
    }

    /// Returns the state after a newcomer locks, if it may. It overtakes waiters only on a free
    /// lock: otherwise overlapping readers could starve a writer.
    #[inline]
    fn taken(state: usize, access: Access) -> Option<usize> {
        match access {
            Access::Write => (state & !QUEUED == 0).then_some(state | WRITER),
            Access::Read if state & WRITER != 0 || (state & QUEUED != 0 && state != QUEUED) => None,
            Access::Read => {
                assert!(state < READERS_MAX, "too many readers");
                Some(state + READER)
            }
        }
    }

    #[inline]
    fn try_lock(&self, access: Access) -> bool {
        let lock = |state| Self::taken(state, access);
        self.state.fetch_update(Ordering::Acquire, Ordering::Relaxed, lock).is_ok()
    }

    #[inline]
    fn lock(&self, access: Access, limit: WaitLimit) -> Result<(), WaitError> {
        if self.try_lock(access) { Ok(()) } else { self.lock_contended(access, limit) }
    }

    #[cold]
    fn lock_contended(&self, access: Access, limit: WaitLimit) -> Result<(), WaitError> {
        let mut end = End::Back;
        let mut entry = QueueEntry { access, passed_over: 0, owns: false };
        loop {
            let queue = self.queue.lock();
            if self.lock_or_mark_queued(access) {
                return Ok(());
            }
            let reason = Reason::new(WaitKind::Lock, self);
            match wait(&self.queue, queue, |queue| queue, (end, entry), (reason, limit), || ()) {
                Ok(QueueEntry { owns: true, .. }) => return Ok(()),
                Ok(QueueEntry { passed_over, .. }) => {
                    end = End::Front;
                    entry = QueueEntry { access, passed_over: passed_over + 1, owns: false };
                }
                Err(withdrawn) => {
                    // Readers queued behind this waiter may now join the current ones.
                    self.let_readers_in(withdrawn.guard);
                    return Err(withdrawn.error);
                }
            }
        }
    }

    /// Returns true if it took the lock. The caller holds the queue's lock.
    fn lock_or_mark_queued(&self, access: Access) -> bool {
        let mark = |state| (state & QUEUED == 0).then_some(state | QUEUED);
        let change = |state| Self::taken(state, access).or(mark(state));
        let before = self.state.fetch_update(Ordering::Acquire, Ordering::Relaxed, change);
        before.is_ok_and(|state| Self::taken(state, access).is_some())
    }

    #[inline]
    fn unlock_read(&self) {
        let leave = |state| (state != READER | QUEUED).then(|| state - READER);
        if self.state.fetch_update(Ordering::Release, Ordering::Relaxed, leave).is_err() {
            self.unlock_last_reader();
        }
    }

    #[cold]
    fn unlock_last_reader(&self) {
        let queue = self.queue.lock();
        // Acquire: orders the other readers' accesses before the next holder's.
        match self.state.load(Ordering::Acquire) == READER | QUEUED {
            true => self.pass_on(queue),
            // The last waiter has withdrawn, and perhaps others read by now.
            false => {
                drop(queue);
                self.unlock_read();
            }
        }
    }

    #[inline]
    fn unlock_write(&self) {
        self.holder.set_to_readers();
        if self.state.compare_exchange(WRITER, 0, Ordering::Release, Ordering::Relaxed).is_err() {
            self.pass_on(self.queue.lock());
        }
    }

    /// Passes the lock from its sole holder to the queue.
    #[cold]
    fn pass_on(&self, mut queue: SpinGuard<'_, Queue<QueueEntry>>) {
        let first = queue.first().map(|entry| (entry.access, entry.passed_over));
        let (held, owns) = match first {
            Some((Access::Read, _)) => (READER, true),
            Some((Access::Write, PASSED_OVER_MAX..)) => (WRITER, true),
            _ => (0, false),
        };
        // Before the grant, because a granted thread may unlock immediately.
        self.state.store(held | QUEUED, Ordering::Release);
        let next = queue.grant(|entry| entry.owns = owns);
        self.let_readers_in(queue);
        wake(next);
    }

    /// Admits the readers at the front of the queue if the lock is read-locked. Updates `QUEUED`.
    fn let_readers_in(&self, queue: SpinGuard<'_, Queue<QueueEntry>>) {
        wake_all(&self.queue, queue, |queue| {
            let is_reader = queue.first().is_some_and(|entry| entry.access == Access::Read);
            let join = |state| (state & WRITER == 0 && state >= READER).then_some(state + READER);
            let joined = is_reader
                && self.state.fetch_update(Ordering::Acquire, Ordering::Relaxed, join).is_ok();
            let waiter = if joined { queue.grant(|entry| entry.owns = true) } else { None };
            if queue.is_empty() {
                self.state.fetch_and(!QUEUED, Ordering::Relaxed);
            }
            waiter
        });
    }
}

/// A reader-writer lock that suspends fibers directly. Uncontended, it takes one atomic operation.
///
/// **Fairness.** New readers queue behind a waiting writer, so a recursive read lock can deadlock.
/// All readers at the front of the queue enter together.
///
/// **Poisoning.** A writer's panic poisons the lock, as with [`Mutex`](super::Mutex).
///
/// ```
/// use squall_fiber::sync::RwLock;
///
/// let settings = RwLock::new(vec!["fast"]);
/// assert_eq!(settings.read().len(), 1);
/// settings.write().push("safe");
/// assert_eq!(*settings.read(), ["fast", "safe"]);
/// ```
pub struct RwLock<T: ?Sized> {
    raw: RawRwLock,
    poison: Poison,
    value: UnsafeCell<T>,
}

// SAFETY: the lock hands out `&mut T` to one holder at a time, on any thread.
unsafe impl<T: ?Sized + Send> Send for RwLock<T> {}
// SAFETY: as above, and several threads get `&T`.
unsafe impl<T: ?Sized + Send + Sync> Sync for RwLock<T> {}

impl<T> RwLock<T> {
    constructor! {
        /// Creates an unlocked lock.
        pub fn new(value: T) -> Self {
            Self { raw: RawRwLock::new(), poison: Poison::new(), value: UnsafeCell::new(value) }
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

impl<T: ?Sized> RwLock<T> {
    /// Takes the lock for reading. Nothing interrupts the wait.
    ///
    /// # Panics
    /// When poisoned.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread while a writer holds or awaits the lock.
    #[inline]
    #[track_caller]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.lock_uninterrupted(Access::Read);
        self.reading()
    }

    /// Takes the lock for writing. Nothing interrupts the wait.
    ///
    /// # Panics
    /// When poisoned.
    ///
    /// # Blocking
    /// Suspends the fiber while others hold the lock; outside a fiber, blocks the thread.
    #[inline]
    #[track_caller]
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.lock_uninterrupted(Access::Write);
        self.writing()
    }

    /// Like [`RwLock::read`], but cancellation and [`crate::with_deadline`] end the wait.
    ///
    /// # Errors
    /// What interrupted the wait. An interrupted fiber still gets a free lock.
    ///
    /// # Panics
    /// When poisoned.
    ///
    /// # Blocking
    /// As [`RwLock::read`].
    #[track_caller]
    pub fn read_interruptible(&self) -> Result<RwLockReadGuard<'_, T>, Interrupt> {
        self.raw.lock(Access::Read, WaitLimit::INTERRUPTIBLE).map_err(WaitError::into_interrupt)?;
        Ok(self.reading())
    }

    /// Like [`RwLock::write`], but cancellation and [`crate::with_deadline`] end the wait.
    ///
    /// # Errors
    /// What interrupted the wait. An interrupted fiber still gets a free lock.
    ///
    /// # Panics
    /// When poisoned.
    ///
    /// # Blocking
    /// As [`RwLock::write`].
    #[track_caller]
    pub fn write_interruptible(&self) -> Result<RwLockWriteGuard<'_, T>, Interrupt> {
        self.raw
            .lock(Access::Write, WaitLimit::INTERRUPTIBLE)
            .map_err(WaitError::into_interrupt)?;
        Ok(self.writing())
    }

    /// As [`RwLock::read_interruptible`], and waits no longer than `timeout`.
    ///
    /// # Errors
    /// On timeout or interruption.
    ///
    /// # Panics
    /// When poisoned.
    ///
    /// # Blocking
    /// As [`RwLock::read`].
    #[track_caller]
    pub fn try_read_for(&self, timeout: Duration) -> Result<RwLockReadGuard<'_, T>, WaitError> {
        self.lock_for(Access::Read, timeout)?;
        Ok(self.reading())
    }

    /// As [`RwLock::write_interruptible`], and waits no longer than `timeout`.
    ///
    /// # Errors
    /// On timeout or interruption.
    ///
    /// # Panics
    /// When poisoned.
    ///
    /// # Blocking
    /// As [`RwLock::write`].
    #[track_caller]
    pub fn try_write_for(&self, timeout: Duration) -> Result<RwLockWriteGuard<'_, T>, WaitError> {
        self.lock_for(Access::Write, timeout)?;
        Ok(self.writing())
    }

    /// Takes the lock for reading if that needs no waiting.
    ///
    /// # Panics
    /// When poisoned.
    ///
    /// # Blocking
    /// Never.
    #[track_caller]
    pub fn try_read(&self) -> Option<RwLockReadGuard<'_, T>> {
        self.raw.try_lock(Access::Read).then(|| self.reading())
    }

    /// Takes the lock for writing if that needs no waiting.
    ///
    /// # Panics
    /// When poisoned.
    ///
    /// # Blocking
    /// Never.
    #[track_caller]
    pub fn try_write(&self) -> Option<RwLockWriteGuard<'_, T>> {
        self.raw.try_lock(Access::Write).then(|| self.writing())
    }

    /// Whether a writer has panicked.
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

    #[inline]
    fn lock_uninterrupted(&self, access: Access) {
        if self.raw.lock(access, WaitLimit::ENDLESS).is_err() {
            unreachable!("nothing ends this wait but the lock");
        }
    }

    fn lock_for(&self, access: Access, timeout: Duration) -> Result<(), WaitError> {
        match self.raw.try_lock(access) {
            true => Ok(()),
            false => self.raw.lock(access, WaitLimit::at_most(timeout)),
        }
    }

    #[inline]
    #[track_caller]
    fn reading(&self) -> RwLockReadGuard<'_, T> {
        let guard = RwLockReadGuard { lock: self, _not_send: PhantomData };
        self.poison.check();
        guard
    }

    #[inline]
    #[track_caller]
    fn writing(&self) -> RwLockWriteGuard<'_, T> {
        self.raw.holder.set_to_caller();
        let guard = RwLockWriteGuard {
            lock: self,
            poison_guard: Poison::poison_guard(),
            _not_send: PhantomData,
        };
        self.poison.check();
        guard
    }
}

impl<T: Default> Default for RwLock<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> From<T> for RwLock<T> {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

impl<T: ?Sized + fmt::Debug> fmt::Debug for RwLock<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("RwLock");
        let guard = self
            .raw
            .try_lock(Access::Read)
            .then(|| RwLockReadGuard { lock: self, _not_send: PhantomData });
        match guard {
            Some(guard) => debug.field("value", &&*guard),
            None => debug.field("value", &format_args!("<locked>")),
        };
        debug.field("is_poisoned", &self.is_poisoned()).finish_non_exhaustive()
    }
}

/// Holds a [`RwLock`] for reading until dropped.
#[must_use = "the lock is released as soon as the guard is dropped"]
pub struct RwLockReadGuard<'a, T: ?Sized> {
    lock: &'a RwLock<T>,
    _not_send: PhantomData<*const ()>,
}

// SAFETY: through `&RwLockReadGuard<T>` only `&T` can be reached.
unsafe impl<T: ?Sized + Sync> Sync for RwLockReadGuard<'_, T> {}

impl<T: ?Sized> Deref for RwLockReadGuard<'_, T> {
    type Target = T;
    #[inline]
    fn deref(&self) -> &T {
        // SAFETY: the guard holds a read lock.
        unsafe { &*self.lock.value.get() }
    }
}

impl<T: ?Sized> Drop for RwLockReadGuard<'_, T> {
    #[inline]
    fn drop(&mut self) {
        self.lock.raw.unlock_read();
    }
}

impl<T: ?Sized + fmt::Debug> fmt::Debug for RwLockReadGuard<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}

/// Holds a [`RwLock`] for writing until dropped.
#[must_use = "the lock is released as soon as the guard is dropped"]
pub struct RwLockWriteGuard<'a, T: ?Sized> {
    lock: &'a RwLock<T>,
    poison_guard: PoisonGuard,
    _not_send: PhantomData<*const ()>,
}

// SAFETY: through `&RwLockWriteGuard<T>` only `&T` can be reached.
unsafe impl<T: ?Sized + Sync> Sync for RwLockWriteGuard<'_, T> {}

impl<T: ?Sized> Deref for RwLockWriteGuard<'_, T> {
    type Target = T;
    #[inline]
    fn deref(&self) -> &T {
        // SAFETY: the guard holds the write lock.
        unsafe { &*self.lock.value.get() }
    }
}

impl<T: ?Sized> DerefMut for RwLockWriteGuard<'_, T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: the guard holds the write lock and is borrowed mutably.
        unsafe { &mut *self.lock.value.get() }
    }
}

impl<T: ?Sized> Drop for RwLockWriteGuard<'_, T> {
    #[inline]
    fn drop(&mut self) {
        self.lock.poison.leave(self.poison_guard);
        self.lock.raw.unlock_write();
    }
}

impl<T: ?Sized + fmt::Debug> fmt::Debug for RwLockWriteGuard<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}
