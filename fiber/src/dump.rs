//! Fiber dumps: the state, wait and backtrace of each live fiber.

use crate::backtrace::{Backtrace, Names};
use crate::blocking::run_blocking;
use crate::duration::Rounded;
use crate::fiber::{Inner, Tls, WaitKind};
use crate::name::Name;
use crate::probe::{self, SampleResult};
use crate::scheduler::Shared;
use crate::signal::set_handler;
use crate::{context, metrics, watchdog};
use core::ffi::c_int;
use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering};
use std::collections::HashMap;
use std::io::{self, Write};
use std::time::{Duration, Instant};

/// The scheduling state of a live fiber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FiberState {
    /// Spawned, but not started.
    New,
    /// In a run queue.
    Ready,
    /// On a thread now.
    Running,
    /// Suspended: see [`FiberInfo::waits_for`].
    Waiting,
}

/// A snapshot of one live fiber.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct FiberInfo {
    /// Unique in the process.
    pub id: u64,
    /// The name given by its builder.
    pub name: Option<String>,
    /// The worker that ran it last.
    pub worker: usize,
    /// What it is doing.
    pub state: FiberState,
    /// What it waits for; [`WaitKind::None`] if it runs or is queued.
    pub waits_for: WaitKind,
    /// The descriptor, address or count that goes with `waits_for`.
    pub wait_detail: u64,
    /// Time until its wait times out, if it has a limit.
    pub deadline_in: Option<Duration>,
    /// How long it has waited, to within a few milliseconds; `None` if it does not wait.
    pub waiting_for: Option<Duration>,
    /// How often it has been switched to.
    pub runs: u64,
    /// Bytes of its stack.
    pub stack_bytes: usize,
    /// Stack in use at its last switch or sample; 0 if unknown.
    pub stack_depth_bytes: usize,
    /// Whether its thread-locals are its own or its worker's.
    pub tls: Tls,
    /// Set by [`dump`], if the fiber has started and could be sampled.
    pub backtrace: Option<Backtrace>,
}

/// Returns the deadlines of waits by fiber id.
pub(crate) fn deadlines(shared: &Shared) -> HashMap<u64, Instant> {
    let of_worker = |worker: &crate::worker::Worker| {
        crate::heap::collect(
            worker.timers.lock().iter().map(|(deadline, waker)| (waker.fiber_id(), deadline)),
        )
    };
    shared.workers.iter().flat_map(of_worker).collect()
}

impl FiberInfo {
    /// Lists the fibers of the caller's scheduler that have this extension, with backtraces. For a
    /// simulation, where none of them runs.
    #[doc(hidden)]
    pub fn of_extension(extension: &(dyn core::any::Any + Send + Sync)) -> Vec<Self> {
        context::with_scheduler(|shared| {
            let Some(shared) = shared else { return Vec::new() };
            let mut all = shared.registry.all();
            all.retain(|fiber| {
                fiber.extension.is_some_and(|own| core::ptr::addr_eq(own, extension))
            });
            all.iter().map(|fiber| Self::with_backtrace(fiber)).collect()
        })
    }

    fn of(fiber: &Inner) -> Self {
        let trace = &fiber.trace;
        let (waits_for, wait_detail) = fiber.waits_for();
        let state = match waits_for {
            _ if !trace.has_started() => FiberState::New,
            _ if !trace.is_suspended() => FiberState::Running,
            WaitKind::None => FiberState::Ready,
            _ => FiberState::Waiting,
        };
        Self {
            id: fiber.id,
            name: fiber.name.as_ref().map(Name::to_text),
            worker: fiber.home.load(Ordering::Relaxed),
            state,
            waits_for: if state == FiberState::Waiting { waits_for } else { WaitKind::None },
            wait_detail,
            deadline_in: None,
            waiting_for: (state == FiberState::Waiting).then(|| {
                Duration::from_millis(metrics::coarse_now_ms().saturating_sub(trace.since_ms()))
            }),
            runs: trace.runs(),
            stack_bytes: fiber.stack_bytes,
            stack_depth_bytes: trace.stack_depth(),
            tls: fiber.tls,
            backtrace: None,
        }
    }

    fn with_backtrace(fiber: &Inner) -> Self {
        let low = fiber.guard_end.load(Ordering::Relaxed);
        // Retry if the fiber ran meanwhile, so that backtrace and state match.
        for _ in 0..ATTEMPTS {
            let runs = fiber.trace.runs();
            let info = Self::of(fiber);
            match info.state {
                FiberState::New => return info,
                FiberState::Running => {
                    match probe::sample(fiber.thread_id.load(Ordering::Relaxed)) {
                        SampleResult::Fiber(running) if running.fiber == fiber.id => {
                            return Self {
                                backtrace: Some(Backtrace::new(&running.chain, true)),
                                stack_depth_bytes: running.stack_depth,
                                ..info
                            };
                        }
                        SampleResult::NoResponse => return info,
                        SampleResult::Fiber(_) | SampleResult::NoFiber => {}
                    }
                }
                FiberState::Ready | FiberState::Waiting => {
                    if let Some(chain) = fiber.trace.capture(low)
                        && fiber.trace.runs() == runs
                    {
                        return Self { backtrace: Some(Backtrace::new(&chain, false)), ..info };
                    }
                }
            }
        }
        Self::of(fiber)
    }
}

