//! Where the caller runs. Every exported function reads this, and so does sysmon's signal.
//!
//! That signal moves a fiber only in [`Place::Program`], and only from code outside this library.
//! So the place cannot change between two statements here, unless they call libc.

use core::cell::Cell;
use core::sync::atomic::{AtomicBool, Ordering, compiler_fence};

use crate::sys;
use crate::thread::Thread;

/// `--name-workers`. Not the default, because it adds a system call to every hooked call.
pub(crate) static NAMES_WORKERS: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// A kernel thread of its own: a plain thread, or a fiber that keeps its carrier.
    Thread,
    /// A carrier that the fiber will give back.
    Borrowed,
    /// A worker, in the program's code or in libc.
    Program,
    /// A worker, in code that may use the worker's state.
    Runtime,
}

thread_local! {
    static PLACE: Cell<Place> = const { Cell::new(Place::Thread) };
}

// The fences order these accesses against signal handlers on the same thread.

#[inline(always)]
pub(crate) fn get() -> Place {
    compiler_fence(Ordering::SeqCst);
    PLACE.get()
}

#[inline(always)]
pub(crate) fn set(place: Place) {
    compiler_fence(Ordering::SeqCst);
    PLACE.set(place);
    compiler_fence(Ordering::SeqCst);
}

/// Returns to the program's code on a worker, which may have run other fibers meanwhile.
#[inline(always)]
pub(crate) fn enter_program() {
    if NAMES_WORKERS.load(Ordering::Relaxed)
        && let Some(thread) = Thread::current()
    {
        thread.name_kernel_thread();
    }
    set(Place::Program);
}

/// Whether the caller has its kernel thread to itself: it is not on a worker.
#[inline]
pub(crate) fn has_kernel_thread() -> bool {
    matches!(get(), Place::Thread | Place::Borrowed)
}

/// Whether the caller is a fiber on a worker that may leave it now.
#[inline]
pub(crate) fn can_move() -> bool {
    get() == Place::Program && !is_in_handler()
}

/// Whether the caller is a fiber inside one of the program's signal handlers.
#[inline]
pub(crate) fn is_in_handler() -> bool {
    squall_fiber::with_current(|current| current.is_some_and(|current| !current.may_suspend()))
}

/// Calls `f`, which uses the runtime, so that sysmon does not move the fiber meanwhile.
#[inline(always)]
pub(crate) fn in_runtime<R>(f: impl FnOnce() -> R) -> R {
    if get() != Place::Program {
        return f();
    }
    set(Place::Runtime);
    let result = f();
    enter_program();
    result
}

/// As [`in_runtime`], and no signal handler runs meanwhile: `f` takes locks that one may need.
pub(crate) fn without_handlers<R>(f: impl FnOnce() -> R) -> R {
    if !has_kernel_thread() {
        // Workers block signals anyway.
        return in_runtime(|| squall_fiber::shield(f));
    }
    let mask = sys::mask(libc::SIG_BLOCK, sys::BLOCKABLE);
    let result = keeping_carrier(f);
    sys::mask(libc::SIG_SETMASK, mask);
    result
}

/// Calls `f` so that a wait inside it does not give a borrowed carrier back.
pub(crate) fn keeping_carrier<R>(f: impl FnOnce() -> R) -> R {
    if get() != Place::Borrowed {
        return f();
    }
    set(Place::Thread);
    let result = f();
    // If `f` has forked, the child has no workers to return to.
    if !squall_fiber::is_forked_child() {
        set(Place::Borrowed);
    }
    result
}

/// Finds another thread's instance of one of the caller's thread-locals: all have one layout.
pub(crate) fn of_thread<T>(thread: libc::pthread_t, own: *const T) -> *const T {
    let distance = thread.wrapping_sub(sys::pthread_self()) as usize;
    (own as usize).wrapping_add(distance) as *const T
}
