//! The state that a thread has while it runs a worker, and a running fiber's access to that worker.
//!
//! The thread can lose the worker at any moment at which its fiber runs the program's code
//! (`handoff.rs`). So a fiber uses what belongs to the worker's thread only through a [`Hold`].

use super::Worker;
use super::budget::Budget;
use super::lease::Lease;
use crate::fiber::{Current, Inner, Suspend};
use crate::thread_state::CarrierState;
use crate::tls::MallocCache;
use crate::{arch, context, loan, sys};
use core::cell::Cell;
use core::ffi::c_int;
use core::ops::Deref;
use core::ptr::NonNull;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Names one [`WorkerThread`] for good. An address would not: the next thread may get that stack.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Tenure(u64);

impl Tenure {
    /// Differs from that of every thread.
    pub(crate) const NONE: Self = Self(0);

    fn next() -> Self {
        static LAST: AtomicU64 = AtomicU64::new(0);
        Self(LAST.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

/// Lies on the thread's stack. Other threads read only the lease and the last two fields.
pub(crate) struct WorkerThread {
    /// Its scheduler outlives the thread's loop.
    worker: NonNull<Worker>,
    pub(super) tenure: Tenure,
    pub(super) lease: Lease,
    pub(super) budget: Budget,
    /// Many fibers were ready when the loop last ran.
    pub(super) prefetches: Cell<bool>,
    pub(super) carrier: CarrierState,
    pub(super) locals: Locals,
    pub(super) malloc_cache: Option<MallocCache>,
    pub(super) id: i32,
    /// The fiber is in [`Current::block_worker`].
    pub(super) is_in_own_call: AtomicBool,
}

/// Addresses in the thread's own thread-locals, for use under any thread pointer.
pub(super) struct Locals {
    pub(super) pointer: usize,
    pthread: libc::pthread_t,
    pub(super) errno: *mut c_int,
    /// Its `context::CURRENT`.
    pub(super) current: *mut *const Inner,
}

impl WorkerThread {
    /// Describes the calling thread, which has just got the worker.
    pub(super) fn new(worker: &Worker) -> Self {
        Self {
            worker: NonNull::from(worker),
            tenure: Tenure::next(),
            lease: Lease::new(),
            budget: Budget::new(),
            prefetches: Cell::new(false),
            carrier: CarrierState::default(),
            locals: Locals {
                pointer: arch::thread_pointer(),
                // SAFETY: only reads the thread pointer.
                pthread: unsafe { libc::pthread_self() },
                // SAFETY: only asks for the address.
                errno: unsafe { libc::__errno_location() },
                current: context::current_slot(),
            },
            malloc_cache: MallocCache::of_this_thread(),
            id: sys::thread_id(),
            is_in_own_call: AtomicBool::new(false),
        }
    }

    /// The thread that runs a fiber.
    ///
    /// # Safety
    /// Called by the fiber itself, which is not on a dedicated or borrowed thread. The result is
    /// not used after the fiber's next suspension.
    #[inline(always)]
    pub(crate) unsafe fn of_running(fiber: &Inner) -> &Self {
        // SAFETY: a thread adopts a fiber before it runs it, and outlives the turn.
        unsafe { &*fiber.switch.thread.get() }
    }

    /// The worker that the thread has, or had last.
    #[inline(always)]
    pub(crate) fn worker(&self) -> &Worker {
        // SAFETY: see the field.
        unsafe { self.worker.as_ref() }
    }

    pub(crate) fn pthread(&self) -> libc::pthread_t {
        self.locals.pthread
    }

    /// Keeps the worker on this thread, which is the caller's. `None` if it has left.
    #[inline(always)]
    pub(crate) fn hold(&self) -> Option<Hold<'_>> {
        let was_in_use = self.lease.is_in_use();
        self.lease.begin_use().then(|| Hold { thread: self, was_in_use })
    }
}

/// Keeps a worker on the caller's thread. The caller does not suspend, and soon drops it.
pub(crate) struct Hold<'a> {
    thread: &'a WorkerThread,
    /// An outer hold, the loop, or a fiber that must keep its worker uses the lease, too.
    was_in_use: bool,
}

impl<'a> Hold<'a> {
    /// Keeps the worker for the rest of the turn.
    pub(crate) fn keep(self) -> &'a WorkerThread {
        core::mem::ManuallyDrop::new(self).thread
    }
}

impl Deref for Hold<'_> {
    type Target = Worker;
    #[inline(always)]
    fn deref(&self) -> &Worker {
        self.thread.worker()
    }
}

impl Drop for Hold<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        self.thread.lease.end_use(self.was_in_use);
    }
}

impl Inner {
    /// Holds the fiber's worker. A fiber that has lost its worker returns to one first.
    ///
    /// # Safety
    /// Called by the fiber itself, which may suspend and is not on a dedicated or borrowed thread.
    #[inline(always)]
    pub(crate) unsafe fn hold_worker(&self) -> Hold<'_> {
        loop {
            // SAFETY: by the contract.
            unsafe {
                match WorkerThread::of_running(self).hold() {
                    Some(hold) => return hold,
                    None => self.return_to_worker(),
                }
            }
        }
    }

    /// # Safety
    /// As for [`Inner::suspend`].
    #[cold]
    #[inline(never)]
    unsafe fn return_to_worker(&self) {
        // SAFETY: by the contract.
        unsafe { self.suspend(Suspend::Yield) };
    }
}

impl<'a> Current<'a> {
    /// The fiber's thread, until it suspends. `None` on a dedicated or borrowed thread.
    #[inline(always)]
    pub(crate) fn worker_thread(self) -> Option<&'a WorkerThread> {
        let fiber = self.inner();
        // SAFETY: `Current` exists only inside the fiber that it names.
        (!fiber.dedicated.is_active.get()).then(|| unsafe { WorkerThread::of_running(fiber) })
    }

    /// Holds the fiber's worker. A fiber that has lost its worker suspends first, if it can.
    #[inline(always)]
    pub(crate) fn hold_worker(self) -> Option<Hold<'a>> {
        let hold = self.worker_thread()?.hold();
        // SAFETY: as above, and the fiber is on a worker's thread.
        hold.or_else(|| self.may_suspend().then(|| unsafe { self.inner().hold_worker() }))
    }

    /// Calls `f`, which must not suspend, while the fiber has one worker and one driver. A fiber on
    /// a dedicated thread has none.
    ///
    /// # Blocking
    /// Suspends a fiber that has borrowed a thread or lost its worker.
    #[doc(hidden)]
    #[inline(always)]
    pub fn on_worker<R>(self, f: impl FnOnce() -> R) -> R {
        loan::give_back(self);
        let _hold = self.hold_worker();
        f()
    }
}
