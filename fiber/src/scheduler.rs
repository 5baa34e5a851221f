//! The scheduler: starts and stops workers, and chooses the queue for a new or woken fiber.

use crate::ambient::Heritage;
use crate::completion::Completion;
use crate::dedicated::{self, DedicatedThread};
use crate::driver::{Driver, ProgramClocks, ThreadDriver};
use crate::dump::{self, FiberInfo};
use crate::fiber::{BlankFiber, Inner, NewFiber, Runnable, Tls, WaitKind};
use crate::handle::{Builder, JoinHandle};
use crate::heap::{self, Queue};
use crate::lock::Lock;
use crate::metrics::{self, Sampler, SchedulerMetrics};
use crate::reference::FiberRef;
use crate::registry::Registry;
use crate::task::Task;
use crate::timer::TimerId;
use crate::worker::{Origin, Sleepers, Spares, Worker};
use crate::{context, overflow, rest, tls, watchdog};
use core::any::Any;
use core::ops::Range;
use core::ptr;
use core::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::io;
use std::sync::{Arc, Once};
use std::thread;

/// How a scheduler is built.
pub struct SchedulerConfig {
    /// Prefix of the worker threads' names.
    pub name: String,
    /// How many workers; at least 1.
    pub threads: usize,
    /// Whether the calling thread becomes one of the workers when it calls [`Scheduler::stop`].
    pub use_caller: bool,
    /// Makes the driver of the worker with the given index.
    pub driver: Box<dyn Fn(usize) -> io::Result<Box<dyn Driver>>>,
    /// The default for [`crate::Current::extension`].
    pub extension: Option<&'static (dyn Any + Send + Sync)>,
}

impl Default for SchedulerConfig {
    /// As many workers as processors, no I/O.
    fn default() -> Self {
        Self {
            name: "squall".into(),
            threads: count_processors(),
            use_caller: false,
            driver: Box::new(|_| Ok(Box::<ThreadDriver>::default())),
            extension: None,
        }
    }
}

impl_debug!(SchedulerConfig, |this|
    name: this.name, threads: this.threads, use_caller: this.use_caller);

/// Opens files in `/proc` and `/sys`, so a worker must not call it: that would briefly take the
/// number that the program expects from its next `open`.
fn count_processors() -> usize {
    thread::available_parallelism().map_or(1, |processors| processors.get())
}

/// What the workers and fibers of one scheduler share.
pub(crate) struct Shared {
    pub(crate) workers: Box<[Worker]>,
    /// As of the start, within the affinity mask and the cgroup's quota.
    pub(crate) processors: usize,
    extension: Option<&'static (dyn Any + Send + Sync)>,
    /// The injection queue: unpinned fibers that were spawned outside the workers.
    injected: Lock<Queue<Runnable>>,
    injected_len: AtomicUsize,
    injected_sampler: Sampler,
    pub(crate) sleepers: Sleepers,
    pub(crate) registry: Registry,
    pub(crate) spares: Spares,
    pub(crate) blank_fiber: BlankFiber,
    stopping: AtomicBool,
    stopped: Completion,
    /// Prefix of the threads' names.
    name: String,
    /// Worker 0 gets no thread.
    use_caller: bool,
    /// Those of the workers and the spares. Empty during a rest.
    threads: Lock<heap::Vec<thread::JoinHandle<()>>>,
}

/// The kernel's default limit for all threads. More would only exhaust the memory first.
const WORKERS_MAX: usize = 1 << 15;
/// The most fibers that a worker takes from the injection queue at a time.
const INJECTED_BATCH: usize = 32;

impl Shared {
    /// Queues a woken fiber on the caller's worker if it may move, else on its home worker.
    ///
    /// The waker has usually just written what the fiber will read, and a sleeping worker needs
    /// tens of microseconds to wake. If the waker keeps running, another worker steals the fiber.
    pub(crate) fn make_runnable(fiber: Runnable) {
        if fiber.dedicated.is_active.get() {
            return dedicated::pass(fiber);
        }
        // SAFETY: access to the fiber is exclusive.
        unsafe { fiber.scheduler().cancel_timer(&fiber) };
        let home = fiber.home.load(Ordering::Relaxed);
        context::with_worker(|here| {
            // SAFETY: as above.
            let may_run_on = |worker: &Worker| worker.index == home || unsafe { fiber.may_move() };
            // SAFETY: the fiber keeps its scheduler alive until it is queued. After that the
            // caller's own worker does, or `push_remote`.
            let own = unsafe { &*ptr::from_ref(fiber.scheduler()) };
            match here {
                Some((shared, worker)) if ptr::eq(shared, own) && may_run_on(worker) => {
                    // SAFETY: this is that worker's thread.
                    unsafe { worker.push_ready(fiber) };
                    shared.wake_thief_for(worker);
                }
                _ => own.workers[home].push_remote(fiber),
            }
        });
    }

