//! Calls into glibc that a fiber makes on a kernel thread, which the runtime lends to it.
//!
//! A fiber's own thread id is unique only in its process, and unknown to the kernel. So a fiber
//! owns an object of [`Scope::Owned`](super::Scope) under the id of a thread that runs no other
//! fiber, and keeps that thread while it owns any. The kernel then passes on priorities, and marks
//! robust mutexes when the process dies.
//!
//! Under fiberize the runtime lends nothing: the caller of the hook moves the fiber.
//!
//! Each function returns `None` if it has not made the call.

use crate::real;
use core::ffi::c_int;
use core::sync::atomic::{AtomicBool, Ordering};
use squall_fiber::{Current, DedicateError, loan, with_current};
use std::io::Write;

type Call<'a> = &'a dyn Fn() -> c_int;

pub(super) fn is_borrowed() -> bool {
    with_current(|current| current.is_some_and(loan::is_on_borrowed_thread))
}

/// Whether the caller is a fiber that owns an object under its thread's id.
pub(super) fn is_owner() -> bool {
    with_current(|current| current.is_some_and(|current| loan::holds(current) != 0))
}

/// Makes a call that may block its thread.
pub(crate) fn wait(call: Call<'_>) -> Option<c_int> {
    with_current(|current| on_thread(current?, &|| despite_signals(call))?.ok())
}

/// A signal to a thread of the runtime is not for the fiber.
pub(super) fn despite_signals(call: Call<'_>) -> c_int {
    loop {
        let errno = real::errno();
        match call() {
            libc::EINTR => real::set_errno(errno),
            result => return result,
        }
    }
}

/// Makes a call that locks an object.
#[cold]
pub(super) fn take_ownership(call: Call<'_>) -> Option<c_int> {
    with_current(|current| {
        // A fiber with shared thread-locals has its worker's id, which is real.
        let current = current.filter(|current| current.has_private_tls())?;
        let lock = || {
            let result = loan::with_thread_id(current, call);
            if matches!(result, 0 | libc::EOWNERDEAD) {
                loan::hold(current);
            }
            result
        };
        on_thread(current, &lock)?.inspect_err(|reason| warn(current, reason)).ok()
    })
}

/// Makes a call that compares the caller's id with that of an object's owner.
#[cold]
pub(super) fn as_owner(call: Call<'_>) -> Option<c_int> {
    with_current(|current| {
        let current = current.filter(|current| loan::holds(*current) != 0)?;
        on_thread(current, &|| loan::with_thread_id(current, call))?.ok()
    })
}

/// Makes a call that unlocks an object.
#[cold]
pub(super) fn give_up_ownership(call: Call<'_>) -> Option<c_int> {
    as_owner(&|| {
        let result = call();
        if result == 0 {
            with_current(|current| current.map(loan::release));
        }
        result
    })
}

/// Returns `None` in a simulation, which has one process and no threads.
fn on_thread(current: Current<'_>, call: Call<'_>) -> Option<Result<c_int, DedicateError>> {
    crate::in_world_or(|_, _| None, || Some(loan::on_thread(current, call)))
}

fn warn(current: Current<'_>, reason: &DedicateError) {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    if !HAS_WARNED.swap(true, Ordering::Relaxed) {
        let _ = writeln!(
            std::io::stderr(),
            "squall: fiber {} takes a lock under an id that other processes and the kernel do not \
             know, so the lock may not exclude them: it gets no thread because {reason}",
            current.id()
        );
    }
}
