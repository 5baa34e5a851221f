//! `squall-profile`: starts a program or attaches to one, and draws its flame graph.

#![forbid(unsafe_code)]

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Parser, Subcommand, ValueEnum};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use squall_profile::flame::{self, Subject};
use squall_profile::{node, perf};
use std::ffi::OsString;
use std::fs;
use std::io::{IsTerminal, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

const AFTER_HELP: &str = "\
Two kinds of graph:
  on the CPU     Where CPU time goes. Uses perf if it is installed and permitted, which sees all
                 threads and the kernel; otherwise the runtime's sampler, which sees fibers.
  off the CPU    Where fibers wait, for what, and how long. Only the runtime can see this. Times add
                 up: 1,000 fibers that wait 1 s count as 1,000 s.

Examples:
  squall-profile run -- bin/simple_stress_test
  squall-profile run --off-cpu --seconds 10 -o waits.svg -- ./server --port 80
  squall-profile attach 4711                     a process, by perf
  squall-profile attach --off-cpu 4711           a kvserver node, by its admin port
  squall-profile attach 127.0.0.1:7479           the same by that port's address
  squall-profile diff before.folded after.folded -o diff.svg

The result is an SVG for a browser (click to zoom, Ctrl-F to search), and a .folded file with the
stacks as text for diff and other tools. A program can profile itself with squall::profile_on_cpu
and profile_off_cpu. A node serves the same graphs at http://ADMIN/debug/profile?seconds=10 and
/debug/offcpu?seconds=10.

Programs need frame pointers (-C force-frame-pointers=yes) and are best built with line tables.

Exit status: 0 drawn, 1 nothing to draw, 2 wrong usage.";

/// Draws flame graphs of programs on fibers: where they compute, and where they wait.
#[derive(Parser)]
#[command(version, after_help = AFTER_HELP)]
struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Start a program and profile it until it ends.
    Run {
        #[command(flatten)]
        sampling: Sampling,
        /// Stop the program with SIGTERM after this many seconds.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..=86_400))]
        seconds: Option<u64>,
        #[command(flatten)]
        output: Output,
        /// The program and its arguments.
        #[arg(last = true, required = true, value_name = "PROGRAM")]
        program: Vec<OsString>,
    },
    /// Profile a running process.
    Attach {
        #[command(flatten)]
        sampling: Sampling,
        /// Seconds to sample.
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
        seconds: u64,
        #[command(flatten)]
        output: Output,
        /// A process ID, or the address of a kvserver's admin port.
        #[arg(value_name = "PID|ADMIN")]
        target: String,
    },
    /// Draw what has changed from one run to another: red has grown, blue has shrunk.
    Diff {
        /// The folded stacks of the first run.
        before: PathBuf,
        /// The folded stacks of the second run, which is drawn.
        after: PathBuf,
        #[command(flatten)]
        output: Output,
    },
    /// Draw folded stacks.
    Svg {
        /// A file with one `outer;inner WEIGHT` line per stack.
        folded: PathBuf,
        #[command(flatten)]
        output: Output,
    },
}

#[derive(Args)]
struct Sampling {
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

#[derive(Args)]
struct Output {
    /// Where to write the graph.
    #[arg(short, long, default_value = "squall-profile.svg", value_name = "FILE")]
    output: PathBuf,
    /// The graph's title.
    #[arg(long)]
    title: Option<String>,
    /// Print the result as one line of JSON.
    #[arg(long)]
    json: bool,
}

struct Profile {
    folded: String,
    subject: Subject,
    by: &'static str,
    title: String,
}

fn main() -> ExitCode {
    match act(Arguments::parse().action) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("squall-profile: {error:#}");
            ExitCode::from(1)
        }
    }
}