/// Limits the retries for a fiber that keeps switching.
const ATTEMPTS: usize = 8;

impl fmt::Display for FiberInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fiber {}", self.id)?;
        if let Some(name) = &self.name {
            write!(f, " '{name}'")?;
        }
        write!(f, " on worker {}: ", self.worker)?;
        match self.state {
            FiberState::New => write!(f, "has not started")?,
            FiberState::Ready => write!(f, "ready to run")?,
            FiberState::Running => write!(f, "runs")?,
            FiberState::Waiting => write_wait(f, self.waits_for, self.wait_detail)?,
        }
        if let Some(time) = self.waiting_for {
            write!(f, " for {}", Rounded(time))?;
        }
        if let Some(time) = self.deadline_in {
            write!(f, ", at most {} more", Rounded(time))?;
        }
        if self.stack_depth_bytes != 0 {
            write!(
                f,
                "; stack {} of {} KiB",
                self.stack_depth_bytes.div_ceil(1024),
                self.stack_bytes / 1024
            )?;
        }
        if self.tls == Tls::Shared {
            write!(f, "; shared TLS")?;
        }
        Ok(())
    }
}

fn write_wait(f: &mut fmt::Formatter<'_>, kind: WaitKind, detail: u64) -> fmt::Result {
    match kind {
        WaitKind::Sleep => write!(f, "sleeps"),
        WaitKind::Park => write!(f, "parked"),
        WaitKind::Join => write!(f, "waits for fiber {detail} to end"),
        WaitKind::Readable => write!(f, "waits to read from descriptor {detail}"),
        WaitKind::Writable => write!(f, "waits to write to descriptor {detail}"),
        WaitKind::Poll => write!(f, "waits for one of {detail} descriptors"),
        WaitKind::Futex => write!(f, "waits at futex {detail:#x}"),
        WaitKind::Blocking => write!(f, "waits for a call on the blocking pool"),
        WaitKind::Lock => write!(f, "waits for the lock at {detail:#x}"),
        WaitKind::Condvar => write!(f, "waits for the condition variable at {detail:#x}"),
        WaitKind::Semaphore => write!(f, "waits for permits of the semaphore at {detail:#x}"),
        WaitKind::Barrier => write!(f, "waits for the others at the barrier at {detail:#x}"),
        WaitKind::WaitGroup => write!(f, "waits for the wait group at {detail:#x}"),
        WaitKind::Once => write!(f, "waits for the initialisation at {detail:#x}"),
        WaitKind::Send => write!(f, "waits to send to the channel at {detail:#x}"),
        WaitKind::Receive => write!(f, "waits to receive from the channel at {detail:#x}"),
        WaitKind::Select => write!(f, "waits for one of {detail} channel operations"),
        WaitKind::None => write!(f, "waits"),
    }
}

/// All fibers of the process at about one moment. `Display` groups equal backtraces.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Dump {
    /// Sorted by id.
    pub fibers: Vec<FiberInfo>,
    /// How many workers there are in all schedulers.
    pub workers: usize,
}

/// Further fibers with the same backtrace are only counted.
const LISTED_PER_PLACE: usize = 16;

impl fmt::Display for Dump {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} fibers on {} workers", self.fibers.len(), self.workers)?;
        let mut places: Vec<(Option<&Backtrace>, Vec<&FiberInfo>)> = Vec::new();
        let mut index_of: HashMap<Option<&Backtrace>, usize> = HashMap::new();
        for fiber in &self.fibers {
            let place = fiber.backtrace.as_ref();
            let index = *index_of.entry(place).or_insert_with(|| {
                places.push((place, Vec::new()));
                places.len() - 1
            });
            places[index].1.push(fiber);
        }
        let mut names = Names::default();
        for (place, fibers) in places {
            writeln!(f)?;
            let listed = if place.is_some() { LISTED_PER_PLACE } else { usize::MAX };
            for fiber in fibers.iter().take(listed) {
                writeln!(f, "{fiber}")?;
            }
            if fibers.len() > listed {
                writeln!(f, "and {} more fibers", fibers.len() - listed)?;
            }
            if let Some(place) = place {
                place.write(f, &mut names)?;
            }
        }
        Ok(())
    }
}

