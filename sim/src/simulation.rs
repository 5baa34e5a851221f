//! The public API: runs a simulation, and lets its scenario control hosts, links and processes.

use crate::driver::SimDriver;
use crate::kernel::disk::DiskFaults;
use crate::kernel::switches::Switches;
use crate::kernel::{
    Conditions, Countdown, Counted, Exit, HostId, Kernel, ProcessId, ProcessState, Queue, State,
};
use crate::os::ProcessOs;
use crate::random::Random;
use crate::stall;
use crate::trace::{Line, end_of};
use core::any::Any;
use core::panic::AssertUnwindSafe;
use squall_fiber::{Builder, Scheduler, SchedulerConfig, WaitKind, abandon, with_current};
use squall_hook::{OsExtension, in_world_or};
use squall_hook_world::run_program;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::panic::{catch_unwind, resume_unwind};
use std::sync::{Arc, Once, mpsc};
use std::time::Duration;

/// One run of a scenario in a world made from a seed.
///
/// ```
/// use squall_sim::Simulation;
/// use std::io::{Read, Write};
/// use std::net::{TcpListener, TcpStream};
/// use std::time::{Duration, Instant};
///
/// let outcome = Simulation::new(42).run(|world| {
///     let server = world.add_host("server");
///     server.start("echo", || {
///         let (mut stream, _) = TcpListener::bind("0.0.0.0:7").unwrap().accept().unwrap();
///         let mut word = [0; 5];
///         stream.read_exact(&mut word).unwrap();
///         std::thread::sleep(Duration::from_secs(3600));
///         stream.write_all(&word).unwrap();
///     });
///     std::thread::sleep(Duration::from_secs(1));
///     let started = Instant::now();
///     let mut stream = TcpStream::connect("server:7").unwrap();
///     stream.write_all(b"hello").unwrap();
///     let mut echo = String::new();
///     stream.read_to_string(&mut echo).unwrap();
///     (echo, started.elapsed().as_secs())
/// });
/// assert_eq!(outcome.expect(), ("hello".into(), 3600));
/// ```
#[derive(Debug, Clone)]
pub struct Simulation {
    seed: u64,
    conditions: Conditions,
    detailed: bool,
    time_limit: Duration,
    /// For [`Check`](crate::Check): fibers switch between calls, and a failure ends the run.
    is_check: bool,
}

/// The result of a simulation.
#[derive(Debug)]
pub struct Outcome<R> {
    /// The seed that reproduces this run.
    pub seed: u64,
    /// The scenario's return value. Else its panic message, or the report of a deadlock or of the
    /// time limit.
    pub result: Result<R, String>,
    /// Panics and unsupported calls of programs.
    pub failures: Vec<String>,
    /// Hash of all events, including the text of notes. It is equal in every run of a seed.
    pub digest: u64,
    /// Number of events in the digest.
    pub events: u64,
    /// Elapsed simulated time.
    pub simulated: Duration,
    /// Notes and log lines, plus every event if the run was [`detailed`](Simulation::detailed).
    pub timeline: Vec<Line>,
    /// Number of injected faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
}

impl<R> Outcome<R> {
    /// Returns the scenario's result.
    ///
    /// # Panics
    /// If the scenario or a program failed. The message has the seed and the end of the timeline.
    pub fn expect(self) -> R {
        match self.result {
            Ok(result) if self.failures.is_empty() => result,
            result => {
                let message =
                    result.err().into_iter().chain(self.failures).collect::<Vec<_>>().join("\n");
                panic!("seed {}: {message}\n{}", self.seed, end_of(&self.timeline));
            }
        }
    }
}

