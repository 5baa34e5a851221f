//! The steps by which a worker switches to a fiber and back; `chain.rs` has their order.
//!
//! The worker returns to its loop when nothing is ready, when a poll is due, and when a fiber needs
//! or frees its memory. A new fiber that follows an ended one reuses its stack without a switch.
//! Only the worker's own thread calls this file.

use super::Worker;
use super::chain::{self, Carrier};
use crate::fiber::{FiberMemory, Inner, Runnable, Suspend, Tls};
use crate::thread_state::CarrierState;
use crate::tls::MallocCache;
use crate::{arch, context};
use core::cell::Cell;
use core::ffi::c_int;
use core::ptr;
use core::sync::atomic::Ordering;

#[derive(Default)]
pub(super) struct SwitchState {
    /// A fiber that `next_if` has popped and left for the loop to run.
    pub(super) deferred: Cell<Option<Runnable>>,
    /// Turns until the next poll.
    pub(super) runs_left: Cell<u32>,
    carrier: CarrierState,
    thread: Cell<Thread>,
    malloc_cache: Cell<Option<MallocCache>>,
}

/// Addresses in the worker's own thread-locals, for use under any thread pointer.
#[derive(Clone, Copy, Default)]
struct Thread {
    pointer: usize,
    pthread: libc::pthread_t,
    errno: *mut c_int,
    /// Its `context::CURRENT`.
    current: *mut *const Inner,
}

impl SwitchState {
    /// Called by the worker's thread before it runs the first fiber.
    pub(super) fn begin(&self) {
        self.malloc_cache.set(MallocCache::of_this_thread());
        self.thread.set(Thread {
            pointer: arch::thread_pointer(),
            // SAFETY: only reads the thread pointer.
            pthread: unsafe { libc::pthread_self() },
            // SAFETY: only asks for the address.
            errno: unsafe { libc::__errno_location() },
            current: context::current_slot(),
        });
    }

    pub(super) fn malloc_cache(&self) -> Option<MallocCache> {
        self.malloc_cache.get()
    }
}

/// # Safety
/// As for [`arch::set_thread_pointer`].
#[inline(always)]
unsafe fn use_thread_pointer(value: usize) {
    if value != arch::thread_pointer() {
        // SAFETY: by the contract.
        unsafe { arch::set_thread_pointer(value) };
    }
}

impl Carrier for Worker {
    type Fiber = Runnable;

    #[inline(always)]
    fn enter(&self, fiber: &Runnable) {
        if self.has_many_ready() {
            self.prefetch_next();
        }
        if !ptr::eq(fiber.switch.worker.get(), self) {
            self.adopt(fiber);
        }
        self.switches.store(self.switches.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        self.budget.refill();
        fiber.trace.resumed();
        fiber.thread_state.install(&self.switch.carrier);
        // SAFETY: access to the fiber is exclusive, and the two words are this thread's.
        unsafe {
            if let Some(tls) = &(*fiber.memory.get()).tls {
                return use_thread_pointer(tls.thread_pointer());
            }
            let thread = self.switch.thread.get();
            *thread.current = fiber.as_ptr();
            *thread.errno = fiber.switch.errno.get();
            use_thread_pointer(thread.pointer);
        }
    }

    #[inline(always)]
    fn resume(&self, fiber: Runnable) -> Runnable {
        // SAFETY: an entered fiber has a coroutine. Exclusive access returns with the suspension.
        unsafe {
            let last =
                Runnable::new((*fiber.memory.get()).coroutine.unwrap_unchecked().resume().as_ref());
            if last.tls == Tls::Shared {
                last.switch.errno.set(*self.switch.thread.get().errno);
            }
            last.thread_state.remove(&self.switch.carrier);
            last
        }
    }

    #[inline(always)]
    fn pick_next(&self, last: &Runnable) -> Option<Runnable> {
        match last.switch.suspend.get() {
            Suspend::Yield | Suspend::Wait { .. } => {
                self.next_if(|_, memory| memory.coroutine.is_some())
            }
            _ => None,
        }
    }

    #[inline(always)]
    fn restore_thread_pointer(&self) {
        let thread = self.switch.thread.get();
        // SAFETY: both belong to this thread.
        unsafe {
            *thread.current = ptr::null();
            use_thread_pointer(thread.pointer);
        }
    }

    #[inline(always)]
    fn release(&self, fiber: Runnable) {
        match fiber.switch.suspend.get() {
            // SAFETY: on the worker's thread.
            Suspend::Yield => unsafe { self.push_local(fiber) },
            Suspend::Wait { deadline } => self.park(fiber, deadline),
            _ => self.release_in_loop(fiber),
        }
    }
}

impl Worker {
    /// The worker that runs a fiber.
    ///
    /// # Safety
    /// Called by the fiber itself.
    #[inline(always)]
    pub(crate) unsafe fn of_running(fiber: &Inner) -> &Self {
        // SAFETY: a fiber that runs has a worker, which its scheduler keeps.
        unsafe { &*fiber.switch.worker.get() }
    }