    /// # Safety
    /// The caller has exclusive access to the fiber.
    #[inline(always)]
    pub(crate) unsafe fn cancel_timer(&self, fiber: &Inner) {
        // Not inlined: a wake-up without a timer would save its registers.
        #[inline(never)]
        fn cancel(shared: &Shared, timer: &mut Option<(usize, TimerId)>) {
            timer.take().map(|(worker, id)| shared.workers[worker].timers.lock().cancel(id));
        }
        // SAFETY: by the contract.
        let timer = unsafe { &mut *fiber.timer.get() };
        if timer.is_some() {
            cancel(self, timer);
        }
    }

    /// Wakes a thief if `worker` has surplus fibers. It may miss one that is falling asleep:
    /// `worker` retries at its next poll, and the watchdog does if `worker` is blocked.
    pub(crate) fn wake_thief_for(&self, worker: &Worker) {
        // A single worker that queues fibers in its sleep would wake itself, by a system call.
        if self.sleepers.any() && worker.stealable_len() > 1 && self.workers.len() > 1 {
            self.wake_searcher();
        }
    }

    /// Wakes a worker to search for work, unless one searches already.
    pub(crate) fn wake_searcher(&self) {
        if let Some(index) = self.sleepers.claim_searcher() {
            self.workers[index].unparker.unpark();
        }
    }

    pub(crate) fn inject(&self, fiber: Runnable) {
        self.injected_sampler.offer(&fiber);
        {
            let mut injected = self.injected.lock();
            injected.push_back(fiber);
            self.injected_len.store(injected.len(), Ordering::SeqCst);
        }
        self.wake_searcher();
    }

    /// Moves a batch from the injection queue to `worker`. Returns false if it was empty.
    ///
    /// # Safety
    /// The caller is on the thread that runs `worker`.
    pub(crate) unsafe fn take_injected(&self, worker: &Worker) -> bool {
        if !self.has_injected() {
            return false;
        }
        let mut injected = self.injected.lock();
        // A fair share, so that other workers need not steal it back.
        let count = injected.len().div_ceil(self.workers.len()).min(INJECTED_BATCH);
        for fiber in core::iter::from_fn(|| injected.pop_front()).take(count) {
            // SAFETY: by the contract.
            unsafe { worker.push_local(fiber) };
        }
        self.injected_len.store(injected.len(), Ordering::SeqCst);
        count > 0
    }

    pub(crate) fn injected_len(&self) -> usize {
        self.injected_len.load(Ordering::Relaxed)
    }

    pub(crate) fn has_injected(&self) -> bool {
        self.injected_len.load(Ordering::SeqCst) != 0
    }

    /// Whether a worker without a ready fiber ends its thread.
    pub(crate) fn is_finished(&self) -> bool {
        self.has_stopped() || rest::is_on()
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.stopping.load(Ordering::SeqCst) && self.registry.close_if_empty()
    }

    pub(crate) fn is_simulated(&self) -> bool {
        self.workers[0].driver_picks
    }

