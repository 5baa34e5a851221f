//! The mutex that the runtime uses inside itself.
//!
//! std's mutex makes hooked futex calls, and a fiber that suspends inside the scheduler deadlocks
//! its worker. This one blocks the thread by a raw system call. Critical sections must be short and
//! neither suspend nor call user code, including the program's allocator (see [`crate::heap`]).

mod no_handlers;

#[doc(hidden)]
pub use no_handlers::NoHandlers;

use crate::sys;
use core::cell::UnsafeCell;
use core::ops::{Deref, DerefMut};
use core::sync::atomic::{AtomicU32, Ordering};

const UNLOCKED: u32 = 0;
const LOCKED: u32 = 1;
const CONTENDED: u32 = 2;
/// Spins before a waiter sleeps: about 1 µs, longer than any critical section.
const SPINS: u32 = 100;

thread_local! {
    static HELD: core::cell::Cell<i32> = const { core::cell::Cell::new(0) };
}

#[inline(always)]
pub(crate) fn count_held(change: i32) {
    if cfg!(debug_assertions) {
        HELD.set(HELD.get() + change);
    }
}

/// Whether the caller holds one of the runtime's locks. For tests: false without debug assertions.
///
/// ```
/// assert!(!squall_fiber::lock::is_held());
/// ```
pub fn is_held() -> bool {
    HELD.get() != 0
}

/// A futex mutex after Drepper, "Futexes Are Tricky", section 6 (mutex 3). Never suspends a fiber.
///
/// ```
/// let lock = squall_fiber::lock::Lock::new(1);
/// *lock.lock() += 1;
/// assert_eq!(*lock.lock(), 2);
/// ```
#[derive(Debug)]
pub struct Lock<T> {
    state: AtomicU32,
    value: UnsafeCell<T>,
}

// SAFETY: one thread at a time gets `&mut T`, so `T: Send` suffices.
unsafe impl<T: Send> Send for Lock<T> {}
// SAFETY: as above.
unsafe impl<T: Send> Sync for Lock<T> {}

impl<T> Lock<T> {
    /// Creates an unlocked lock.
    pub const fn new(value: T) -> Self {
        Self { state: AtomicU32::new(UNLOCKED), value: UnsafeCell::new(value) }
    }

    /// Takes the lock.
    ///
    /// # Blocking
    /// Blocks the thread, never the fiber alone.
    #[inline]
    pub fn lock(&self) -> Guard<'_, T> {
        no_handlers::enter();
        if self
            .state
            .compare_exchange(UNLOCKED, LOCKED, Ordering::Acquire, Ordering::Relaxed)
            .is_err()
        {
            self.lock_contended();
        }
        count_held(1);
        Guard { lock: self }
    }

    #[cold]
    fn lock_contended(&self) {
        for _ in 0..SPINS {
            core::hint::spin_loop();
            if self.state.load(Ordering::Relaxed) == UNLOCKED
                && self
                    .state
                    .compare_exchange(UNLOCKED, LOCKED, Ordering::Acquire, Ordering::Relaxed)
                    .is_ok()
            {
                return;
            }
        }
        while self.state.swap(CONTENDED, Ordering::Acquire) != UNLOCKED {
            sys::futex_wait(&self.state, CONTENDED, None);
        }
    }

    #[inline(always)]
    pub(crate) fn get_mut(&mut self) -> &mut T {
        self.value.get_mut()
    }
}

/// Holds a [`Lock`] until dropped.
#[derive(Debug)]
pub struct Guard<'a, T> {
    lock: &'a Lock<T>,
}

impl<T> Deref for Guard<'_, T> {
    type Target = T;
    fn deref(&self) -> &T {
        // SAFETY: the guard holds the lock.
        unsafe { &*self.lock.value.get() }
    }
}

impl<T> DerefMut for Guard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: the guard holds the lock and is borrowed mutably.
        unsafe { &mut *self.lock.value.get() }
    }
}

impl<T> Drop for Guard<'_, T> {
    #[inline]
    fn drop(&mut self) {
        count_held(-1);
        if self.lock.state.swap(UNLOCKED, Ordering::Release) == CONTENDED {
            sys::futex_wake(&self.lock.state, 1);
        }
        no_handlers::leave();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excludes_threads() {
        let lock = Lock::new(0u64);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..50_000 {
                        let mut guard = lock.lock();
                        // A read and a write apart, so that a broken lock loses updates.
                        let seen = *guard;
                        core::hint::black_box(seen);
                        *guard = seen + 1;
                    }
                });
            }
        });
        assert_eq!(*lock.lock(), 200_000);
    }
}