    /// # Safety
    /// Called on the worker's thread.
    pub(crate) unsafe fn pthread(&self) -> libc::pthread_t {
        self.switch.thread.get().pthread
    }

    /// Runs a fiber and its successors until the loop must run.
    ///
    /// Inlined into the loop: the processor mispredicts each return that follows a switch.
    #[inline(always)]
    pub(super) fn run_fiber(&self, fiber: Runnable) {
        // SAFETY: access to the fiber is exclusive.
        if unsafe { (*fiber.memory.get()).coroutine.is_none() } {
            self.start(&fiber);
        }
        self.switch.carrier.refresh();
        chain::run(self, fiber);
    }

    /// The rare cases of `release`. Apart, so that the common ones take no jump table.
    #[inline(never)]
    fn release_in_loop(&self, fiber: Runnable) {
        match fiber.switch.suspend.get() {
            Suspend::End => self.finish(fiber),
            Suspend::Dedicate => crate::dedicated::pass(fiber),
            _ => self.preempt(fiber),
        }
    }

    /// Becomes the home of a fiber that is new or comes from another worker.
    #[inline(always)]
    fn adopt(&self, fiber: &Runnable) {
        fiber.switch.worker.set(self);
        fiber.home.store(self.index, Ordering::Relaxed);
        // SAFETY: access to the fiber is exclusive, and every other worker adopts it first.
        unsafe {
            if let (Some(cache), Some(tls)) =
                (self.switch.malloc_cache.get(), &(*fiber.memory.get()).tls)
            {
                cache.lend_to(tls);
            }
        }
    }

    /// Takes the next fiber unless the loop must run. The loop gets a fiber that does not `fit`.
    #[inline(always)]
    fn next_if(&self, fit: impl FnOnce(&Inner, &FiberMemory) -> bool) -> Option<Runnable> {
        let runs_left = &self.switch.runs_left;
        if runs_left.get() == 0 || self.inbox_len.load(Ordering::Relaxed) != 0 || self.driver_picks
        {
            return None;
        }
        let next = self.next_local()?;
        runs_left.set(runs_left.get() - 1);
        // SAFETY: access to the fiber is exclusive.
        if fit(&next, unsafe { &*next.memory.get() }) {
            return Some(next);
        }
        self.switch.deferred.set(Some(next));
        None
    }

    /// Starts the next fiber on the stack and the reset thread-locals of one that has ended, if it
    /// is new and needs the same.
    ///
    /// # Safety
    /// Called by the ended fiber from its root. The caller continues as the returned fiber.
    #[inline(never)]
    pub(crate) unsafe fn reuse_stack(ended: &Inner) -> Option<&Inner> {
        if ended.is_promoted.get() {
            // Its joiner is next.
            return None;
        }
        // SAFETY: by the contract.
        let worker = unsafe { Self::of_running(ended) };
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
            ended.thread_state.remove(&worker.switch.carrier);
            next.set_memory(memory);
            worker.enter(&next);
            next.begin_thread();
            worker.finish(Runnable::new(ended));
            Some(&*next.as_ptr())
        }
    }
}
