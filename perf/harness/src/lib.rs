//! The command line, measurement and result format of the benchmark programs of all runtimes.
//!
//! A program implements [`Runtime`] for each variant and calls [`run`], which runs one test and
//! prints one line of JSON. `runtime_bench` pins, repeats and compares the programs. This crate
//! depends on no runtime.

#![forbid(unsafe_code)]

pub mod everyday;
mod load;

pub use load::{CHANNEL_CAPACITY, CONTENDERS, Load, PRODUCERS};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Parser, ValueEnum};
use rustix::process::{Resource, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::ExitCode;
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::time::{Duration, Instant};

/// Bytes of an echoed message.
pub const MESSAGE_BYTES: usize = 64;

/// Bytes of an echo server's buffer. Larger than a message, as in real servers, so that a short
/// read shows that the socket is drained.
pub const BUFFER_BYTES: usize = 1024;

/// An echo server computes for [`COMPUTE_TIME`] before it echoes data that begin with this byte.
pub const COMPUTE: u8 = b'c';

/// Elapsed time, in which the task makes no call but for the clock.
pub const COMPUTE_TIME: Duration = Duration::from_millis(50);

/// Tasks that one batch of [`Test::SpawnJoin`] starts before it joins the first.
pub const BATCH: u64 = 1000;

/// A benchmark. `count` is the value of `--count`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Test {
    /// Two tasks yield to each other in the cheapest way, `count` times in total.
    Yield,
    /// The same with the runtime's yield function, if that differs.
    YieldNow,
    /// `count` tasks are started and joined, in batches of [`BATCH`].
    SpawnJoin,
    /// `count` round trips between two tasks over two of the runtime's own channels.
    PingPong,
    /// The same over `std::sync::mpsc`.
    StdPingPong,
    /// `count` uncontended locks of a `std::sync::Mutex` in a task.
    Mutex,
    /// `count` hand-overs of a turn between two tasks by `std::sync::Mutex` and `Condvar`.
    HandOver,
    /// The memory of `count` parked tasks.
    Parked,
    /// `count` tasks sleep for a second.
    Sleep,
    /// An echo server that runs until it is killed. Ignores `count`.
    Echo,
    /// `count` sleeps that expire immediately.
    Timer,
    /// `count` messages sent and received over a socket that is always ready.
    HookedCall,
    /// `count` sequential calls with Squall's RPC, in one process.
    RpcCall,
    /// `count` entries appended to Squall's log on disk.
    WalAppend,
    /// `count` commands committed by three members of a Raft group, in memory.
    RaftCommit,
}

/// The result of one run.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Measured {
    /// Operations or tasks measured.
    pub operations: u64,
    /// Elapsed time.
    pub wall_ns: u64,
    /// User and system CPU time of the process.
    pub cpu_ns: u64,
    /// Growth of the resident set.
    pub memory_bytes: u64,
    /// Peak resident set of the process.
    pub peak_bytes: u64,
}

/// Returns the CPU time of this process.
pub fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.try_into().unwrap_or(0), time.tv_nsec.try_into().unwrap_or(0))
}

/// The median cost of one call with and without its hook.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HookFigure {
    /// The name of the libc function.
    pub call: String,
    /// The calling context: a thread or a kind of fiber.
    pub place: String,
    /// Through the hook.
    pub hooked_ns: f64,
    /// Through libc's function.
    pub libc_ns: f64,
    /// As a raw non-blocking system call.
    pub raw_ns: f64,
    /// Median of the per-turn differences between the hook and libc.
    pub over_libc_ns: f64,
    /// Median of the per-turn differences between the hook and the raw call.
    pub over_raw_ns: f64,
}

impl HookFigure {
    /// Returns one line of JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("numbers and names can be written")
    }
}

/// Reads a kB field of /proc/self/status, in bytes.
fn status_bytes(key: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(key));
    let kibibytes =
        line.and_then(|line| line.trim_matches([':', ' ', '\t', 'k', 'B']).parse::<u64>().ok());
    kibibytes.unwrap_or(0) * 1024
}

/// A measurement in progress.
#[derive(Debug)]
pub struct Measuring {
    memory_bytes: u64,
    cpu: Duration,
    started: Instant,
}

