//! How fibers enter and leave a worker's run queues. Other threads may call only `push_remote`,
//! `steal_from_inbox` and the two lengths.

use super::Worker;
use crate::fiber::{Inner, Runnable};
use crate::scheduler::Shared;
use core::sync::atomic::Ordering;

/// How many turns ahead a fiber is prefetched. Fewer ready fibers stay in the caches anyway.
const PREFETCH_DISTANCE: usize = 4;

impl Worker {
    /// # Safety
    /// Called on the worker's thread.
    #[inline(always)]
    pub(crate) unsafe fn push_local(&self, fiber: Runnable) {
        // SAFETY: on the worker's thread, with exclusive access. Nothing here switches fibers.
        unsafe {
            if self.driver_picks || (self.has_others && !fiber.may_move()) {
                self.owned(|owned| owned.pinned.push_back((self.queue.tail_position(), fiber)));
            } else {
                self.queue.push(fiber.into_raw());
            }
        }
    }

    /// Queues a fiber that the worker's thread has spawned or woken.
    ///
    /// # Safety
    /// Called on the worker's thread.
    #[inline(always)]
    pub(crate) unsafe fn push_ready(&self, fiber: Runnable) {
        self.stats.local_sampler.offer(&fiber);
        // SAFETY: by the contract.
        unsafe { self.push_local(fiber) };
    }

    /// Queues a fiber from another thread.
    pub(crate) fn push_remote(&self, fiber: Runnable) {
        self.remote_sampler.offer(&fiber);
        // Counted, because the fiber may run and end while this worker is still being woken.
        self.pushers.fetch_add(1, Ordering::Relaxed);
        // SAFETY: the fiber has not ended, and after that the count keeps the scheduler.
        let scheduler = unsafe { &*core::ptr::from_ref(fiber.scheduler()) };
        {
            let mut inbox = self.inbox.lock();
            inbox.push_back(fiber);
            let count = self.remote_wakeups.load(Ordering::Relaxed);
            self.remote_wakeups.store(count + 1, Ordering::Relaxed);
            self.inbox_len.store(inbox.len(), Ordering::SeqCst);
        }
        self.unpark(scheduler);
        self.pushers.fetch_sub(1, Ordering::Release);
    }

    /// Queues a fiber that has suspended in order to move to the worker `index`.
    pub(super) fn pass_to(index: usize, fiber: Runnable) {
        // SAFETY: the caller is a thread of that scheduler, and keeps it.
        let shared = unsafe { &*core::ptr::from_ref(fiber.scheduler()) };
        shared.workers[index].push_remote(fiber);
    }

    pub(super) fn drain_inbox(&self) {
        if self.inbox_len.load(Ordering::SeqCst) == 0 {
            return;
        }
        let mut inbox = self.inbox.lock();
        self.inbox_len.store(0, Ordering::SeqCst);
        while let Some(fiber) = inbox.pop_front() {
            // SAFETY: on the worker's thread.
            unsafe { self.push_local(fiber) };
        }
    }

    /// Tries the local queues, then the injection queue, then the other workers.
    pub(super) fn next(&self, shared: &Shared) -> Option<Runnable> {
        if self.driver_picks {
            return self.next_picked(shared);
        }
        if let Some(fiber) = self.next_local() {
            return Some(fiber);
        }
        // SAFETY: on the worker's thread.
        if unsafe { shared.take_injected(self) } {
            return self.next_local();
        }
        self.steal(shared)
    }

    /// Takes the oldest fiber of both local queues. Alternating would favour the shorter queue.
    #[inline(always)]
    pub(super) fn next_local(&self) -> Option<Runnable> {
        // SAFETY: on the worker's thread; the queue holds what `push_local` put there.
        unsafe {
            let pop = || self.queue.pop().map(|raw| Runnable::from_raw(raw));
            let Some(position) =
                self.owned(|owned| owned.pinned.get(0).map(|(position, _)| *position))
            else {
                return pop();
            };
            // Thieves may empty the queue between the check and the pop.
            let earlier = if self.queue.has_reached(position) { None } else { pop() };
            earlier.or_else(|| self.owned(|owned| owned.pinned.pop_front()).map(|(_, fiber)| fiber))
        }
    }

