//! Measures the store under mixes of reads and writes, many clients, large values and a fixed rate.
//! Each load is one run of `kvctl bench`.

#![forbid(unsafe_code)]

mod cluster;
mod programs;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use cluster::Cluster;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use signal_hook::consts::{SIGINT, SIGTERM};
use std::io::IsTerminal;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Measures a running cluster, or a temporary one of three nodes on this machine.
///
/// Each part is one load; without --only all run. Ctrl-C prints the results so far. Exits with 1 if
/// requests failed, 2 if nothing could be measured, 130 after Ctrl-C.
#[derive(Parser)]
#[command(version)]
pub(crate) struct Arguments {
    /// The configuration file of a running cluster.
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Seconds for each part.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// One second for each part.
    #[arg(long)]
    quick: bool,
    /// Only these parts: write, read, mixed, append, zipfian, fibers, large, one, paced.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Number of clients, unless the part sets it.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    clients: u32,
    /// Length of values in bytes, unless the part sets it.
    #[arg(long, default_value_t = 64)]
    value_bytes: usize,
    /// How many different keys.
    #[arg(long, default_value_t = 100_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// Requests per second of the part `paced`; by default half the rate of `mixed`.
    #[arg(long)]
    rate: Option<f64>,
    /// Write flame graphs of the leader under writes to `node_cpu.svg` and `node_waits.svg` in this
    /// folder.
    #[arg(long, value_name = "DIR")]
    profile: Option<PathBuf>,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

/// A load. `None` takes the value from the command line.
struct Part {
    name: &'static str,
    what: &'static str,
    /// The weights of the operations, as `kvctl bench --mix` takes them.
    mix: &'static str,
    zipfian: bool,
    clients: Option<usize>,
    value_bytes: Option<usize>,
    keys: Option<u64>,
    paced: bool,
}

const PART: Part = Part {
    name: "",
    what: "",
    mix: "get=1,put=1",
    zipfian: false,
    clients: None,
    value_bytes: None,
    keys: None,
    paced: false,
};
const PARTS: [Part; 9] = [
    Part { name: "write", what: "writes alone", mix: "put=1", ..PART },
    Part { name: "read", what: "linearizable reads alone", mix: "get=1", ..PART },
    Part { name: "mixed", what: "as many reads as writes", ..PART },
    Part { name: "append", what: "appends to few keys", mix: "append=1", keys: Some(1000), ..PART },
    Part { name: "zipfian", what: "mostly the same few keys", zipfian: true, ..PART },
    Part { name: "fibers", what: "1,000 clients, each a fiber", clients: Some(1000), ..PART },
    Part {
        name: "large",
        what: "values of 64 KiB, 8 clients",
        clients: Some(8),
        value_bytes: Some(64 << 10),
        keys: Some(500),
        ..PART
    },
    Part {
        name: "one",
        what: "one client, one write at a time",
        mix: "put=1",
        clients: Some(1),
        ..PART
    },
    Part { name: "paced", what: "at a fixed rate", paced: true, ..PART },
];
/// The name of each percentile in kvctl's report, and in this program's.
const PERCENTILES: [(&str, &str); 5] = [
    ("p50_us", "p50_us"),
    ("p90_us", "p90_us"),
    ("p99_us", "p99_us"),
    ("p99.9_us", "p99.9_us"),
    ("max_us", "p100_us"),
];
/// Requests per second of `paced` without a result of `mixed`. Any machine sustains them.
const PACED_RATE_DEFAULT: f64 = 500.0;
/// The exit code after Ctrl-C.
const INTERRUPTED: u8 = 130;

fn main() -> Result<ExitCode> {
    start(Arguments::parse())
}

pub(crate) fn start(arguments: Arguments) -> Result<ExitCode> {
    if let Some(unknown) =
        arguments.only.iter().find(|name| PARTS.iter().all(|part| part.name != name.as_str()))
    {
        bail!(
            "there is no part `{unknown}`; the parts are {}",
            PARTS.map(|part| part.name).join(", ")
        );
    }
    // The first Ctrl-C ends the measurement cleanly; the second kills the program.
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_default(signal, Arc::clone(&interrupted))?;
        signal_hook::flag::register(signal, Arc::clone(&interrupted))?;
    }
    let cluster = match &arguments.file {
        Some(file) => Cluster::running(file),
        None => Cluster::start(),
    };
    if interrupted.load(Ordering::Relaxed) {
        return Ok(ExitCode::from(INTERRUPTED));
    }
    let cluster = cluster?;
    let nodes = cluster.status()?.len();
    let seconds = if arguments.quick { 1.0 } else { arguments.seconds };
    let mut rate = arguments.rate;
    let mut reports = Vec::new();
    if !arguments.json {
        let whose =
            if arguments.file.is_none() { "started for this on this machine" } else { "running" };
        println!("KV performance test: {nodes} nodes, {whose}");
        println!(
            "{:<8} {:<32} {:>10} {:>8} {:>9} {:>9} {:>9} {:>9} {:>9}  ms",
            "part", "", "requests/s", "errors", "p50", "p90", "p99", "p99.9", "max"
        );
    }
    for part in PARTS.iter().filter(|part| {
        arguments.only.is_empty() || arguments.only.iter().any(|name| name == part.name)
    }) {
        let command = part.command(&arguments, &cluster, seconds, rate);
        let report = match measure(part, command, &arguments, &interrupted) {
            // Ctrl-C can reach kvctl before it has anything to report.
            Err(_) if interrupted.load(Ordering::Relaxed) => break,
            report => report.with_context(|| format!("part {}", part.name))?,
        };
        if part.name == "mixed" && rate.is_none() {
            rate = Some(report.rate() / 2.0).filter(|rate| *rate > 0.0);
        }
        if !arguments.json {
            print_row(part, &report);
        }
        reports.push((part, report));
        if interrupted.load(Ordering::Relaxed) {
            break;
        }
    }
    if let Some(folder) =
        arguments.profile.as_ref().filter(|_| !interrupted.load(Ordering::Relaxed))
    {
        match profile(&arguments, &cluster, folder) {
            // Ctrl-C has ended the profiler too.
            Err(_) if interrupted.load(Ordering::Relaxed) => {}
            drawn => drawn?,
        }
    }
    if arguments.json {
        let loads: Value = reports.iter().map(|(part, report)| to_json(part, report)).collect();
        println!("{:#}", json!({ "loads": loads }));
    }
    if interrupted.load(Ordering::Relaxed) {
        return Ok(ExitCode::from(INTERRUPTED));
    }
    let errors: u64 = reports.iter().map(|(_, report)| report.errors()).sum();
    if let Some(error) = reports.iter().find_map(|(_, report)| report.first_error()) {
        eprintln!("{errors} requests failed; the first: {error}");
    }
    Ok(match reports.iter().all(|(_, report)| report.requests() > 0) {
        true if errors == 0 => ExitCode::SUCCESS,
        true => ExitCode::FAILURE,
        false => ExitCode::from(2),
    })
}

