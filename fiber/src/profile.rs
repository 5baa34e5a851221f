//! Sampling profilers for fibers. They add no cost to a switch or a wait.
//!
//! On-CPU: `probe.rs` samples each worker by its own CPU clock, weighted by the CPU time since its
//! last sample. The wall clock would mostly find a busy host's workers where they wait for a core.
//! Off-CPU: `backtrace.rs` walks each suspended fiber, weighted by the time since the last round.
//! Events shorter than the period are right only on average.

use crate::backtrace::{Backtrace, Frame, Names};
use crate::blocking::run_blocking;
use crate::fiber::WaitKind;
use crate::name::Name;
use crate::probe::{CpuProbe, SampleResult};
use crate::scheduler::Shared;
use crate::watchdog::thread_cpu_time;
use crate::{metrics, sys};
use core::ffi::CStr;
use core::sync::atomic::{AtomicU32, Ordering};
use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    OnCpu,
    /// Includes the time in a run queue.
    OffCpu,
}

/// The key by which samples are summed.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Place {
    /// The fiber's name, see [`group`].
    fiber: String,
    calls: Option<Backtrace>,
    waits_for: Option<&'static str>,
}

/// Where fibers have spent time.
#[derive(Debug)]
pub struct Profile {
    kind: Kind,
    places: HashMap<Place, Duration>,
    samples: u64,
    names: Names,
}

impl Profile {
    fn new(kind: Kind) -> Self {
        Self { kind, places: HashMap::new(), samples: 0, names: Names::default() }
    }

    fn add(&mut self, place: Place, time: Duration) {
        *self.places.entry(place).or_default() += time;
        self.samples += 1;
    }

    /// Counts the sampled stacks.
    pub fn samples(&self) -> u64 {
        self.samples
    }

    /// Sums the time of all samples. Concurrent waits each count.
    pub fn total(&self) -> Duration {
        self.places.values().sum()
    }

    /// Formats folded stacks for flame graphs: `name;outermost;…;innermost microseconds` per line.
    /// Numbers in fiber names become `#`, and a name ends before its first ` key=value`. Off-CPU
    /// stacks end with the kind of wait in brackets.
    ///
    /// # Blocking
    /// The first call blocks the thread while it reads the executable.
    pub fn folded(&mut self) -> String {
        self.fold(|calls, names| {
            let frames = calls.own_lines(names);
            frames.iter().map(|frame| frame.as_ref().map_or(OMITTED.into(), element)).collect()
        })
    }

    /// Formats folded stacks for `squall-profile`, which derives `Type::function` from the source.
    ///
    /// Unlike [`Profile::folded`], it keeps the runtime's frames. A frame is `name (FILE:LINE)`, or
    /// `name (LIBRARY)` without line tables. An inlined frame ends with `_[i]`.
    ///
    /// # Blocking
    /// The first call blocks the thread while it reads the executable.
    pub fn folded_with_sources(&mut self) -> String {
        self.fold(|calls, names| {
            let mut elements = Vec::new();
            for site in calls.call_sites() {
                let Some((symbol, inlined)) = site.and_then(|site| names.of(site).split_last())
                else {
                    elements.push(OMITTED.into());
                    continue;
                };
                elements.extend(inlined.iter().map(|frame| with_source(frame) + "_[i]"));
                elements.push(with_source(symbol));
            }
            elements
        })
    }

    /// `elements` names the frames of a backtrace, innermost first.
    fn fold(&mut self, elements: fn(&Backtrace, &mut Names) -> Vec<String>) -> String {
        let mut lines: HashMap<String, u128> = HashMap::new();
        for (place, time) in &self.places {
            let mut line = place.fiber.clone();
            let frames = place.calls.as_ref().map(|calls| elements(calls, &mut self.names));
            for frame in frames.iter().flatten().rev() {
                line += ";";
                line += &frame.replace(';', ",");
            }
            if let Some(reason) = place.waits_for {
                line += &format!(";[{reason}]");
            }
            *lines.entry(line).or_default() += time.as_micros();
        }
        let mut lines: Vec<_> = lines.into_iter().filter(|(_, time)| *time > 0).collect();
        lines.sort();
        lines.iter().map(|(line, time)| format!("{line} {time}\n")).collect()
    }
}

/// Stands for the middle of a very deep stack.
const OMITTED: &str = "...";

/// Names a frame. An inlined closure is recognisable only with its file.
fn element(frame: &Frame) -> String {
    let Some(name) = &frame.function else { return format!("{:#x}", frame.address) };
    match frame.file.as_ref().and_then(|file| file.file_name()) {
        Some(file) if name.starts_with("{closure") => format!("{name} ({})", file.display()),
        _ => name.clone(),
    }
}