    /// Lets the driver choose. In this mode all ready fibers go to `pinned`.
    fn next_picked(&self, shared: &Shared) -> Option<Runnable> {
        // SAFETY: on the worker's thread.
        while unsafe { shared.take_injected(self) } {}
        // SAFETY: on the worker's thread, and no fiber runs while the loop is here.
        let (driver, ready) =
            unsafe { (&mut *self.driver.get(), self.owned(|owned| owned.pinned.len())) };
        if ready == 0 {
            return None;
        }
        let index = driver.pick(ready);
        // SAFETY: on the worker's thread.
        unsafe { self.owned(|owned| owned.pinned.remove(index)) }.map(|(_, fiber)| fiber)
    }

    /// Takes half of another worker's queue, or else one fiber from its inbox.
    fn steal(&self, shared: &Shared) -> Option<Runnable> {
        let workers = &shared.workers;
        // Each thief starts at a different victim.
        let others =
            (1..workers.len()).map(|offset| &workers[(self.index + offset) % workers.len()]);
        for victim in others {
            // SAFETY: on the worker's thread; queues hold what `push_local` put there.
            let first =
                unsafe { victim.queue.steal_into(&self.queue).map(|raw| Runnable::from_raw(raw)) };
            if let Some(fiber) = first.or_else(|| victim.steal_from_inbox()) {
                self.steals.store(self.steals.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
                return Some(fiber);
            }
        }
        None
    }

    fn steal_from_inbox(&self) -> Option<Runnable> {
        if self.inbox_len.load(Ordering::SeqCst) == 0 {
            return None;
        }
        let mut inbox = self.inbox.lock();
        // SAFETY: the inbox's lock gives exclusive access to its fibers.
        let fiber = inbox.remove_first(|fiber| unsafe { fiber.may_move() })?;
        self.inbox_len.store(inbox.len(), Ordering::SeqCst);
        Some(fiber)
    }

    /// Removes the matching fibers from all queues.
    ///
    /// # Safety
    /// Called on the worker's thread, the only one of its scheduler.
    pub(crate) unsafe fn remove_queued(&self, shared: &Shared, is_target: impl Fn(&Inner) -> bool) {
        self.drain_inbox();
        // SAFETY: on the worker's thread; queues hold what `push_local` put there.
        unsafe {
            while shared.take_injected(self) {}
            self.owned(|owned| owned.pinned.retain(|(_, fiber)| !is_target(fiber)));
            for _ in 0..self.queue.len() {
                let fiber = self.queue.pop().map(|raw| Runnable::from_raw(raw));
                if let Some(fiber) = fiber.filter(|fiber| !is_target(fiber)) {
                    self.queue.push(fiber.into_raw());
                }
            }
        }
    }

    pub(crate) fn stealable_len(&self) -> usize {
        self.queue.len()
    }

    /// Counts the ready fibers. The pinned ones are as of the last poll.
    pub(crate) fn ready_len(&self) -> usize {
        self.queue.len() + self.inbox_len.load(Ordering::Relaxed) + self.stats.pinned()
    }

    /// Whether a ready fiber is likely to leave the CPU caches before its turn.
    #[inline(always)]
    pub(super) fn has_many_ready(&self) -> bool {
        // SAFETY: on the worker's thread.
        let pinned = unsafe { self.owned(|owned| owned.pinned.len()) };
        self.queue.len().max(pinned) > PREFETCH_DISTANCE
    }

    /// Prefetches in two stages: a fiber's struct, and some turns later the memory it points to.
    #[inline(never)]
    pub(super) fn prefetch_next(&self) {
        // SAFETY: on the worker's thread. The memory of a stolen fiber stays mapped.
        unsafe {
            let next = |distance| {
                let pinned =
                    self.owned(|owned| owned.pinned.get(distance).map(|(_, fiber)| fiber.as_ptr()));
                pinned.or_else(|| self.queue.peek(distance).map(|fiber| fiber.cast_const()))
            };
            if let Some(later) = next(PREFETCH_DISTANCE) {
                Inner::prefetch(later);
            }
            if let Some(next) = next(0) {
                Inner::prefetch_memory(next);
            }
        }
    }
}
