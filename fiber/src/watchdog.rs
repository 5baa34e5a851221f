//! The watchdog thread, one per process.
//!
//! - It reports a fiber that blocks its worker: once with a backtrace, and again at the end.
//! - It reports a deadlock of the whole process.
//! - It wakes other workers to steal the fibers queued behind it.
//! - It gives a worker a new thread if a call of `worker/handoff.rs` does not return.
//! - It adds threads to a lane of the blocking pool in which no call returns.
//! - It returns the memory of unused stacks and thread-locals to the kernel.
//! - It prints dumps and overflow backtraces, and wakes fibers, for signal handlers. These cannot
//!   lock or allocate.
//!
//! It runs every [`TICK`] while a worker is awake and sleeps otherwise. A worker pays one load per
//! sleep for it.

use crate::backtrace::Backtrace;
use crate::lock::Lock;
use crate::probe::{self, SampleResult};
use crate::scheduler::Shared;
use crate::worker::Worker;
use crate::{
    blocking, deadlock, dump, foreign, metrics, overflow, profile, rest, stack_pool, sys, tls,
};
use core::sync::atomic::{AtomicBool, AtomicPtr, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Once, Weak};
use std::thread;
use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_millis(10);
/// Longer than a busy host usually keeps a thread waiting.
const HANDOFF_TIME: Duration = Duration::from_millis(20);
const THRESHOLD_MS_DEFAULT: u64 = 100;
const THRESHOLD_VARIABLE: &str = "SQUALL_WATCHDOG_MS";

static THREAD: Lock<Option<thread::JoinHandle<()>>> = Lock::new(None);
/// The futex on which the watchdog sleeps.
static WAKEUPS: AtomicU32 = AtomicU32::new(0);
/// The watchdog sleeps until a worker wakes.
static ASLEEP: AtomicBool = AtomicBool::new(false);
static ERRAND: AtomicPtr<()> = AtomicPtr::new(core::ptr::null_mut());
static DUMP_WANTED: AtomicBool = AtomicBool::new(false);
static THRESHOLD_MS: AtomicU64 = AtomicU64::new(THRESHOLD_MS_DEFAULT);
/// The program has chosen the threshold, so the environment does not.
static IS_THRESHOLD_SET: AtomicBool = AtomicBool::new(false);
static INCIDENTS: AtomicU64 = AtomicU64::new(0);

