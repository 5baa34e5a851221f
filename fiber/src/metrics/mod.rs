//! The runtime's counters and their snapshots.
//!
//! Only a worker's thread writes its counters, so a switch needs no read-modify-write for them.

mod busy;
mod delay;
mod prometheus;

pub use delay::Histogram;
pub(crate) use delay::Sampler;

use crate::clock::Moment;
use crate::fiber::Inner;
use crate::lock::Lock;
use crate::scheduler::Shared;
use crate::{blocking, context, heap, stack, watchdog};
use busy::BusyTime;
use core::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use delay::Delays;
use std::sync::{Arc, Weak};
use std::time::Duration;

#[derive(Debug, Default)]
pub(crate) struct WorkerStats {
    /// The coarse clock at the last poll.
    now_ms: AtomicU64,
    /// Ready pinned fibers at the last poll.
    pinned: AtomicUsize,
    hook_hits: AtomicU64,
    /// For the fibers that the worker's thread spawns and wakes.
    pub(crate) local_sampler: Sampler,
    pub(crate) busy: BusyTime,
    delays: Delays,
    stalls: AtomicU64,
    /// Written by the watchdog.
    pub(crate) incidents: AtomicU64,
}

/// Adds to a counter that has a single writer.
#[inline(always)]
fn add(counter: &AtomicU64, count: u64) {
    counter.store(counter.load(Ordering::Relaxed) + count, Ordering::Relaxed);
}

impl WorkerStats {
    pub(crate) fn refresh(&self, pinned: usize) {
        self.now_ms.store(coarse_now_ms(), Ordering::Relaxed);
        self.pinned.store(pinned, Ordering::Relaxed);
    }

    pub(crate) fn pinned(&self) -> usize {
        self.pinned.load(Ordering::Relaxed)
    }

    #[inline(always)]
    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn count_stall(&self) {
        add(&self.stalls, 1);
    }

    #[cold]
    pub(crate) fn end_sample(&self, fiber: &Inner) {
        self.delays.end_sample(fiber);
    }

    /// Collects the counts of a suspended fiber.
    #[inline(always)]
    pub(crate) fn absorb(&self, hooks: &HookCounts) {
        let hits = hooks.hits.load(Ordering::Relaxed);
        if hits != 0 {
            add(&self.hook_hits, hits);
            hooks.hits.store(0, Ordering::Relaxed);
        }
    }
}

/// Hooked calls of one fiber. The fiber counts; its worker resets them between turns.
#[derive(Debug, Default)]
pub(crate) struct HookCounts {
    hits: AtomicU64,
}

impl HookCounts {
    #[inline(always)]
    pub(crate) fn hit(&self) {
        add(&self.hits, 1);
    }
}

/// In signal handlers, on dedicated threads, and during a panic on shared thread-locals.
static HOOK_BYPASSES: AtomicU64 = AtomicU64::new(0);

#[cold]
pub(crate) fn count_hook_bypass() {
    HOOK_BYPASSES.fetch_add(1, Ordering::Relaxed);
}

pub(crate) fn coarse_now_ms() -> u64 {
    Moment::coarse_now().as_nanos() / 1_000_000
}

static SCHEDULERS: Lock<heap::Vec<Weak<Shared>>> = Lock::new(heap::vec());

/// Adds a scheduler to [`schedulers`].
pub(crate) fn register(shared: &Arc<Shared>) {
    let mut schedulers = SCHEDULERS.lock();
    // The last weak reference frees memory, so it is dropped after the lock.
    let before = core::mem::replace(&mut *schedulers, heap::vec());
    schedulers.extend(before.iter().filter(|scheduler| scheduler.strong_count() != 0).cloned());
    schedulers.push(Arc::downgrade(shared));
    drop(schedulers);
}

/// Returns the schedulers of the process, oldest first.
pub(crate) fn schedulers() -> heap::Vec<Arc<Shared>> {
    heap::collect(SCHEDULERS.lock().iter().filter_map(Weak::upgrade))
}

/// One worker's counters since its start, and its current queue lengths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerMetrics {
    /// Fibers that are ready to run on it.
    pub run_queue: usize,
    /// Switches into a fiber.
    pub switches: u64,
    /// Times it went to sleep.
    pub parks: u64,
    /// Fibers that it took from other workers.
    pub steals: u64,
    /// Fibers that another thread has woken, spawned or moved for it.
    pub remote_wakeups: u64,
    /// Timers that are set.
    pub timers: usize,
    /// Calls that the hooks served, up to each fiber's last wait.
    pub hook_hits: u64,
    /// Long-running fibers that the watchdog has reported.
    pub watchdog_incidents: u64,
    /// The time in which it had work, without its spins and sleeps.
    pub busy_time: Duration,
    /// Times it moved to another thread, because a fiber computed or blocked.
    pub stalls: u64,
    /// Fibers that still run on the threads which it has left.
    pub fibers_stalling: usize,
    /// The time from a spawn or a wake-up to the fiber's turn, for one in 61 of them.
    pub scheduling_delay: Histogram,
}