    pub(crate) fn program_clocks(&self) -> Option<&'static dyn ProgramClocks> {
        self.workers[0].program_clocks
    }

    pub(crate) fn thread_name(&self, role: impl core::fmt::Display) -> String {
        format!("{}-{role}", self.name)
    }

    /// Starts the workers' threads unless they run. One thread calls it at a time.
    pub(crate) fn start_workers(self: &Arc<Self>) -> io::Result<()> {
        if self.stopping.load(Ordering::SeqCst) || !self.threads.lock().is_empty() {
            return Ok(());
        }
        for index in usize::from(self.use_caller)..self.workers.len() {
            let run = move |shared: &Arc<Self>| shared.run_workers(index, Origin::Scheduler);
            self.start_thread(self.thread_name(index), run)?;
        }
        self.start_first_spare()
    }

    /// Starts a thread that ends when [`Shared::is_finished`].
    pub(crate) fn start_thread(
        self: &Arc<Self>,
        name: String,
        run: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) -> io::Result<()> {
        let shared = Arc::clone(self);
        let thread = thread::Builder::new().name(name).spawn(move || run(&shared))?;
        self.threads.lock().push(thread);
        Ok(())
    }

    /// Waits for all threads. Call it when [`Shared::is_finished`] can become true.
    pub(crate) fn join_workers(&self) {
        self.unpark_all();
        // One at a time, because a spare may start another.
        let next = || self.threads.lock().pop();
        while let Some(thread) = next() {
            // A worker's loop runs user code only inside fibers, which catch panics.
            thread.join().expect("a worker's loop does not panic");
        }
    }

    /// Unregisters an ended fiber and wakes its joiners.
    ///
    /// # Safety
    /// Called on the worker's thread. The fiber never runs again.
    #[inline(always)]
    pub(crate) unsafe fn retire(&self, worker: usize, fiber: Runnable) {
        // SAFETY: it has been in the registry since its spawn.
        let fiber = unsafe { self.registry.retire(worker, fiber.as_ptr()) };
        fiber.end(self);
    }

    /// Runs user code, which may wait, in a new fiber on the caller's worker instead of its loop.
    #[cold]
    pub(crate) fn run_in_a_fiber(&self, worker: usize, f: impl FnOnce() + Send + 'static) {
        if self.registry.add_guard().is_ok() {
            Builder { heritage: Heritage::Fixed(None), ..Builder::new() }.worker(worker).spawn(f);
            self.registry.remove_guard();
        } else {
            // The scheduler has ended, so blocking the worker is harmless.
            f();
        }
    }

    pub(crate) fn unpark_all(&self) {
        for worker in &self.workers {
            worker.unpark(self);
        }
        self.spares.wake_all();
    }

    fn spawn(&self, builder: Builder, task: Task) -> FiberRef {
        let ambient = builder.heritage.resolve();
        let tls = if tls::support().is_ok() { builder.tls } else { Tls::Shared };
        // SAFETY: the caller's fiber outlives this call, and its scheduler the fiber.
        let (parent, hold) = unsafe {
            let parent = context::with_current(|it| Some(ptr::from_ref(it?.inner())));
            let thread = context::with_thread(|here| {
                here.filter(|(shared, _)| ptr::eq(*shared, self)).map(|(_, it)| ptr::from_ref(it))
            });
            (parent.map(|parent| &*parent), thread.and_then(|thread| (*thread).hold()))
        };
        let here = hold.as_ref().map(|worker| worker.index);
        if here.is_none() && context::is_forked_child() {
            // SAFETY: it will not run.
            unsafe { task.discard() };
            panic!("{NO_FIBERS_IN_CHILD}");
        }
        if here.is_none()
            && let Err(error) = rest::end()
        {
            // SAFETY: it will not run.
            unsafe { task.discard() };
            panic!("the workers cannot start again after unshare or setns: {error}");
        }
        let thread = (here.is_none() && dedicated::is_inherited()).then(|| {
            DedicatedThread::start().unwrap_or_else(|error| {
                // SAFETY: it will not run.
                unsafe { task.discard() };
                panic!("no thread for a fiber that an isolated fiber spawns: {error}")
            })
        });
        let tls = if thread.is_some() { Tls::Private } else { tls };
        // SAFETY: as above.
        let own_parent = parent.filter(|it| ptr::eq(unsafe { it.scheduler() }, self));
        let inherited = || own_parent?.extension;
        let placement =
            own_parent.and_then(Inner::placement).map(|it| builder.worker.unwrap_or(it));
        let wanted = placement.or(builder.worker).map(|worker| worker % self.workers.len());
        let home = wanted.or(here).unwrap_or(0);
        let (id, memory, slot) = match here.map(|index| (index, &self.workers[index])) {
            // SAFETY: `here` proves that this is the worker's thread.
            Some((index, worker)) => unsafe {
                (worker.take_id(), worker.take_free_fiber(), Ok(self.registry.enter(index)))
            },
            None => (take_ids(1).start, None, self.registry.enter_from_outside()),
        };
        let Ok(slot) = slot else {
            // SAFETY: it will not run. It must not leak: other code may wait for its drop.
            unsafe { task.discard() };
            panic!("a fiber cannot be started in a scheduler that has stopped");
        };
        // A rest may have begun before the fiber was counted. Too late to fail, it retries.
        while here.is_none() && rest::end().is_err() {
            thread::yield_now();
        }
        let extension = builder.extension.or_else(inherited).or(self.extension);
        let (name, stack_bytes, pinned) = (builder.name, builder.stack_bytes, wanted.is_some());
        let new = NewFiber { id, name, stack_bytes, tls, pinned, home, extension, slot, task };
        let fiber = FiberRef::new_pair(memory, self, new);
        fiber.inherit(parent, ambient);
        fiber.placement.set(placement);
        if let Some(thread) = thread {
            fiber.dedicated.is_inherited.set(true);
            thread.assign(fiber.clone());
        }
        // SAFETY: slots live as long as the registry, and this one is the fiber's.
        unsafe { slot.as_ref() }.store(fiber.as_ptr().cast_mut(), Ordering::Release);
        // SAFETY: access to a new fiber is exclusive.
        let queued = unsafe { Runnable::new(&fiber) };
        match (wanted, here) {
            (Some(index), Some(own)) if index == own => {
                // SAFETY: `here` says that this is that worker's thread.
                unsafe { self.workers[index].push_ready(queued) }
            }
            (Some(index), _) => self.workers[index].push_remote(queued),
            (None, Some(index)) => {
                // SAFETY: as above.
                unsafe { self.workers[index].push_ready(queued) };
                // Even for one fiber, because the spawner may compute for a long time.
                if self.sleepers.any() {
                    self.wake_searcher();
                }
            }
            (None, None) => self.inject(queued),
        }
        fiber
    }
}

