//! Moves a worker to another thread when a fiber *stalls* it: the fiber computes, or waits in a
//! call without a hook. Go's runtime does so for system calls.
//!
//! 1. The watchdog sees a long turn, and requests a successor from the scheduler's `spares.rs`.
//! 2. A spare thread revokes the `lease.rs` of the worker's thread, and runs the worker's loop.
//! 3. The fiber keeps its thread. It wakes and spawns fibers as any thread outside the workers.
//! 4. When it suspends, the thread queues it at the worker, and becomes a spare.
//!
//! Nothing interrupts the fiber, and its thread-locals are its own, so it notices nothing. Two
//! kinds of fibers prevent a handoff:
//! - A fiber that shares values which are not `Send` holds the worker during its own turns.
//! - A fiber that relies on the worker's thread [binds](Worker::bind_thread) it for life.

use super::{Worker, WorkerThread};
use crate::fiber::{Current, Inner, Runnable, Suspend};
use crate::lock::Lock;
use crate::{dedicated, heap, watchdog};
use core::ptr::NonNull;
use core::sync::atomic::{AtomicUsize, Ordering};

/// How often the caller lets ready fibers run first. They may send what others should work on.
const YIELDS_MAX: usize = 3;

pub(super) struct Handoff {
    threads: Lock<Threads>,
    /// Live fibers that rely on the worker's thread. Only that thread writes it.
    bound_fibers: AtomicUsize,
}

struct Threads {
    /// The thread that has the lease. It takes the lock before it frees the value.
    holder: Option<NonNull<WorkerThread>>,
    stalls: heap::Vec<Stall>,
}

/// A turn that continues on a thread which the worker has left.
#[derive(Clone, Copy)]
pub(crate) struct Stall {
    /// The worker's count of switches during the turn.
    pub(crate) turn: u64,
    pub(crate) thread_id: i32,
    /// The runtime itself has blocked the thread, in [`Current::block_worker`].
    pub(crate) is_own_call: bool,
}

impl Handoff {
    pub(super) fn new() -> Self {
        let threads = Lock::new(Threads { holder: None, stalls: heap::vec() });
        Self { threads, bound_fibers: AtomicUsize::new(0) }
    }

    /// Called by the worker's thread when it begins, and with `None` when the worker ends.
    pub(super) fn set_holder(&self, thread: Option<&WorkerThread>) {
        self.threads.lock().holder = thread.map(NonNull::from);
    }

    fn is_bound(&self) -> bool {
        self.bound_fibers.load(Ordering::Relaxed) != 0
    }
}

