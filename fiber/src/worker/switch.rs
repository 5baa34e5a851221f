//! The steps by which a worker's thread switches to a fiber and back; `chain.rs` has their order.
//!
//! The thread returns to the loop when nothing is ready, when a poll is due, and when a fiber needs
//! or frees its memory. A new fiber that follows an ended one reuses its stack without a switch.
//! Only the worker's own thread calls this file.

use super::chain::{self, Carrier};
use super::{Worker, WorkerThread};
use crate::arch;
use crate::fiber::{FiberMemory, Inner, Runnable, Suspend, Tls};
use core::ptr;
use core::sync::atomic::Ordering;

/// # Safety
/// As for [`arch::set_thread_pointer`].
#[inline(always)]
unsafe fn use_thread_pointer(value: usize) {
    if value != arch::thread_pointer() {
        // SAFETY: by the contract.
        unsafe { arch::set_thread_pointer(value) };
    }
}

impl Carrier for WorkerThread {
    type Fiber = Runnable;
    type Worker = Worker;

    #[inline(always)]
    fn enter(&self, fiber: &Runnable) {
        let worker = self.worker();
        if self.prefetches.get() {
            worker.prefetch_next();
        }
        if fiber.switch.tenure.get() != self.tenure {
            self.adopt(fiber);
        }
        worker.switches.store(worker.switches.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        self.budget.refill();
        fiber.trace.resumed();
        fiber.thread_state.install(&self.carrier);
        // SAFETY: access to the fiber is exclusive, and the two words are this thread's.
        unsafe {
            if let Some(tls) = &(*fiber.memory.get()).tls {
                return use_thread_pointer(tls.thread_pointer());
            }
            *self.locals.current = fiber.as_ptr();
            *self.locals.errno = fiber.switch.errno.get();
            use_thread_pointer(self.locals.pointer);
        }
    }

    #[inline(always)]
    fn resume(&self, fiber: Runnable) -> Runnable {
        self.lease.end_use(fiber.dedicated.is_forbidden.get());
        // SAFETY: an entered fiber has a coroutine. Exclusive access returns with the suspension.
        unsafe {
            let last =
                Runnable::new((*fiber.memory.get()).coroutine.unwrap_unchecked().resume().as_ref());
            if last.tls == Tls::Shared {
                last.switch.errno.set(*self.locals.errno);
            }
            last.thread_state.remove(&self.carrier);
            last
        }
    }

    #[inline(always)]
    fn regain_worker(&self) -> Option<&Worker> {
        self.lease.begin_use().then(|| self.worker())
    }

    #[inline(always)]
    fn pick_next(worker: &Worker, last: &Runnable) -> Option<Runnable> {
        match last.switch.suspend.get() {
            Suspend::Yield | Suspend::Wait { .. } => {
                worker.next_if(|_, memory| memory.coroutine.is_some())
            }
            _ => None,
        }
    }

    #[inline(always)]
    fn restore_thread_pointer(&self) {
        // SAFETY: both belong to this thread.
        unsafe {
            *self.locals.current = ptr::null();
            use_thread_pointer(self.locals.pointer);
        }
    }

    #[inline(always)]
    fn release(worker: &Worker, fiber: Runnable) {
        match fiber.switch.suspend.get() {
            // SAFETY: on the worker's thread.
            Suspend::Yield => unsafe { worker.push_local(fiber) },
            Suspend::Wait { deadline } => worker.park(fiber, deadline),
            _ => worker.release_in_loop(fiber),
        }
    }
}

impl WorkerThread {
    /// Runs a fiber and its successors until the loop must run. Returns the last of them if the
    /// thread has lost the worker.
    ///
    /// Inlined into the loop: the processor mispredicts each return that follows a switch.
    #[inline(always)]
    pub(super) fn run_fiber(&self, fiber: Runnable) -> Option<Runnable> {
        // SAFETY: access to the fiber is exclusive.
        if unsafe { (*fiber.memory.get()).coroutine.is_none() } {
            self.worker().start(&fiber);
        }
        self.carrier.refresh();
        self.prefetches.set(self.worker().has_many_ready());
        chain::run(self, fiber)
    }

    /// Becomes the thread of a fiber that is new, comes from another thread, or is a sample.
    #[inline(always)]
    fn adopt(&self, fiber: &Runnable) {
        fiber.switch.tenure.set(self.tenure);
        fiber.switch.thread.set(self);
        fiber.thread_id.store(self.id, Ordering::Relaxed);
        fiber.home.store(self.worker().index, Ordering::Relaxed);
        if fiber.is_sampled.get() {
            self.worker().stats.end_sample(fiber);
        }
        // SAFETY: access to the fiber is exclusive, and every other thread adopts it first.
        unsafe {
            if let (Some(cache), Some(tls)) = (self.malloc_cache, &(*fiber.memory.get()).tls) {
                cache.lend_to(tls);
            }
        }
    }

    /// Starts the next fiber on the stack and the reset thread-locals of one that has ended, if it
    /// is new and needs the same. Otherwise the thread holds the worker until the turn is over.
    ///
    /// # Safety
    /// Called by the ended fiber from its root. The caller continues as the returned fiber.
    #[inline(never)]
    pub(crate) unsafe fn reuse_stack(ended: &Inner) -> Option<&Inner> {
        // SAFETY: by the contract. An ended fiber has left its dedicated thread.
        let thread = unsafe { ended.hold_worker() }.keep();
        if ended.is_promoted.get() {
            // Its joiner is next.
            return None;
        }
        let worker = thread.worker();
        let next = worker.next_if(|next, memory| {
            memory.coroutine.is_none()
                && next.tls == ended.tls
                && next.stack_bytes == ended.stack_bytes
        })?;
        // SAFETY: access to both fibers is exclusive, on the worker's thread.
        unsafe {
            let memory = core::mem::take(&mut *ended.memory.get());
            worker.owned(|owned| {
                memory.stack.iter().for_each(|stack| owned.stacks.note_use(stack));
                memory.tls.iter().for_each(|tls| owned.blocks.renew(tls));
            });
            ended.thread_state.remove(&thread.carrier);
            if next.tls == Tls::Shared {
                worker.bind_thread(&next);
            }
            next.set_memory(memory);
            thread.enter(&next);
            next.begin_thread();
            worker.finish(Runnable::new(ended));
            thread.lease.end_use(false);
            Some(&*next.as_ptr())
        }
    }
}

impl Worker {
    /// The rare cases of `release`. Apart, so that the common ones take no jump table.
    #[inline(never)]
    fn release_in_loop(&self, fiber: Runnable) {
        match fiber.switch.suspend.get() {
            Suspend::End => self.finish(fiber),
            Suspend::Dedicate => crate::dedicated::pass(fiber),
            Suspend::Move { worker } => Self::pass_to(worker, fiber),
            _ => self.preempt(fiber),
        }
    }

    /// Takes the next fiber unless the loop must run. The loop gets a fiber that does not `fit`.
    #[inline(always)]
    fn next_if(&self, fit: impl FnOnce(&Inner, &FiberMemory) -> bool) -> Option<Runnable> {
        let turns_left = self.pace.turns_left();
        if turns_left == 0 || self.inbox_len.load(Ordering::Relaxed) != 0 || self.driver_picks {
            return None;
        }
        let next = self.next_local()?;
        self.pace.count_turn(turns_left);
        // SAFETY: access to the fiber is exclusive.
        if fit(&next, unsafe { &*next.memory.get() }) {
            return Some(next);
        }
        self.deferred.set(Some(next));
        None
    }
}
