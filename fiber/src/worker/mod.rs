//! A worker runs fibers, on one thread at a time. Start reading at [`Worker::run`].
//!
//! The loop takes a ready fiber and gives it a *turn*, which lasts until the fiber yields, waits or
//! ends. After some turns it *polls* its driver (epoll) and its timers. With no ready fiber it
//! steals, then spins, then sleeps. A *searcher* is a worker woken to find work.
//!
//! | To change | Edit |
//! |---|---|
//! | which fiber runs next; stealing | `queues.rs`; the lock-free queue is `../queue.rs` |
//! | which worker gets a new or woken fiber | `spawn` and `make_runnable` in `../scheduler.rs` |
//! | how a program chooses a fiber's worker | `../placement.rs` |
//! | the switch | `chain.rs` (order), `switch.rs` (steps), `../coroutine.rs` (stack) |
//! | how a fiber starts, parks and ends | `lifecycle.rs` |
//! | the order around a join | `join.rs` |
//! | when a long turn ends; when the worker polls | `budget.rs`; `pace.rs` |
//! | spinning, sleeping and waking | `idle.rs`, `sleep.rs` |
//! | a fiber that stalls the worker | `handoff.rs`, `spares.rs`; lock-free: `lease.rs` |
//!
//! # A wait, step by step
//! 1. The fiber calls `begin_wait`, publishes a waker and calls `Inner::suspend`.
//! 2. `resume` returns in `chain::run`, which enters the next fiber and then parks this one.
//! 3. Any thread calls `Waker::wake`. `make_runnable` then calls `push_local` or `push_remote`.
//! 4. A worker pops the fiber and resumes it, and `suspend` returns.
//!
//! # Rules
//! - *The worker's thread* means its loop, and a fiber that has a [`Hold`](thread::Hold). Other
//!   code uses only the atomics, the locked fields and the stealing end of `queue`.
//! - Do not use a fiber after giving up its [`Runnable`]: it may already run elsewhere.
//! - During a switch, use no thread-local and no hooked call, and allocate from [`crate::heap`].
//!
//! Check a change with `cargo test -p squall-fiber`, `make models` and `make instructions`.

mod budget;
mod chain;
mod handoff;
mod idle;
mod join;
mod lease;
mod lifecycle;
mod pace;
mod queues;
mod sleep;
mod spares;
mod switch;
mod thread;

pub(crate) use budget::spend_in_long_turn;
pub(crate) use sleep::Sleepers;
pub use spares::set_spare_threads;
pub(crate) use spares::{Origin, Spares};
pub(crate) use thread::{Tenure, WorkerThread};

use crate::clock::Moment;
use crate::driver::{Driver, ProgramClocks, Unpark};
use crate::fiber::{AbortOnUnwind, Inner, Runnable, Wake, Waker};
use crate::heap::{self, Queue};
use crate::lock::Lock;
use crate::metrics::{Sampler, WorkerStats};
use crate::queue::{QueuePosition, StealQueue};
use crate::reference::FreeFiber;
use crate::scheduler::Shared;
use crate::signal_stack::AlternateStack;
use crate::stack_pool::StackCache;
use crate::timer::Timers;
use crate::tls::TlsCache;
use crate::{arch, context, probe, sys, watchdog};
use core::cell::{Cell, UnsafeCell};
use core::ops::Range;
use core::sync::atomic::{AtomicI32, AtomicU64, AtomicUsize, Ordering};
use handoff::Handoff;
use idle::Spin;
use join::Promotions;
use pace::Pace;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Why a thread leaves the worker's loop.
#[derive(PartialEq, Eq)]
enum Exit {
    Finished,
    /// Another thread has taken the worker.
    Replaced,
}

/// State of the worker's thread alone.
struct Owned {
    /// Ready fibers that cannot be stolen, each with the tail of `queue` when it was added.
    pinned: Queue<(QueuePosition, Runnable)>,
    stacks: StackCache,
    blocks: TlsCache,
    ids: Range<u64>,
    free_fibers: heap::Vec<FreeFiber>,
}