impl Simulation {
    /// Creates a simulation with default [`Conditions`].
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            conditions: Conditions::default(),
            detailed: false,
            time_limit: Duration::MAX,
            is_check: false,
        }
    }

    /// Sets the latencies and the preemption rate.
    pub fn conditions(mut self, conditions: Conditions) -> Self {
        self.conditions = conditions;
        self
    }

    /// Writes every event to the timeline, for debugging a single run.
    pub fn detailed(mut self) -> Self {
        self.detailed = true;
        self
    }

    /// Fails the run when this much simulated time has passed. The default is no limit.
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.time_limit = limit;
        self
    }

    pub(crate) fn for_check(self, seed: u64) -> Self {
        Self { seed, is_check: true, ..self }
    }

    /// Runs the scenario on the calling thread, as a program on the host `outside`. All other
    /// programs stop when it returns. A deadlock ends the run, and [`Outcome::result`] lists the
    /// fibers.
    ///
    /// # Blocking
    /// Until the scenario has returned. Its sleeps take no time.
    pub fn run<R, F>(self, scenario: F) -> Outcome<R>
    where
        F: FnOnce(&World) -> R + Send + 'static,
        R: Send + 'static,
    {
        let Simulation { seed, conditions, detailed, time_limit, is_check } = self;
        install_panic_hook();
        let kernel = Arc::new(Kernel::new(seed, conditions, detailed));
        kernel.lock().switches = is_check.then(|| Switches::new(seed));
        let (stalls, stall) = mpsc::channel();
        let driver = SimDriver {
            kernel: Arc::clone(&kernel),
            time_limit,
            stops_at_failure: is_check,
            stalls,
        };
        let scheduler = Scheduler::new(SchedulerConfig {
            name: "simulation".into(),
            threads: 1,
            use_caller: true,
            driver: Box::new(move |_| Ok(Box::new(driver.clone()))),
            extension: None,
        })
        .unwrap_or_else(|error| panic!("a scheduler without threads cannot be made: {error}"));
        let world = World { kernel: Arc::clone(&kernel) };
        let root = Builder::new().name("simulation").extension(&stall::ROOT);
        let root = scheduler.spawn(root, move || {
            let outside = world.add_host("outside");
            let (_, extension) = outside.prepare();
            let inner = world.clone();
            let fiber = Builder::new()
                .name("scenario")
                .extension(extension)
                .spawn(move || run_program(|| scenario(&inner)));
            let result = fiber.join();
            stall::end_programs(&world.kernel);
            result
        });
        scheduler.stop();
        let result = match stall.try_recv() {
            Ok(stall) => Err(stall.to_string()),
            Err(_) => root
                .join()
                .unwrap_or_else(|payload| resume_unwind(payload))
                .map_err(|payload| message(&*payload)),
        };
        let mut state = kernel.lock();
        let outcome = Outcome {
            seed,
            result,
            failures: core::mem::take(&mut state.failures),
            digest: state.trace.digest(),
            events: state.trace.events(),
            simulated: Duration::from_nanos(state.now),
            timeline: state.trace.take_lines(),
            faults: core::mem::take(&mut state.faults),
        };
        // Each leaked `ProcessOs` keeps the kernel alive, so free its contents.
        state.clear();
        outcome
    }
}

fn message(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_else(|| "a panic".into())
}

/// Redirects panics of simulated programs from the terminal to their world.
fn install_panic_hook() {
    static WATCH: Once = Once::new();
    WATCH.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            in_world_or(
                |current, world| world.log(current, &format!("{info}"), true),
                || usual(info),
            );
        }));
    });
}

/// Sends log lines of simulated programs, up to `level`, to their world's timeline, and discards
/// all others. Has no effect if the process already has a logger.
pub fn log_to_timeline(level: log::LevelFilter) {
    struct Timeline;
    impl log::Log for Timeline {
        fn enabled(&self, _: &log::Metadata<'_>) -> bool {
            true
        }
        fn log(&self, record: &log::Record<'_>) {
            in_world_or(
                |current, world| {
                    let line = format!("{} {}: {}", record.level(), record.target(), record.args());
                    world.log(current, &line, false);
                },
                || {},
            );
        }
        fn flush(&self) {}
    }
    if log::set_logger(&Timeline).is_ok() {
        log::set_max_level(level);
    }
}

/// A scenario's handle to its simulation.
#[derive(Clone)]
pub struct World {
    kernel: Arc<Kernel>,
}

impl core::fmt::Debug for World {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("World").field("seed", &self.seed()).field("now", &self.now()).finish()
    }
}

impl World {
    /// Never inlined into a program's function, where a fiber could switch under the lock.
    #[inline(never)]
    fn state<R>(&self, f: impl FnOnce(&mut State) -> R) -> R {
        f(&mut self.kernel.lock())
    }

    /// Returns the simulation's seed.
    pub fn seed(&self) -> u64 {
        self.state(|state| state.seed)
    }

    /// Returns the true time since the start.
    pub fn now(&self) -> Duration {
        self.state(|state| Duration::from_nanos(state.now))
    }

