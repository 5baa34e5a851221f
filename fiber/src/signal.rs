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

/// Installs a handler on the signal stack, because a fiber's own stack may be full. On failure
/// it returns false and sets errno.
///
/// # Safety
/// `handler` is async-signal-safe and has the signature that `flags` selects.
pub(crate) unsafe fn set_handler(signal: c_int, handler: *const (), flags: c_int) -> bool {
    // SAFETY: by the contract; an all-zero sigaction is valid.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        action.sa_sigaction = handler as usize;
        action.sa_flags = flags | libc::SA_ONSTACK;
        libc::sigaction(signal, &action, ptr::null_mut()) == 0
    }
}
