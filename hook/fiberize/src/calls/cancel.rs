//! `pthread_cancel`. It pins a fiber, and glibc then cancels it on its carrier like any thread.
//!
//! The hooks serve condition waits without glibc, also for plain threads, so this file ends them.

use core::ffi::c_int;
use core::ptr;
use core::sync::atomic::{AtomicU32, Ordering};

use libc::pthread_t;
use squall_fiber::lock::NoHandlers;

use super::{Call, Word};
use crate::carrier::Spare;
use crate::report::Reason;
use crate::thread::Thread;
use crate::{moves, place, sys};

export! {
    pthread_cancel => cancel;
    pthread_testcancel pthread_setcanceltype => |call| {
        moves::follow_pin();
        call.libc()
    };
}

/// Counts the threads that have ended a condition wait and are about to cancel the waiter.
static CANCELLING: AtomicU32 = AtomicU32::new(0);

fn cancel(call: Call) -> Word {
    if call.names_caller() || squall_fiber::is_forked_child() {
        let has_kernel_thread = moves::pin_caller(Reason::Cancelled);
        return if has_kernel_thread { call.libc() } else { libc::EAGAIN.into() };
    }
    match call.fiber() {
        Some(thread) => cancel_fiber(call, thread),
        None => cancel_plain_thread(call),
    }
}

fn cancel_plain_thread(call: Call) -> Word {
    // Other threads spin until the count is 0 again.
    let _handlers = NoHandlers::enter();
    // In this order, because a detached thread may be gone right after its cancellation.
    CANCELLING.fetch_add(1, Ordering::SeqCst);
    end_condition_wait(call);
    let result = call.libc();
    CANCELLING.fetch_sub(1, Ordering::SeqCst);
    result
}

fn cancel_fiber(call: Call, thread: &Thread) -> Word {
    // Makes glibc load its unwinder now, and not under the lock or in sysmon's handler.
    // SAFETY: there is space for one address.
    unsafe { libc::backtrace(&mut ptr::null_mut(), 1) };
    let pinned = thread.pin(Reason::Cancelled, Spare::take, |carrier, assignment| {
        // A fiber that has not arrived yet cancels itself when it does.
        assignment.is_cancelled = true;
        if assignment.has_arrived {
            cancel_on(call, carrier.thread_id);
        }
        end_condition_wait(call);
    });
    // To cancel a thread that has ended is no error.
    if pinned == Err(libc::EAGAIN) { libc::EAGAIN.into() } else { 0 }
}

/// Wakes the thread that the call names, if it waits for a condition variable.
fn end_condition_wait(call: Call) {
    let own_word = squall_fiberize_hooks::fiberize::condition_word();
    let word = place::of_thread(call.words[0] as pthread_t, own_word);
    // SAFETY: the id is valid, and so are its thread-locals.
    sys::futex_notify(unsafe { &*word });
}

/// Makes glibc cancel the calling fiber, which has arrived on its carrier.
pub(crate) fn cancel_caller() {
    // SAFETY: the caller's own id.
    unsafe { Call::new(&pthread_cancel::SYMBOL, [sys::pthread_self() as Word]) }.libc();
}

/// As [`cancel_caller`], as if another thread had called: nothing unwinds while signals are
/// blocked.
pub(crate) fn cancel_caller_later() {
    // SAFETY: the caller's own id. The closure uses no thread-local of the fiber.
    unsafe {
        let call = Call::new(&pthread_cancel::SYMBOL, [sys::pthread_self() as Word]);
        squall_fiber::foreign::as_kernel_thread(&mut || cancel_on(call, sys::thread_id()));
    }
}

/// Calls glibc's `pthread_cancel` for a fiber that runs on the carrier with this id.
fn cancel_on(call: Call, carrier: c_int) {
    // ESRCH: glibc has sent its signal to the fiber's id, which the kernel does not know.
    if call.libc() as c_int == libc::ESRCH {
        sys::kill(carrier, sys::SIGCANCEL);
    }
}

/// The cancellation point of a condition wait, which the hooks serve without glibc.
pub(super) fn test_cancel() {
    while CANCELLING.load(Ordering::SeqCst) != 0
        && Thread::current().is_none()
        && !squall_fiber::is_forked_child()
    {
        // SAFETY: takes no arguments.
        unsafe { sys::kernel!(SYS_sched_yield) };
    }
    moves::follow_pin();
    // SAFETY: takes no arguments.
    unsafe { Call::new(&pthread_testcancel::SYMBOL, []) }.libc();
}
