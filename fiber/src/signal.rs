//! Signal handlers and timers that send signals, for dumps, sampling and the overflow report.

use crate::sys::raw_syscall;
use core::ffi::{c_int, c_long, c_void};
use core::{mem, ptr};
use std::time::Duration;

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
        let exchange =
            |new, old| raw_syscall(libc::SYS_rt_sigaction, [signal.into(), new, old, 8, 0, 0]);
        exchange(0, &raw mut words as i64);
        (words[0], words[3]) = (handler as u64, crate::sys::blockable(u64::MAX));
        exchange(&raw const words as i64, 0) == 0
    }
}

/// A timer of the kernel that signals one thread periodically, until it is dropped.
pub(crate) struct SignalTimer(c_int);

impl SignalTimer {
    /// Returns `None` if the kernel has no timer, or the thread has exited.
    ///
    /// # Safety
    /// `signal` has a handler that accepts `value`, even after the timer is dropped.
    pub(crate) unsafe fn start(
        clock: libc::clockid_t,
        period: Duration,
        thread_id: i32,
        signal: c_int,
        value: *mut c_void,
    ) -> Option<Self> {
        let (tv_sec, tv_nsec) = (period.as_secs() as libc::time_t, period.subsec_nanos().into());
        let period = libc::timespec { tv_sec, tv_nsec };
        let setting = libc::itimerspec { it_interval: period, it_value: period };
        let mut id: c_int = 0;
        // SAFETY: zeroes are a valid event, all pointers are live, and the timer is new.
        unsafe {
            let mut event: libc::sigevent = mem::zeroed();
            (event.sigev_notify, event.sigev_notify_thread_id) = (libc::SIGEV_THREAD_ID, thread_id);
            (event.sigev_signo, event.sigev_value.sival_ptr) = (signal, value);
            let (event, setting) = (&raw const event as c_long, &raw const setting as c_long);
            let arguments = [clock.into(), event, &raw mut id as c_long, 0, 0, 0];
            let timer = (raw_syscall(libc::SYS_timer_create, arguments) == 0).then(|| Self(id))?;
            let arguments = [id.into(), 0, setting, 0, 0, 0];
            (raw_syscall(libc::SYS_timer_settime, arguments) == 0).then_some(timer)
        }
    }
}

impl Drop for SignalTimer {
    fn drop(&mut self) {
        // SAFETY: the timer is this value's.
        unsafe { raw_syscall(libc::SYS_timer_delete, [self.0.into(), 0, 0, 0, 0, 0]) };
    }
}