/// Sets how long a fiber may run without a switch before it is reported. Zero disables the reports.
/// The default is `SQUALL_WATCHDOG_MS`, or 100 ms.
///
/// Reports go to the logger of the `log` crate, or to standard error if there is none.
pub fn set_watchdog(threshold: Duration) {
    // Rounded up, because 0 ms would disable them.
    let milliseconds = threshold.as_nanos().div_ceil(1_000_000);
    IS_THRESHOLD_SET.store(true, Ordering::Relaxed);
    THRESHOLD_MS.store(milliseconds.try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
    wake_watchdog();
}

pub(crate) fn incidents() -> u64 {
    INCIDENTS.load(Ordering::Relaxed)
}

/// Starts the thread once, and makes it find new schedulers.
pub(crate) fn start() {
    static START: Once = Once::new();
    START.call_once(|| {
        if let Ok(value) = std::env::var(THRESHOLD_VARIABLE) {
            match value.parse() {
                Ok(_) if IS_THRESHOLD_SET.load(Ordering::Relaxed) => {}
                Ok(milliseconds) => THRESHOLD_MS.store(milliseconds, Ordering::Relaxed),
                Err(_) => {
                    crate::warning!(
                        "ignoring {THRESHOLD_VARIABLE}={value}: not a number of milliseconds"
                    )
                }
            }
        }
        dump::install_from_env();
        profile::start_from_env();
        probe::signal();
        if let Err(error) = start_thread() {
            crate::warning!("no thread for the watchdog: {error}");
        }
    });
    wake_watchdog();
}

static HAS_BEGUN: AtomicBool = AtomicBool::new(false);

pub(crate) fn has_begun() -> bool {
    HAS_BEGUN.load(Ordering::Acquire)
}

/// Starts the thread, and waits until std has set it up. That takes a lock which simulated threads
/// need too, and a simulation would take the wait for a deadlock.
#[doc(hidden)]
pub fn await_watchdog() {
    start();
    while !has_begun() && THREAD.lock().is_some() {
        crate::sys::yield_thread();
    }
}

/// Starts a thread that runs until the next rest.
pub(crate) fn start_thread() -> std::io::Result<()> {
    let epoch = rest::epoch();
    let watchdog = thread::Builder::new().name("squall-observer".into()).spawn(move || {
        HAS_BEGUN.store(true, Ordering::Release);
        run(epoch)
    })?;
    crate::name::measure(watchdog.thread());
    *THREAD.lock() = Some(watchdog);
    Ok(())
}

/// Waits for the thread at the start of a rest, unless that is the caller.
pub(crate) fn join() {
    wake_watchdog();
    let watchdog = THREAD.lock().take();
    if let Some(watchdog) = watchdog.filter(|it| it.thread().id() != thread::current().id()) {
        // Its panic has been printed.
        let _ = watchdog.join();
    }
}

#[inline(always)]
pub(crate) fn worker_woke() {
    if ASLEEP.load(Ordering::SeqCst) {
        wake();
    }
}

#[cold]
fn wake() {
    if ASLEEP.swap(false, Ordering::SeqCst) {
        wake_watchdog();
    }
}

/// Async-signal-safe.
pub(crate) fn wake_watchdog() {
    WAKEUPS.fetch_add(1, Ordering::SeqCst);
    sys::futex_wake(&WAKEUPS, 1);
}

/// Makes the watchdog write a dump to standard error. Async-signal-safe.
pub(crate) fn request_dump() {
    DUMP_WANTED.store(true, Ordering::SeqCst);
    wake_watchdog();
}

/// Makes the watchdog call `errand`, which is the same function each time. Async-signal-safe.
pub fn run_soon(errand: fn()) {
    ERRAND.store(errand as *mut (), Ordering::SeqCst);
    wake_watchdog();
}

fn run_errand() {
    let errand = ERRAND.swap(core::ptr::null_mut(), Ordering::SeqCst);
    // SAFETY: only `run_soon` stores a value other than null.
    unsafe { core::mem::transmute::<*mut (), Option<fn()>>(errand) }.inspect(|errand| errand());
}

fn run(epoch: u32) {
    // Signals to the process are for the program's own threads.
    // glibc's `setuid` waits until every thread has handled signal 33.
    sys::set_signal_mask(Some(!(1 << (33 - 1))));
    let mut watches: Vec<SchedulerWatch> = Vec::new();
    let mut deadlocks = deadlock::Detector::new();
    let mut last = Instant::now();
    // Otherwise a worker that sleeps between requests could have to wake this thread for each.
    let mut was_woken_soon = false;
    loop {
        let wakeups = WAKEUPS.load(Ordering::SeqCst);
        run_errand();
        if rest::epoch() != epoch {
            return;
        }
        overflow::name_functions();
        if DUMP_WANTED.swap(false, Ordering::SeqCst) {
            dump::write_to_stderr();
        }
        let now = Instant::now();
        // Do not blame a fiber if the process was stopped or this thread got no CPU.
        let elapsed = now.duration_since(last).min(2 * TICK);
        last = now;
        blocking::grow_stalled(elapsed);
        adopt_new_schedulers(&mut watches);
        watches.retain_mut(|watch| watch.check(elapsed));
        let sysmon_tick = foreign::SYSMON.get().map(|sysmon| sysmon());
        let keeps_ticking = core::mem::take(&mut was_woken_soon) || blocking::has_backlog();
        if keeps_ticking || watches.iter().any(SchedulerWatch::is_awake) {
            sleep(wakeups, sysmon_tick.or(Some(TICK)));
            continue;
        }
        let timeout = match sysmon_tick {
            Some(_) => Some(foreign::IDLE_TICK),
            None if THRESHOLD_MS.load(Ordering::Relaxed) == 0 => None,
            None => deadlocks.check(),
        };
        ASLEEP.store(true, Ordering::SeqCst);
        // A worker that woke before the store has missed it.
        if !watches.iter().any(SchedulerWatch::is_awake) && !blocking::has_backlog() {
            sleep(wakeups, timeout);
        }
        ASLEEP.store(false, Ordering::SeqCst);
        last = Instant::now();
        was_woken_soon = last - now < TICK;
    }
}

/// Sleeps until a wake-up, the timeout, or more memory is due for release.
fn sleep(wakeups: u32, timeout: Option<Duration>) {
    let timeout =
        [timeout, stack_pool::release_unused(), tls::release_unused()].into_iter().flatten().min();
    sys::futex_wait(&WAKEUPS, wakeups, timeout);
}

fn adopt_new_schedulers(watches: &mut Vec<SchedulerWatch>) {
    for shared in metrics::schedulers() {
        if !watches.iter().any(|watch| watch.shared.as_ptr() == Arc::as_ptr(&shared)) {
            let workers = shared.workers.iter().map(|_| WorkerWatch::default()).collect();
            watches.push(SchedulerWatch { shared: Arc::downgrade(&shared), workers });
        }
    }
}

struct SchedulerWatch {
    shared: Weak<Shared>,
    workers: Vec<WorkerWatch>,
}

impl SchedulerWatch {
    /// False if the scheduler is gone.
    fn check(&mut self, elapsed: Duration) -> bool {
        let Some(shared) = self.shared.upgrade() else { return false };
        for (worker, watch) in shared.workers.iter().zip(&mut self.workers) {
            watch.check(&shared, worker, elapsed);
        }
        true
    }

    fn is_awake(&self) -> bool {
        self.shared
            .upgrade()
            .is_some_and(|shared| shared.workers.iter().any(|worker| worker.is_awake(&shared)))
    }
}

#[derive(Default)]
struct WorkerWatch {
    switches: u64,
    /// How long it has been awake without a switch.
    stuck: Duration,
    /// The CPU time of its thread when that began.
    cpu_at_start: Duration,
    incident: Option<Incident>,
}

struct Incident {
    fiber: u64,
    name: String,
}

impl WorkerWatch {
    fn check(&mut self, shared: &Arc<Shared>, worker: &Worker, elapsed: Duration) {
        let switches = worker.switches.load(Ordering::Relaxed);
        if switches != self.switches || !worker.is_awake(shared) {
            if let Some(incident) = self.incident.take() {
                crate::warning!(
                    "fiber {}{} released worker {} after {} ms",
                    incident.fiber,
                    incident.name,
                    worker.index,
                    self.stuck.as_millis()
                );
            }
            *self = Self {
                switches,
                cpu_at_start: thread_cpu_time(worker.thread_id()),
                ..Self::default()
            };
            return;
        }
        self.stuck += elapsed;
        if self.stuck >= TICK && worker.ready_len() != 0 {
            // An idle worker can steal the fibers that are queued here.
            shared.wake_searcher();
        }
        if self.stuck >= HANDOFF_TIME && worker.is_in_call() {
            self.stuck = Duration::ZERO;
            if let Err(error) = worker.start_successor(shared)
                && !shared.has_bound_fibers.swap(true, Ordering::Relaxed)
            {
                crate::warning!("no new thread for the blocked worker {}: {error}", worker.index);
            }
        }
        let threshold = THRESHOLD_MS.load(Ordering::Relaxed);
        if threshold == 0
            || self.stuck < Duration::from_millis(threshold)
            || self.incident.is_some()
        {
            return;
        }
        let cpu = thread_cpu_time(worker.thread_id()).saturating_sub(self.cpu_at_start);
        // Do not blame the fiber if other processes have the CPUs.
        if cpu < Duration::from_millis(threshold) / 2 && deadlock::is_runnable(worker.thread_id()) {
            return;
        }
        match probe::sample(worker.thread_id()) {
            SampleResult::Fiber(running)
                if worker.switches.load(Ordering::Relaxed) == self.switches =>
            {
                let name = running.name().map_or_else(String::new, |name| format!(" '{name}'"));
                crate::warning!(
                    "fiber {}{name} blocks worker {}: {} ms without a switch, \
                     {} ms of CPU time\n{}",
                    running.fiber,
                    worker.index,
                    self.stuck.as_millis(),
                    cpu.min(self.stuck).as_millis(),
                    Backtrace::new(&running.chain, true).to_string().trim_end()
                );
                INCIDENTS.fetch_add(1, Ordering::Relaxed);
                worker.stats.incidents.fetch_add(1, Ordering::Relaxed);
                self.incident = Some(Incident { fiber: running.fiber, name });
            }
            SampleResult::Fiber(_) | SampleResult::NoResponse => {}
            // The worker is between two fibers and gets no CPU.
            SampleResult::NoFiber => self.stuck = Duration::ZERO,
        }
    }
}

/// Returns the CPU time of a thread of this process; zero if it has exited.
pub(crate) fn thread_cpu_time(thread_id: i32) -> Duration {
    if thread_id == 0 {
        return Duration::ZERO;
    }
    let clock = crate::sys::cpu_clock(thread_id);
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: fills the struct that it is given.
    match unsafe { libc::clock_gettime(clock, &mut time) } {
        0 => Duration::new(time.tv_sec as u64, time.tv_nsec as u32),
        _ => Duration::ZERO,
    }
}