impl Part {
    /// Returns the `kvctl bench` that generates this load.
    fn command(
        &self,
        arguments: &Arguments,
        cluster: &Cluster,
        seconds: f64,
        rate: Option<f64>,
    ) -> Command {
        let mut command = cluster.kvctl("bench");
        command.args([
            format!("--clients={}", self.clients.unwrap_or(arguments.clients as usize)),
            format!("--mix={}", self.mix),
            format!("--keys={}", self.keys.unwrap_or(arguments.keys)),
            format!("--value-bytes={}", self.value_bytes.unwrap_or(arguments.value_bytes)),
            format!("--seconds={seconds}"),
            format!("--warm-up={}", seconds / 5.0),
        ]);
        if arguments.file.is_none() {
            // The cluster has no other data, and each part reads what the earlier ones wrote.
            command.arg("--keep-keys");
        }
        if self.zipfian {
            command.arg("--zipfian");
        }
        if self.paced {
            command.arg(format!("--rate={}", rate.unwrap_or(PACED_RATE_DEFAULT)));
        }
        command
    }
}

/// The output of `kvctl bench --json`.
struct Report(Value);

impl Report {
    fn rate(&self) -> f64 {
        self.0["requests_per_s"].as_f64().unwrap_or_default()
    }

    fn requests(&self) -> u64 {
        self.requests_of("all")
    }