impl Worker {
    /// Keeps the worker on its thread until the fiber, which never leaves the worker, has ended.
    ///
    /// # Safety
    /// Called on the worker's thread, with exclusive access to the fiber.
    #[inline]
    pub(crate) unsafe fn bind_thread(&self, fiber: &Inner) {
        if !fiber.binds_thread.replace(true) {
            let count = &self.handoff.bound_fibers;
            count.store(count.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        }
    }

    /// Called on the worker's thread for each fiber that has ended.
    #[inline(always)]
    pub(crate) fn unbind_thread(&self, fiber: &Inner) {
        if fiber.binds_thread.get() {
            let count = &self.handoff.bound_fibers;
            count.store(count.load(Ordering::Relaxed) - 1, Ordering::Relaxed);
        }
    }

    /// Whether a successor could probably take the worker now.
    pub(crate) fn can_change_thread(&self) -> bool {
        let threads = self.handoff.threads.lock();
        // SAFETY: see the field.
        let is_free = |holder: NonNull<WorkerThread>| !unsafe { holder.as_ref() }.lease.is_in_use();
        !self.handoff.is_bound() && threads.holder.is_some_and(is_free)
    }

    /// Makes the caller the worker's thread, if the worker is still in this turn and not in use.
    pub(super) fn take_over(&self, turn: u64) -> bool {
        let mut threads = self.handoff.threads.lock();
        // SAFETY: see the field.
        let Some(holder) = threads.holder.map(|holder| unsafe { holder.as_ref() }) else {
            return false;
        };
        let is_stalled = || self.switches.load(Ordering::Relaxed) == turn;
        if !is_stalled() || !holder.lease.revoke_if(|| is_stalled() && !self.handoff.is_bound()) {
            return false;
        }
        let is_own_call = holder.is_in_own_call.load(Ordering::Relaxed);
        threads.stalls.push(Stall { turn, thread_id: holder.id, is_own_call });
        threads.holder = None;
        drop(threads);
        self.stats.count_stall();
        // SAFETY: this is now the worker's thread, and it runs no fiber.
        unsafe { (*self.driver.get()).leave_thread() };
        true
    }

    /// Passes on the fiber of a thread that has lost the worker. The fiber has suspended.
    #[cold]
    pub(super) fn end_stall(&self, thread: &WorkerThread, fiber: Runnable) {
        match fiber.switch.suspend.get() {
            Suspend::Dedicate => dedicated::pass(fiber),
            Suspend::Move { worker } => Self::pass_to(worker, fiber),
            // The worker resumes the fiber, which suspends again if it is in a wait.
            Suspend::Yield | Suspend::Preempt | Suspend::Wait { .. } => self.push_remote(fiber),
            Suspend::End => unreachable!("a fiber holds a worker when it ends"),
        }
        self.handoff.threads.lock().stalls.retain(|stall| stall.thread_id != thread.id);
    }

    /// Lists the turns that still run on the worker's previous threads.
    pub(crate) fn stalls(&self) -> heap::Vec<Stall> {
        heap::collect(self.handoff.threads.lock().stalls.iter().copied())
    }

    /// Lists the threads that run the worker's fibers, the present one last.
    pub(crate) fn thread_ids(&self) -> impl Iterator<Item = i32> {
        let stalled = self.stalls().into_iter().map(|stall| stall.thread_id);
        stalled.chain(Some(self.thread_id()).filter(|id| *id != 0))
    }
}

/// The worker's thread may make a short blocking call itself. Another thread would have to be
/// woken, and would have to wake the worker. On a host whose processors are all busy, each wake-up
/// can take a tick of the kernel's scheduler. For `squall-iomanager`; the interface is not stable.
impl Current<'_> {
    /// Lets the ready fibers run, and returns whether [`Current::block_worker`] may follow.
    ///
    /// # Blocking
    /// May suspend the fiber.
    #[doc(hidden)]
    pub fn prepare_to_block_worker(self) -> bool {
        let fiber = self.inner();
        // SAFETY: the fiber has not ended.
        let spares = &unsafe { fiber.scheduler() }.spares;
        if !self.can_free_worker() || fiber.dedicated.is_forbidden.get() || !spares.has_idle() {
            return false;
        }
        let worker = || self.worker_thread().map(WorkerThread::worker);
        for _ in (0..YIELDS_MAX).take_while(|_| worker().is_some_and(|it| it.ready_len() > 0)) {
            self.yield_now();
        }
        // Last: from here to the call, no fiber can bind this worker's thread.
        worker().is_some_and(|Worker { handoff, .. }| {
            // While one call stalls, the next would probably stall too.
            let is_stalled = handoff.threads.lock().stalls.iter().any(|stall| stall.is_own_call);
            !is_stalled && !handoff.is_bound() && watchdog::has_begun()
        })
    }

    /// Makes a blocking call that the watchdog does not report.
    /// [`Current::prepare_to_block_worker`] has returned true in this turn.
    ///
    /// # Blocking
    /// Blocks the thread. After 8 to 18 ms the worker continues on another.
    #[doc(hidden)]
    pub fn block_worker<R>(self, call: impl FnOnce() -> R) -> R {
        let mark = |is_in_call| {
            let thread = self.worker_thread();
            thread.inspect(|thread| thread.is_in_own_call.store(is_in_call, Ordering::Relaxed));
        };
        mark(true);
        let result = call();
        mark(false);
        result
    }
}
