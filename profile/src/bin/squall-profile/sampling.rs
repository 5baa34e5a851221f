//! Takes a profile: chooses the sampler, and runs the program or attaches to the process.

use crate::Profile;
use crate::progress::Progress;
use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use squall_profile::flame::{self, Subject};
use squall_profile::node;
use squall_profile::perf::{self, FiberNames};
use squall_profile::stacks::{Expand, Stacks};
use std::ffi::OsString;
use std::fs;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

#[derive(Args)]
pub struct Sampling {
    /// Show where fibers wait instead of where they compute.
    #[arg(long)]
    off_cpu: bool,
    /// Samples per second; by default 499 with perf, 99 without, 20 with --off-cpu.
    #[arg(long, value_name = "HZ", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rate: Option<u32>,
    /// The sampler to use.
    #[arg(long, value_enum, default_value_t = Sampler::Auto)]
    sampler: Sampler,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Sampler {
    /// perf on the CPU if it works here, else the runtime.
    Auto,
    /// perf, or fail.
    Perf,
    /// The runtime in the program.
    Runtime,
}

/// What perf records.
enum Target<'a> {
    Program(&'a [OsString]),
    Process(u32),
}

impl Sampling {
    pub fn run(
        &self,
        limit: Option<Duration>,
        program: &[OsString],
        expand: Expand,
    ) -> Result<Profile> {
        let name = program[0].to_string_lossy();
        if self.by_perf()? {
            let stacks = self.record(Target::Program(program), limit, expand)?;
            return Ok(self.profile(stacks, "perf", &name));
        }
        let folder = tempfile::tempdir().context("there is no temporary folder")?;
        let kind = if self.off_cpu { "off-cpu" } else { "on-cpu" };
        let mut request = OsString::from(format!("{kind}:{}:", self.rate(false)));
        // One file per process, because the program may start others.
        request.push(folder.path().join("stacks.%p"));
        let child = Command::new(&program[0])
            .args(&program[1..])
            .env("SQUALL_PROFILE", request)
            .env("SQUALL_PROFILE_SOURCES", "1")
            .spawn()
            .with_context(|| format!("cannot run {name}"))?;
        wait(child, limit, Signal::SIGTERM, || ())?;
        let folded = read_all(folder.path())?;
        ensure!(
            !folded.is_empty(),
            "{name} has left no profile: it uses no squall runtime, started none, or ended before \
             the first sample"
        );
        Ok(self.profile(Stacks::parse(&folded, expand)?, "the runtime", &name))
    }

    pub fn attach(&self, duration: Duration, target: &str, expand: Expand) -> Result<Profile> {
        let Ok(pid) = target.parse::<u32>() else {
            let admin = target.to_socket_addrs().ok().and_then(|mut addresses| addresses.next());
            let admin = admin.with_context(|| {
                format!("{target} is neither the number of a process nor HOST:PORT")
            })?;
            ensure!(
                self.sampler != Sampler::Perf,
                "perf needs the number of a process, not an address"
            );
            return self.request(admin, duration, target, expand);
        };
        ensure!(Path::new(&format!("/proc/{pid}")).exists(), "there is no process {pid}");
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        let name = format!("{} (process {pid})", name.trim());
        if self.by_perf()? {
            let stacks = self.record(Target::Process(pid), Some(duration), expand)?;
            return Ok(self.profile(stacks, "perf", &name));
        }
        let admin =
            node::admin_port_of(pid).with_context(|| format!("cannot inspect process {pid}"))?;
        let admin = admin.with_context(|| {
            format!(
                "process {pid} has no admin port: only a kvserver has one; start other programs \
                with `squall-profile run`"
            )
        })?;
        self.request(admin, duration, &name, expand)
    }

    /// Samples with perf.
    fn record(&self, target: Target, limit: Option<Duration>, expand: Expand) -> Result<Stacks> {
        let folder = tempfile::tempdir().context("there is no temporary folder")?;
        let data = folder.path().join("perf.data");
        let mut command = perf::record(&data, self.rate(true));
        match target {
            Target::Program(program) => command.arg("--").args(program),
            Target::Process(pid) => command.args(["--pid", &pid.to_string()]).stdout(Stdio::null()),
        };
        let child = command.spawn().context("cannot run perf")?;
        let pid = if let Target::Process(pid) = target { pid } else { child.id() };
        let mut names = FiberNames::default();
        // On SIGINT, perf sends SIGTERM to a program that it has started, and writes its file.
        wait(child, limit, Signal::SIGINT, || names.observe(pid))?;
        if names.is_denied() {
            match waits_of_node(pid) {
                Some(waits) => names.learn(&waits),
                None => eprintln!(
                    "squall-profile: no permission to read the fibers' names, so the graph shows \
                     their functions; run as root, or pass --sampler runtime"
                ),
            }
        }
        let stacks =
            perf::read(&data, &names, expand).context("cannot read what perf has recorded")?;
        ensure!(stacks.count() > 0, flame::Error::Empty);
        Ok(stacks)
    }