    /// kvctl omits an operation that it has not sent.
    fn requests_of(&self, operation: &str) -> u64 {
        self.0[operation]["requests"].as_u64().unwrap_or_default()
    }

    fn errors(&self) -> u64 {
        self.0["errors"].as_u64().unwrap_or_default()
    }

    fn first_error(&self) -> Option<&str> {
        self.0["first_error"].as_str()
    }

    fn latency_us(&self, percentile: &str) -> u64 {
        self.0["all"][percentile].as_u64().unwrap_or_default()
    }
}

/// Runs a load until its end or an interruption.
fn measure(
    part: &Part,
    mut command: Command,
    arguments: &Arguments,
    interrupted: &AtomicBool,
) -> Result<Report> {
    let shows_progress = std::io::stderr().is_terminal() && !arguments.json;
    // In its own group, kvctl gets one SIGINT, from this program. A second would lose its report.
    command.process_group(0).stdout(Stdio::piped()).stderr(Stdio::piped());
    let kvctl = command.spawn().context("starting kvctl")?;
    let mut to_interrupt = Some(Pid::from_raw(kvctl.id().cast_signed()));
    let running = std::thread::spawn(move || kvctl.wait_with_output());
    let started = Instant::now();
    while !running.is_finished() {
        if let Some(kvctl) = to_interrupt.take_if(|_| interrupted.load(Ordering::Relaxed)) {
            // It may have exited already.
            let _ = kill(kvctl, Signal::SIGINT);
        }
        if shows_progress {
            eprint!("\r{:<8} {:6.1} s ", part.name, started.elapsed().as_secs_f64());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    if shows_progress {
        eprint!("\r{:20}\r", "");
    }
    let output = running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    programs::json_in(&output).map(Report)
}

fn print_row(part: &Part, report: &Report) {
    print!("{:<8} {:<32} {:>10.0} {:>8}", part.name, part.what, report.rate(), report.errors());
    for (percentile, _) in PERCENTILES {
        print!(" {:>9.3}", report.latency_us(percentile) as f64 / 1000.0);
    }
    println!();
}

fn to_json(part: &Part, report: &Report) -> Value {
    let mut value = json!({
        "load": part.name, "what": part.what, "requests_per_second": report.rate(),
        "requests": report.requests(), "errors": report.errors(),
        "seconds": report.0["seconds"], "timeline": report.0["timeline"],
    });
    for operation in ["get", "put", "append"] {
        value[operation] = json!(report.requests_of(operation));
    }
    for (percentile, name) in PERCENTILES {
        value[name] = json!(report.latency_us(percentile));
    }
    value
}

/// Profiles the leader under writes.
fn profile(arguments: &Arguments, cluster: &Cluster, folder: &Path) -> Result<()> {
    let seconds: u32 = if arguments.quick { 2 } else { 5 };
    let nodes = cluster.status()?;
    let leader = nodes.iter().find(|node| node["role"] == "leader").context("no node leads")?;
    let admin = leader["addresses"]["admin"].as_str().context("the leader has no admin port")?;
    let profiler = programs::find("squall-profile", "squall-profile")?;
    std::fs::create_dir_all(folder).with_context(|| format!("creating {}", folder.display()))?;
    for (kind, file) in [(None, "node_cpu.svg"), (Some("--off-cpu"), "node_waits.svg")] {
        let mut writes = PARTS[0].command(arguments, cluster, f64::from(seconds) + 1.0, None);
        let mut writes = writes.stdout(Stdio::null()).spawn().context("starting kvctl")?;
        // The clients connect first.
        std::thread::sleep(Duration::from_millis(500));
        let mut attach = Command::new(&profiler);
        attach.args(["attach", admin, "--json", &format!("--seconds={seconds}")]).args(kind);
        let drawn = programs::json_of(attach.arg("--output").arg(folder.join(file)));
        ensure!(writes.wait()?.success(), "the writes for {file} have failed");
        drawn.with_context(|| format!("drawing {file}"))?;
    }
    Ok(())
}