fn act(action: Action) -> Result<()> {
    match action {
        Action::Run { sampling, seconds, output, program } => {
            let profile = run(&sampling, seconds.map(Duration::from_secs), &program)?;
            finish(&profile, &output)
        }
        Action::Attach { sampling, seconds, output, target } => {
            let profile = attach(&sampling, Duration::from_secs(seconds), &target)?;
            finish(&profile, &output)
        }
        Action::Svg { folded, output } => {
            let text = read(&folded)?;
            let title = output.title.clone().unwrap_or_else(|| folded.display().to_string());
            let svg = flame::graph(&text, Subject::Unknown, &title)?;
            write(&output.output, &svg)?;
            print_result(&output, serde_json::json!({ "svg": output.output }))
        }
        Action::Diff { before, after, output } => {
            let title = output.title.clone();
            let title = title.unwrap_or_else(|| {
                format!("{} compared with {}", after.display(), before.display())
            });
            let svg = flame::difference(&read(&before)?, &read(&after)?, Subject::Unknown, &title)?;
            write(&output.output, &svg)?;
            print_result(&output, serde_json::json!({ "svg": output.output }))
        }
    }
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn finish(profile: &Profile, output: &Output) -> Result<()> {
    let svg = flame::graph(
        &profile.folded,
        profile.subject,
        output.title.as_ref().unwrap_or(&profile.title),
    )?;
    let folded = output.output.with_extension("folded");
    ensure!(
        folded != output.output,
        "the graph cannot go to {}: its stacks go there",
        folded.display()
    );
    write(&folded, &profile.folded)?;
    write(&output.output, &svg)?;
    let stacks = profile.folded.lines().count();
    let result = serde_json::json!({
        "svg": output.output, "folded": folded, "sampler": profile.by, "stacks": stacks,
        "subject": if profile.subject == Subject::OffCpu { "off-cpu" } else { "on-cpu" },
    });
    print_result(output, result)
}

fn print_result(output: &Output, result: serde_json::Value) -> Result<()> {
    let path = output.output.display();
    let line = match (result["sampler"].as_str(), result["stacks"].as_u64()) {
        _ if output.json => result.to_string(),
        (Some(by), Some(stacks)) => format!("{path}: {stacks} different stacks, by {by}"),
        _ => path.to_string(),
    };
    // The graph is written, so a closed stdout is not an error.
    let _ = writeln!(std::io::stdout(), "{line}");
    Ok(())
}

impl Sampling {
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

    fn profile(&self, folded: String, by: &'static str, target: &str) -> Profile {
        let (subject, what) = match by {
            _ if self.off_cpu => (Subject::OffCpu, "where fibers wait"),
            "perf" => (Subject::OnCpuSamples, "on the CPU"),
            _ => (Subject::OnCpu, "on the CPU"),
        };
        Profile { folded, subject, by, title: format!("{target}: {what}") }
    }

    fn rate(&self, by_perf: bool) -> u32 {
        self.rate.unwrap_or(match (self.off_cpu, by_perf) {
            (true, _) => 20,
            (false, true) => 499,
            (false, false) => 99,
        })
    }
}

fn run(sampling: &Sampling, limit: Option<Duration>, program: &[OsString]) -> Result<Profile> {
    let by_perf = sampling.by_perf()?;
    let rate = sampling.rate(by_perf);
    let folder = tempfile::tempdir().context("there is no temporary folder")?;
    let name = program[0].to_string_lossy().into_owned();
    let file = folder.path().join("stacks");
    let (mut command, stop) = if by_perf {
        let mut command = perf::record(&file, rate);
        command.arg("--").args(program);
        // On SIGINT, perf sends SIGTERM to the program and writes its file.
        (command, Signal::SIGINT)
    } else {
        let mut command = Command::new(&program[0]);
        let kind = if sampling.off_cpu { "off-cpu" } else { "on-cpu" };
        let mut request = OsString::from(format!("{kind}:{rate}:"));
        // One file per process, because the program may start others.
        request.push(file.with_extension("%p"));
        command.args(&program[1..]).env("SQUALL_PROFILE", request);
        (command, Signal::SIGTERM)
    };
    let child = command.spawn().with_context(|| format!("cannot run {name}"))?;
    wait(child, limit, stop)?;
    let folded = if by_perf {
        perf::fold(&file).context("cannot read what perf has recorded")?
    } else {
        let stacks = read_all(folder.path())?;
        ensure!(
            !stacks.is_empty(),
            "{name} has left no profile: it uses no squall runtime, started none, or ended before \
             the first sample"
        );
        stacks
    };
    Ok(sampling.profile(folded, if by_perf { "perf" } else { "the runtime" }, &name))
}

/// Concatenates the stacks that a program's processes have written to `folder`.
fn read_all(folder: &Path) -> Result<String> {
    let mut stacks = String::new();
    for entry in fs::read_dir(folder).context("the temporary folder is gone")? {
        let path = entry?.path();
        // A `.new` file is incomplete: its process still runs or was killed.
        if path.extension().is_none_or(|extension| extension != "new") {
            stacks += &read(&path)?;
        }
    }
    Ok(stacks)
}

/// Waits for the child to exit. Sends it `stop` after `limit`.
fn wait(mut child: Child, limit: Option<Duration>, stop: Signal) -> Result<()> {
    /// The time between `stop` and SIGKILL.
    const TIMEOUT: Duration = Duration::from_secs(10);
    let started = Instant::now();
    let mut signalled_at = None;
    let progress = Progress::new();
    while child.try_wait()?.is_none() {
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

/// A progress line on the terminal.
struct Progress {
    is_shown: bool,
}

impl Progress {
    fn new() -> Self {
        Self { is_shown: std::io::stderr().is_terminal() }
    }

    fn show(&self, elapsed: Duration, limit: Option<Duration>) {
        if self.is_shown {
            let of = limit.map_or_else(String::new, |limit| format!(" of {}", limit.as_secs()));
            // A closed terminal must not cost the profile.
            let _ = write!(std::io::stderr(), "\rprofiling: {}{of} s ", elapsed.as_secs());
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_shown {
            let _ = write!(std::io::stderr(), "\r                              \r");
        }
    }
}

fn attach(sampling: &Sampling, duration: Duration, target: &str) -> Result<Profile> {
    let Ok(pid) = target.parse::<u32>() else {
        let admin =
            target.to_socket_addrs().ok().and_then(|mut addresses| addresses.next()).with_context(
                || format!("{target} is neither the number of a process nor HOST:PORT"),
            )?;
        ensure!(
            sampling.sampler != Sampler::Perf,
            "perf needs the number of a process, not an address"
        );
        return profile_node(sampling, duration, admin, target);
    };
    ensure!(Path::new(&format!("/proc/{pid}")).exists(), "there is no process {pid}");
    if sampling.by_perf()? {
        return attach_perf(sampling, duration, pid);
    }
    let admin =
        node::admin_port_of(pid).with_context(|| format!("cannot inspect process {pid}"))?;
    let admin = admin.with_context(|| {
        format!(
            "process {pid} has no admin port: only a kvserver has one; start other programs \
            with `squall-profile run`"
        )
    })?;
    profile_node(sampling, duration, admin, target)
}

fn attach_perf(sampling: &Sampling, duration: Duration, pid: u32) -> Result<Profile> {
    let folder = tempfile::tempdir().context("there is no temporary folder")?;
    let data = folder.path().join("perf.data");
    let child = perf::record(&data, sampling.rate(true))
        .args(["--pid", &pid.to_string()])
        .stdout(Stdio::null())
        .spawn()
        .context("cannot run perf")?;
    wait(child, Some(duration), Signal::SIGINT)?;
    let folded = perf::fold(&data).context("cannot read what perf has recorded")?;
    Ok(sampling.profile(folded, "perf", &format!("process {pid}")))
}

fn profile_node(
    sampling: &Sampling,
    duration: Duration,
    admin: SocketAddr,
    target: &str,
) -> Result<Profile> {
    let page = if sampling.off_cpu { "offcpu" } else { "profile" };
    let path = format!(
        "/debug/{page}?seconds={}&rate={}&folded=1",
        duration.as_secs(),
        sampling.rate(false)
    );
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
    Ok(sampling.profile(folded, "the node's runtime", target))
}