impl Measuring {
    /// Reads the clocks and the resident set size.
    pub fn begin() -> Self {
        Self { memory_bytes: status_bytes("VmRSS"), cpu: cpu_time(), started: Instant::now() }
    }

    /// Returns the differences since [`Measuring::begin`].
    pub fn end(self, operations: u64) -> Measured {
        let wall = self.started.elapsed();
        let cpu = cpu_time().saturating_sub(self.cpu);
        Measured {
            operations,
            wall_ns: wall.as_nanos() as u64,
            cpu_ns: cpu.as_nanos() as u64,
            memory_bytes: status_bytes("VmRSS").saturating_sub(self.memory_bytes),
            peak_bytes: status_bytes("VmHWM"),
        }
    }
}

/// Measures `f`, which does `operations`.
pub fn measure(operations: u64, f: impl FnOnce()) -> Measured {
    let measuring = Measuring::begin();
    f();
    measuring.end(operations)
}

/// One variant of a runtime.
pub trait Runtime {
    /// Runs `test`. Returns `None` if the runtime does not support it.
    fn run(&self, test: Test, count: u64, workers: usize) -> Option<Measured>;

    /// Runs `load` on all workers. Returns `None` if the runtime does not support it.
    fn run_load(&self, _load: Load, _count: u64, _workers: usize) -> Option<Measured> {
        None
    }

    /// Echoes on every connection until the process is killed. Messages have [`MESSAGE_BYTES`], but
    /// may arrive in parts. Returns false if the runtime has no sockets.
    fn echo(&self, listener: TcpListener, workers: usize) -> bool;
}

#[derive(Clone, Copy, PartialEq)]
enum Job {
    Test(Test),
    Load(Load),
}

fn job_parser() -> impl TypedValueParser<Value = Job> {
    let tests = Test::value_variants().iter().filter_map(Test::to_possible_value);
    let loads = Load::value_variants().iter().filter_map(Load::to_possible_value);
    PossibleValuesParser::new(tests.chain(loads)).try_map(|name| {
        let test = Test::from_str(&name, false).map(Job::Test);
        test.or_else(|_| Load::from_str(&name, false).map(Job::Load))
    })
}

/// Runs one test of a runtime and prints its figures as a line of JSON.
#[derive(Parser)]
#[command(version)]
pub struct Arguments {
    /// What to run.
    #[arg(value_parser = job_parser())]
    test: Job,
    /// The variant of the runtime; by default the first.
    #[arg(long)]
    variant: Option<String>,
    /// How many operations or tasks.
    #[arg(long, default_value_t = 100_000)]
    count: u64,
    /// How many worker threads, where the variant has them.
    #[arg(long, default_value_t = 1)]
    workers: usize,
}

/// Raises the soft descriptor limit to the hard limit.
pub fn raise_descriptor_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // After a failure the program still works, with fewer connections.
    let _ = setrlimit(Resource::Nofile, limit);
}

/// The exit code for a test that the runtime does not support.
pub const EXIT_UNSUPPORTED: u8 = 3;

/// Runs a benchmark program. Exit codes: 0 done, 1 failed, 2 wrong usage, [`EXIT_UNSUPPORTED`].
pub fn run(variants: &[(&str, &dyn Runtime)]) -> ExitCode {
    run_with(Arguments::parse(), variants)
}

/// Works like [`run`], with arguments that the caller has parsed.
pub fn run_with(arguments: Arguments, variants: &[(&str, &dyn Runtime)]) -> ExitCode {
    let named = |name: &str| variants.iter().find(|(known, _)| *known == name);
    let variant = match &arguments.variant {
        None => variants.first(),
        Some(name) => named(name),
    };
    let Some((_, runtime)) = variant else {
        let names: Vec<_> = variants.iter().map(|(name, _)| *name).collect();
        eprintln!("error: no such variant; there are: {}", names.join(", "));
        return ExitCode::from(2);
    };
    let Arguments { test, count, workers, .. } = arguments;
    let measured = match test {
        Job::Test(Test::Echo) => return echo(*runtime, workers),
        Job::Test(test) => runtime.run(test, count, workers),
        Job::Load(load) => runtime.run_load(load, count, workers),
    };
    let Some(measured) = measured else { return EXIT_UNSUPPORTED.into() };
    println!("{}", serde_json::to_string(&measured).expect("numbers can be written"));
    ExitCode::SUCCESS
}

