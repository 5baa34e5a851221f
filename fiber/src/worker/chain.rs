//! The order of steps when a worker's thread passes from one fiber to the next.
//!
//! The worker picks the next fiber while the thread pointer of the last one is still set, so a
//! switch writes the thread pointer once (10 to 13 ns). It releases the last fiber only after that
//! write. Otherwise another worker could run the fiber while a signal handler on this thread uses
//! the same thread-locals.
//!
//! `switch.rs` supplies the steps. The loom test below checks this order.

/// A thread that runs fibers. No step but `resume` may touch a thread-local or call the program's
/// allocator while a fiber's thread pointer is set.
pub(super) trait Carrier {
    /// The exclusive right to run a fiber.
    type Fiber;
    /// The state that the thread may lose during a turn.
    type Worker;
    /// Sets the thread pointer of `fiber`.
    fn enter(&self, fiber: &Self::Fiber);
    /// Runs the entered fiber until it suspends or ends.
    fn resume(&self, fiber: Self::Fiber) -> Self::Fiber;
    /// Called after each turn. `None` if the worker has moved to another thread meanwhile.
    fn regain_worker(&self) -> Option<&Self::Worker>;
    /// Takes the fiber that follows `last`; `None` if the worker's loop must run first.
    fn pick_next(worker: &Self::Worker, last: &Self::Fiber) -> Option<Self::Fiber>;
    /// Sets the thread's own thread pointer.
    fn restore_thread_pointer(&self);
    /// Queues, parks or retires a fiber. From then on another worker may run it.
    fn release(worker: &Self::Worker, fiber: Self::Fiber);
}

/// Runs `fiber` and its successors until the worker's loop must run. Returns the last of them if
/// the thread has lost the worker.
#[inline(always)]
pub(super) fn run<C: Carrier>(carrier: &C, mut fiber: C::Fiber) -> Option<C::Fiber> {
    carrier.enter(&fiber);
    loop {
        let last = carrier.resume(fiber);
        let Some(worker) = carrier.regain_worker() else {
            carrier.restore_thread_pointer();
            return Some(last);
        };
        let Some(next) = C::pick_next(worker, &last) else {
            carrier.restore_thread_pointer();
            C::release(worker, last);
            return None;
        };
        carrier.enter(&next);
        C::release(worker, last);
        fiber = next;
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use super::*;
    use crate::fiber::Wake;
    use crate::queue::StealQueue;
    use crate::state::{State, WakeResult};
    use core::cell::Cell;
    use loom::cell::UnsafeCell;
    use std::sync::Arc;

    /// Suspends once, then ends. Loom reports unordered accesses to `turns`, which represents the
    /// stack and the thread-locals.
    struct Fiber {
        state: State,
        waits: bool,
        turns: UnsafeCell<u32>,
    }

    // SAFETY: loom checks each access to the cell.
    unsafe impl Sync for Fiber {}

    impl Fiber {
        fn add_turns(&self, count: u32) -> u32 {
            // SAFETY: as above.
            self.turns.with_mut(|turns| unsafe {
                *turns += count;
                *turns
            })
        }
    }

    struct Worker<'a> {
        queue: &'a StealQueue<Fiber>,
        entered: Cell<Option<&'a Fiber>>,
    }

    impl<'a> Carrier for Worker<'a> {
        type Fiber = &'a Fiber;
        type Worker = StealQueue<Fiber>;

        fn enter(&self, fiber: &&'a Fiber) {
            self.restore_thread_pointer();
            self.entered.set(Some(fiber));
        }

        fn resume(&self, fiber: &'a Fiber) -> &'a Fiber {
            if fiber.add_turns(1) == 1 && fiber.waits {
                fiber.state.begin();
            }
            fiber
        }

        fn regain_worker(&self) -> Option<&Self::Worker> {
            Some(self.queue)
        }

        fn pick_next(queue: &Self::Worker, _: &&'a Fiber) -> Option<&'a Fiber> {
            // SAFETY: this worker owns the queue, which holds live fibers.
            unsafe { queue.pop().map(|fiber| &*fiber) }
        }

        fn restore_thread_pointer(&self) {
            // A signal handler may use the thread-locals up to the last moment.
            self.entered.take().map(|fiber| fiber.add_turns(0));
        }

        fn release(queue: &Self::Worker, fiber: &'a Fiber) {
            if fiber.add_turns(0) < 2 && !(fiber.waits && fiber.state.park()) {
                // SAFETY: this worker owns the queue.
                unsafe { queue.push(core::ptr::from_ref(fiber).cast_mut()) };
            }
        }
    }

    fn run_all(queue: &StealQueue<Fiber>, first: &Fiber) {
        let worker = Worker { queue, entered: Cell::new(None) };
        run(&worker, first);
        while let Some(fiber) = Worker::pick_next(queue, &first) {
            run(&worker, fiber);
        }
    }

    fn wake_and_run(queue: &StealQueue<Fiber>, fiber: &Fiber) {
        if fiber.state.wake(fiber.state.generation(), Wake::Ready) == WakeResult::Schedule {
            run_all(queue, fiber);
        }
    }

    #[test]
    fn loom_stolen_or_woken_fiber_never_runs_on_two_workers() {
        for waits in [false, true] {
            loom::model(move || {
                let fiber = |waits| Fiber { state: State::new(), waits, turns: UnsafeCell::new(0) };
                let shared = Arc::new((StealQueue::new(true), [fiber(waits), fiber(false)]));
                let (queue, fibers) = &*shared;
                // SAFETY: this thread owns the queue.
                unsafe { queue.push(core::ptr::from_ref(&fibers[1]).cast_mut()) };
                let theirs = Arc::clone(&shared);
                let other = loom::thread::spawn(move || {
                    let own = StealQueue::new(false);
                    wake_and_run(&own, &theirs.1[0]);
                    // SAFETY: this thread owns `own`, and the queues hold live fibers.
                    if let Some(fiber) = unsafe { theirs.0.steal_into(&own).map(|fiber| &*fiber) } {
                        run_all(&own, fiber);
                    }
                });
                run_all(queue, &fibers[0]);
                other.join().unwrap();
                wake_and_run(queue, &fibers[0]);
                assert_eq!(fibers.each_ref().map(|fiber| fiber.add_turns(0)), [2, 2]);
            });
        }
    }
}