    /// Lets a node sample itself.
    fn request(
        &self,
        admin: SocketAddr,
        duration: Duration,
        name: &str,
        expand: Expand,
    ) -> Result<Profile> {
        let page = if self.off_cpu { "offcpu" } else { "profile" };
        let (seconds, rate) = (duration.as_secs(), self.rate(false));
        let expansion = if expand.runtime { "&expand=runtime" } else { "" };
        let path = format!("/debug/{page}?seconds={seconds}&rate={rate}&folded=1{expansion}");
        let progress = Progress::new();
        let asking = std::thread::spawn(move || node::get(admin, &path, duration));
        let started = Instant::now();
        while !asking.is_finished() {
            progress.show(started.elapsed(), Some(duration));
            std::thread::sleep(Duration::from_millis(20));
        }
        drop(progress);
        let answer = asking.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let folded = answer.with_context(|| format!("cannot ask the admin port {admin}"))?;
        Ok(self.profile(Stacks::parse(&folded, expand)?, "the node's runtime", name))
    }

    /// Returns whether to sample with perf.
    fn by_perf(&self) -> Result<bool> {
        if self.off_cpu {
            ensure!(
                self.sampler != Sampler::Perf,
                "perf sees no fibers that wait: leave --sampler away"
            );
            return Ok(false);
        }
        let objection =
            if self.sampler == Sampler::Runtime { return Ok(false) } else { perf::objection() };
        match objection {
            None => Ok(true),
            Some(reason) if self.sampler == Sampler::Perf => bail!("{reason}"),
            Some(reason) => {
                eprintln!("squall-profile: {reason}; the runtime samples instead");
                Ok(false)
            }
        }
    }

    fn profile(&self, stacks: Stacks, by: &'static str, target: &str) -> Profile {
        let (subject, what) = match by {
            _ if self.off_cpu => (Subject::OffCpu, "where fibers wait"),
            "perf" => (Subject::OnCpuSamples, "on the CPU"),
            _ => (Subject::OnCpu, "on the CPU"),
        };
        Profile { stacks, subject, sampler: Some(by), title: format!("{target}: {what}") }
    }

    fn rate(&self, by_perf: bool) -> u32 {
        self.rate.unwrap_or(match (self.off_cpu, by_perf) {
            (true, _) => 20,
            (false, true) => 499,
            (false, false) => 99,
        })
    }
}

/// Requests a short profile from a kvserver, in which almost every fiber appears with its name.
fn waits_of_node(pid: u32) -> Option<Stacks> {
    let admin = node::admin_port_of(pid).ok()??;
    let folded = node::get(admin, "/debug/offcpu?seconds=1&folded=1", Duration::from_secs(1));
    Stacks::parse(&folded.ok()?, Expand::default()).ok()
}

/// Concatenates the stacks that a program's processes have written to `folder`.
fn read_all(folder: &Path) -> Result<String> {
    let mut stacks = String::new();
    for entry in fs::read_dir(folder).context("the temporary folder is gone")? {
        let path = entry?.path();
        // A `.new` file is incomplete: its process still runs or was killed.
        if path.extension().is_none_or(|extension| extension != "new") {
            stacks += &fs::read_to_string(&path)
                .with_context(|| format!("cannot read {}", path.display()))?;
        }
    }
    Ok(stacks)
}

/// Waits for the child to exit. Sends it `stop` after `limit`. Calls `meanwhile` periodically.
fn wait(
    mut child: Child,
    limit: Option<Duration>,
    stop: Signal,
    mut meanwhile: impl FnMut(),
) -> Result<()> {
    /// The time between `stop` and SIGKILL.
    const TIMEOUT: Duration = Duration::from_secs(10);
    let started = Instant::now();
    let mut signalled_at = None;
    let progress = Progress::new();
    while child.try_wait()?.is_none() {
        meanwhile();
        progress.show(started.elapsed(), limit);
        if signalled_at.is_none() && limit.is_some_and(|limit| started.elapsed() >= limit) {
            kill(Pid::from_raw(child.id() as i32), stop).context("cannot end the program")?;
            signalled_at = Some(Instant::now());
        }
        if signalled_at.is_some_and(|signalled_at| signalled_at.elapsed() > TIMEOUT) {
            child.kill()?;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}