const NO_FIBERS_IN_CHILD: &str = "no fibers run in a child that was forked after its parent had \
    started some: fork before the first scheduler, or exec";

static NEXT_ID: AtomicU64 = AtomicU64::new(1);

pub(crate) fn take_ids(count: u64) -> Range<u64> {
    let first = NEXT_ID.fetch_add(count, Ordering::Relaxed);
    first..first + count
}

/// Stops all fibers of the caller's scheduler that have this `extension` (by address), and counts
/// them. Nothing is unwound or dropped: their memory leaks and their joiners wait forever. A
/// simulation kills a simulated process this way.
///
/// # Panics
/// Outside a fiber, in one of those fibers, or if the scheduler has several workers.
///
/// # Blocking
/// Yields while a fiber computes on a thread that the worker has left. Never in a simulation.
pub fn abandon(extension: &'static (dyn Any + Send + Sync)) -> usize {
    let is_target =
        |fiber: &Inner| fiber.extension.is_some_and(|own| core::ptr::addr_eq(own, extension));
    context::with_current(|current| {
        let current = current.expect("only a fiber can abandon others");
        // SAFETY: the caller's fiber has not ended.
        let shared = unsafe { current.inner().scheduler() };
        assert_eq!(
            shared.workers.len(),
            1,
            "fibers can be abandoned only where no other worker runs them"
        );
        assert!(!is_target(current.inner()), "a fiber cannot abandon itself");
        let worker = loop {
            let worker = current.hold_worker().expect("a fiber runs on a worker");
            if worker.stalls().is_empty() {
                break worker;
            }
            // A target may still run on another thread.
            drop(worker);
            current.yield_now();
        };
        let mut targets = shared.registry.all();
        targets.retain(|fiber| is_target(fiber));
        // SAFETY: the caller is a fiber on that worker's thread.
        unsafe { worker.remove_queued(shared, is_target) };
        for fiber in &targets {
            // SAFETY: access is exclusive, because the only worker runs the caller.
            unsafe { shared.cancel_timer(fiber) };
            fiber.state.invalidate_wakers();
            worker.unbind_thread(fiber);
            // SAFETY: on the worker's thread; it was in the registry, and nothing else will retire
            // it.
            drop(unsafe { shared.registry.retire(worker.index, fiber.as_ptr()) });
        }
        targets.len()
    })
}

