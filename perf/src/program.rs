//! Finds the benchmark programs and runs them, on one or all processors and with a time limit.

use crate::load::echo::Echo;
use crate::load::stall::{self, Latencies};
use crate::load::store::StoreFigures;
use crate::plan::Contender;
use crate::process::Running;
use crate::record::repository;
use anyhow::{Context, Result, bail, ensure};
use clap::Subcommand;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use serde::Serialize;
use serde::de::DeserializeOwned;
use squall_bench_harness::{EXIT_UNSUPPORTED, HookFigure, Load, Measured, Test};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::RecvTimeoutError;
use std::thread;
use std::time::{Duration, Instant};

const THIS_THREAD: Pid = Pid::from_raw(0);

#[derive(Debug)]
pub struct Programs {
    folders: Vec<PathBuf>,
    /// The processor for single-core measurements.
    cpu: usize,
    /// The time limit of one run.
    limit: Duration,
}

impl Programs {
    /// Searches `folders` in order.
    pub fn new(folders: Vec<PathBuf>, cpu: usize, limit: Duration) -> Self {
        Self { folders, cpu, limit }
    }

    /// Returns the executable of a name or an absolute path: this one for its own subcommands.
    pub fn find(&self, name: &str) -> Option<PathBuf> {
        if crate::cli::Program::has_subcommand(name) {
            return std::env::current_exe().ok();
        }
        self.folders.iter().map(|folder| folder.join(name)).find(|path| path.is_file())
    }

    /// Pins a child by pinning this thread, whose affinity the child inherits.
    fn start(&self, program: &str, arguments: &[String], pinned: bool) -> Result<Running> {
        let path = self.find(program).with_context(|| format!("{program} is not built"))?;
        let own = sched_getaffinity(THIS_THREAD).context("asking for the affinity")?;
        if pinned {
            pin_this_thread(&[self.cpu])
                .with_context(|| format!("pinning to processor {}", self.cpu))?;
        }
        let mut command = Command::new(&path);
        command
            .args(crate::cli::Program::has_subcommand(program).then_some(program))
            .args(arguments)
            // open-coroutine's hooks are a shared library in cargo's `deps` folder.
            .env("LD_LIBRARY_PATH", path.with_file_name("deps"))
            .env("RUST_BACKTRACE", "0");
        let running = Running::start(&mut command);
        sched_setaffinity(THIS_THREAD, &own).context("restoring the affinity")?;
        running.with_context(|| format!("starting {}", path.display()))
    }

    /// Runs a program and returns its JSON lines; `None` if its runtime does not support the test.
    fn output(
        &self,
        program: &str,
        arguments: &[String],
        pinned: bool,
    ) -> Result<Option<Vec<String>>> {
        let mut running = self.start(program, arguments, pinned)?;
        let Some(status) = running.wait(self.limit)? else {
            bail!("took more than {} s", self.limit.as_secs())
        };
        if status.success() {
            return Ok(Some(running.stdout.iter().filter(|line| line.starts_with('{')).collect()));
        }
        if status.code() == Some(EXIT_UNSUPPORTED.into()) {
            return Ok(None);
        }
        bail!("{status}: {}", running.error_output())
    }

    /// Runs a test once.
    pub fn run(&self, contender: Contender, test: Test, count: u64) -> Result<Option<Measured>> {
        let lines =
            self.output(contender.program, &arguments(test, contender.variant, count, 1), true)?;
        lines.map(|lines| parse(&lines)).transpose()
    }

    /// Runs a load once, with a worker for each processor.
    pub fn run_load(
        &self,
        contender: Contender,
        load: Load,
        count: u64,
    ) -> Result<Option<Measured>> {
        let arguments = arguments(load, contender.variant, count, cores());
        self.output(contender.program, &arguments, false)?.map(|lines| parse(&lines)).transpose()
    }

    /// Runs a load of a C program once, on all processors.
    pub fn run_c(
        &self,
        path: &Path,
        load: &str,
        count: u64,
        is_fiberized: bool,
    ) -> Result<Measured> {
        let launcher = is_fiberized.then_some("fiberize".to_owned());
        let words = [path.display().to_string(), load.into(), count.to_string()];
        let words: Vec<_> = launcher.into_iter().chain(words).collect();
        parse(&self.output(&words[0], &words[1..], false)?.context("unsupported")?)
    }

