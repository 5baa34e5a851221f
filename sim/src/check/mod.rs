//! The entry point for tests: runs a scenario with many seeds, each in a process of its own.
//!
//! Seeds and parallel tests would otherwise share statics: std's locks, lazy initialisations and
//! the program's own. A seed would then depend on those before it, and could not be replayed alone.
//!
//! This file is the test's side. It starts the executable again, for this test alone. When that
//! process reaches the same call, it becomes the server in `server.rs`, which forks for each seed.

mod server;
mod wire;

use crate::{Conditions, Simulation, World};
use core::cell::RefCell;
use core::fmt;
use core::ops::RangeInclusive;
use squall_hook_world::real;
use std::env;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command};
use std::time::Duration;

const SEED_VARIABLE: &str = "SQUALL_SIM_SEED";
const SEEDS_VARIABLE: &str = "SQUALL_SIM_SEEDS";
const TRACE_VARIABLE: &str = "SQUALL_SIM_TRACE";

thread_local! {
    /// The results of this test's earlier checks. A server repeats them to take the same path.
    static EARLIER: RefCell<Vec<Option<Failure>>> = const { RefCell::new(Vec::new()) };
}

/// Runs the scenario with 200 seeds: short for `Check::new().run(scenario)`.
///
/// ```
/// use std::net::{TcpListener, TcpStream};
/// use std::time::Duration;
///
/// squall_sim::check(|world| {
///     let accept = || drop(TcpListener::bind("0.0.0.0:7").unwrap().accept());
///     let program = world.add_host("server").start("accept", accept);
///     std::thread::sleep(Duration::from_secs(1));
///     TcpStream::connect("server:7").unwrap();
///     program.wait();
/// });
/// ```
///
/// # Panics
/// As [`Check::run`].
///
/// # Blocking
/// Blocks the thread.
#[track_caller]
pub fn check(scenario: impl FnOnce(&World) + Send + 'static) {
    Check::new().run(scenario);
}

/// A test that runs a scenario with many seeds. Fibers also switch at locks, channels and atomic
/// operations.
///
/// Each seed runs in a new process, so the scenario cannot change the caller's variables. The code
/// of the test before the call runs once more, in another process.
///
/// | variable | effect |
/// |---|---|
/// | `SQUALL_SIM_SEED=17` | Runs this seed alone, and shows its output and timeline. |
/// | `SQUALL_SIM_SEEDS=5000`, `=201..400` | Runs that many seeds, or this inclusive range. |
/// | `SQUALL_SIM_TRACE=1` | Writes every event to the timeline. |
#[derive(Debug, Clone)]
#[must_use]
pub struct Check {
    seeds: u64,
    simulation: Simulation,
    real_time_limit: Duration,
}

/// The first seed that has failed. `Display` shows the cause, and the command that replays it.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Failure {
    /// Equal seeds give equal runs of one executable.
    pub seed: u64,
    /// The cause, the end of the timeline, and the run's digest.
    pub report: String,
    /// What the programs have written to standard output and standard error.
    pub output: String,
    /// A shell command that runs this seed alone.
    pub replay: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, report, output, replay } = self;
        writeln!(f, "seed {seed} fails: {report}")?;
        if !output.is_empty() {
            writeln!(f, "its output:\n{}", output.trim_end())?;
        }
        write!(f, "replay it with:\n  {replay}")
    }
}

impl std::error::Error for Failure {}

impl Default for Check {
    fn default() -> Self {
        Self::new()
    }
}

impl Check {
    /// Starts with 200 seeds. Each may take one simulated hour and one real minute.
    pub fn new() -> Self {
        let simulation = Simulation::new(0).time_limit(Duration::from_secs(3600));
        Self { seeds: 200, simulation, real_time_limit: Duration::from_secs(60) }
    }

    /// Runs the seeds from 1 to `count`.
    pub fn seeds(self, count: u64) -> Self {
        Self { seeds: count, ..self }
    }

