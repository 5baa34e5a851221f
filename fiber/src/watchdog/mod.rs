//! The watchdog thread, one per process.
//!
//! - It gives a worker that a fiber stalls to a spare thread (`turns.rs`), and wakes other workers
//!   to steal the fibers queued there.
//! - It reports a fiber that blocks a thread: once with a backtrace, and again at the end.
//! - It makes busy workers look at the clock, so that long turns do not delay their polls.
//! - It reports deadlocks: cycles of fibers, and a whole process that waits.
//! - It adds threads to a lane of the blocking pool in which no call returns.
//! - It returns the memory of unused stacks and thread-locals to the kernel.
//! - It prints dumps and overflow backtraces, and wakes fibers, for signal handlers. These cannot
//!   lock or allocate.
//!
//! It runs every [`TICK`] or [`CALM_TICK`] while a worker is awake and sleeps otherwise. A worker
//! pays one load per sleep for it.

mod report;
mod turns;

pub(crate) use report::{aside, incidents};

use crate::lock::Lock;
use crate::scheduler::Shared;
use crate::{
    blocking, deadlock, dump, foreign, metrics, overflow, probe, profile, rest, stack_pool, sys,
    tls,
};
use core::sync::atomic::{AtomicBool, AtomicPtr, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Once, Weak};
use std::thread;
use std::time::{Duration, Instant};
use turns::{HURRIED_TICK, WorkerWatch};

/// A fiber that computes stalls its worker for one to two ticks.
const TICK: Duration = Duration::from_millis(2);
/// The tick after [`ALERT`] without a stall. Each takes up to 40 µs from a worker that shares its
/// processor.
const CALM_TICK: Duration = Duration::from_millis(6);
const ALERT: Duration = Duration::from_secs(10);
/// For work that is not urgent. A worker that sleeps for less does not wake the watchdog each time.
const SLOW_TICK: Duration = Duration::from_millis(10);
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

fn threshold() -> Option<Duration> {
    Some(Duration::from_millis(THRESHOLD_MS.load(Ordering::Relaxed))).filter(|it| !it.is_zero())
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
    sys::block_program_signals();
    let mut watches: Vec<SchedulerWatch> = Vec::new();
    let mut deadlocks = deadlock::Detector::new();
    let mut cycles = deadlock::CycleFinder::new();
    let mut last = Instant::now();
    // Otherwise a worker that sleeps between requests could have to wake this thread for each.
    let mut ticks_until = last;
    let mut alert_until = last;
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
        let elapsed = now.duration_since(last).min(2 * SLOW_TICK);
        last = now;
        blocking::grow_stalled(elapsed);
        adopt_new_schedulers(&mut watches);
        watches.retain_mut(|watch| watch.check(now));
        let workers = || watches.iter().flat_map(|watch| &watch.workers);
        if workers().any(WorkerWatch::sees_stall) {
            alert_until = now + ALERT;
        }
        let tick = match workers().any(WorkerWatch::is_in_hurry) {
            true => HURRIED_TICK,
            false if now < alert_until => TICK,
            false => CALM_TICK,
        };
        let sysmon_tick = foreign::SYSMON.get().map(|sysmon| sysmon());
        let next_look = threshold()
            .filter(|_| sysmon_tick.is_none())
            .and_then(|_| cycles.check(now, watches.iter().map(SchedulerWatch::switches).sum()));
        let keeps_ticking = now < ticks_until || blocking::has_backlog();
        if keeps_ticking || watches.iter().any(SchedulerWatch::is_awake) {
            sleep(wakeups, sysmon_tick.or(Some(tick)));
            continue;
        }
        let timeout = match sysmon_tick {
            Some(_) => Some(foreign::IDLE_TICK),
            None if threshold().is_none() => None,
            None if watches.iter().any(SchedulerWatch::expects_report) => Some(SLOW_TICK),
            None => deadlocks.check().into_iter().chain(next_look).min(),
        };
        ASLEEP.store(true, Ordering::SeqCst);
        // A worker that woke before the store has missed it.
        if !watches.iter().any(SchedulerWatch::is_awake) && !blocking::has_backlog() {
            sleep(wakeups, timeout);
        }
        ASLEEP.store(false, Ordering::SeqCst);
        last = Instant::now();
        if last - now < SLOW_TICK {
            ticks_until = last + SLOW_TICK;
        }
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
    fn check(&mut self, now: Instant) -> bool {
        let Some(shared) = self.shared.upgrade() else { return false };
        for (worker, watch) in shared.workers.iter().zip(&mut self.workers) {
            watch.check(&shared, worker, now);
        }
        true
    }

    /// Sums the switches that the last check has seen.
    fn switches(&self) -> u64 {
        self.workers.iter().map(|watch| watch.switches).sum()
    }

    fn expects_report(&self) -> bool {
        self.workers.iter().any(WorkerWatch::expects_report)
    }

    fn is_awake(&self) -> bool {
        self.shared
            .upgrade()
            .is_some_and(|shared| shared.workers.iter().any(|worker| worker.is_awake(&shared)))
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
