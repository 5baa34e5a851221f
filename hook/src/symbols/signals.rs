//! A fiber's signal mask, its signals to itself, and waiting for signals. All threads must block a
//! signal to the process that a fiber waits for: see [`sigmask`].

use super::identity::is_caller;
use super::time;
use crate::errno::{Errno, return_int};
use crate::real;
use crate::real_os::sigmask::{self, Mask};
use crate::world::in_world_or;
use core::ffi::c_int;
use core::mem::MaybeUninit;
use libc::{pthread_t, siginfo_t, sigset_t, timespec};
use squall_fiber::{Current, with_current};
use std::time::Duration;

/// # Safety
/// `set` and `info` are null or valid.
unsafe fn take(
    current: Current<'_>,
    os: &dyn crate::Os,
    set: *const sigset_t,
    info: *mut siginfo_t,
    timeout: Option<Duration>,
) -> crate::Result<c_int> {
    if let Some(world) = os.world() {
        return Err(world.refuse(current, "waiting for a signal"));
    }
    // SAFETY: by the contract.
    let set = unsafe { Mask::new(set) }.ok_or(Errno(libc::EFAULT))?;
    let mut taken = MaybeUninit::uninit();
    let signal = sigmask::take_signal(current, set, &mut taken, timeout)?;
    if !info.is_null() {
        // SAFETY: the call has filled `taken`, and `info` is valid.
        unsafe { info.write(taken.assume_init()) };
    }
    Ok(signal as c_int)
}

fiber_hooks!(
    fn sigwait(set: *const sigset_t, signal: *mut c_int) -> c_int {
        // SAFETY: the caller passes a set and space for the signal.
        |current, os| match unsafe { take(current, os, set, core::ptr::null_mut(), None) } {
            Ok(taken) => {
                // SAFETY: as above.
                unsafe { signal.write(taken) };
                0
            }
            Err(errno) => errno.0,
        }
    }

    fn sigwaitinfo(set: *const sigset_t, info: *mut siginfo_t) -> c_int {
        // SAFETY: the caller's pointers are null or valid.
        |current, os| return_int(unsafe { take(current, os, set, info, None) })
    }

    fn sigtimedwait(set: *const sigset_t, info: *mut siginfo_t, timeout: *const timespec) -> c_int {
        // SAFETY: the caller's pointers are null or valid.
        |current, os| unsafe {
            let timeout = time::timeout(timeout);
            return_int(timeout.and_then(|timeout| take(current, os, set, info, timeout)))
        }
    }

    /// Waits until a handler has run for a signal that `mask` unblocks. `pause` is not hooked: it
    /// unblocks nothing, so any thread may run the handler.
    fn sigsuspend(mask: *const sigset_t) -> c_int {
        |current, os| {
            if let Some(world) = os.world() {
                return return_int(Err(world.refuse(current, "sigsuspend")));
            }
            // SAFETY: the caller passes a mask.
            return_int(match unsafe { Mask::new(mask) } {
                Some(mask) => sigmask::poll(current, &mut [], None, mask).map(|_| 0),
                None => Err(Errno(libc::EFAULT)),
            })
        }
    }
);

/// Calls `change` so that a fiber changes only its own mask. A world has no signals, and no mask.
///
/// # Safety
/// `old` is null or has space for a set.
unsafe fn change_mask(
    new: *const sigset_t,
    old: *mut sigset_t,
    change: impl FnOnce() -> c_int,
) -> c_int {
    in_world_or(
        // SAFETY: by the contract.
        |_, _| unsafe { old.as_mut().map_or(0, |old| libc::sigemptyset(old)) },
        || {
            with_current(|current| {
                current.filter(|_| !new.is_null()).map(Current::own_signal_mask)
            });
            change()
        },
    )
}

/// Returns the kernel thread that gets a signal for `thread`. A fiber keeps one that it blocks.
fn receiver(thread: pthread_t, signal: c_int) -> pthread_t {
    with_current(|current| match current.filter(|_| is_caller(thread)) {
        Some(current) => {
            current.own_signal(signal);
            current.carrier()
        }
        None => thread,
    })
}

wrappers!(
    fn pthread_sigmask(how: c_int, new: *const sigset_t, old: *mut sigset_t) -> c_int {
        change_mask(new, old, || real::pthread_sigmask(how, new, old))
    }

    fn sigprocmask(how: c_int, new: *const sigset_t, old: *mut sigset_t) -> c_int {
        change_mask(new, old, || real::sigprocmask(how, new, old))
    }

    fn raise(signal: c_int) -> c_int {
        with_current(|current| current.map(|current| current.own_signal(signal)));
        real::raise(signal)
    }

    fn pthread_kill(thread: pthread_t, signal: c_int) -> c_int {
        real::pthread_kill(receiver(thread, signal), signal)
    }

    fn pthread_sigqueue(thread: pthread_t, signal: c_int, value: libc::sigval) -> c_int {
        real::pthread_sigqueue(receiver(thread, signal), signal, value)
    }
);
