//! One worker: its queues of ready fibers, timers, a driver, and the loop that runs fibers.
//! `switch.rs` has how it switches to them.
//!
//! `Worker` is shared; the part marked as the owner's is touched only by the thread that runs the
//! loop, which includes the fibers running on it. Others hand fibers in through the inbox, and
//! steal from the queue.

mod budget;
mod chain;
mod sleep;
mod switch;

pub(crate) use sleep::Sleepers;

use crate::arch;
use crate::context;
use crate::coroutine::Coroutine;
use crate::driver::{Driver, Unpark};
use crate::fiber::{AbortOnUnwind, FiberMemory, Inner, Runnable, Tls, Wake, Waker};
use crate::heap::{self, Queue};
use crate::lock::Lock;
use crate::metrics::WorkerStats;
use crate::overflow::AlternateStack;
use crate::probe;
use crate::queue::{QueuePosition, StealQueue};
use crate::reference::FreeFiber;
use crate::scheduler::{Shared, take_ids};
use crate::stack::StackCache;
use crate::sys;
use crate::timer::Timers;
use crate::tls::TlsCache;
use crate::watchdog;
use budget::Budget;
use core::cell::UnsafeCell;
use core::ops::Range;
use core::sync::atomic::{AtomicI32, AtomicU64, AtomicUsize, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};
use switch::SwitchState;

/// Turns between two polls, so that ready fibers cannot starve I/O, timers or the injection queue.
const RUNS_BETWEEN_POLLS: u32 = 61;
/// Limit of a worker's cache of fiber allocations.
const SPARES_MAX: usize = 2048;
/// Fiber ids that a worker reserves at a time.
const IDS: u64 = 64;
/// Spin time before a sleep: less than the 50 to 100 µs that a virtual CPU needs to wake.
const SPIN: Duration = Duration::from_micros(30);
/// Limit of the exponential backoff after failed spins.
const SLEEPS_WITHOUT_SPIN_MAX: u32 = 256;

/// How many turns ahead a fiber is prefetched. Fewer ready fibers stay in the caches anyway.
const PREFETCH_DISTANCE: usize = 4;

/// State of the worker's thread alone.
struct Owned {
    /// Ready fibers that cannot be stolen, each with the tail of `queue` when it was added.
    pinned: Queue<(QueuePosition, Runnable)>,
    stacks: StackCache,
    blocks: TlsCache,
    ids: Range<u64>,
    spares: heap::Vec<FreeFiber>,
}

pub(crate) struct Worker {
    pub(crate) index: usize,
    owned: UnsafeCell<Owned>,
    switch: SwitchState,
    budget: Budget,
    /// Ready fibers that any worker may run.
    queue: StealQueue<Inner>,
    /// Locked, because the thread that ends a wait cancels its timer.
    pub(crate) timers: Lock<Timers<Waker>>,
    driver: UnsafeCell<Box<dyn Driver>>,
    /// Caches [`Driver::picks`]: true in a simulation.
    driver_picks: bool,
    /// The scheduler has other workers.
    has_others: bool,
    pub(crate) unparker: Arc<dyn Unpark>,
    inbox: Lock<Queue<Runnable>>,
    /// Threads inside `push_remote`. The worker, and so its scheduler, outlives them.
    pushers: AtomicUsize,
    inbox_len: AtomicUsize,
    pub(crate) switches: AtomicU64,
    pub(crate) parks: AtomicU64,
    pub(crate) steals: AtomicU64,
    pub(crate) stats: WorkerStats,
    /// Kernel id of the worker's thread; 0 outside `run`.
    thread_id: AtomicI32,
}