    /// Creates a random stream for the scenario's own decisions.
    pub fn random(&self, purpose: &str) -> Random {
        Random::new(self.seed(), &format!("scenario: {purpose}"))
    }

    /// Adds a line to the timeline and the digest.
    pub fn note(&self, text: impl Into<String>) {
        self.state(|state| state.note(None, text.into()));
    }

    /// Adds a host with links to all others. Programs can resolve its name.
    pub fn add_host(&self, name: &str) -> Host {
        let id = self.state(|state| state.add_host(name));
        Host { world: self.clone(), id }
    }

    /// Finds a host by name. The scenario itself runs on `outside`.
    ///
    /// # Panics
    /// If there is none.
    pub fn host(&self, name: &str) -> Host {
        let id = self.state(|state| state.hosts.iter().position(|host| host.name == name));
        Host { world: self.clone(), id: id.unwrap_or_else(|| panic!("there is no host {name}")) }
    }

    /// Counts a fault in [`Outcome::faults`].
    pub fn count_fault(&self, fault: &'static str) {
        self.state(|state| state.count_fault(fault));
    }

    /// Cuts a link in one direction.
    pub fn cut(&self, from: &Host, to: &Host) {
        self.state(|state| state.link_mut(from.id, to.id).cut = true);
    }

    /// Cuts all links between `some` and `others`, in both directions.
    pub fn partition(&self, some: &[&Host], others: &[&Host]) {
        for (one, other) in some.iter().flat_map(|one| others.iter().map(move |other| (one, other)))
        {
            self.cut(one, other);
            self.cut(other, one);
        }
    }

    /// Restores a cut link in one direction.
    pub fn heal(&self, from: &Host, to: &Host) {
        self.state(|state| {
            state.link_mut(from.id, to.id).cut = false;
            state.resume_traffic(|source, target| (source, target) == (from.id, to.id));
        });
    }

    /// Restores all links, and resets their latency and loss.
    pub fn heal_all(&self) {
        self.state(|state| {
            let latency = state.conditions.latency;
            for link in &mut state.links {
                (link.cut, link.loss, link.latency) = (false, 0.0, latency);
            }
            state.resume_traffic(|_, _| true);
        });
    }

    /// Sets the typical latency and the probability of loss from one host to another.
    pub fn set_link(&self, from: &Host, to: &Host, latency: Duration, loss: f64) {
        self.state(|state| {
            let link = state.link_mut(from.id, to.id);
            (link.latency, link.loss) = (latency, loss);
        });
    }
}

/// A simulated machine with an address, a disk and a clock.
#[derive(Clone)]
pub struct Host {
    world: World,
    id: HostId,
}

impl core::fmt::Debug for Host {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Host").field("name", &self.name()).finish()
    }
}

impl Host {
    /// Returns the name given to [`World::add_host`].
    pub fn name(&self) -> String {
        self.world.state(|state| state.hosts[self.id].name.clone())
    }

    /// Returns the host's address, in 10.0.0.0/16.
    pub fn address(&self) -> Ipv4Addr {
        self.world.state(|state| state.hosts[self.id].ip)
    }

    /// Returns whether the host has power.
    pub fn is_up(&self) -> bool {
        self.world.state(|state| state.hosts[self.id].up)
    }

    /// Creates a process without fibers.
    fn prepare(&self) -> (ProcessId, &'static OsExtension) {
        let kernel = &self.world.kernel;
        let (id, has_switches) =
            self.world.state(|state| (state.add_process(self.id), state.switches.is_some()));
        let os = ProcessOs { kernel: Arc::clone(kernel), id, host: self.id, has_switches };
        let os: &'static ProcessOs = Box::leak(Box::new(os));
        let extension: &'static OsExtension = Box::leak(Box::new(OsExtension(os)));
        kernel.lock().processes[id].extension = Some(extension);
        (id, extension)
    }

    /// Starts a program. All threads and fibers that it spawns, directly or not, end with it.
    ///
    /// # Panics
    /// If the host has no power.
    ///
    /// # Blocking
    /// Never.
    pub fn start(&self, name: &str, program: impl FnOnce() + Send + 'static) -> Process {
        self.start_boxed(name, Box::new(program))
    }

