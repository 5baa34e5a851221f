//! Calls that install signal handlers.
//!
//! Workers do not block SIGPIPE, so its default action would end the process even for a fiber that
//! blocks it. A handler, the *stand-in*, takes the place of that action. The program never sees it.

use core::ffi::c_int;

use libc::{SIG_DFL, SIGPIPE};

use super::signals::{fiber_on_worker, mask_of_caller};
use super::{Call, Word};
use crate::report::Reason;
use crate::sys::{self, Action, Signals, bit};
use crate::{moves, runtime};

export! {
    sigaction => set_action;
    signal bsd_signal sysv_signal __sysv_signal => set_handler;
    // glibc also reads and changes the kernel thread's mask in it.
    sigset => |call| {
        moves::pin_caller(Reason::Signals);
        set_handler(call)
    };
    sigaltstack => Call::hook;
}

/// Stands in for the default action of SIGPIPE, which must spare a fiber that blocks the signal.
extern "C" fn on_broken_pipe(_: c_int) {
    if fiber_on_worker().is_none() || (mask_of_caller() & bit(SIGPIPE)) == 0 {
        // SAFETY: the default action has no handler.
        unsafe { Action::default().install(SIGPIPE) };
        sys::kill(sys::thread_id(), SIGPIPE);
    }
}

fn stand_in() -> usize {
    on_broken_pipe as *const () as usize
}

/// Called when the workers start.
pub(crate) fn catch_broken_pipes() {
    if Action::of(SIGPIPE).handler == SIG_DFL {
        // SAFETY: the handler is async-signal-safe.
        unsafe { libc::signal(SIGPIPE, stand_in()) };
    }
}

/// Keeps the stand-in off the program's stacks, which the default action would not touch.
fn shelter_stand_in(handler: usize) {
    if handler == stand_in() {
        let mut action = Action::of(SIGPIPE);
        action.handler = handler;
        action.mask = Signals::MAX;
        action.flags |= libc::SA_ONSTACK as u64;
        // SAFETY: the handler is async-signal-safe, and ignores further arguments.
        unsafe { action.install(SIGPIPE) };
    }
}

/// Returns the handler to install in place of the program's.
fn for_kernel(signal: c_int, handler: usize) -> usize {
    if signal == SIGPIPE && handler == SIG_DFL && runtime::get().is_some() {
        stand_in()
    } else {
        handler
    }
}

/// Returns the handler to report in place of the installed one.
fn for_program(handler: usize) -> usize {
    if handler == stand_in() { SIG_DFL } else { handler }
}

/// The hook has the table of the program's handlers, also in a forked child.
fn install(call: Call) -> Word {
    call.invoke(&call.symbol.hook)
}

/// `signal(number, handler)` and its variants.
fn set_handler(call: Call) -> Word {
    let handler = for_kernel(call.int(0), call.words[1] as usize);
    let old = install(call.with(1, handler as Word));
    shelter_stand_in(handler);
    for_program(old as usize) as Word
}

/// `sigaction(number, new, old)`.
fn set_action(call: Call) -> Word {
    // SAFETY: the argument is null or an action.
    let mut new = unsafe { call.pointer::<libc::sigaction>(1).as_ref() }.copied();
    if let Some(new) = &mut new {
        new.sa_sigaction = for_kernel(call.int(0), new.sa_sigaction);
    }
    let new_pointer = new.as_ref().map_or(core::ptr::null(), core::ptr::from_ref);
    let result = install(call.with(1, new_pointer as Word));
    if let Some(new) = &new {
        shelter_stand_in(new.sa_sigaction);
    }
    if result as c_int == 0
        // SAFETY: the argument is null or an action, which the call has filled.
        && let Some(old) = unsafe { call.pointer::<libc::sigaction>(2).as_mut() }
    {
        old.sa_sigaction = for_program(old.sa_sigaction);
    }
    result
}