// SAFETY: only the worker's thread uses `owned`, `switch`, `budget` and `driver`.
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
                spares: heap::vec(),
            }),
            switch: SwitchState::new(),
            budget: Budget::new(),
            queue: StealQueue::new(has_others),
            timers: Lock::new(Timers::new()),
            unparker: driver.unparker(),
            driver_picks: driver.picks(),
            has_others,
            driver: UnsafeCell::new(driver),
            inbox: Lock::new(Queue::new()),
            pushers: AtomicUsize::new(0),
            inbox_len: AtomicUsize::new(0),
            switches: AtomicU64::new(0),
            parks: AtomicU64::new(0),
            steals: AtomicU64::new(0),
            stats: WorkerStats::default(),
            thread_id: AtomicI32::new(0),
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
    /// Called by a fiber on this worker. The loop borrows the driver mutably only between fibers.
    pub(crate) unsafe fn driver(&self) -> &dyn Driver {
        // SAFETY: see above.
        unsafe { &**self.driver.get() }
    }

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
    pub(crate) unsafe fn take_spare(&self) -> Option<FreeFiber> {
        // SAFETY: on the worker's thread.
        unsafe { self.owned(|owned| owned.spares.pop()) }
    }

    /// # Safety
    /// Called on the worker's thread.
    pub(crate) unsafe fn keep_spare(&self, spare: FreeFiber) {
        // SAFETY: on the worker's thread.
        unsafe {
            self.owned(|owned| {
                if owned.spares.len() < SPARES_MAX {
                    owned.spares.push(spare);
                }
            });
        }
    }

    /// Queues a fiber from another thread.
    pub(crate) fn push_remote(&self, fiber: Runnable) {
        // Counted, because the fiber may run and end while this worker is still being woken.
        self.pushers.fetch_add(1, Ordering::Relaxed);
        // SAFETY: the fiber has not ended, and after that the count keeps the scheduler.
        let scheduler = unsafe { &*core::ptr::from_ref(fiber.scheduler()) };
        {
            let mut inbox = self.inbox.lock();
            inbox.push_back(fiber);
            self.inbox_len.store(inbox.len(), Ordering::SeqCst);
        }
        self.unpark(scheduler);
        self.pushers.fetch_sub(1, Ordering::Release);
    }

    /// # Safety
    /// Called on the worker's thread.
    #[inline(always)]
    pub(crate) unsafe fn push_local(&self, fiber: Runnable) {
        // SAFETY: on the worker's thread, with exclusive access. Nothing here switches fibers.
        unsafe {
            if self.driver_picks || (self.has_others && !fiber.may_move()) {
                self.owned(|owned| owned.pinned.push_back((self.queue.turn_of_next(), fiber)));
            } else {
                self.queue.push(fiber.into_raw());
            }
        }
    }

    /// Removes the matching fibers from all queues.
    ///
    /// # Safety
    /// Called on the worker's thread, the only one of its scheduler.
    pub(crate) unsafe fn forget_queued(&self, shared: &Shared, is_meant: impl Fn(&Inner) -> bool) {
        self.drain_inbox();
        // SAFETY: on the worker's thread; queues hold what `push_local` put there.
        unsafe {
            while shared.take_injected(self) {}
            self.owned(|owned| owned.pinned.retain(|(_, fiber)| !is_meant(fiber)));
            for _ in 0..self.queue.len() {
                let fiber = self.queue.pop().map(|raw| Runnable::from_raw(raw));
                if let Some(fiber) = fiber.filter(|fiber| !is_meant(fiber)) {
                    self.queue.push(fiber.into_raw());
                }
            }
        }
    }

    pub(crate) fn stealable_len(&self) -> usize {
        self.queue.len()
    }

    /// Ends the worker's sleep. A worker that is awake checks its inbox before it sleeps.
    pub(crate) fn unpark(&self, shared: &Shared) {
        if shared.sleepers.claim(self.index) {
            self.unparker.unpark();
        }
    }

    /// Runs fibers on the calling thread until the scheduler stops and the last fiber has ended.
    pub(crate) fn run(&self, shared: &Arc<Shared>) {
        // Without their worker, its fibers and their joiners would wait forever.
        let _guard = AbortOnUnwind("a worker panicked");
        let _alternate_stack = AlternateStack::install();
        probe::listen();
        self.thread_id.store(sys::thread_id(), Ordering::SeqCst);
        let float_control = arch::float_control();
        arch::set_float_control(arch::FLOAT_CONTROL_DEFAULT);
        watchdog::worker_woke();
        context::set_worker(Arc::as_ptr(shared), self);
        self.switch.begin();
        let runs_left = &self.switch.runs_left;
        let mut spin = Spin::new();
        // The worker was woken to search for work.
        let mut searching = false;
        loop {
            if runs_left.get() == 0 {
                self.collect_work(shared);
            }
            self.drain_inbox();
            let next = self.switch.due.take().or_else(|| {
                runs_left.set(runs_left.get() - 1);
                self.next(shared)
            });
            if searching {
                searching = false;
                shared.sleepers.end_search();
                // No other worker was woken during the search, and work may remain.
                if next.is_some() && (shared.has_injected() || self.stealable_len() > 0) {
                    shared.wake_searcher();
                }
            }
            match next {
                Some(fiber) => self.run_fiber(fiber),
                None if shared.is_finished() => {
                    // The other workers may have checked before the last fiber ended.
                    shared.unpark_all();
                    break;
                }
                None => {
                    searching = self.idle(shared, &mut spin);
                    runs_left.set(RUNS_BETWEEN_POLLS - 1);
                }
            }
        }
        while self.pushers.load(Ordering::Acquire) != 0 {
            sys::yield_thread();
        }
        // SAFETY: on the worker's thread, and no fiber runs any more.
        unsafe {
            (*self.driver.get()).close();
            self.owned(|owned| {
                owned.stacks = StackCache::new();
                owned.blocks = TlsCache::new();
            });
        }
        context::set_worker(core::ptr::null(), core::ptr::null());
        arch::set_float_control(float_control);
        self.thread_id.store(0, Ordering::SeqCst);
    }

    /// Queues the fibers that events, timers and other threads have made ready.
    fn collect_work(&self, shared: &Shared) {
        self.switch.runs_left.set(RUNS_BETWEEN_POLLS);
        self.poll(Some(Duration::ZERO));
        // SAFETY: on the worker's thread.
        unsafe { shared.take_injected(self) };
        if shared.has_injected() {
            shared.wake_searcher();
        }
        shared.wake_thief_for(self);
    }

    /// Queues a fiber that has spent its budget behind all that became ready meanwhile.
    #[cold]
    fn preempt(&self, fiber: Runnable) {
        // SAFETY: the loop keeps the scheduler.
        let shared = unsafe { &*core::ptr::from_ref(fiber.scheduler()) };
        self.collect_work(shared);
        self.drain_inbox();
        // SAFETY: on the worker's thread.
        unsafe { self.push_local(fiber) };
        shared.wake_thief_for(self);
    }

    pub(crate) fn thread_id(&self) -> i32 {
        self.thread_id.load(Ordering::SeqCst)
    }

    pub(crate) fn is_awake(&self, shared: &Shared) -> bool {
        self.thread_id() != 0 && !shared.sleepers.is_sleeping(self.index)
    }

    /// Counts the ready fibers. The pinned ones are as of the last poll.
    pub(crate) fn ready_len(&self) -> usize {
        self.queue.len() + self.inbox_len.load(Ordering::Relaxed) + self.stats.pinned()
    }

    fn next(&self, shared: &Shared) -> Option<Runnable> {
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
    fn next_local(&self) -> Option<Runnable> {
        // SAFETY: on the worker's thread; the queue holds what `push_local` put there.
        unsafe {
            let pop = || self.queue.pop().map(|raw| Runnable::from_raw(raw));
            let Some(turn) = self.owned(|owned| owned.pinned.get(0).map(|(turn, _)| *turn)) else {
                return pop();
            };
            // Thieves may empty the queue between the check and the pop.
            let earlier = if self.queue.has_reached(turn) { None } else { pop() };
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

    fn drain_inbox(&self) {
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

    fn has_work(&self, shared: &Shared) -> bool {
        self.inbox_len.load(Ordering::SeqCst) != 0
            || shared.has_injected()
            || shared.workers.iter().any(|worker| worker.queue.len() != 0)
    }

    /// Spins if that has paid off lately, then sleeps. Returns true if woken to search for work.
    fn idle(&self, shared: &Shared, spin: &mut Spin) -> bool {
        if spin.is_worth_it() && !self.driver_picks {
            let found = self.spin(shared);
            spin.learn(found);
            if found {
                return false;
            }
        }
        let searches = shared.sleepers.sleep(self.index, || {
            if self.has_work(shared) || shared.is_finished() {
                self.poll(Some(Duration::ZERO));
            } else {
                self.parks.fetch_add(1, Ordering::Relaxed);
                let next = self.timers.lock().next_deadline();
                self.poll(next.map(|deadline| deadline.saturating_duration_since(self.now())));
            }
        });
        watchdog::worker_woke();
        searches
    }

    /// Polls for up to [`SPIN`]. Returns whether there is work.
    fn spin(&self, shared: &Shared) -> bool {
        let begin = Instant::now();
        loop {
            self.poll(Some(Duration::ZERO));
            // SAFETY: on the worker's thread.
            let has_pinned = unsafe { self.owned(|owned| !owned.pinned.is_empty()) };
            if has_pinned || self.has_work(shared) {
                return true;
            }
            if begin.elapsed() >= SPIN {
                return false;
            }
            // The thread that produces the next work may need this CPU.
            sys::yield_thread();
        }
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

    /// Whether a ready fiber is likely to leave the CPU caches before its turn.
    #[inline(always)]
    fn has_many_ready(&self) -> bool {
        // SAFETY: on the worker's thread.
        let pinned = unsafe { self.owned(|owned| owned.pinned.len()) };
        self.queue.len().max(pinned) > PREFETCH_DISTANCE
    }

    /// Prefetches in two stages: a fiber's struct, and some turns later the memory it points to.
    #[inline(never)]
    fn prefetch_next(&self) {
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
                Inner::prefetch_what_it_runs_on(next);
            }
        }
    }

    /// Parks a fiber that waits, and sets its timer.
    #[inline(never)]
    fn park(&self, fiber: Runnable, deadline: Option<Instant>) {
        fiber.trace.waits(self.stats.now_ms());
        self.stats.absorb(&fiber.hooks);
        if let Some(deadline) = deadline {
            let waker = fiber.waker_of_current_wait();
            let id = self.timers.lock().insert(deadline, waker);
            // SAFETY: access is exclusive until the fiber is parked.
            unsafe { *fiber.timer.get() = Some((self.index, id)) };
        }
        if let Some(fiber) = fiber.park() {
            // The wait ended before the fiber was parked.
            // SAFETY: on the worker's thread, still with exclusive access.
            unsafe {
                fiber.scheduler().forget_timer(&fiber);
                self.push_local(fiber);
            }
        }
    }

    /// Gives a new fiber a stack and thread-locals.
    #[inline(never)]
    fn start(&self, fiber: &Runnable) {
        // SAFETY: on the worker's thread.
        let (stack, tls) = unsafe {
            self.owned(|owned| {
                let tls = (fiber.tls == Tls::Private).then(|| owned.blocks.acquire());
                (owned.stacks.acquire(fiber.stack_bytes), tls)
            })
        };
        let stack = match stack {
            Ok(stack) => stack,
            // `join` has no error for this, so the process ends, as when an allocation fails.
            Err(error) => {
                panic!("no memory for a fiber's stack of {} bytes: {error}", fiber.stack_bytes)
            }
        };
        let tls = tls.map(|block| block.expect("no memory for a fiber's thread-local storage"));
        // SAFETY: access is exclusive. The new fiber keeps the stack until it has ended.
        unsafe {
            let coroutine = Some(Coroutine::new(&stack, fiber));
            fiber.take_body(FiberMemory { stack: Some(stack), tls, coroutine });
        }
    }

    #[inline(never)]
    fn finish(&self, fiber: Runnable) {
        // SAFETY: access to the fiber is exclusive.
        let body = unsafe { &mut *fiber.body.get() };
        let (stack, tls) = (body.stack.take(), body.tls.take());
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
        // SAFETY: on the worker's thread, whose loop keeps the scheduler. The fiber has ended.
        unsafe { (*core::ptr::from_ref(fiber.scheduler())).retire(self.index, fiber) };
    }
}

/// Exponential backoff for spinning, which wastes CPU time when threads outnumber CPUs.
struct Spin {
    sleeps_left: u32,
    penalty: u32,
    /// On a single CPU no thread can produce work during a spin.
    has_others: bool,
}

impl Spin {
    fn new() -> Self {
        let has_others =
            std::thread::available_parallelism().is_ok_and(|processors| processors.get() > 1);
        Self { sleeps_left: 0, penalty: 0, has_others }
    }

    fn is_worth_it(&mut self) -> bool {
        if self.sleeps_left == 0 {
            return self.has_others;
        }
        self.sleeps_left -= 1;
        false
    }

    fn learn(&mut self, found: bool) {
        if found {
            self.penalty /= 2;
        } else {
            self.penalty = (2 * self.penalty).clamp(1, SLEEPS_WITHOUT_SPIN_MAX);
            self.sleeps_left = self.penalty;
        }
    }
}