/// Runs fibers on a fixed set of worker threads.
///
/// ```
/// use squall_fiber::{Builder, Scheduler, SchedulerConfig};
///
/// let scheduler = Scheduler::new(SchedulerConfig { threads: 2, ..Default::default() }).unwrap();
/// let answer = scheduler.spawn(Builder::new(), || 6 * 7);
/// assert_eq!(answer.join().unwrap(), 42);
/// scheduler.stop();
/// ```
pub struct Scheduler {
    pub(crate) shared: Arc<Shared>,
}

impl_debug!(Scheduler, |this| workers: this.shared.workers.len());

impl Scheduler {
    /// Builds the workers and starts their threads.
    ///
    /// # Errors
    /// `InvalidInput` unless `threads` is from 1 to 32,768. Also if a driver or thread cannot be
    /// created, or if the process was forked from one with a scheduler.
    pub fn new(config: SchedulerConfig) -> io::Result<Self> {
        if !(1..=WORKERS_MAX).contains(&config.threads) {
            let message = format!(
                "a scheduler needs 1 to {WORKERS_MAX} workers, not {}: one per processor is usual",
                config.threads
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        if context::is_forked_child() {
            return Err(io::Error::new(io::ErrorKind::Unsupported, NO_FIBERS_IN_CHILD));
        }
        crate::driver::require_real_threads()?;
        static ANNOUNCE: Once = Once::new();
        ANNOUNCE.call_once(|| {
            crate::unwind::prepare();
            if !crate::foreign::is_enabled() {
                overflow::install_handler();
            }
            context::install_fork_handler();
            if let Err(reason) = tls::support() {
                crate::warning!(
                    "fibers share their worker's thread-locals and stay on it: {reason}"
                );
            }
        });
        let workers: Box<[Worker]> = (0..config.threads)
            .map(|index| Ok(Worker::new(index, config.threads > 1, (config.driver)(index)?)))
            .collect::<io::Result<_>>()?;
        let (registry, is_simulated) = (Registry::new(config.threads), workers[0].driver_picks);
        let shared = Arc::new(Shared {
            workers,
            processors: count_processors(),
            extension: config.extension,
            injected: Lock::new(Queue::new()),
            injected_len: AtomicUsize::new(0),
            injected_sampler: Sampler::default(),
            sleepers: Sleepers::new(config.threads),
            registry,
            spares: Spares::new(is_simulated),
            blank_fiber: BlankFiber::new(),
            stopping: AtomicBool::new(false),
            stopped: Completion::new(),
            name: config.name,
            use_caller: config.use_caller,
            threads: Lock::new(heap::vec()),
        });
        // Keeps a rest from beginning. The end of an earlier one starts these workers too.
        let _guard = shared.registry.add_guard().map(|()| WorkGuard(Arc::clone(&shared)));
        metrics::register(&shared);
        let started = rest::end().and_then(|()| {
            watchdog::start();
            shared.start_workers()
        });
        if started.is_err() {
            // Stops the workers that did start, when the guard is dropped.
            shared.stopping.store(true, Ordering::SeqCst);
        }
        started.map(|()| Self { shared })
    }

    /// Starts a fiber in this scheduler, from any thread.
    ///
    /// # Panics
    /// When the scheduler has stopped, and in a forked child.
    ///
    /// # Blocking
    /// Never.
    pub fn spawn<F, T>(&self, builder: Builder, f: F) -> JoinHandle<T>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        let fiber = self.shared.spawn(builder, Task::new(f));
        // SAFETY: the task was just made of `f`.
        unsafe { JoinHandle::new(fiber) }
    }

    /// Keeps the scheduler running for later spawns, as a live fiber does. `None` if it has
    /// stopped.
    pub fn work_guard(&self) -> Option<WorkGuard> {
        self.shared.registry.add_guard().ok()?;
        let guard = WorkGuard(Arc::clone(&self.shared));
        rest::end().is_ok().then_some(guard)
    }

    /// Counts the workers.
    pub fn workers(&self) -> usize {
        self.shared.workers.len()
    }

    /// Waits for all fibers and [`WorkGuard`]s, then ends the workers. With `use_caller` the
    /// calling thread works meanwhile, until a fiber stalls it and a spare thread takes over. Later
    /// calls wait for the first.
    ///
    /// # Panics
    /// When called from a fiber of this scheduler, which could never end.
    ///
    /// # Blocking
    /// Blocks the thread.
    pub fn stop(&self) {
        let inside = context::with_scheduler(|shared| {
            shared.is_some_and(|shared| ptr::eq(shared, &*self.shared))
        });
        assert!(!inside, "a scheduler cannot be stopped from one of its own fibers");
        if context::is_forked_child() {
            return; // The child has no workers.
        }
        // Ends a rest, because only a worker closes its driver.
        let guard = self.work_guard();
        let was_stopping = self.shared.stopping.swap(true, Ordering::SeqCst);
        drop(guard);
        if was_stopping {
            self.shared.stopped.wait(WaitKind::Join, 0);
            return;
        }
        self.shared.unpark_all();
        if self.shared.use_caller {
            // A worker needs a thread, and the caller may be a fiber of another scheduler.
            crate::run_blocking(|| self.shared.run_workers(0, Origin::Program));
        }
        self.shared.join_workers();
        self.shared.stopped.set();
    }

    /// Calls [`crate::Fiber::cancel`] on all live fibers, so that [`Scheduler::stop`] does not wait
    /// forever. Fibers spawned later are not cancelled.
    ///
    /// # Blocking
    /// Never.
    pub fn cancel_fibers(&self) {
        for fiber in self.shared.registry.all() {
            fiber.cancel();
        }
    }

    /// Lists the live fibers by id.
    pub fn fibers(&self) -> Vec<FiberInfo> {
        dump::list(&self.shared)
    }

    /// Returns the counters since the start.
    pub fn metrics(&self) -> SchedulerMetrics {
        metrics::of_scheduler(&self.shared)
    }
}

/// Keeps a scheduler running until it is dropped.
pub struct WorkGuard(Arc<Shared>);

impl_debug!(WorkGuard);

impl WorkGuard {
    /// Starts a fiber.
    ///
    /// # Blocking
    /// Never.
    pub fn spawn<F, T>(&self, builder: Builder, f: F) -> JoinHandle<T>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        let fiber = self.0.spawn(builder, Task::new(f));
        // SAFETY: the task was just made of `f`.
        unsafe { JoinHandle::new(fiber) }
    }
}