fn with_source(frame: &Frame) -> String {
    let name = frame.function.as_deref().unwrap_or("[unknown]");
    let line = frame.line.unwrap_or(0);
    let source = frame.file.as_ref().map(|file| format!("{}:{line}", file.display()));
    match source.or_else(|| library_of(frame.address)) {
        Some(source) => format!("{name} ({source})"),
        None => name.to_owned(),
    }
}

/// Returns the path of the executable or shared library that contains `address`.
fn library_of(address: usize) -> Option<String> {
    // SAFETY: the structure consists of pointers, which may be null. `dladdr` accepts any address.
    // Its result is a C string, which is copied at once.
    unsafe {
        let mut info: libc::Dl_info = core::mem::zeroed();
        let is_found = libc::dladdr(address as *const _, &mut info) != 0;
        (is_found && !info.dli_fname.is_null())
            .then(|| CStr::from_ptr(info.dli_fname).to_string_lossy().into_owned())
    }
}

/// Merges similar fibers: masks the numbers in a name, and ends it before the first ` key=value`.
fn group(name: Option<&str>) -> String {
    let name = name.unwrap_or("fiber");
    let details = name.find('=').and_then(|at| name[..at].rfind(' '));
    let mut group = String::new();
    for c in name[..details.unwrap_or(name.len())].chars() {
        match c {
            '0'..='9' if group.ends_with('#') => {}
            '0'..='9' => group.push('#'),
            ';' => group.push(','),
            c if c.is_control() => group.push(' '),
            c => group.push(c),
        }
    }
    group
}

/// The kind of wait of a fiber in a run queue.
const READY: &str = "ready";

/// The thread of a worker, in an on-CPU profile.
struct SampledThread {
    id: i32,
    probe: Option<CpuProbe>,
    /// Its CPU time at the last sample.
    cpu_time: Duration,
}

impl SampledThread {
    fn new(id: i32, period: Duration) -> Self {
        let probe = CpuProbe::start(id, period);
        if probe.is_none() {
            crate::warning!("the profile omits thread {id}: no signal or timer can sample it");
        }
        Self { id, probe, cpu_time: thread_cpu_time(id) }
    }

    /// Returns the next sample and its weight, if the thread has run long enough for one.
    fn take_sample(&mut self) -> Option<(Place, Duration)> {
        let (fiber, calls) = match self.probe.as_mut()?.take() {
            SampleResult::Fiber(running) => {
                (group(running.name().as_deref()), Some(Backtrace::new(&running.chain, true)))
            }
            SampleResult::NoFiber => ("[scheduler]".into(), None),
            SampleResult::NoResponse => return None,
        };
        let before = core::mem::replace(&mut self.cpu_time, thread_cpu_time(self.id));
        Some((Place { fiber, calls, waits_for: None }, self.cpu_time.saturating_sub(before)))
    }
}

struct Sampler {
    profile: Profile,
    period: Duration,
    last: Instant,
    threads: Vec<SampledThread>,
}

/// Sampling takes at most one part in this many of the time.
const SAMPLING_SHARE: u32 = 10;
/// Overrides that share: a profile must not be empty, and process exit waits for the last round.
const PAUSE_MAX: Duration = Duration::from_secs(1);

impl Sampler {
    fn new(kind: Kind, rate_hz: u32) -> Self {
        let period = Duration::from_secs(1) / rate_hz.clamp(1, 10_000);
        let mut sampler =
            Self { profile: Profile::new(kind), period, last: Instant::now(), threads: Vec::new() };
        if kind == Kind::OnCpu {
            sampler.follow_workers();
        }
        sampler
    }

    /// Sleeps until the next round is due, then samples.
    fn step(&mut self) {
        thread::sleep((self.last + self.period).saturating_duration_since(Instant::now()));
        let began = Instant::now();
        let passed = began - self.last;
        match self.profile.kind {
            Kind::OnCpu => self.collect_samples(),
            Kind::OffCpu => {
                metrics::schedulers().iter().for_each(|shared| self.visit_waiting(shared, passed));
            }
        }
        // A round over many fibers is slow.
        let pause = (began.elapsed() * (SAMPLING_SHARE - 1)).min(PAUSE_MAX);
        thread::sleep(pause.saturating_sub(self.period));
        self.last = began;
    }

    fn collect_samples(&mut self) {
        for (place, time) in self.threads.iter_mut().filter_map(SampledThread::take_sample) {
            self.profile.add(place, time);
        }
        self.follow_workers();
    }

    /// Updates `threads`: schedulers start and stop, and a stalled worker gets a new thread.
    fn follow_workers(&mut self) {
        let schedulers = metrics::schedulers();
        let workers = schedulers.iter().flat_map(|shared| shared.workers.iter());
        let mut ids: HashSet<i32> = workers.flat_map(|worker| worker.thread_ids()).collect();
        self.threads.retain(|thread| ids.remove(&thread.id));
        self.threads.extend(ids.into_iter().map(|id| SampledThread::new(id, self.period)));
    }

