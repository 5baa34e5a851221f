//! Atomics, the internal lock and thread sleep, replaced by loom's under `cfg(loom)`. In `sync/`,
//! only this file and the spin lock may use `core::sync::atomic` or [`crate::sys`].

#[cfg(loom)]
pub(super) use in_model::*;
#[cfg(not(loom))]
pub(super) use real::*;

/// Makes a constructor `const`, except under loom, whose types do not allow it.
macro_rules! constructor {
    ($(#[$attribute:meta])* $vis:vis fn $name:ident($($arguments:tt)*) -> Self $body:block) => {
        $(#[$attribute])*
        #[cfg(not(loom))]
        $vis const fn $name($($arguments)*) -> Self $body

        $(#[$attribute])*
        #[cfg(loom)]
        $vis fn $name($($arguments)*) -> Self $body
    };
}
pub(super) use constructor;

/// Pauses between two attempts at a lock: about 0.6 µs. Each attempt takes the lock's cache line
/// from its holder, which meanwhile completes many short critical sections at full speed.
pub(super) fn back_off() {
    (0..32).for_each(|_| core::hint::spin_loop());
}

#[cfg(not(loom))]
mod real {
    pub(in crate::sync) use crate::sync::spin_lock::{SpinGuard, SpinLock};
    use crate::sys;
    pub(in crate::sync) use core::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
    use std::time::Instant;

    /// core's cell with loom's interface.
    pub(in crate::sync) struct UnsafeCell<T>(core::cell::UnsafeCell<T>);

    impl<T> UnsafeCell<T> {
        pub(in crate::sync) fn new(value: T) -> Self {
            Self(core::cell::UnsafeCell::new(value))
        }

        pub(in crate::sync) fn into_inner(self) -> T {
            self.0.into_inner()
        }

        #[inline(always)]
        pub(in crate::sync) fn with<R>(&self, f: impl FnOnce(*const T) -> R) -> R {
            f(self.0.get())
        }

        #[inline(always)]
        pub(in crate::sync) fn with_mut<R>(&self, f: impl FnOnce(*mut T) -> R) -> R {
            f(self.0.get())
        }
    }

    /// Sleeps the thread while `*word == expected`. False if `deadline` has come first.
    pub(in crate::sync) fn sleep(
        word: &AtomicU32,
        expected: u32,
        deadline: Option<Instant>,
    ) -> bool {
        while word.load(Ordering::Acquire) == expected {
            let timeout =
                deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            if timeout.is_some_and(|timeout| timeout.is_zero()) {
                return false;
            }
            sys::futex_wait(word, expected, timeout);
        }
        true
    }

    /// Wakes a thread from [`sleep`] after the word has changed.
    pub(in crate::sync) struct Sleeper(*const AtomicU32);

    // SAFETY: the pointer is an address to wake, and is never followed.
    unsafe impl Send for Sleeper {}

    impl Sleeper {
        /// For the calling thread, which will sleep on `word`.
        pub(in crate::sync) fn new(word: &AtomicU32) -> Self {
            Self(word)
        }

        /// The word may be gone: a thread that sees the change does not wait for this call.
        pub(in crate::sync) fn wake(self) {
            sys::futex_wake(self.0, 1);
        }
    }
}

#[cfg(loom)]
mod in_model {
    use core::ops::{Deref, DerefMut};
    pub(in crate::sync) use loom::cell::UnsafeCell;
    pub(in crate::sync) use loom::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
    use std::time::Instant;

    pub(in crate::sync) struct SpinLock<T> {
        inner: loom::sync::Mutex<()>,
        value: core::cell::UnsafeCell<T>,
    }

    // SAFETY: as for the real lock.
    unsafe impl<T: Send> Sync for SpinLock<T> {}
    // SAFETY: as above.
    unsafe impl<T: Send> Send for SpinLock<T> {}

    impl<T> SpinLock<T> {
        pub(in crate::sync) fn new(value: T) -> Self {
            Self { inner: loom::sync::Mutex::new(()), value: core::cell::UnsafeCell::new(value) }
        }

        pub(in crate::sync) fn lock(&self) -> SpinGuard<'_, T> {
            let held = self.inner.lock();
            SpinGuard {
                value: self.value.get(),
                _held: held.expect("a model does not panic in a lock"),
            }
        }
    }

    pub(in crate::sync) struct SpinGuard<'a, T> {
        value: *mut T,
        _held: loom::sync::MutexGuard<'a, ()>,
    }

    impl<T> Deref for SpinGuard<'_, T> {
        type Target = T;
        fn deref(&self) -> &T {
            // SAFETY: the lock is held.
            unsafe { &*self.value }
        }
    }

    impl<T> DerefMut for SpinGuard<'_, T> {
        fn deref_mut(&mut self) -> &mut T {
            // SAFETY: the lock is held, and this is the only reference made through the guard.
            unsafe { &mut *self.value }
        }
    }

    /// Any deadline expires immediately. Loom's interleavings then cover every moment of expiry.
    pub(in crate::sync) fn sleep(
        word: &AtomicU32,
        expected: u32,
        deadline: Option<Instant>,
    ) -> bool {
        while word.load(Ordering::Acquire) == expected {
            if deadline.is_some() {
                return false;
            }
            loom::thread::park();
        }
        true
    }

    pub(in crate::sync) struct Sleeper(loom::thread::Thread);

    impl Sleeper {
        pub(in crate::sync) fn new(_: &AtomicU32) -> Self {
            Self(loom::thread::current())
        }

        pub(in crate::sync) fn wake(self) {
            self.0.unpark();
        }
    }
}