    /// Sets the latencies, and how often fibers yield at calls.
    pub fn conditions(self, conditions: Conditions) -> Self {
        Self { simulation: self.simulation.conditions(conditions), ..self }
    }

    /// Fails a seed when this much simulated time has passed.
    pub fn time_limit(self, limit: Duration) -> Self {
        Self { simulation: self.simulation.time_limit(limit), ..self }
    }

    /// Fails a seed that runs for longer, such as in a loop without a call.
    pub fn real_time_limit(self, limit: Duration) -> Self {
        Self { real_time_limit: limit, ..self }
    }

    /// Runs the seeds until one fails: by a panic in any thread or fiber, an unsupported call, a
    /// deadlock, a time limit or a crash.
    ///
    /// # Panics
    /// With the [`Failure`]. Also as [`Check::find_failure`].
    ///
    /// # Blocking
    /// Blocks the thread.
    #[track_caller]
    pub fn run(self, scenario: impl FnOnce(&World) + Send + 'static) {
        if let Some(failure) = self.find_failure(scenario) {
            panic!("{failure}");
        }
    }

    /// Works like [`Check::run`], but returns the failure. For a test that a bug is found.
    ///
    /// # Panics
    /// If the caller is not the thread of a test or of `main`, the test has started a fiber before,
    /// the executable has no symbols, or a variable has an invalid value.
    ///
    /// # Blocking
    /// Blocks the thread.
    #[track_caller]
    #[must_use]
    pub fn find_failure(self, scenario: impl FnOnce(&World) + Send + 'static) -> Option<Failure> {
        let earlier = EARLIER.with_borrow(Vec::clone);
        let result = match env::var_os(server::VARIABLE) {
            Some(_) => server::repeat_or_serve(&self, earlier.len(), Box::new(scenario)),
            None => self.search(&earlier),
        };
        let failure = match result {
            Ok(failure) => failure,
            Err(error) => panic!("the simulation cannot run: {error}"),
        };
        EARLIER.with_borrow_mut(|earlier| earlier.push(failure.clone()));
        failure
    }

    fn search(&self, earlier: &[Option<Failure>]) -> io::Result<Option<Failure>> {
        let replayed = replayed_seed(earlier.len())?;
        let seeds = match replayed {
            Some(seed) => seed..=seed,
            None => parse_variable(SEEDS_VARIABLE, parse_seeds)?.unwrap_or(1..=self.seeds),
        };
        let test = Test::current()?;
        let mut server = Server::start(&test, earlier)?;
        for seed in seeds {
            let verdict = server.run(seed, replayed.is_some())?;
            let output = server.take_output()?;
            match verdict {
                Ok(timeline) if replayed.is_some() => {
                    println!("{output}seed {seed} passes\n{timeline}")
                }
                Ok(_) => {}
                Err(report) => {
                    let replay = test.replay_command(seed, earlier.len());
                    return Ok(Some(Failure { seed, report, output, replay }));
                }
            }
        }
        Ok(None)
    }
}

fn parse_variable<T>(name: &str, parse: impl FnOnce(&str) -> Option<T>) -> io::Result<Option<T>> {
    let value = env::var_os(name).filter(|value| !value.is_empty());
    let invalid = |value| io::Error::other(format!("{name} has the invalid value {value:?}"));
    value.map(|value| value.to_str().and_then(parse).ok_or_else(|| invalid(value))).transpose()
}

