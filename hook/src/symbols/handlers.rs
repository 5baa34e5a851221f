//! Signal handlers and signal stacks.
//!
//! The kernel gets [`dispatch`] in place of each handler, so that the runtime knows when one runs.
//! Flags and masks stay as they are, and a query returns the program's own handler.

use crate::errno::{Errno, return_int};
use crate::real;
use core::ffi::{c_int, c_void};
use core::ptr;
use core::sync::atomic::{AtomicUsize, Ordering};
use libc::{sighandler_t, stack_t};
use squall_fiber::with_current;

/// A handler without SA_SIGINFO ignores the last two arguments.
type Handler = unsafe extern "C-unwind" fn(c_int, *mut libc::siginfo_t, *mut c_void);

/// The program's latest handler for each signal. An entry stays for signals that are in delivery.
static HANDLERS: [AtomicUsize; 65] = [const { AtomicUsize::new(0) }; 65];
/// The argument of `sigset` that blocks the signal.
const SIG_HOLD: sighandler_t = 2;

unsafe extern "C-unwind" fn dispatch(
    signal: c_int,
    info: *mut libc::siginfo_t,
    context: *mut c_void,
) {
    let handler = HANDLERS[signal as usize].load(Ordering::Acquire);
    // SAFETY: `install` has stored a handler before the kernel got this function.
    let call = || unsafe { core::mem::transmute::<usize, Handler>(handler)(signal, info, context) };
    let call = || crate::futex::run_handler(call);
    with_current(|current| match current {
        Some(current) => current.run_signal_handler(call),
        None => call(),
    });
}

/// Calls `set` with [`dispatch`] in place of a handler. Returns the program's previous handler.
fn install(
    signal: c_int,
    handler: sighandler_t,
    set: impl FnOnce(sighandler_t) -> sighandler_t,
) -> sighandler_t {
    let Some(entry) = HANDLERS.get(signal as usize) else { return set(handler) };
    let dispatch = dispatch as Handler as sighandler_t;
    let is_function =
        ![libc::SIG_DFL, libc::SIG_IGN, SIG_HOLD, libc::SIG_ERR, dispatch].contains(&handler);
    // A cloned child has no fibers, and may share the table with its parent.
    let (previous, old) = if !is_function || squall_fiber::child::is_cloned_child() {
        (entry.load(Ordering::Acquire), set(handler))
    } else {
        (entry.swap(handler, Ordering::AcqRel), set(dispatch))
    };
    if old == dispatch { previous } else { old }
}

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn sigaction(
    signal: c_int,
    new: *const libc::sigaction,
    old: *mut libc::sigaction,
) -> c_int {
    let mut result = 0;
    // SAFETY: the caller passes null or an action for each.
    unsafe {
        let new = new.as_ref().copied();
        let handler =
            install(signal, new.map_or(libc::SIG_DFL, |new| new.sa_sigaction), |sa_sigaction| {
                let new = new.map(|new| libc::sigaction { sa_sigaction, ..new });
                result =
                    real::sigaction(signal, new.as_ref().map_or(ptr::null(), ptr::from_ref), old);
                if result == 0 && !old.is_null() { (*old).sa_sigaction } else { libc::SIG_ERR }
            });
        if handler != libc::SIG_ERR {
            (*old).sa_sigaction = handler;
        }
    }
    result
}

macro_rules! setters {
    ($($name:ident = real::$real:ident;)*) => {$(
        #[cfg_attr(not(fiberize), unsafe(no_mangle))]
        pub(super) unsafe extern "C" fn $name(signal: c_int, new: sighandler_t) -> sighandler_t {
            // SAFETY: the caller's own arguments, or a handler that calls the caller's.
            install(signal, new, |handler| unsafe { real::$real(signal, handler) })
        }
    )*};
}

setters! {
    signal = real::signal;
    bsd_signal = real::signal;
    sysv_signal = real::sysv_signal;
    __sysv_signal = real::sysv_signal;
    sigset = real::sigset;
}

#[cfg_attr(not(fiberize), unsafe(no_mangle))]
pub(super) unsafe extern "C" fn sigaltstack(new: *const stack_t, old: *mut stack_t) -> c_int {
    // SAFETY: the caller passes null or a stack for each.
    with_current(|current| unsafe {
        let Some(current) = current else { return real::sigaltstack(new, old) };
        let result = current.exchange_signal_stack(new.as_ref());
        if let (Ok(previous), false) = (&result, old.is_null()) {
            old.write(*previous);
        }
        return_int(
            result.map(|_| 0).map_err(|error| Errno(error.raw_os_error().unwrap_or(libc::EINVAL))),
        )
    })
}
