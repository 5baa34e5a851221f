//! Lock poisoning: after a writer has panicked, locking panics too, because the data may be torn.
//! That equals std's usual `lock().unwrap()`, and costs one relaxed load per lock and unlock.

use super::shim::{AtomicBool, Ordering, constructor};
use std::thread;

pub(super) struct Poison(AtomicBool);

/// A panic that began before the lock was taken does not poison it.
#[derive(Clone, Copy)]
pub(super) struct PoisonGuard {
    was_panicking: bool,
}

impl Poison {
    constructor! {
        pub(super) fn new() -> Self {
            Self(AtomicBool::new(false))
        }
    }

    /// Called after locking for writing.
    #[inline]
    pub(super) fn poison_guard() -> PoisonGuard {
        PoisonGuard { was_panicking: thread::panicking() }
    }

    /// Called before unlocking.
    #[inline]
    pub(super) fn leave(&self, poison_guard: PoisonGuard) {
        if !poison_guard.was_panicking && thread::panicking() {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// Relaxed here and above: the lock itself orders its holders.
    #[inline]
    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn clear(&self) {
        self.0.store(false, Ordering::Relaxed);
    }

    /// Panics if poisoned, except during unwinding, where that would abort the process.
    #[inline]
    #[track_caller]
    pub(super) fn check(&self) {
        if self.is_set() && !thread::panicking() {
            fail();
        }
    }
}

#[cold]
#[track_caller]
fn fail() -> ! {
    panic!("poisoned: a fiber or thread panicked while it held this lock");
}
