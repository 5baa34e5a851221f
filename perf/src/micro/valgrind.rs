//! Runs kvserver under valgrind on one processor, controls its clock, and reads its counts.

use crate::program;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};
use tempfile::TempDir;

pub const TIMEOUT: Duration = Duration::from_secs(120);
/// The sources of the library that the server preloads.
const LIBRARY: [(&str, &str); 2] =
    [("wrfsbase.c", include_str!("wrfsbase.c")), ("slow_clock.c", include_str!("slow_clock.c"))];
/// The offsets in the file that `slow_clock.c` maps, and its size.
const IS_SLOW: u64 = 0;
const STOPPED_AT_NS: u64 = 8;
const CONTROL_BYTES: u64 = 16;
/// Settings of glibc that make the counts steady.
const TUNABLES: [&str; 3] = [
    // Fast bins defer the merging of free memory, so a round could pay for all earlier ones.
    "glibc.malloc.mxfast=0",
    // valgrind counts each byte of `rep movsb` and `rep stosb` as an instruction.
    "glibc.cpu.x86_rep_movsb_threshold=0xffffffff",
    "glibc.cpu.x86_rep_stosb_threshold=0xffffffff",
];
/// Rust's allocator calls these.
const ALLOCATORS: [&str; 4] = ["malloc", "calloc", "realloc", "posix_memalign"];

/// What the threads of a server have done in user mode, apart from the watchdog.
#[derive(Debug, Default, PartialEq)]
pub struct Counts {
    pub instructions: f64,
    pub allocations: f64,
}

pub struct Valgrind {
    folder: TempDir,
    control: fs::File,
    /// The command that runs a server.
    pub launcher: Vec<OsString>,
    /// What the servers' clock shows, once it is stopped.
    stopped_at: Option<Duration>,
    /// How often each process has written its counts.
    dumps: BTreeMap<u32, u32>,
}

impl Valgrind {
    pub fn prepare() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let control = fs::File::create(folder.path().join("switch"))?;
        control.set_len(CONTROL_BYTES)?;
        let launcher = launcher(folder.path())?;
        Ok(Self { folder, control, launcher, stopped_at: None, dumps: BTreeMap::new() })
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub fn slow_clock(&self) -> Result<()> {
        Ok(self.control.write_all_at(&1_i64.to_ne_bytes(), IS_SLOW)?)
    }

    /// Stops the clock, or advances the stopped one. The first step must be so long that no thread
    /// has seen a later time.
    pub fn step_clock(&mut self, step: Duration) -> Result<()> {
        let now = clock_gettime(ClockId::CLOCK_MONOTONIC)?.into();
        let time = self.stopped_at.insert(self.stopped_at.unwrap_or(now) + step);
        Ok(self.control.write_all_at(&(time.as_nanos() as i64).to_ne_bytes(), STOPPED_AT_NS)?)
    }

    /// Returns the counts of a server since the previous call.
    pub fn take_counts(&mut self, process: u32) -> Result<Counts> {
        let mut vgdb = Command::new("vgdb");
        vgdb.arg(vgdb_prefix(self.folder.path()));
        let output = vgdb.arg(format!("--pid={process}")).arg("dump").output();
        let output = output.context("starting vgdb, which is part of valgrind")?;
        ensure!(output.status.success(), "vgdb: {}", String::from_utf8_lossy(&output.stderr));
        let dumps = self.dumps.entry(process).or_default();
        *dumps += 1;
        let dump = fs::read_to_string(self.folder.path().join(format!("counts.{process}.{dumps}")));
        parse_dump(&dump.context("reading valgrind's counts")?).context("valgrind counts nothing")
    }
}

/// Runs `start` on a thread with one processor. The programs inherit the affinity and never spin.
/// Spinning varies with the machine's load.
pub fn on_one_processor<T: Send>(start: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let pinned = || {
        program::pin_this_thread(&[program::default_cpu()])?;
        start()
    };
    thread::scope(|scope| scope.spawn(pinned).join().expect("it does not panic"))
}

/// Reads callgrind's format, in which `calls=` follows the `cfn=` that names the callee.
fn parse_dump(dump: &str) -> Option<Counts> {
    let (mut is_allocator, mut is_in_allocator, mut allocations) = (false, false, 0.0);
    for line in dump.lines() {
        match line.split_once('=') {
            Some(("fn", name)) => is_in_allocator = ALLOCATORS.contains(&name),
            Some(("cfn", name)) => is_allocator = ALLOCATORS.contains(&name),
            Some(("calls", rest)) if is_allocator && !is_in_allocator => {
                allocations += rest.split(' ').next()?.parse::<f64>().ok()?;
            }
            _ => {}
        }
    }
    let instructions = dump.lines().find_map(|line| line.strip_prefix("summary: "))?;
    Some(Counts { instructions: instructions.parse().ok()?, allocations })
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
        &format!("GLIBC_TUNABLES={}", TUNABLES.join(":")),
        // callgrind aborts when the watchdog sends its signal to a worker.
        "SQUALL_WATCHDOG_MS=0",
        "SQUALL_SPARE_THREADS=0",
        "valgrind",
        "--tool=callgrind",
        // The watchdog's thread wakes by the real time, so a busy host would raise the counts.
        "--toggle-collect=squall_fiber::watchdog::run",
        "--collect-atstart=yes",
        "--sigill-diagnostics=no",
        &pipes,
        "--compress-strings=no",
        &format!("--callgrind-out-file={folder}/counts.%p"),
    ];
    Ok(words.map(OsString::from).to_vec())
}

pub fn is_asleep(process: u32) -> Result<bool> {
    Ok(!thread_states(process)?.any(|state| state.contains(") R ")))
}

/// Returns when all threads of the process have stopped.
pub fn stop(process: u32) -> Result<()> {
    kill(Pid::from_raw(process as i32), Signal::SIGSTOP)?;
    wait_until("a node to stop", || Ok(thread_states(process)?.all(|state| state.contains(") T "))))
}

pub fn resume(process: u32) -> Result<()> {
    Ok(kill(Pid::from_raw(process as i32), Signal::SIGCONT)?)
}

fn thread_states(process: u32) -> Result<impl Iterator<Item = String>> {
    let threads = fs::read_dir(format!("/proc/{process}/task"))?.flatten();
    // A thread may have ended.
    Ok(threads.flat_map(|thread| fs::read_to_string(thread.path().join("stat"))))
}

pub fn wait_until(what: &str, condition: impl Fn() -> Result<bool>) -> Result<()> {
    let started = Instant::now();
    while !condition()? {
        ensure!(started.elapsed() < TIMEOUT, "waited {} s for {what}", TIMEOUT.as_secs());
        thread::sleep(Duration::from_micros(200));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocations_are_the_calls_of_an_allocator_from_other_functions() {
        let dump = "summary: 900\nfn=grow\ncfn=malloc\ncalls=3 0\n0 50\ncfn=free\ncalls=7 0\n0 9\n\
                    cfn=realloc\ncalls=2 0\n0 80\nfn=realloc\ncfn=malloc\ncalls=1 0\n0 20\n";
        assert_eq!(parse_dump(dump), Some(Counts { instructions: 900.0, allocations: 5.0 }));
    }
}