fn parse_seeds(text: &str) -> Option<RangeInclusive<u64>> {
    let (first, last) = text.split_once("..").unwrap_or(("1", text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|seeds| !seeds.is_empty())
}

/// The value `17@2` applies only to a test's second check, so that its first one runs as usual.
fn replayed_seed(index: usize) -> io::Result<Option<u64>> {
    let parse = |text: &str| match text.split_once('@') {
        Some((seed, check)) => {
            Some(Some(seed.parse().ok()?).filter(|_| check.parse() == Ok(index + 1)))
        }
        None => Some(Some(text.parse().ok()?)),
    };
    Ok(parse_variable(SEED_VARIABLE, parse)?.flatten())
}

/// The command line that runs the caller again.
struct Test {
    program: std::path::PathBuf,
    arguments: Vec<std::ffi::OsString>,
}

impl Test {
    fn current() -> io::Result<Self> {
        // The test harness names each thread after its test.
        let arguments = match std::thread::current().name().filter(|_| !squall_fiber::in_fiber()) {
            Some("main") => env::args_os().skip(1).collect(),
            Some(test) => {
                [test, "--exact", "--include-ignored", "--nocapture"].map(Into::into).into()
            }
            None => {
                return Err(io::Error::other("the caller is not the thread of a test or of main"));
            }
        };
        Ok(Self { program: env::current_exe()?, arguments })
    }

    fn replay_command(&self, seed: u64, index: usize) -> String {
        let check = if index == 0 { String::new() } else { format!("@{}", index + 1) };
        let words =
            [self.program.as_os_str()].into_iter().chain(self.arguments.iter().map(AsRef::as_ref));
        let words: Vec<_> = words.map(|word| quote(&word.to_string_lossy())).collect();
        format!("{SEED_VARIABLE}={seed}{check} {}", words.join(" "))
    }
}

fn quote(word: &str) -> String {
    match !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || "/_-.:=".contains(c)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// The test's handle to its server.
struct Server {
    process: Child,
    socket: UnixStream,
    /// The standard output and standard error of the server and its children.
    output: File,
}

impl Server {
    fn start(test: &Test, earlier: &[Option<Failure>]) -> io::Result<Self> {
        let (socket, input) = UnixStream::pair()?;
        let output = real::memory_file()?;
        let mut command = Command::new(&test.program);
        command.args(&test.arguments).env(server::VARIABLE, earlier.len().to_string());
        command.stdin(OwnedFd::from(input)).stdout(output.try_clone()?).stderr(output.try_clone()?);
        real::fix_addresses(&mut command);
        let mut server = Self { process: command.spawn()?, socket, output };
        // It has the other end of the socket, which must close when the server ends.
        drop(command);
        let socket = &server.socket;
        let ready =
            earlier.iter().try_for_each(|result| wire::send_result(socket, result.as_ref()));
        let ready = ready.and_then(|()| wire::receive(socket));
        let output = server.take_output()?;
        match ready {
            Ok(_) => Ok(server),
            Err(_) => Err(io::Error::other(format!(
                "the test was started again in another process, where it did not reach the same \
                 check. Its output:\n{output}"
            ))),
        }
    }

    /// Returns the report of a failed seed, or the timeline of a replayed one.
    fn run(&mut self, seed: u64, is_replay: bool) -> io::Result<Result<String, String>> {
        wire::send(
            &self.socket,
            if is_replay { wire::REPLAY } else { wire::RUN },
            &seed.to_string(),
        )?;
        let mut verdict = None;
        loop {
            match wire::receive(&self.socket)? {
                (wire::PASSED, timeline) => verdict = Some(Ok(timeline)),
                (wire::FAILED, report) => verdict = Some(Err(report)),
                (wire::UNUSABLE, reason) => return Err(io::Error::other(reason)),
                (_, status) => {
                    return Ok(verdict.unwrap_or(Err(format!(
                        "the process of the simulation has ended ({status}). A crash, `abort` or \
                         `exit` on one host ends all hosts"
                    ))));
                }
            }
        }
    }

    fn take_output(&mut self) -> io::Result<String> {
        let mut bytes = Vec::new();
        self.output.rewind()?;
        self.output.read_to_end(&mut bytes)?;
        self.output.set_len(0)?;
        // The other processes share the position.
        self.output.rewind()?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The server ends when its input does.
        _ = self.socket.shutdown(std::net::Shutdown::Both);
        _ = self.process.wait();
    }
}
