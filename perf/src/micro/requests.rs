//! Counts the instructions of whole requests: one client uses a real kvserver under valgrind.
//!
//! Three measures keep the counts stable on a busy machine. The server has one processor, so it
//! never spins. Its clock is slow. The client sends only when the server sleeps.

use crate::load::protocol::Protocol;
use crate::load::redis::{Redis, Template};
use crate::program;
use crate::servers::{Kind, Options, Store};
use anyhow::{Context, Result, ensure};
use std::ffi::OsString;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};
use tempfile::TempDir;

const SET: &str = "SET {key} {value}";
const GET: &str = "GET {key}";
/// The partitions of a store that was never split, and of one that was.
const WHOLE: usize = 1;
const SPLIT: usize = 4;

#[derive(Clone, Copy)]
pub struct Request {
    pub name: &'static str,
    pub what: &'static str,
    command: &'static str,
    pipeline: u32,
    /// The partitions of database 0.
    pub partitions: usize,
}

pub const REQUESTS: [Request; 8] = [
    Request::new("set", "a SET of 64 B on one node", SET, 1, WHOLE),
    Request::new("get", "a GET of 64 B on one node", GET, 1, WHOLE),
    Request::new("set-p16", "one of 16 pipelined SETs", SET, 16, WHOLE),
    Request::new("get-p16", "one of 16 pipelined GETs", GET, 16, WHOLE),
    Request::new("set-split", "a SET with 4 partitions", SET, 1, SPLIT),
    Request::new("get-split", "a GET with 4 partitions", GET, 1, SPLIT),
    Request::new("set-p16-split", "one of 16 SETs over 4 partitions", SET, 16, SPLIT),
    Request::new("get-p16-split", "one of 16 GETs over 4 partitions", GET, 16, SPLIT),
];

impl Request {
    const fn new(
        name: &'static str,
        what: &'static str,
        command: &'static str,
        pipeline: u32,
        partitions: usize,
    ) -> Self {
        Self { name, what, command, pipeline, partitions }
    }
}

const KEYS: u32 = 1000;
const VALUE: [u8; 64] = [b'v'; 64];
/// A count is the least of this many. A rare event only adds instructions, and so does a host that
/// is busy for some seconds.
const ROUNDS: usize = 8;
const BATCHES_PER_ROUND: u32 = 100;
/// A node samples its first requests more often than later ones.
const WARM_UP_REQUESTS: u32 = 8000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// The sources of the library that the server preloads.
const LIBRARY: [(&str, &str); 2] =
    [("wrfsbase.c", include_str!("wrfsbase.c")), ("slow_clock.c", include_str!("slow_clock.c"))];

/// A node under valgrind, and its client.
pub struct Counter {
    client: TcpStream,
    store: Store,
    folder: TempDir,
    next_key: u32,
    /// How often valgrind has written its count.
    dumps: u32,
}