    fn visit_waiting(&mut self, shared: &Shared, passed: Duration) {
        for fiber in shared.registry.all() {
            let waits_for = match fiber.waits_for() {
                (WaitKind::None, _) => READY,
                (kind, _) => WaitKind::NAMES[kind as usize],
            };
            // Skip fibers that run, ran meanwhile or have not started.
            let Some(chain) = fiber.trace.capture(fiber.guard_end.load(Ordering::Relaxed)) else {
                continue;
            };
            let place = Place {
                fiber: group(fiber.name.as_ref().map(Name::to_text).as_deref()),
                calls: Some(Backtrace::new(&chain, false)),
                waits_for: Some(waits_for),
            };
            self.profile.add(place, passed);
        }
    }
}

fn profile(kind: Kind, duration: Duration, rate_hz: u32) -> Profile {
    // On another thread, so that the caller's worker can be sampled too.
    run_blocking(move || {
        let end = Instant::now() + duration;
        let mut sampler = Sampler::new(kind, rate_hz);
        while Instant::now() < end {
            sampler.step();
        }
        sampler.profile
    })
}

/// Samples the running fibers of the process. Use `perf` for other threads.
///
/// The rate is per second of a worker's CPU time; 99 Hz is usual. The kernel's tick limits it.
///
/// ```
/// use std::time::Duration;
///
/// let (stop, stopped) = std::sync::mpsc::channel();
/// let builder = squall_fiber::Builder::new().name("computing");
/// let computing = builder.spawn(move || while stopped.try_recv().is_err() {});
/// let stacks = || squall_fiber::profile_on_cpu(Duration::from_millis(100), 99).folded();
/// // On a busy host so short a profile may be empty.
/// assert!((0..100).any(|_| stacks().contains("computing;")));
/// stop.send(()).unwrap();
/// computing.join().unwrap();
/// ```
///
/// # Blocking
/// Suspends the fiber or blocks the thread for `duration`. Each sample signals a worker.
pub fn profile_on_cpu(duration: Duration, rate_hz: u32) -> Profile {
    profile(Kind::OnCpu, duration, rate_hz)
}

/// Samples where and why the fibers of the process wait; 20 Hz is enough. The rate drops with very
/// many fibers. Time in a run queue appears as `[ready]`.
///
/// ```
/// use std::time::Duration;
///
/// let builder = squall_fiber::Builder::new().name("sleeper 7");
/// let sleeper = builder.spawn(|| squall_fiber::sleep(Duration::from_millis(300)));
/// let mut profile = squall_fiber::profile_off_cpu(Duration::from_millis(100), 50);
/// let folded = profile.folded();
/// let sleeps = |line: &str| line.starts_with("sleeper #;") && line.contains(";[sleeps] ");
/// assert!(folded.lines().any(sleeps), "{folded}");
/// sleeper.join().unwrap();
/// ```
///
/// # Blocking
/// Suspends the fiber or blocks the thread for `duration`.
pub fn profile_off_cpu(duration: Duration, rate_hz: u32) -> Profile {
    profile(Kind::OffCpu, duration, rate_hz)
}

const VARIABLE: &str = "SQUALL_PROFILE";
/// Selects [`Profile::folded_with_sources`]. A separate variable, which older programs ignore.
const SOURCES_VARIABLE: &str = "SQUALL_PROFILE_SOURCES";
/// The file is rewritten often at first, so that a program killed early leaves a profile.
const WRITE_PERIOD_FIRST: Duration = Duration::from_millis(250);
const WRITE_PERIOD_LAST: Duration = Duration::from_secs(2);
/// How long process exit waits for the last write.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

const RUNNING: u32 = 0;
const EXITING: u32 = 1;
const WRITTEN: u32 = 2;
/// State of the `SQUALL_PROFILE` thread.
static STATE: AtomicU32 = AtomicU32::new(RUNNING);

#[derive(Debug, PartialEq, Eq)]
struct Request {
    kind: Kind,
    rate_hz: u32,
    path: PathBuf,
}

impl Request {
    /// Parses `on-cpu:RATE:PATH` or `off-cpu:RATE:PATH`. `%p` in the path becomes the process id.
    fn parse(text: &str) -> Option<Self> {
        let (kind, rest) = text.split_once(':')?;
        let (rate, path) = rest.split_once(':')?;
        let kind = match kind {
            "on-cpu" => Kind::OnCpu,
            "off-cpu" => Kind::OffCpu,
            _ => return None,
        };
        let rate_hz = rate.parse().ok().filter(|rate| *rate > 0)?;
        let own_path = path.replace("%p", &std::process::id().to_string());
        (!path.is_empty()).then(|| Self { kind, rate_hz, path: own_path.into() })
    }
}