    fn start_boxed(&self, name: &str, program: Box<dyn FnOnce() + Send>) -> Process {
        assert!(self.is_up(), "{} has no power", self.name());
        let (id, extension) = self.prepare();
        self.world.state(|state| state.note(Some(self.id), format!("{name} starts")));
        let main = Builder::new().name(name).extension(extension).spawn(move || {
            let result = catch_unwind(AssertUnwindSafe(|| run_program(program)));
            result.err().map(|payload| message(&*payload))
        });
        // The process ends when its main function does.
        let (world, name, host) = (self.world.clone(), name.to_owned(), self.id);
        let reaper = squall_fiber::spawn(move || {
            let exit = match main.join() {
                Ok(None) => Exit::Returned,
                Ok(Some(message)) => Exit::Panicked(message),
                Err(payload) => Exit::Panicked(message(&*payload)),
            };
            world.kernel.settle(Some(host));
            world.state(|state| {
                state.note(Some(host), format!("{name} ends: {exit:?}"));
                state.end_process(id, exit);
            });
            abandon(extension);
        });
        self.world.state(|state| state.processes[id].reaper = Some(reaper.fiber().id()));
        Process { world: self.world.clone(), id, extension }
    }

    /// Cuts the power. Programs stop immediately, peers receive no reset, and a random part of the
    /// unsynced writes is lost.
    ///
    /// # Panics
    /// If called from a program on this host.
    pub fn power_off(&self) {
        self.world.kernel.settle(Some(self.id));
        let extensions: Vec<_> = self.world.state(|state| {
            state.lose_power(self.id);
            let of_host = state.processes.iter().filter(|process| process.host == self.id);
            of_host.filter_map(|process| process.extension).collect()
        });
        for extension in extensions {
            abandon(extension);
        }
    }

    /// Restores the power. Programs do not restart. A host that has power is not affected.
    pub fn power_on(&self) {
        self.world.state(|state| {
            if !state.hosts[self.id].up {
                state.note(Some(self.id), "has power again".into());
                state.power_on(self.id);
            }
        });
    }

    /// Resets all connections to other hosts at both ends. Data in flight is lost.
    pub fn reset_connections(&self) {
        self.world.state(|state| {
            state.count_fault("connections reset");
            state.reset_connections_of(self.id);
        });
    }

    /// Replaces the disk with an empty one. The host's programs must have ended.
    pub fn replace_disk(&self) {
        self.world.state(|state| {
            state.note(Some(self.id), "has an empty disk".into());
            state.count_fault("disk replaced");
            state.replace_disk(self.id);
        });
    }

    /// Sets the disk's faults and evicts the page cache.
    pub fn set_disk_faults(&self, faults: DiskFaults) {
        self.world.state(|state| {
            state.note(Some(self.id), format!("{faults:?}"));
            state.hosts[self.id].disk.faults = faults;
            state.hosts[self.id].disk.evict_pages();
        });
    }

    /// Sets the offset of the wall clock, and the drift of the wall and monotonic clocks. A wait
    /// that has begun keeps its end in true time.
    pub fn set_clock(&self, ahead_ms: i64, drift_ppm: i64) {
        self.world.state(|state| {
            state.note(
                Some(self.id),
                format!("its clock is {ahead_ms} ms ahead and drifts by {drift_ppm} ppm"),
            );
            state.count_fault("clock set");
            let now = state.now;
            let host = &mut state.hosts[self.id];
            host.clock_offset = ahead_ms.saturating_mul(1_000_000);
            host.clock.set_drift(now, drift_ppm);
        });
    }

    /// Lists the files below a directory, recursively and sorted.
    pub fn files(&self, directory: &str) -> Vec<String> {
        let files = self.world.state(|state| state.hosts[self.id].disk.files(directory.as_bytes()));
        files.into_iter().map(|path| String::from_utf8_lossy(&path).into_owned()).collect()
    }

    /// Makes reads of a random sector of a file fail with EIO until it is written. Returns false if
    /// the file is missing or empty.
    pub fn break_sector(&self, path: &str) -> bool {
        self.world.state(|state| {
            let is_broken = state.break_sector(self.id, path.as_bytes());
            if is_broken {
                state.note(Some(self.id), format!("a sector of {path} is unreadable"));
                state.count_fault("unreadable sector");
            }
            is_broken
        })
    }

    /// Flips a random bit of a file. Returns false if the file is missing or has no durable bytes.
    pub fn rot(&self, path: &str) -> bool {
        self.world.state(|state| {
            let rotten = state.rot(self.id, path.as_bytes());
            if rotten {
                state.note(Some(self.id), format!("a bit of {path} has flipped"));
                state.count_fault("bit rot");
            }
            rotten
        })
    }