/// A scheduler's counters since its start. Those named as in [`WorkerMetrics`] are sums.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SchedulerMetrics {
    /// Fibers that have been spawned and have not ended.
    pub fibers_live: usize,
    /// Fibers that have been spawned.
    pub fibers_spawned: u64,
    /// Ready fibers, including those that no worker has taken yet.
    pub run_queue: usize,
    /// Switches into a fiber.
    pub switches: u64,
    /// Times a worker went to sleep.
    pub parks: u64,
    /// Fibers that a worker took from another.
    pub steals: u64,
    /// Timers that are set.
    pub timers: usize,
    /// See [`WorkerMetrics::hook_hits`].
    pub hook_hits: u64,
    /// See [`WorkerMetrics::watchdog_incidents`].
    pub watchdog_incidents: u64,
    /// See [`WorkerMetrics::busy_time`].
    pub busy_time: Duration,
    /// See [`WorkerMetrics::stalls`].
    pub stalls: u64,
    /// See [`WorkerMetrics::fibers_stalling`].
    pub fibers_stalling: usize,
    /// See [`WorkerMetrics::scheduling_delay`].
    pub scheduling_delay: Histogram,
    /// By worker index.
    pub workers: Vec<WorkerMetrics>,
}

/// Counters of the blocking pool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BlockingMetrics {
    /// Calls that wait for a thread.
    pub queued: usize,
    /// Busy and idle threads.
    pub threads: usize,
    /// Calls since the start.
    pub calls: u64,
}

/// The counters of the whole process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metrics {
    /// Oldest first.
    pub schedulers: Vec<SchedulerMetrics>,
    /// Summed over all lanes.
    pub blocking: BlockingMetrics,
    /// Stacks in use or pooled. Only their touched pages take memory.
    pub stacks_mapped: usize,
    /// Address space of those stacks.
    pub stack_bytes_mapped: usize,
    /// See [`stack_high_water_bytes`](crate::stack_high_water_bytes).
    pub stack_high_water_bytes: usize,
    /// Long-running fibers that the watchdog has reported.
    pub watchdog_incidents: u64,
    /// Hooked calls that went to libc because the fiber could not suspend.
    pub hook_bypasses: u64,
}

pub(crate) fn of_scheduler(shared: &Shared) -> SchedulerMetrics {
    let mut total = SchedulerMetrics {
        fibers_live: shared.registry.len(),
        fibers_spawned: shared.registry.entered(),
        run_queue: shared.injected_len(),
        ..Default::default()
    };
    let now = Moment::now();
    for worker in &shared.workers {
        let stats = &worker.stats;
        let metrics = WorkerMetrics {
            run_queue: worker.ready_len(),
            switches: worker.switches.load(Ordering::Relaxed),
            parks: worker.parks.load(Ordering::Relaxed),
            steals: worker.steals.load(Ordering::Relaxed),
            remote_wakeups: worker.remote_wakeups.load(Ordering::Relaxed),
            timers: worker.timers.lock().len(),
            hook_hits: stats.hook_hits.load(Ordering::Relaxed),
            watchdog_incidents: stats.incidents.load(Ordering::Relaxed),
            busy_time: stats.busy.total(now),
            stalls: stats.stalls.load(Ordering::Relaxed),
            fibers_stalling: worker.stalls().len(),
            scheduling_delay: stats.delays.snapshot(),
        };
        total.run_queue += metrics.run_queue;
        total.switches += metrics.switches;
        total.parks += metrics.parks;
        total.steals += metrics.steals;
        total.timers += metrics.timers;
        total.hook_hits += metrics.hook_hits;
        total.watchdog_incidents += metrics.watchdog_incidents;
        total.busy_time += metrics.busy_time;
        total.stalls += metrics.stalls;
        total.fibers_stalling += metrics.fibers_stalling;
        total.scheduling_delay.add(&metrics.scheduling_delay);
        total.workers.push(metrics);
    }
    total
}

/// Returns the counters of all schedulers, the blocking pool and the stacks.
///
/// ```
/// squall_fiber::spawn(|| ()).join().unwrap();
/// let metrics = squall_fiber::metrics();
/// assert!(metrics.schedulers.iter().any(|scheduler| scheduler.fibers_spawned > 0));
/// ```
///
/// # Blocking
/// Never.
pub fn metrics() -> Metrics {
    let (stacks_mapped, stack_bytes_mapped) = stack::mapped();
    Metrics {
        schedulers: schedulers().iter().map(|shared| of_scheduler(shared)).collect(),
        blocking: blocking::metrics(),
        stacks_mapped,
        stack_bytes_mapped,
        stack_high_water_bytes: crate::stack_high_water_bytes(),
        watchdog_incidents: watchdog::incidents(),
        hook_bypasses: HOOK_BYPASSES.load(Ordering::Relaxed),
    }
}

/// Returns the counters of the caller's scheduler; zeroes outside a fiber.
pub fn current_metrics() -> SchedulerMetrics {
    context::with_scheduler(|shared| shared.map_or_else(Default::default, of_scheduler))
}
