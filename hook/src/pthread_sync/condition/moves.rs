//! Continues a fiber's condition wait on its carrier, under fiberize.
//!
//! A fiber leaves its worker for a signal or for `pthread_cancel`. POSIX would allow a spurious
//! wake-up then, but glibc has none, and programs rely on that.

use super::{Entry, Sleeper, Wait};
use core::cell::Cell;
use core::ffi::c_int;
use core::sync::atomic::AtomicU32;

thread_local! {
    /// The wait, and its result if only the mutex is missing.
    static SUSPENDED: Cell<Option<(Wait, Option<c_int>)>> = const { Cell::new(None) };
}

pub(super) fn own_word<'a>() -> &'a AtomicU32 {
    // SAFETY: a thread-local of the caller, which keeps no reference beyond its wait.
    unsafe { &*crate::fiberize::condition_word() }
}

impl Wait {
    /// Replaces the fiber's entry by a thread's. Returns false if a signaller has removed it.
    pub(super) fn become_thread(self, is_own: impl Fn(&Sleeper) -> bool) -> bool {
        self.condition.bucket().change(|queue| {
            let entry = queue.remove_first(|entry| is_own(&entry.sleeper));
            let sleeper = Sleeper::Thread(own_word());
            entry.map(|entry| queue.push_back(Entry { sleeper, ..entry })).is_some()
        })
    }
}

pub(super) fn suspend(wait: Wait, result: Option<c_int>) -> c_int {
    SUSPENDED.set(Some((wait, result)));
    libc::ECANCELED
}

/// Completes the caller's condition wait after it has returned ECANCELED.
///
/// # Safety
/// The mutex of that wait is still valid.
///
/// # Panics
/// Without such a wait.
///
/// # Blocking
/// Blocks the thread.
pub unsafe fn resume_condition_wait() -> c_int {
    let (wait, result) = SUSPENDED.take().expect("the hook has suspended a wait");
    wait.end_in_thread(result.unwrap_or_else(|| wait.sleep(own_word())))
}