impl Counter {
    pub fn start(kvserver: &Path, partitions: usize) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let switch = fs::File::create(folder.path().join("switch"))?;
        switch.set_len(1)?;
        // Releases without partitions refuse the key.
        let is_split = partitions > WHOLE;
        let settings = if is_split { format!("partitions={partitions}\n") } else { String::new() };
        let launcher = launcher(folder.path())?;
        let options = Options { launcher, settings, ..Options::default() };
        // The server inherits the affinity of the thread that starts it.
        let start = || {
            program::pin_this_thread(&[program::default_cpu()])?;
            Store::start_with(Kind::Squall, kvserver, folder.path(), options)
        };
        let store = thread::scope(|scope| scope.spawn(start).join().expect("it does not panic"))?;
        wait_until("the highest feature level", || {
            let status = store.status(0);
            Ok(status.is_some_and(|status| status["feature_level"] == status["feature_level_max"]))
        })?;
        if is_split {
            wait_until("the partitions' leaders", || Ok(led_partitions(&store) > partitions))?;
        }
        switch.write_all_at(&[1], 0)?;
        let client = TcpStream::connect(store.address(0))?;
        client.set_read_timeout(Some(TIMEOUT))?;
        let mut counter = Self { client, store, folder, next_key: 0, dumps: 0 };
        counter.send(SET, KEYS / 10, 10)?;
        counter.send(GET, KEYS, WARM_UP_REQUESTS / KEYS)?;
        Ok(counter)
    }

    /// Returns the user-mode instructions per request, of all threads of the server.
    pub fn count(&mut self, request: Request) -> Result<f64> {
        let mut counts = Vec::new();
        self.take_count()?;
        for _ in 0..ROUNDS {
            self.send(request.command, request.pipeline, BATCHES_PER_ROUND)?;
            counts.push(self.take_count()? / f64::from(request.pipeline * BATCHES_PER_ROUND));
        }
        Ok(counts.into_iter().fold(f64::INFINITY, f64::min))
    }

    fn send(&mut self, command: &str, pipeline: u32, batches: u32) -> Result<()> {
        let mut redis = Redis::new(Template::new(command), None);
        let (mut input, mut buffer) = (Vec::new(), [0; 16 << 10]);
        for _ in 0..batches {
            let mut output = Vec::new();
            for _ in 0..pipeline {
                redis.push(format!("key:{:012}", self.next_key).as_bytes(), &VALUE, &mut output);
                self.next_key = (self.next_key + 1) % KEYS;
            }
            self.client.write_all(&output)?;
            let mut outcomes = Vec::new();
            while outcomes.len() < pipeline as usize {
                let bytes = self.client.read(&mut buffer).context("reading a reply")?;
                ensure!(bytes > 0, "the server has closed the connection");
                input.extend_from_slice(&buffer[..bytes]);
                let used = redis.receive(&input, &mut output, &mut |_, ok| outcomes.push(ok))?;
                input.drain(..used);
            }
            ensure!(!outcomes.contains(&false), "`{command}` has failed");
            wait_until("the server to sleep", || is_asleep(self.process()))?;
        }
        Ok(())
    }

    fn process(&self) -> u32 {
        self.store.processes()[0]
    }

    /// Returns the instructions since the previous call.
    fn take_count(&mut self) -> Result<f64> {
        let mut vgdb = Command::new("vgdb");
        vgdb.arg(vgdb_prefix(self.folder.path()));
        let output = vgdb.arg(format!("--pid={}", self.process())).arg("dump").output();
        let output = output.context("starting vgdb, which is part of valgrind")?;
        ensure!(output.status.success(), "vgdb: {}", String::from_utf8_lossy(&output.stderr));
        self.dumps += 1;
        let dump = fs::read_to_string(self.folder.path().join(format!("counts.{}", self.dumps)))
            .context("reading valgrind's counts")?;
        let total = dump.lines().find_map(|line| line.strip_prefix("summary: "));
        Ok(total.context("valgrind counts nothing")?.parse()?)
    }
}

/// Counts the partitions that have a leader. One of them has the other databases.
fn led_partitions(store: &Store) -> usize {
    let status = store.status(0).unwrap_or_default();
    let partitions = status["partitions"].as_array().into_iter().flatten();
    partitions.filter(|partition| partition["leader"].is_u64()).count()
}

/// Returns the option that puts valgrind's pipes into `folder`. A killed valgrind leaves them.
fn vgdb_prefix(folder: &Path) -> String {
    format!("--vgdb-prefix={}/vgdb", folder.display())
}

/// Compiles the library into `folder`, and returns the command that runs a server with it.
fn launcher(folder: &Path) -> Result<Vec<OsString>> {
    let mut compiler = Command::new("cc");
    compiler.current_dir(folder).args(["-O2", "-shared", "-fPIC", "-o", "library.so"]);
    for (name, source) in LIBRARY {
        fs::write(folder.join(name), source)?;
        compiler.arg(name);
    }
    let status = compiler.status().context("starting cc")?;
    ensure!(status.success(), "cc: {status}");
    let pipes = vgdb_prefix(folder);
    let folder = folder.display();
    let words = [
        "env",
        &format!("LD_PRELOAD={folder}/library.so"),
        &format!("SLOW_CLOCK_SWITCH={folder}/switch"),
        // callgrind aborts when the watchdog sends its signal to a worker.
        "SQUALL_WATCHDOG_MS=0",
        "SQUALL_SPARE_THREADS=0",
        "valgrind",
        "--tool=callgrind",
        "--sigill-diagnostics=no",
        &pipes,
        &format!("--callgrind-out-file={folder}/counts"),
    ];
    Ok(words.map(OsString::from).to_vec())
}

fn is_asleep(process: u32) -> Result<bool> {
    let threads = fs::read_dir(format!("/proc/{process}/task"))?.flatten();
    // A thread may have ended.
    let mut states = threads.flat_map(|thread| fs::read_to_string(thread.path().join("stat")));
    Ok(!states.any(|state| state.contains(") R ")))
}

fn wait_until(what: &str, condition: impl Fn() -> Result<bool>) -> Result<()> {
    let started = Instant::now();
    while !condition()? {
        ensure!(started.elapsed() < TIMEOUT, "waited {} s for {what}", TIMEOUT.as_secs());
        thread::sleep(Duration::from_micros(200));
    }
    Ok(())
}