    /// Counts the user-mode instructions per operation with valgrind. Subtracts two runs of
    /// different length to exclude startup and exit.
    pub fn instructions(&self, contender: Contender, test: Test, count: u64) -> Result<f64> {
        let Contender { program, variant, .. } = contender;
        let path = self.find(program).with_context(|| format!("{program} is not built"))?;
        let collected = |count: u64| -> Result<f64> {
            let output = Command::new("valgrind")
                .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
                .arg(&path)
                .args(arguments(test, variant, count, 1))
                .env("LD_LIBRARY_PATH", path.with_file_name("deps"))
                // callgrind aborts when the watchdog sends its signal to a worker.
                .env("SQUALL_WATCHDOG_MS", "0")
                // Under valgrind every turn is long.
                .env("SQUALL_SPARE_THREADS", "0")
                .output()
                .context("starting valgrind")?;
            let text = String::from_utf8_lossy(&output.stderr);
            let last = text.lines().rfind(|line| !line.starts_with("==")).unwrap_or_default();
            ensure!(output.status.success(), "{}: {last}", output.status);
            let line = text
                .lines()
                .find_map(|line| line.split_once("Collected :"))
                .context("valgrind counts nothing")?;
            Ok(line.1.trim().parse()?)
        };
        Ok((collected(3 * count)? - collected(count)?) / (2 * count) as f64)
    }

    /// Measures an echo server. Server and client share a processor.
    pub fn echo(
        &self,
        server: Contender,
        connections: usize,
        seconds: f64,
    ) -> Result<Option<Echo>> {
        let Some((server, address)) = self.start_echo(server, 1, true)? else { return Ok(None) };
        self.load_echo((server.child.id(), address), connections, seconds, true).map(Some)
    }

    /// Returns the requests per second of an echo server with a worker and a client for each
    /// processor.
    pub fn echo_on_all_cores(
        &self,
        server: Contender,
        connections: usize,
        seconds: f64,
    ) -> Result<Option<f64>> {
        let Some((server, address)) = self.start_echo(server, cores(), false)? else {
            return Ok(None);
        };
        let target = (server.child.id(), address);
        let client = || self.load_echo(target, connections.div_ceil(cores()), seconds, false);
        thread::scope(|scope| {
            let clients: Vec<_> = (0..cores()).map(|_| scope.spawn(client)).collect();
            let echoes = clients.into_iter().map(|client| client.join().expect("it only waits"));
            echoes.map(|echo| Ok(echo?.requests_per_s)).sum::<Result<f64>>().map(Some)
        })
    }

    /// Measures an echo server of which one request a second computes, on all processors.
    pub fn stall(
        &self,
        server: Contender,
        workers: usize,
        seconds: u32,
    ) -> Result<Option<Latencies>> {
        let server = self.start_echo(server, workers, false)?;
        server.as_ref().map(|(_, address)| stall::measure(*address, seconds)).transpose()
    }

    /// Returns the server and its address; `None` if its runtime has no sockets.
    fn start_echo(
        &self,
        server: Contender,
        workers: usize,
        pinned: bool,
    ) -> Result<Option<(Running, SocketAddr)>> {
        let arguments = arguments(Test::Echo, server.variant, 0, workers);
        let mut server = self.start(server.program, &arguments, pinned)?;
        let deadline = Instant::now() + self.limit;
        loop {
            match server.stdout.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(line) => {
                    if let Ok(address) = line.trim().parse() {
                        return Ok(Some((server, address)));
                    }
                }
                Err(RecvTimeoutError::Timeout) => bail!("the server did not print its address"),
                Err(RecvTimeoutError::Disconnected) => match server.child.wait()?.code() {
                    Some(code) if code == i32::from(EXIT_UNSUPPORTED) => return Ok(None),
                    _ => bail!("the server has ended: {}", server.error_output()),
                },
            }
        }
    }

    fn load_echo(
        &self,
        (server, address): (u32, SocketAddr),
        connections: usize,
        seconds: f64,
        pinned: bool,
    ) -> Result<Echo> {
        let load = [
            address.to_string(),
            format!("--server={server}"),
            format!("--connections={connections}"),
            format!("--seconds={seconds}"),
        ];
        parse(&self.output("bench_load", &load, pinned)?.context("unsupported")?)
    }

    /// Runs `bench_store_load`, unpinned.
    pub fn store_load(&self, arguments: &[String]) -> Result<StoreFigures> {
        parse(&self.output("bench_store_load", arguments, false)?.context("unsupported")?)
    }

    /// Measures the overhead of hooks.
    pub fn hooks(&self, turns: u64) -> Result<Vec<HookFigure>> {
        let lines =
            self.output("bench_hooks", &[turns.to_string()], true)?.context("unsupported")?;
        lines.iter().map(|line| Ok(serde_json::from_str(line)?)).collect()
    }
}

