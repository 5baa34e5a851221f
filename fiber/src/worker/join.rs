//! Runs a joined fiber like a function call: before the other ready fibers, and then its joiner.
//!
//! First-in, first-out order runs a tree of spawns breadth first, with a stack for every inner node
//! at once. Depth first needs a stack for each level, which stays in the CPU's caches, and thieves
//! take the largest subtrees.
//!
//! Once in each [`STREAK_MAX`] a fiber stays in the queue, so that the others run. A single worker
//! keeps the order of spawns, which its programs can observe.

use super::{Worker, WorkerThread};
use crate::context::with_current;
use crate::fiber::{Inner, Runnable, WaitKind};
use crate::queue::QueuePosition;
use core::cell::Cell;
use core::ptr;
use std::time::{Duration, Instant};

/// Each interruption leaves a path of the tree suspended, so a shorter time needs more stacks.
const STREAK_MAX: Duration = Duration::from_millis(2);
const PROMOTIONS_BETWEEN_CLOCK_READS: u32 = 8;

/// Limits how long promoted fibers delay the others.
pub(super) struct Promotions {
    count: Cell<u32>,
    since: Cell<Instant>,
}

impl Promotions {
    pub(super) fn new() -> Self {
        Self { count: Cell::new(0), since: Cell::new(Instant::now()) }
    }

    fn allows_another(&self) -> bool {
        self.count.set(self.count.get().wrapping_add(1));
        if !self.count.get().is_multiple_of(PROMOTIONS_BETWEEN_CLOCK_READS) {
            return true;
        }
        let now = Instant::now();
        let is_over = now.duration_since(self.since.get()) >= STREAK_MAX;
        if is_over {
            self.since.set(now);
        }
        !is_over
    }
}

impl Inner {
    /// Waits for the end of the fiber.
    #[inline]
    pub(crate) fn join(&self) {
        if !self.completion.is_done() {
            Worker::before_join(self);
            self.completion.wait(WaitKind::Join, self.id);
        }
    }
}

impl Worker {
    /// Makes `joined` the next fiber if the caller's worker has queued it recently. The caller then
    /// waits for its end.
    fn before_join(joined: &Inner) {
        with_current(|current| {
            let Some(current) = current.filter(|current| current.can_free_worker()) else { return };
            let Some(worker) = current.worker_thread().and_then(WorkerThread::hold) else { return };
            // SAFETY: the caller holds the worker. A promoted fiber is this thread's until it runs.
            if unsafe { worker.promote(|queued| ptr::eq(queued, joined)) } {
                joined.is_promoted.set(true);
            }
        });
    }

    /// Makes the joiner of a promoted fiber the next one, if the end of that fiber has queued it.
    ///
    /// # Safety
    /// Called on the worker's thread.
    #[inline(never)]
    pub(super) unsafe fn after_join(&self, tail_before: QueuePosition) {
        if self.queue.tail_position() != tail_before {
            // SAFETY: by the contract.
            unsafe { self.promote(|_| true) };
        }
    }

    /// # Safety
    /// Called on the worker's thread. The fiber that runs is about to leave: no thief can take a
    /// promoted fiber.
    unsafe fn promote(&self, is_wanted: impl Fn(*mut Inner) -> bool) -> bool {
        // SAFETY: on the worker's thread; the queue holds what `push_local` put there.
        unsafe {
            let would_be_next = self.owned(|owned| owned.pinned.is_empty());
            if !(self.has_others && would_be_next && self.promotions.allows_another()) {
                return false;
            }
            let Some(fiber) = self.queue.remove_recent(is_wanted) else { return false };
            let next = (self.queue.head_position(), Runnable::from_raw(fiber));
            self.owned(|owned| owned.pinned.push_back(next));
        }
        true
    }
}
