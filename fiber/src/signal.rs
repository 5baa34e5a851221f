//! Reads and installs signal handlers, for dumps, sampling and the overflow report.

use core::ffi::c_int;
use core::{mem, ptr};

pub(crate) fn current_action(signal: c_int) -> Option<libc::sigaction> {
    // SAFETY: an all-zero sigaction is valid, and the call only fills it.
    unsafe {
        let mut action = mem::zeroed();
        (libc::sigaction(signal, ptr::null(), &mut action) == 0).then_some(action)
    }
}

/// Installs a handler that runs on the thread's signal stack, because the interrupted stack may be
/// full, and with all signals blocked. On failure it returns false and sets errno.
///
/// # Safety
/// `handler` is async-signal-safe and has the signature that `flags` selects.
pub(crate) unsafe fn set_handler(signal: c_int, handler: *const (), flags: c_int) -> bool {
    // SAFETY: by the contract; an all-zero sigaction is valid.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        action.sa_sigaction = handler as usize;
        action.sa_flags = flags | libc::SA_ONSTACK;
        if libc::sigaction(signal, &action, ptr::null_mut()) != 0 {
            return false;
        }
        // The hooks have put a wrapper in its place, which would move it to the fiber's signal
        // stack. The kernel's struct is handler, flags, restorer and mask.
        let mut words = [0; 4];
        let exchange = |new, old| {
            crate::sys::raw_syscall(libc::SYS_rt_sigaction, [signal.into(), new, old, 8, 0, 0])
        };
        exchange(0, &raw mut words as i64);
        (words[0], words[3]) = (handler as u64, crate::sys::blockable(u64::MAX));
        exchange(&raw const words as i64, 0) == 0
    }
}