/// Profiles the whole process if `SQUALL_PROFILE` is set. Writes periodically and at exit.
pub(crate) fn start_from_env() {
    let Ok(value) = std::env::var(VARIABLE) else { return };
    let Some(request) = Request::parse(&value) else {
        crate::warning!("{VARIABLE}={value}: neither on-cpu:RATE:FILE nor off-cpu:RATE:FILE");
        return;
    };
    let with_sources = std::env::var_os(SOURCES_VARIABLE).is_some_and(|value| value == "1");
    let format = if with_sources { Profile::folded_with_sources } else { Profile::folded };
    let builder = thread::Builder::new().name("squall-profiler".into());
    match builder.spawn(move || follow(&request, format)) {
        // SAFETY: the handler stays loaded until the process exits.
        Ok(_) => drop(unsafe { libc::atexit(await_last_write) }),
        Err(error) => crate::warning!("no thread for {VARIABLE}: {error}"),
    }
}

fn follow(request: &Request, format: fn(&mut Profile) -> String) {
    let mut sampler = Sampler::new(request.kind, request.rate_hz);
    let (mut written, mut period) = (Instant::now(), WRITE_PERIOD_FIRST);
    while STATE.load(Ordering::Acquire) == RUNNING {
        sampler.step();
        if written.elapsed() >= period {
            write(&format(&mut sampler.profile), &request.path);
            written = Instant::now();
            period = (2 * period).min(WRITE_PERIOD_LAST);
        }
    }
    write(&format(&mut sampler.profile), &request.path);
    STATE.store(WRITTEN, Ordering::Release);
    sys::futex_wake(&STATE, u32::MAX >> 1);
}

/// Replaces the file atomically.
fn write(folded: &str, path: &Path) {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    let new = PathBuf::from(name);
    let result = std::fs::write(&new, folded).and_then(|()| std::fs::rename(&new, path));
    if let Err(error) = result {
        crate::warning!("{VARIABLE}: {}: {error}", path.display());
    }
}

extern "C" fn await_last_write() {
    if crate::context::is_forked_child()
        || STATE.compare_exchange(RUNNING, EXITING, Ordering::AcqRel, Ordering::Relaxed).is_err()
    {
        return;
    }
    let deadline = Instant::now() + EXIT_TIMEOUT;
    while STATE.load(Ordering::Acquire) == EXITING {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return;
        }
        sys::futex_wait(&STATE, EXITING, Some(left));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_names_are_masked() {
        assert_eq!(group(Some("connection 4711 of 12")), "connection # of #");
        assert_eq!(group(Some("a;b\n")), "a,b ");
        assert_eq!(group(None), "fiber");
    }

    #[test]
    fn details_in_names_are_omitted() {
        assert_eq!(group(Some("client 7 addr=[fe80::a]:80 fd=9")), "client #");
        assert_eq!(group(Some("shard=7")), "shard=#");
    }

    #[test]
    fn closure_names_include_the_file() {
        let frame = |function: Option<&str>| Frame {
            address: 0x10,
            function: function.map(str::to_owned),
            file: Some("src/server.rs".into()),
            line: None,
        };
        assert_eq!(element(&frame(Some("{closure#0}"))), "{closure#0} (server.rs)");
        assert_eq!(element(&frame(Some("serve"))), "serve");
        assert_eq!(element(&frame(None)), "0x10");
    }

    #[test]
    fn the_environment_is_read_strictly() {
        let request =
            |kind, rate_hz, path: &str| Some(Request { kind, rate_hz, path: path.into() });
        assert_eq!(Request::parse("on-cpu:99:/tmp/a:b"), request(Kind::OnCpu, 99, "/tmp/a:b"));
        assert_eq!(Request::parse("off-cpu:20:out"), request(Kind::OffCpu, 20, "out"));
        let own = format!("out.{}", std::process::id());
        assert_eq!(Request::parse("off-cpu:20:out.%p"), request(Kind::OffCpu, 20, &own));
        for wrong in
            ["", "on-cpu", "on-cpu:99", "on-cpu:99:", "on-cpu:0:a", "on-cpu:x:a", "both:99:a"]
        {
            assert_eq!(Request::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn times_of_the_same_place_add_up() {
        let mut profile = Profile::new(Kind::OffCpu);
        let place =
            |fiber: &str| Place { fiber: fiber.into(), calls: None, waits_for: Some("sleeps") };
        profile.add(place("b"), Duration::from_micros(3));
        profile.add(place("a"), Duration::from_micros(1));
        profile.add(place("b"), Duration::from_micros(4));
        assert_eq!(profile.folded(), "a;[sleeps] 1\nb;[sleeps] 7\n");
        assert_eq!((profile.samples(), profile.total()), (3, Duration::from_micros(8)));
    }
}