    /// Returns the bytes of a file, without a fault or a delay.
    #[doc(hidden)]
    pub fn content(&self, path: &str) -> Option<Vec<u8>> {
        self.world.state(|state| {
            let disk = &state.hosts[self.id].disk;
            Some(disk.read(disk.find(path.as_bytes()).ok()?, 0, usize::MAX).ok()?.to_vec())
        })
    }

    /// As [`Host::break_sector`], for the sector with this byte.
    #[doc(hidden)]
    pub fn break_sector_at(&self, path: &str, offset: usize) -> bool {
        self.world.state(|state| {
            state.note(Some(self.id), format!("byte {offset} of {path} is unreadable"));
            state.break_sector_at(self.id, path.as_bytes(), offset)
        })
    }

    /// As [`Host::rot`], for the lowest bit of this byte.
    #[doc(hidden)]
    pub fn rot_at(&self, path: &str, offset: usize) -> bool {
        self.world.state(|state| {
            state.note(Some(self.id), format!("byte {offset} of {path} has changed"));
            let disk = &mut state.hosts[self.id].disk;
            disk.find(path.as_bytes()).and_then(|inode| disk.flip(inode, offset, 1)) == Ok(true)
        })
    }
}

/// A program on a host.
#[derive(Clone)]
pub struct Process {
    world: World,
    id: ProcessId,
    extension: &'static OsExtension,
}

impl core::fmt::Debug for Process {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Process").field("id", &self.id).field("exit", &self.exit()).finish()
    }
}

impl Process {
    /// Returns how the process ended, if it has.
    pub fn exit(&self) -> Option<Exit> {
        self.world.state(|state| state.processes[self.id].exit.clone())
    }

    /// Waits for the process to end.
    ///
    /// # Blocking
    /// Suspends the fiber.
    pub fn wait(&self) -> Exit {
        loop {
            if let Some(exit) = self.exit() {
                // A process killed during a call still has fibers.
                abandon(self.extension);
                return exit;
            }
            with_current(|current| {
                let Some(current) = current else { return };
                let wait = current.begin_wait(WaitKind::Join, self.id as u64);
                self.world.state(|state| state.enqueue(Queue::Process(self.id), wait.waker()));
                wait.block(None);
            });
        }
    }

    /// Kills the process like `kill -9`: its connections close, and its unsynced writes stay.
    pub fn kill(&self) {
        let host = self.world.state(|state| state.processes[self.id].host);
        self.world.kernel.settle(Some(host));
        self.world.state(|state| {
            if state.processes[self.id].exit.is_none() {
                state.note(Some(host), "the program is killed".into());
                state.count_fault("kill");
                state.end_process(self.id, Exit::Killed);
            }
        });
        abandon(self.extension);
    }

    /// Lets `calls` more calls of this kind pass, and kills the process during the next.
    pub fn kill_after(&self, calls: u64, of: Counted) {
        self.count_down("kill in a call", Countdown { of, left: calls, loses_power: false });
    }

    /// Works like [`Process::kill_after`], but powers off the whole host.
    pub fn power_off_after(&self, calls: u64, of: Counted) {
        self.count_down("power loss in a call", Countdown { of, left: calls, loses_power: true });
    }

    /// Cancels a pending [`Process::kill_after`] or [`Process::power_off_after`].
    pub fn spare(&self) {
        self.world.state(|state| state.processes[self.id].countdown = None);
    }

    fn count_down(&self, fault: &'static str, countdown: Countdown) {
        self.world.state(|state| {
            state.count_fault(fault);
            state.processes[self.id].countdown = Some(countdown);
        });
    }

    /// Blocks all calls and timeouts of the process until [`Process::resume`], like SIGSTOP.
    pub fn pause(&self) {
        self.change(ProcessState::Running, ProcessState::Paused, "the program is paused");
        self.world.count_fault("pause");
    }

    /// Continues a paused process.
    pub fn resume(&self) {
        self.change(ProcessState::Paused, ProcessState::Running, "the program resumes");
    }

    fn change(&self, from: ProcessState, to: ProcessState, note: &str) {
        self.world.state(|state| {
            if state.processes[self.id].state == from {
                let host = state.processes[self.id].host;
                state.note(Some(host), note.into());
                state.set_state(self.id, to);
            }
        });
    }
}
