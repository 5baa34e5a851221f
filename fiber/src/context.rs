//! The thread-locals that name the current fiber and worker.
//!
//! With private TLS, `CURRENT` lies in the fiber's block and is written once. With shared TLS it
//! lies in the worker's block and is written before each switch. It is null outside a fiber.

pub(crate) use crate::child::{install_fork_handler, is_forked_child};
use crate::fiber::{Current, Inner};
use crate::reference::FiberRef;
use crate::scheduler::Shared;
use crate::worker::{Worker, WorkerThread};
use core::cell::Cell;
use core::mem::ManuallyDrop;
use core::ptr;

thread_local! {
    static CURRENT: Cell<*const Inner> = const { Cell::new(ptr::null()) };
    /// Set on worker threads; in a private-TLS fiber it is never set.
    static WORKER: Cell<(*const Shared, *const WorkerThread)> =
        const { Cell::new((ptr::null(), ptr::null())) };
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

/// Returns the index of the caller's worker, which may change at the next wait.
#[inline]
pub fn worker_index() -> Option<usize> {
    with_last_worker(|here| here.map(|(_, worker)| worker.index))
}

pub(crate) fn set_current(inner: *const Inner) {
    CURRENT.set(inner);
}

/// Returns this thread's `CURRENT`, which the worker sets for fibers with shared TLS.
pub(crate) fn current_slot() -> *mut *const Inner {
    CURRENT.with(Cell::as_ptr)
}

pub(crate) fn set_worker(shared: *const Shared, thread: *const WorkerThread) {
    WORKER.set((shared, thread));
}

/// Calls `f` with the caller's scheduler and thread, in a fiber or in the worker's loop.
#[inline(always)]
pub(crate) fn with_thread<R>(f: impl FnOnce(Option<(&Shared, &WorkerThread)>) -> R) -> R {
    // SAFETY: as in `with_current`; a fiber that runs has a worker's thread or a dedicated one. A
    // worker's loop keeps both values for as long as WORKER is set.
    f(unsafe {
        match CURRENT.get().as_ref() {
            Some(fiber) if fiber.dedicated.is_active.get() => None,
            Some(fiber) => Some((fiber.scheduler(), WorkerThread::of_running(fiber))),
            None => WORKER.get().0.as_ref().zip(WORKER.get().1.as_ref()),
        }
    })
}

/// Calls `f`, which must not suspend, as the worker's thread. `None` if the caller has no worker.
#[inline(always)]
pub(crate) fn with_worker<R>(f: impl FnOnce(Option<(&Shared, &Worker)>) -> R) -> R {
    with_thread(|here| {
        let hold = here.and_then(|(shared, thread)| Some((shared, thread.hold()?)));
        f(hold.as_ref().map(|(shared, hold)| (*shared, &**hold)))
    })
}

/// As [`with_worker`], but the worker may have moved to another thread.
#[inline(always)]
pub(crate) fn with_last_worker<R>(f: impl FnOnce(Option<(&Shared, &Worker)>) -> R) -> R {
    with_thread(|here| f(here.map(|(shared, thread)| (shared, thread.worker()))))
}

#[inline]
pub(crate) fn with_scheduler<R>(f: impl FnOnce(Option<&Shared>) -> R) -> R {
    // SAFETY: as in `with_thread`.
    f(unsafe {
        CURRENT.get().as_ref().map(|fiber| fiber.scheduler()).or_else(|| WORKER.get().0.as_ref())
    })
}