/// Lists every live fiber of the process with its backtrace. A signal samples the running ones.
///
/// ```
/// let sleeper = squall_fiber::Builder::new()
///     .name("sleeper")
///     .spawn(|| squall_fiber::sleep(std::time::Duration::from_millis(50)));
/// let dump = squall_fiber::dump();
/// assert!(dump.fibers.iter().any(|fiber| fiber.name.as_deref() == Some("sleeper")));
/// sleeper.join().unwrap();
/// ```
///
/// Format the result on a plain thread or inside [`run_blocking`]: that reads the debug
/// information, which takes time and stack.
///
/// # Blocking
/// Suspends the fiber or blocks the thread, for at most 0.5 s per running fiber.
pub fn dump() -> Dump {
    // On another thread, so that the caller's worker can be sampled too.
    run_blocking(|| {
        let schedulers = metrics::schedulers();
        let mut fibers: Vec<FiberInfo> = Vec::new();
        for shared in &schedulers {
            fibers.extend(list_with(shared, FiberInfo::with_backtrace));
        }
        fibers.sort_by_key(|fiber| fiber.id);
        Dump { fibers, workers: schedulers.iter().map(|shared| shared.workers.len()).sum() }
    })
}

/// Lists the live fibers of one scheduler by id, without backtraces.
pub(crate) fn list(shared: &Shared) -> Vec<FiberInfo> {
    list_with(shared, FiberInfo::of)
}

fn list_with(shared: &Shared, inspect: impl Fn(&Inner) -> FiberInfo) -> Vec<FiberInfo> {
    let mut fibers: Vec<FiberInfo> =
        shared.registry.all().iter().map(|fiber| inspect(fiber)).collect();
    // Read from the timers, so that a wait need not store its deadline.
    let deadlines = deadlines(shared);
    let now = crate::with_current(|current| match current.zip(shared.program_clocks()) {
        Some((current, clocks)) => clocks.true_time(current, Instant::now()),
        None => Instant::now(),
    });
    for fiber in fibers.iter_mut().filter(|fiber| fiber.state == FiberState::Waiting) {
        fiber.deadline_in =
            deadlines.get(&fiber.id).map(|deadline| deadline.saturating_duration_since(now));
    }
    fibers.sort_by_key(|fiber| fiber.id);
    fibers
}

/// Lists the fibers of the caller's scheduler by id, without backtraces. Empty outside a fiber.
pub fn fibers() -> Vec<FiberInfo> {
    context::with_scheduler(|shared| shared.map_or_else(Vec::new, list))
}

const SIGNAL_VARIABLE: &str = "SQUALL_DUMP_SIGNAL";
/// The signals that write a dump, as the kernel's set.
static SIGNALS: AtomicU64 = AtomicU64::new(0);

pub(crate) fn signals() -> u64 {
    SIGNALS.load(Ordering::Relaxed)
}

/// Makes a signal, such as `SIGUSR1`, write a [`dump`] to standard error from the watchdog thread.
/// `SQUALL_DUMP_SIGNAL` (a name such as `USR1`, or a number) does the same.
///
/// # Errors
/// If the signal does not exist or cannot be handled.
pub fn dump_on_signal(signal: c_int) -> io::Result<()> {
    watchdog::start();
    install_handler(signal)
}

fn install_handler(signal: c_int) -> io::Result<()> {
    extern "C" fn on_signal(_: c_int) {
        watchdog::request_dump();
    }
    // SAFETY: the handler is async-signal-safe and takes only the signal's number.
    let is_set = unsafe { set_handler(signal, on_signal as *const (), libc::SA_RESTART) };
    if !is_set {
        return Err(io::Error::last_os_error());
    }
    SIGNALS.fetch_or(1 << (signal - 1), Ordering::Relaxed);
    Ok(())
}

pub(crate) fn install_from_env() {
    let Ok(value) = std::env::var(SIGNAL_VARIABLE) else { return };
    let installed = match signal_number(&value) {
        Some(signal) => install_handler(signal).map_err(|error| error.to_string()),
        None => Err("not USR1, USR2, QUIT, HUP or a number".into()),
    };
    if let Err(error) = installed {
        crate::warning!("ignoring {SIGNAL_VARIABLE}={value}: {error}");
    }
}

fn signal_number(text: &str) -> Option<c_int> {
    let name = text.strip_prefix("SIG").unwrap_or(text);
    match name {
        "USR1" => Some(libc::SIGUSR1),
        "USR2" => Some(libc::SIGUSR2),
        "QUIT" => Some(libc::SIGQUIT),
        "HUP" => Some(libc::SIGHUP),
        _ => name.parse().ok(),
    }
}

/// Called by the watchdog thread.
pub(crate) fn write_to_stderr() {
    let text = dump().to_string();
    let _ = io::stderr().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_names_and_numbers() {
        assert_eq!(signal_number("SIGUSR1"), Some(libc::SIGUSR1));
        assert_eq!(signal_number("USR2"), Some(libc::SIGUSR2));
        assert_eq!(signal_number("12"), Some(12));
        assert_eq!(signal_number("sometimes"), None);
    }
}
