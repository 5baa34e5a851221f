//! The lock inside the primitives.
//!
//! Unlike [`crate::lock::Lock`], it unlocks by a plain store, which saves a quarter of a
//! primitive's cost. So nothing wakes a waiter: if the holder is preempted, it sleeps and retries.
//! Critical sections must be short, and neither suspend nor call user code.

use crate::lock::count_held;
use crate::sys;
use core::cell::UnsafeCell;
use core::hint;
use core::ops::{Deref, DerefMut};
use core::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const FREE: u32 = 0;
const HELD: u32 = 1;
/// Spins before the waiter sleeps: about 1 µs, longer than a running thread holds the lock.
const SPINS: u32 = 100;
/// About the time of a switch to another thread and back.
const NAP: Duration = Duration::from_micros(50);

pub(super) struct SpinLock<T> {
    state: AtomicU32,
    value: UnsafeCell<T>,
}

// SAFETY: one thread at a time gets `&mut T`, so `T: Send` suffices.
unsafe impl<T: Send> Send for SpinLock<T> {}
// SAFETY: as above.
unsafe impl<T: Send> Sync for SpinLock<T> {}

impl<T> SpinLock<T> {
    pub(super) const fn new(value: T) -> Self {
        Self { state: AtomicU32::new(FREE), value: UnsafeCell::new(value) }
    }

    #[inline]
    pub(super) fn lock(&self) -> SpinGuard<'_, T> {
        if self.state.swap(HELD, Ordering::Acquire) != FREE {
            self.lock_contended();
        }
        count_held(1);
        SpinGuard { spin_lock: self }
    }

    #[cold]
    fn lock_contended(&self) {
        loop {
            for _ in 0..SPINS {
                hint::spin_loop();
                if self.state.load(Ordering::Relaxed) == FREE
                    && self.state.swap(HELD, Ordering::Acquire) == FREE
                {
                    return;
                }
            }
            // Returns immediately if the lock is free by now.
            sys::futex_wait(&self.state, HELD, Some(NAP));
        }
    }
}

pub(super) struct SpinGuard<'a, T> {
    spin_lock: &'a SpinLock<T>,
}

impl<T> Deref for SpinGuard<'_, T> {
    type Target = T;
    #[inline(always)]
    fn deref(&self) -> &T {
        // SAFETY: the guard holds the lock.
        unsafe { &*self.spin_lock.value.get() }
    }
}

impl<T> DerefMut for SpinGuard<'_, T> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: the guard holds the lock and is borrowed mutably.
        unsafe { &mut *self.spin_lock.value.get() }
    }
}

impl<T> Drop for SpinGuard<'_, T> {
    #[inline(always)]
    fn drop(&mut self) {
        count_held(-1);
        self.spin_lock.state.store(FREE, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excludes_threads_that_spin_and_sleep() {
        let spin_lock = SpinLock::new(0u64);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for round in 0..20_000 {
                        let mut guard = spin_lock.lock();
                        // A read and a write apart, so that a broken lock loses updates.
                        let seen = *guard;
                        if round % 1000 == 0 {
                            // As if preempted: the others sleep.
                            std::thread::sleep(Duration::from_micros(100));
                        }
                        *guard = hint::black_box(seen) + 1;
                    }
                });
            }
        });
        assert_eq!(*spin_lock.lock(), 80_000);
    }
}
