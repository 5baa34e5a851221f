//! Lets a worker's thread make a short blocking call itself, and gives the worker a new thread if
//! the call does not return. Go's runtime treats all system calls so.
//!
//! Another thread that made the call would have to be woken, and would have to wake the worker. On
//! a host whose processors are all busy, each wake-up can take a tick of the kernel's scheduler.
//!
//! The fiber leaves its call with the worker and waits, and the loop makes the call between two
//! turns. If the watchdog finds it still there, it starts a *successor*, which takes the worker for
//! good. The blocked thread then only wakes the fiber. The lock of `blocked` decides whether the
//! return or the successor came first, and orders the two threads' accesses to the worker.
//!
//! For the worker's loop, the watchdog and `squall-iomanager`. The interface is not stable.

use super::{Exit, Worker};
use crate::blocking::Job;
use crate::fiber::{Current, WaitKind, Wake};
use crate::lock::Lock;
use crate::scheduler::Shared;
use crate::tls::MallocCache;
use crate::{context, foreign, sys, watchdog};
use core::cell::Cell;
use core::ptr::NonNull;
use core::sync::atomic::{AtomicU32, Ordering};
use std::sync::Arc;
use std::{io, thread};

/// How often the caller lets ready fibers run first. They may send what others should work on.
const YIELDS_MAX: usize = 3;

pub(super) struct Handoff {
    /// The call for the loop. Only the worker's thread uses the cell.
    call: Cell<Option<Job>>,
    /// The thread that is in a call and still has the worker. The value lies on its stack.
    blocked: Lock<Option<NonNull<Blocked>>>,
    /// The calls that a successor has overtaken, and that have not returned.
    overtaken_calls: AtomicU32,
    /// A futex: 1 when a successor has run the worker to its end.
    has_finished: AtomicU32,
}

/// What a blocked thread and its successor exchange.
struct Blocked {
    signal_mask: u64,
    is_replaced: bool,
    /// The worker's fibers keep the blocked thread's cache, so that thread gets the successor's.
    malloc_cache: Option<MallocCache>,
}

impl Handoff {
    pub(super) fn new() -> Self {
        Self {
            call: Cell::new(None),
            blocked: Lock::new(None),
            overtaken_calls: AtomicU32::new(0),
            has_finished: AtomicU32::new(0),
        }
    }

    /// Keeps the worker's first thread until the worker ends, because the scheduler joins that one.
    pub(super) fn await_successors(&self) {
        while self.has_finished.swap(0, Ordering::Acquire) == 0 {
            sys::futex_wait(&self.has_finished, 0, None);
        }
    }
}

impl Worker {
    /// Makes the call that a fiber has left, if any. Returns whether this thread has lost the
    /// worker meanwhile.
    #[inline]
    pub(super) fn make_call(&self, shared: &Shared) -> bool {
        self.handoff.call.take().is_some_and(|call| self.block_in(shared, call))
    }

    #[inline(never)]
    fn block_in(&self, shared: &Shared, call: Job) -> bool {
        let signal_mask = sys::set_signal_mask(None);
        let mut blocked = Blocked { signal_mask, is_replaced: false, malloc_cache: None };
        let blocked = NonNull::from(&mut blocked);
        context::set_worker(core::ptr::null(), core::ptr::null());
        *self.handoff.blocked.lock() = Some(blocked);
        // SAFETY: `block_worker` has made the job, and its fiber waits for the waker. A successor
        // writes to `blocked` only under the lock, and only while the address is there.
        let is_replaced = unsafe {
            (call.run)(call.data);
            self.handoff.blocked.lock().take_if(|own| *own == blocked);
            blocked.as_ref().malloc_cache.inspect(|cache| cache.give_to_this_thread());
            blocked.as_ref().is_replaced
        };
        if is_replaced {
            self.handoff.overtaken_calls.fetch_sub(1, Ordering::Relaxed);
        } else {
            context::set_worker(shared, self);
        }
        call.waker.wake(Wake::Ready);
        is_replaced
    }

