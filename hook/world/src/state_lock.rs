//! The lock of a simulation's state, which only one thread uses during a run.
//!
//! In a debug build all of Rust's atomic operations share a few functions, whose instructions trap
//! (see `traps/`). This lock would cause half of the traps, so it uses libc's instructions.

use core::cell::UnsafeCell;
use core::marker::PhantomData;
use core::ops::{Deref, DerefMut};

/// A spin lock.
pub struct StateLock<T> {
    /// Boxed, because libc's objects must not move.
    word: Box<UnsafeCell<libc::pthread_spinlock_t>>,
    value: UnsafeCell<T>,
}

// SAFETY: one thread at a time gets `&mut T`, so `T: Send` suffices.
unsafe impl<T: Send> Sync for StateLock<T> {}

impl<T> StateLock<T> {
    /// Creates an unlocked lock.
    pub fn new(value: T) -> Self {
        let word = Box::new(UnsafeCell::new(0));
        // SAFETY: the word is valid and unused.
        unsafe { libc::pthread_spin_init(word.get(), libc::PTHREAD_PROCESS_PRIVATE) };
        Self { word, value: UnsafeCell::new(value) }
    }

    /// Takes the lock. The fiber must not suspend until it has dropped the guard.
    pub fn lock(&self) -> StateGuard<'_, T> {
        // SAFETY: the word is initialised. Unlike `pthread_spin_lock`, this function has no hook.
        while unsafe { libc::pthread_spin_trylock(self.word.get()) } != 0 {
            core::hint::spin_loop();
        }
        StateGuard(self, PhantomData)
    }
}

/// Holds a [`StateLock`] until dropped.
pub struct StateGuard<'a, T>(&'a StateLock<T>, PhantomData<&'a mut T>);

impl<T> Deref for StateGuard<'_, T> {
    type Target = T;
    fn deref(&self) -> &T {
        // SAFETY: the guard holds the lock.
        unsafe { &*self.0.value.get() }
    }
}

impl<T> DerefMut for StateGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: the guard holds the lock and is borrowed mutably.
        unsafe { &mut *self.0.value.get() }
    }
}

impl<T> Drop for StateGuard<'_, T> {
    fn drop(&mut self) {
        // SAFETY: the guard holds the lock.
        unsafe { libc::pthread_spin_unlock(self.0.word.get()) };
    }
}