/// Aligned, so that two workers share no cache line.
#[repr(align(128))]
pub(crate) struct Worker {
    pub(crate) index: usize,
    owned: UnsafeCell<Owned>,
    /// A fiber that a switch has popped and left for the loop to run.
    deferred: Cell<Option<Runnable>>,
    pace: Pace,
    promotions: Promotions,
    /// Ready fibers that any worker may run.
    queue: StealQueue<Inner>,
    /// Locked, because the thread that ends a wait cancels its timer.
    pub(crate) timers: Lock<Timers<Waker>>,
    driver: UnsafeCell<Box<dyn Driver>>,
    /// Caches [`Driver::picks`]: true in a simulation.
    pub(crate) driver_picks: bool,
    pub(crate) program_clocks: Option<&'static dyn ProgramClocks>,
    /// The scheduler has other workers.
    has_others: bool,
    pub(crate) unparker: Arc<dyn Unpark>,
    /// Ready fibers from other threads. The loop moves them to `queue` or `pinned`.
    inbox: Lock<Queue<Runnable>>,
    /// Threads inside `push_remote`. The worker, and so its scheduler, outlives them.
    pushers: AtomicUsize,
    inbox_len: AtomicUsize,
    /// Counts the fibers that have passed the inbox. Written under its lock.
    pub(crate) remote_wakeups: AtomicU64,
    remote_sampler: Sampler,
    pub(crate) switches: AtomicU64,
    pub(crate) parks: AtomicU64,
    pub(crate) steals: AtomicU64,
    pub(crate) stats: WorkerStats,
    /// Kernel id of the worker's thread; 0 outside `run`.
    thread_id: AtomicI32,
    /// Of the worker's thread, while no fiber has set its own.
    signal_mask: AtomicU64,
    handoff: Handoff,
}

// SAFETY: only the worker's thread uses `owned`, `deferred`, `promotions` and `driver`. `Pace` and
// `Handoff` state the rules for their fields.
unsafe impl Sync for Worker {}
// SAFETY: no field is bound to the thread that built the worker.
unsafe impl Send for Worker {}

impl Worker {
    pub(crate) fn new(index: usize, has_others: bool, driver: Box<dyn Driver>) -> Self {
        Self {
            index,
            owned: UnsafeCell::new(Owned {
                pinned: Queue::new(),
                stacks: StackCache::new(),
                blocks: TlsCache::new(),
                ids: 0..0,
                free_fibers: heap::vec(),
            }),
            deferred: Cell::new(None),
            pace: Pace::new(driver.picks()),
            promotions: Promotions::new(),
            queue: StealQueue::new(has_others),
            timers: Lock::new(Timers::new()),
            unparker: driver.unparker(),
            driver_picks: driver.picks(),
            program_clocks: driver.program_clocks(),
            has_others,
            driver: UnsafeCell::new(driver),
            inbox: Lock::new(Queue::new()),
            pushers: AtomicUsize::new(0),
            inbox_len: AtomicUsize::new(0),
            remote_wakeups: AtomicU64::new(0),
            remote_sampler: Sampler::default(),
            switches: AtomicU64::new(0),
            parks: AtomicU64::new(0),
            steals: AtomicU64::new(0),
            stats: WorkerStats::default(),
            thread_id: AtomicI32::new(0),
            signal_mask: AtomicU64::new(0),
            handoff: Handoff::new(),
        }
    }

    /// # Safety
    /// Called on the worker's thread. `f` neither switches fibers nor calls this again.
    #[inline(always)]
    unsafe fn owned<R>(&self, f: impl FnOnce(&mut Owned) -> R) -> R {
        // SAFETY: one thread, no re-entry: the only reference.
        f(unsafe { &mut *self.owned.get() })
    }

    /// # Safety
    /// Called by a fiber that holds this worker. The loop borrows the driver only between fibers.
    pub(crate) unsafe fn driver(&self) -> &dyn Driver {
        // SAFETY: see above.
        unsafe { &**self.driver.get() }
    }

    /// Ends the worker's sleep. A worker that is awake checks its inbox before it sleeps.
    pub(crate) fn unpark(&self, shared: &Shared) {
        if shared.sleepers.claim(self.index) {
            self.unparker.unpark();
        }
    }

    /// Runs fibers on the calling thread, until none is left and the scheduler stops or rests, or
    /// until another thread takes the worker.
    fn run(&self, shared: &Arc<Shared>) -> Exit {
        // Without their worker, its fibers and their joiners would wait forever.
        let _guard = AbortOnUnwind("a worker panicked");
        let _alternate_stack = AlternateStack::install();
        probe::unblock_signal();
        self.signal_mask.store(sys::set_signal_mask(None), Ordering::Relaxed);
        let float_state = arch::FloatState::DEFAULT.install();
        let thread = WorkerThread::new(self);
        self.thread_id.store(thread.id, Ordering::SeqCst);
        self.handoff.set_holder(Some(&thread));
        self.stats.busy.begin(Moment::now());
        watchdog::worker_woke();
        context::set_worker(Arc::as_ptr(shared), &thread);
        let stalled = self.serve(shared, &thread);
        if stalled.is_none() {
            self.leave(shared);
        }
        context::set_worker(core::ptr::null(), core::ptr::null());
        float_state.install();
        let Some(fiber) = stalled else { return Exit::Finished };
        self.end_stall(&thread, fiber);
        Exit::Replaced
    }

