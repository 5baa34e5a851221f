//! What a worker does when a fiber is spawned, starts, waits and ends. For its own thread only.

use super::Worker;
use crate::coroutine::Coroutine;
use crate::fiber::{FiberMemory, Runnable, Tls};
use crate::reference::FreeFiber;
use crate::scheduler::take_ids;
use std::time::Instant;

/// Limit of a worker's cache of fiber allocations.
const FREE_FIBERS_MAX: usize = 2048;
/// Fiber ids that a worker reserves at a time.
const IDS: u64 = 64;

impl Worker {
    /// # Safety
    /// Called on the worker's thread.
    #[inline]
    pub(crate) unsafe fn take_id(&self) -> u64 {
        // SAFETY: on the worker's thread.
        unsafe {
            self.owned(|owned| {
                if owned.ids.is_empty() {
                    owned.ids = take_ids(IDS);
                }
                owned.ids.next().expect("a range of ids is not empty")
            })
        }
    }

    /// # Safety
    /// Called on the worker's thread.
    #[inline]
    pub(crate) unsafe fn take_free_fiber(&self) -> Option<FreeFiber> {
        // SAFETY: on the worker's thread.
        unsafe { self.owned(|owned| owned.free_fibers.pop()) }
    }

    /// # Safety
    /// Called on the worker's thread.
    pub(crate) unsafe fn cache_free_fiber(&self, memory: FreeFiber) {
        // SAFETY: on the worker's thread.
        unsafe {
            self.owned(|owned| {
                if owned.free_fibers.len() < FREE_FIBERS_MAX {
                    owned.free_fibers.push(memory);
                }
            });
        }
    }

    /// Gives a new fiber a stack and thread-locals.
    #[inline(never)]
    pub(super) fn start(&self, fiber: &Runnable) {
        if fiber.tls == Tls::Shared {
            // SAFETY: on the worker's thread, with exclusive access.
            unsafe { self.bind_thread(fiber) };
        }
        // SAFETY: on the worker's thread.
        let (stack, tls) = unsafe {
            self.owned(|owned| {
                let tls = (fiber.tls == Tls::Private).then(|| owned.blocks.acquire());
                (owned.stacks.acquire(fiber.stack_bytes), tls)
            })
        };
        // `join` has no error for this, so the process ends, as when an allocation fails.
        let stack = stack.unwrap_or_else(|error| {
            panic!("no memory for a fiber's stack of {} bytes: {error}", fiber.stack_bytes)
        });
        let tls = tls.map(|block| block.expect("no memory for a fiber's thread-local storage"));
        // SAFETY: access is exclusive. The new fiber keeps the stack until it has ended.
        unsafe {
            let coroutine = Some(Coroutine::new(&stack, fiber));
            fiber.set_memory(FiberMemory { stack: Some(stack), tls, coroutine });
        }
    }

    /// Parks a fiber that waits, and sets its timer.
    #[inline(never)]
    pub(super) fn park(&self, fiber: Runnable, deadline: Option<Instant>) {
        fiber.trace.waits(self.stats.now_ms());
        self.stats.absorb(&fiber.hooks);
        match deadline {
            Some(deadline) => self.park_until(fiber, deadline),
            None => self.publish_wait(fiber),
        }
    }

    /// Not inlined, like [`Worker::unpark_early`]: any other wait would save their registers.
    #[inline(never)]
    fn park_until(&self, fiber: Runnable, deadline: Instant) {
        let id = self.timers.lock().insert(deadline, fiber.waker_of_current_wait());
        // SAFETY: access is exclusive until the fiber is parked.
        unsafe { *fiber.timer.get() = Some((self.index, id)) };
        self.publish_wait(fiber);
    }

    #[inline(always)]
    fn publish_wait(&self, fiber: Runnable) {
        if let Some(fiber) = fiber.park() {
            self.unpark_early(fiber);
        }
    }

    /// Queues a fiber whose wait has ended before the fiber was parked.
    #[inline(never)]
    fn unpark_early(&self, fiber: Runnable) {
        // SAFETY: on the worker's thread, still with exclusive access.
        unsafe {
            fiber.scheduler().cancel_timer(&fiber);
            self.push_local(fiber);
        }
    }

    /// Queues a fiber that has spent its budget behind all that became ready meanwhile.
    #[cold]
    pub(super) fn preempt(&self, fiber: Runnable) {
        // SAFETY: the loop keeps the scheduler.
        let shared = unsafe { &*core::ptr::from_ref(fiber.scheduler()) };
        self.collect_work(shared);
        self.drain_inbox();
        // SAFETY: on the worker's thread.
        unsafe { self.push_local(fiber) };
        shared.wake_thief_for(self);
    }

    /// Recycles the stack and thread-locals of an ended fiber, and wakes its joiners.
    #[inline(never)]
    pub(super) fn finish(&self, fiber: Runnable) {
        // SAFETY: access to the fiber is exclusive.
        let memory = unsafe { &mut *fiber.memory.get() };
        let (stack, tls) = (memory.stack.take(), memory.tls.take());
        // SAFETY: on the worker's thread.
        unsafe {
            self.owned(|owned| {
                if let Some(stack) = stack {
                    owned.stacks.release(stack);
                }
                if let Some(tls) = tls {
                    owned.blocks.release(tls);
                }
            });
        }
        self.stats.absorb(&fiber.hooks);
        self.unbind_thread(&fiber);
        let tail = fiber.is_promoted.get().then(|| self.queue.tail_position());
        // SAFETY: on the worker's thread, whose loop keeps the scheduler. The fiber has ended.
        unsafe {
            (*core::ptr::from_ref(fiber.scheduler())).retire(self.index, fiber);
            if let Some(tail) = tail {
                self.after_join(tail);
            }
        }
    }
}
