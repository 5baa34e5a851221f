//! What the hooks add for `hook/fiberize`, which compiles them with `cfg(fiberize)`.
//!
//! In that build the hooks are not exported: fiberize's own functions call them. Cancellation also
//! ends waits for locks and futexes, with `ECANCELED`, so that fiberize can move the fiber.

use crate::{per_thread, pthread_sync};
use core::ffi::c_long;
use core::sync::atomic::AtomicU32;

thread_local! {
    static CONDITION_WORD: AtomicU32 = const { AtomicU32::new(0) };
}

/// Returns the futex on which the calling thread waits for condition variables. Any value but 0
/// ends its current or next wait.
pub fn condition_word() -> *const AtomicU32 {
    CONDITION_WORD.with(core::ptr::from_ref)
}

/// Makes threads release mutexes through the hooks from now on, also in condition waits.
pub fn expect_fibers() {
    drop(pthread_sync::WaitCount::new());
}

/// Whether the system call changes state that the kernel keeps for the calling thread.
pub fn changes_caller(number: c_long, mut arguments: [c_long; 6]) -> bool {
    per_thread::changes_caller(number, &mut arguments)
}

/// Blocks signals until it is dropped. Waking a fiber takes locks, and a handler that calls
/// `sem_post` may need the same.
pub(crate) struct NoHandlers(u64);

impl NoHandlers {
    /// `None` in a fiber on a worker, which blocks signals anyway.
    pub(crate) fn enter() -> Option<Self> {
        (!crate::os::takes_fiber_path()).then(|| Self(set_mask(u64::MAX)))
    }
}

impl Drop for NoHandlers {
    fn drop(&mut self) {
        set_mask(self.0);
    }
}

fn set_mask(mask: u64) -> u64 {
    let mut old = 0;
    let arguments = [libc::SIG_SETMASK.into(), &raw const mask as _, &raw mut old as _, 8, 0, 0];
    // SAFETY: both sets have the given size.
    unsafe { squall_fiber::sys::raw_syscall(libc::SYS_rt_sigprocmask, arguments) };
    old
}