impl Drop for WorkGuard {
    fn drop(&mut self) {
        self.0.registry.remove_guard();
        if self.0.stopping.load(Ordering::SeqCst) {
            self.0.unpark_all();
        }
    }
}

impl Drop for Scheduler {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Calls `f`, which must not suspend, with the current worker's driver. `None` outside a fiber.
///
/// # Blocking
/// Suspends a fiber whose worker has moved to another thread.
pub fn with_driver<R>(f: impl FnOnce(&dyn Driver) -> R) -> Option<R> {
    // SAFETY: the caller is a fiber that holds the worker.
    context::with_current(|current| current?.hold_worker().map(|it| f(unsafe { it.driver() })))
}

/// Spawns in the caller's scheduler, or in the default one.
#[inline]
pub(crate) fn spawn_here(builder: Builder, task: Task) -> FiberRef {
    // SAFETY: the caller's fiber or worker keeps its scheduler, and the default one is static.
    unsafe { &*scheduler_here() }.spawn(builder, task)
}

/// Apart from the spawn, because a closure around that would copy its arguments twice.
fn scheduler_here() -> *const Shared {
    let own = context::with_scheduler(|shared| shared.map(ptr::from_ref));
    own.unwrap_or_else(|| Arc::as_ptr(&default_scheduler().shared))
}

type Factory = fn() -> io::Result<Scheduler>;
static FACTORY: Lock<Factory> = Lock::new(|| Scheduler::new(SchedulerConfig::default()));
static DEFAULT: std::sync::OnceLock<Scheduler> = std::sync::OnceLock::new();

/// Sets the factory of the scheduler that `spawn` uses outside a fiber. Call it before the first
/// such spawn; otherwise that scheduler has no I/O.
pub fn set_default_scheduler(factory: Factory) {
    if DEFAULT.get().is_some() {
        crate::warning!(
            "set_default_scheduler has no effect, because the default scheduler has started: \
             call it before the first spawn"
        );
    }
    *FACTORY.lock() = factory;
}

fn default_scheduler() -> &'static Scheduler {
    DEFAULT.get_or_init(|| {
        let factory = *FACTORY.lock();
        factory().unwrap_or_else(|error| panic!("the default scheduler cannot be started: {error}"))
    })
}