    /// The worker's loop. Returns the fiber during whose turn the thread has lost the worker.
    fn serve(&self, shared: &Shared, thread: &WorkerThread) -> Option<Runnable> {
        let mut spin = Spin::new(shared.processors);
        // The worker was woken to search for work.
        let mut searching = false;
        loop {
            let deferred = self.deferred.take();
            match self.pace.turns_left() {
                // The switch has counted its turn.
                _ if deferred.is_some() => {}
                0 if self.pace.check(Moment::now) => self.collect_work(shared),
                0 => {}
                left => self.pace.count_turn(left),
            }
            self.drain_inbox();
            let next = deferred.or_else(|| self.next(shared));
            if searching {
                searching = false;
                shared.sleepers.end_search();
                // No other worker was woken during the search, and work may remain.
                if next.is_some() && (shared.has_injected() || self.stealable_len() > 0) {
                    shared.wake_searcher();
                }
            }
            match next {
                Some(fiber) => {
                    if let Some(stalled) = thread.run_fiber(fiber) {
                        return Some(stalled);
                    }
                }
                None if shared.is_finished() => {
                    // The other workers may have checked before the last fiber ended.
                    shared.unpark_all();
                    return None;
                }
                None => searching = self.idle(shared, &mut spin),
            }
        }
    }

    /// Releases what the worker needs only while it has a thread.
    fn leave(&self, shared: &Shared) {
        self.handoff.set_holder(None);
        self.stats.busy.end(Moment::now());
        while self.pushers.load(Ordering::Acquire) != 0 {
            sys::yield_thread();
        }
        // SAFETY: on the worker's thread, and no fiber runs any more.
        unsafe {
            let driver = &mut *self.driver.get();
            driver.leave_thread();
            if shared.has_stopped() {
                driver.close();
            }
            self.owned(|owned| {
                owned.stacks = StackCache::new();
                owned.blocks = TlsCache::new();
            });
        }
        self.thread_id.store(0, Ordering::SeqCst);
    }

    /// Queues the fibers that events, timers and other threads have made ready.
    fn collect_work(&self, shared: &Shared) {
        self.poll(Some(Duration::ZERO));
        // SAFETY: on the worker's thread.
        unsafe { shared.take_injected(self) };
        if shared.has_injected() {
            shared.wake_searcher();
        }
        shared.wake_thief_for(self);
    }

    pub(crate) fn thread_id(&self) -> i32 {
        self.thread_id.load(Ordering::SeqCst)
    }

    fn signal_mask(&self) -> u64 {
        self.signal_mask.load(Ordering::Relaxed)
    }

    /// Makes the worker look at the clock after its present turn, and the channels during it.
    pub(crate) fn nudge(&self) {
        self.pace.nudge();
    }

    pub(crate) fn is_awake(&self, shared: &Shared) -> bool {
        self.thread_id() != 0 && !shared.sleepers.is_sleeping(self.index)
    }

    /// Polls the driver, then fires the expired timers.
    fn poll(&self, timeout: Option<Duration>) {
        // SAFETY: on the worker's thread, and no fiber runs while the loop is here.
        let driver = unsafe { &mut *self.driver.get() };
        if timeout != Some(Duration::ZERO) || driver.has_events() {
            driver.poll(timeout);
        }
        // SAFETY: on the worker's thread.
        self.stats.refresh(unsafe { self.owned(|owned| owned.pinned.len()) });
        if self.timers.lock().next_deadline().is_none() {
            return;
        }
        let now = self.now();
        loop {
            // Outside the lock: waking cancels the fiber's timer, which needs it.
            let expired = self.timers.lock().pop_expired(now);
            let Some(waker) = expired else { break };
            waker.wake(Wake::TimedOut);
        }
    }

    fn now(&self) -> Instant {
        // SAFETY: on the worker's thread, in its loop.
        unsafe { (*self.driver.get()).now() }
    }
}