    /// Whether the worker's thread is in a call that a successor may overtake.
    pub(crate) fn is_in_call(&self) -> bool {
        self.handoff.blocked.lock().is_some()
    }

    /// Starts a thread that takes the worker, unless the call returns first.
    pub(crate) fn start_successor(&self, shared: &Arc<Shared>) -> io::Result<()> {
        let (shared, index) = (Arc::clone(shared), self.index);
        let builder = thread::Builder::new().name(shared.thread_name(index));
        builder.spawn(move || shared.workers[index].take_over(&shared)).map(drop)
    }

    fn take_over(&self, shared: &Arc<Shared>) {
        let own_cache = MallocCache::of_this_thread();
        let mut slot = self.handoff.blocked.lock();
        let Some(mut blocked) = slot.take() else { return };
        // SAFETY: the blocked thread needs the lock before it uses or frees the value.
        let signal_mask = unsafe {
            let blocked = blocked.as_mut();
            (blocked.is_replaced, blocked.malloc_cache) = (true, own_cache);
            blocked.signal_mask
        };
        self.handoff.overtaken_calls.fetch_add(1, Ordering::Relaxed);
        drop(slot);
        // SAFETY: this is now the worker's thread, and the previous one has another cache.
        unsafe {
            self.switch.malloc_cache().inspect(|cache| cache.give_to_this_thread());
            (*self.driver.get()).leave_thread();
        }
        sys::set_signal_mask(Some(signal_mask));
        if self.serve(shared) == Exit::Finished {
            self.handoff.has_finished.store(1, Ordering::Release);
            sys::futex_wake(&self.handoff.has_finished, 1);
        }
    }
}

impl Current<'_> {
    /// Lets the ready fibers run, and returns whether [`Current::block_worker`] may follow.
    ///
    /// # Blocking
    /// May suspend the fiber.
    #[doc(hidden)]
    pub fn prepare_to_block_worker(self) -> bool {
        // SAFETY: `Current` exists only inside the fiber that it names, and that has a worker.
        let worker = || unsafe { Worker::of_running(self.inner()) };
        if !self.can_free_worker() || worker().driver_picks || foreign::is_enabled() {
            return false;
        }
        for _ in (0..YIELDS_MAX).take_while(|_| worker().ready_len() > 0) {
            self.yield_now();
        }
        // SAFETY: the fiber has not ended.
        let shared = unsafe { self.inner().scheduler() };
        // While one call stalls, the next would probably stall too.
        let is_stalled = worker().handoff.overtaken_calls.load(Ordering::Relaxed) > 0;
        // Last: from here to the call, no fiber can bind itself to this worker's thread.
        !is_stalled && watchdog::has_begun() && !shared.has_bound_fibers.load(Ordering::Relaxed)
    }

    /// Makes a system call on the worker's thread. After about 20 ms the worker continues on
    /// another thread.
    ///
    /// # Safety
    /// [`Current::prepare_to_block_worker`] has returned true in this turn. `call` makes one system
    /// call and neither allocates nor unwinds. The driver can change its thread at this point.
    ///
    /// # Blocking
    /// Suspends the fiber until the call has returned, and delays the worker's other fibers.
    #[doc(hidden)]
    pub unsafe fn block_worker(self, mut call: &mut dyn FnMut()) {
        /// # Safety
        /// `data` points to the reference from below, whose fiber waits.
        unsafe fn run(data: *mut ()) {
            // SAFETY: by the contract.
            unsafe { (*data.cast::<&mut dyn FnMut()>())() };
        }
        // SAFETY: as above.
        let worker = unsafe { Worker::of_running(self.inner()) };
        let wait = self.begin_wait(WaitKind::Blocking, 0);
        let job = Job { run, data: (&raw mut call).cast(), waker: wait.waker() };
        worker.handoff.call.set(Some(job));
        // The loop runs next.
        worker.switch.runs_left.set(0);
        wait.block(None);
    }
}
