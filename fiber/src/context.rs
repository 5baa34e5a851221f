//! The thread-locals that name the current fiber and worker.
//!
//! With private TLS, `CURRENT` lies in the fiber's block and is written once. With shared TLS it
//! lies in the worker's block and is written before each switch. It is null outside a fiber.
//!
//! A forked child has no workers, so its only thread continues as a plain thread.

use crate::fiber::{Current, Inner};
use crate::reference::FiberRef;
use crate::scheduler::Shared;
use crate::worker::Worker;
use core::cell::Cell;
use core::mem::ManuallyDrop;
use core::ptr;
use core::sync::atomic::{AtomicBool, Ordering};

thread_local! {
    static CURRENT: Cell<*const Inner> = const { Cell::new(ptr::null()) };
    /// Set on worker threads; in a private-TLS fiber it is never set.
    static WORKER: Cell<(*const Shared, *const Worker)> =
        const { Cell::new((ptr::null(), ptr::null())) };
}

static IS_FORKED_CHILD: AtomicBool = AtomicBool::new(false);

/// Whether the process was forked from one with a scheduler, whose epoll instances it must not use.
#[inline]
pub fn is_forked_child() -> bool {
    IS_FORKED_CHILD.load(Ordering::Relaxed)
}

/// # Safety
/// The caller is the only thread of a forked child.
pub(crate) unsafe extern "C" fn in_child() {
    IS_FORKED_CHILD.store(true, Ordering::Relaxed);
    if let Some(carrier) = with_current(|current| current.map(|current| current.carrier())) {
        // SAFETY: this is the child's only thread.
        unsafe { crate::tls::keep_carrier(carrier) };
    }
    set_current(ptr::null());
    set_worker(ptr::null(), ptr::null());
}

pub(crate) fn install_fork_handler() {
    // SAFETY: the handler takes no lock. Without memory the call fails and forks go undetected.
    unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
}

/// Calls `f` with the running fiber, if any. Costs one thread-local read.
#[inline(always)]
pub fn with_current<R>(f: impl FnOnce(Option<Current<'_>>) -> R) -> R {
    let pointer = CURRENT.get();
    if pointer.is_null() {
        return f(None);
    }
    // SAFETY: the registry keeps a running fiber alive. `ManuallyDrop` leaves the count unchanged.
    let inner = unsafe { ManuallyDrop::new(FiberRef::from_raw(pointer)) };
    f(Some(Current::new(&inner)))
}

/// Whether the caller is in a fiber.
#[inline(always)]
pub fn in_fiber() -> bool {
    !CURRENT.get().is_null()
}

pub(crate) fn set_current(inner: *const Inner) {
    CURRENT.set(inner);
}

/// Returns this thread's `CURRENT`, which the worker sets for fibers with shared TLS.
pub(crate) fn current_slot() -> *mut *const Inner {
    CURRENT.with(Cell::as_ptr)
}

pub(crate) fn set_worker(shared: *const Shared, worker: *const Worker) {
    WORKER.set((shared, worker));
}

/// Calls `f` with the caller's scheduler and worker, in a fiber or in the worker's loop.
#[inline]
pub(crate) fn with_worker<R>(f: impl FnOnce(Option<(&Shared, &Worker)>) -> R) -> R {
    // SAFETY: as in `with_current`; a fiber that runs has a worker or a dedicated thread. A
    // worker's loop keeps it for as long as WORKER is set.
    f(unsafe {
        match CURRENT.get().as_ref() {
            Some(fiber) if fiber.dedicated.is_active.get() => None,
            Some(fiber) => Some((fiber.scheduler(), Worker::of_running(fiber))),
            None => WORKER.get().0.as_ref().zip(WORKER.get().1.as_ref()),
        }
    })
}

#[inline]
pub(crate) fn with_scheduler<R>(f: impl FnOnce(Option<&Shared>) -> R) -> R {
    // SAFETY: as in `with_worker`.
    f(unsafe {
        CURRENT.get().as_ref().map(|fiber| fiber.scheduler()).or_else(|| WORKER.get().0.as_ref())
    })
}