/// Parses the last line.
fn parse<T: DeserializeOwned>(lines: &[String]) -> Result<T> {
    let line = lines.last().context("the program has printed no figures")?;
    serde_json::from_str(line).with_context(|| format!("the program printed {line:?}"))
}

/// Returns the name of a test or load on the command line.
pub fn name(test: impl Serialize) -> String {
    let name = serde_json::to_value(test).expect("a name");
    name.as_str().expect("an enum without fields is a string").to_owned()
}

fn arguments(test: impl Serialize, variant: &str, count: u64, workers: usize) -> Vec<String> {
    vec![
        name(test),
        format!("--variant={variant}"),
        format!("--count={count}"),
        format!("--workers={workers}"),
    ]
}

pub fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// The threads and programs that this thread starts from now on inherit the processors.
pub fn pin_this_thread(cpus: &[usize]) -> std::io::Result<()> {
    let mut set = CpuSet::new();
    cpus.iter().try_for_each(|cpu| set.set(*cpu))?;
    Ok(sched_setaffinity(THIS_THREAD, &set)?)
}

/// Returns the processors that this thread may use, in ascending order.
pub fn allowed_cpus() -> Vec<usize> {
    let allowed = sched_getaffinity(THIS_THREAD).unwrap_or_default();
    (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu) == Ok(true)).collect()
}

/// Returns the last allowed processor, because the first one handles most interrupts.
pub fn default_cpu() -> usize {
    allowed_cpus().pop().unwrap_or(0)
}

/// Compiles a C program of one file into `folder`, and returns its path.
pub fn compile_c(folder: &Path, name: &str, text: &str) -> Result<PathBuf> {
    let (source, program) = (folder.join(format!("{name}.c")), folder.join(name));
    std::fs::write(&source, text).with_context(|| format!("writing {}", source.display()))?;
    let status = Command::new("cc")
        .args(["-O2", "-pthread", "-o"])
        .args([&program, &source])
        .status()
        .context("starting cc")?;
    ensure!(status.success(), "cc: {status}");
    Ok(program)
}

/// Returns the search path: this program's folder, then the release folders of both workspaces.
pub fn folders() -> Vec<PathBuf> {
    let own = std::env::current_exe().ok().and_then(|path| Some(path.parent()?.to_owned()));
    let peers = repository().join("perf/peers/target/release");
    own.into_iter().chain([peers, repository().join("target/release")]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_those_that_the_programs_take() {
        let words = arguments(Test::StdPingPong, "private", 10, 1);
        assert_eq!(words, ["std-ping-pong", "--variant=private", "--count=10", "--workers=1"]);
    }

    #[test]
    fn a_missing_program_is_named() {
        let programs =
            Programs::new(vec!["/nowhere".into()], default_cpu(), Duration::from_secs(1));
        let error = programs
            .run(Contender { program: "bench_nothing", ..crate::plan::PRIVATE }, Test::Yield, 1)
            .expect_err("there is no such program");
        assert_eq!(error.to_string(), "bench_nothing is not built");
    }

    #[test]
    fn a_program_that_fails_or_hangs_is_an_error_and_ends() {
        let programs = Programs::new(
            vec!["/bin".into(), "/usr/bin".into()],
            default_cpu(),
            Duration::from_millis(200),
        );
        let error = programs
            .output("ls", &["/no/such/folder".into()], true)
            .expect_err("there is no such folder");
        assert!(error.to_string().contains("No such file"), "{error}");
        let error = programs.output("sleep", &["60".into()], true).expect_err("it takes too long");
        assert!(error.to_string().contains("took more than"), "{error}");
    }
}