fn echo(runtime: &dyn Runtime, workers: usize) -> ExitCode {
    raise_descriptor_limit();
    let echo = TcpListener::bind("127.0.0.1:0").and_then(|listener| {
        println!("{}", listener.local_addr()?);
        Ok(runtime.echo(listener, workers))
    });
    match echo {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => EXIT_UNSUPPORTED.into(),
        Err(error) => {
            eprintln!("error: listening on 127.0.0.1: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Echoes with blocking calls until the client disconnects or a call fails.
pub fn serve(mut connection: TcpStream) -> io::Result<()> {
    connection.set_nodelay(true)?;
    let mut buffer = [0; BUFFER_BYTES];
    while let bytes @ 1.. = connection.read(&mut buffer)? {
        compute_if_requested(&buffer);
        connection.write_all(&buffer[..bytes])?;
    }
    Ok(())
}

/// Computes if the data begin with [`COMPUTE`].
#[inline]
pub fn compute_if_requested(data: &[u8]) {
    if data.starts_with(&[COMPUTE]) {
        let start = Instant::now();
        while start.elapsed() < COMPUTE_TIME {}
    }
}

/// Runs [`Test::Mutex`].
pub fn mutex(count: u64) -> Measured {
    let shared = Mutex::new(0u64);
    measure(count, || {
        for _ in 0..count {
            *std::hint::black_box(&shared).lock().expect("not poisoned") += 1;
        }
    })
}

/// Returns the two tasks of [`Test::StdPingPong`]: the partner, and the one that measures.
pub fn std_ping_pong(count: u64) -> (impl FnOnce() + Send, impl FnOnce() -> Measured) {
    let (to, from_us) = mpsc::channel::<u64>();
    let (back, from_partner) = mpsc::channel::<u64>();
    let partner = move || from_us.iter().for_each(|number| back.send(number).expect("connected"));
    let round_trip = move |number| {
        to.send(number).expect("connected");
        assert_eq!(from_partner.recv(), Ok(number));
    };
    (partner, move || measure(count, || (0..count).for_each(&round_trip)))
}

/// Returns the two tasks of [`Test::HandOver`]: the partner, and the one that measures.
pub fn hand_over(count: u64) -> (impl FnOnce() + Send, impl FnOnce() -> Measured) {
    let turn = Arc::new(Turn::default());
    let theirs = Arc::clone(&turn);
    (move || theirs.play(1, count), move || measure(count, || turn.play(0, count)))
}

/// A turn that two tasks pass to each other with `std::sync` alone.
#[derive(Default)]
struct Turn {
    taken: Mutex<u64>,
    changed: Condvar,
}

impl Turn {
    /// Takes every second turn until `count` turns have been taken; `mine` is 0 or 1.
    fn play(&self, mine: u64, count: u64) {
        let mut taken = self.taken.lock().expect("not poisoned");
        loop {
            while *taken < count && *taken % 2 != mine {
                taken = self.changed.wait(taken).expect("not poisoned");
            }
            if *taken >= count {
                self.changed.notify_one();
                return;
            }
            *taken += 1;
            self.changed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurement_grows_with_the_work() {
        let measured = measure(7, || {
            let touched = vec![1u8; 32 << 20];
            std::hint::black_box(&touched);
            std::mem::forget(touched);
        });
        assert_eq!(measured.operations, 7);
        assert!(measured.memory_bytes >= 30 << 20, "{measured:?}");
        assert!(measured.peak_bytes >= measured.memory_bytes, "{measured:?}");
        assert!(measured.cpu_ns > 0 && measured.wall_ns > 0, "{measured:?}");
    }

    #[test]
    fn turns_alternate_until_all_are_taken() {
        let turn = std::sync::Arc::new(Turn::default());
        let other = std::sync::Arc::clone(&turn);
        let thread = std::thread::spawn(move || other.play(1, 1001));
        turn.play(0, 1001);
        thread.join().expect("it plays to the end");
        assert_eq!(*turn.taken.lock().expect("not poisoned"), 1001);
    }
}
