//! Measures the store under mixes of reads and writes, many clients, large values and a fixed rate.

use anyhow::{Context, Result, bail};
use clap::Parser;
use serde_json::{Value, json};
use signal_hook::consts::SIGINT;
use squall_client::config::{ClusterConfig, NodeConfig};
use squall_client::load_generator::{self, Distribution, Load, OPERATIONS, Report};
use squall_client::{KvClient, http};
use squall_perf::servers::{Kind, Store};
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Measures a running cluster, or a temporary one of three nodes on this machine.
///
/// Each part is one load; without --only all run. Ctrl-C prints the results so far. Exits with 1 if
/// requests failed, 2 if nothing could be measured, 130 after Ctrl-C.
#[derive(Parser)]
#[command(version)]
pub struct Arguments {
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
    mix: [u32; 3],
    zipfian: bool,
    clients: Option<usize>,
    value_bytes: Option<usize>,
    keys: Option<u64>,
    paced: bool,
}

const PART: Part = Part {
    name: "",
    what: "",
    mix: [1, 1, 0],
    zipfian: false,
    clients: None,
    value_bytes: None,
    keys: None,
    paced: false,
};
const PARTS: [Part; 9] = [
    Part { name: "write", what: "writes alone", mix: [0, 1, 0], ..PART },
    Part { name: "read", what: "linearizable reads alone", mix: [1, 0, 0], ..PART },
    Part { name: "mixed", what: "as many reads as writes", ..PART },
    Part { name: "append", what: "appends to few keys", mix: [0, 0, 1], keys: Some(1000), ..PART },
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
        mix: [0, 1, 0],
        clients: Some(1),
        ..PART
    },
    Part { name: "paced", what: "at a fixed rate", paced: true, ..PART },
];
const PERCENTILES: [f64; 5] = [50.0, 90.0, 99.0, 99.9, 100.0];
/// A cluster starts slowly on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// A node responds to a profile request only after sampling.
const HTTP_TIMEOUT: Duration = Duration::from_secs(60);

pub fn main(arguments: Arguments) -> Result<ExitCode> {
    env_logger::Builder::from_env(env_logger::Env::default().default_filter_or("error")).init();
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
    signal_hook::flag::register_conditional_default(SIGINT, Arc::clone(&interrupted))?;
    signal_hook::flag::register(SIGINT, Arc::clone(&interrupted))?;
    let own = match &arguments.file {
        Some(_) => None,
        None => Some(start_cluster()?),
    };
    let file = own.as_ref().map(|own| own.file("cluster.conf")).or_else(|| arguments.file.clone());
    let config = ClusterConfig::load(&file.context("no cluster")?)?;
    wait_for_leader(&config)?;
    let seconds = if arguments.quick { 1.0 } else { arguments.seconds };
    let mut rate = arguments.rate;
    let mut reports = Vec::new();
    if !arguments.json {
        let whose = if own.is_some() { "started for this on this machine" } else { "running" };
        println!("KV performance test: {} nodes, {whose}", config.nodes.len());
        println!(
            "{:<8} {:<32} {:>10} {:>8} {:>9} {:>9} {:>9} {:>9} {:>9}  ms",
            "part", "", "requests/s", "errors", "p50", "p90", "p99", "p99.9", "max"
        );
    }
    for part in PARTS.iter().filter(|part| {
        arguments.only.is_empty() || arguments.only.iter().any(|name| name == part.name)
    }) {
        let load = part.load(&arguments, &config, seconds, rate)?;
        let report = run(part, load, &arguments, &interrupted)?;
        if part.name == "mixed" && rate.is_none() {
            rate = Some(report.rate() / 2.0);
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
        profile(&arguments, &config, folder)?;
    }
    if arguments.json {
        let loads: Value = reports.iter().map(|(part, report)| to_json(part, report)).collect();
        println!("{:#}", json!({ "loads": loads }));
    }
    if interrupted.load(Ordering::Relaxed) {
        return Ok(ExitCode::from(130));
    }
    let errors: u64 = reports.iter().map(|(_, report)| report.errors).sum();
    if let Some(error) = reports.iter().find_map(|(_, report)| report.first_error.as_ref()) {
        eprintln!("{errors} requests failed; the first: {error}");
    }
    Ok(match reports.iter().all(|(_, report)| report.requests() > 0) {
        true if errors == 0 => ExitCode::SUCCESS,
        true => ExitCode::FAILURE,
        false => ExitCode::from(2),
    })
}

impl Part {
    fn load(
        &self,
        arguments: &Arguments,
        config: &ClusterConfig,
        seconds: f64,
        rate: Option<f64>,
    ) -> Result<Load> {
        let settings = &config.settings;
        Ok(Load {
            addresses: config.nodes.iter().map(|node| node.redis_address()).collect(),
            password: settings.password.as_ref().map(|password| password.expose().to_vec()),
            tls: settings.tls.clone(),
            clients: self.clients.unwrap_or(arguments.clients as usize),
            pipeline: 1,
            mix: self.mix,
            keys: self.keys.unwrap_or(arguments.keys),
            distribution: if self.zipfian { Distribution::Zipfian } else { Distribution::Uniform },
            value_bytes: self.value_bytes.unwrap_or(arguments.value_bytes),
            // Without a result of `mixed`, use a rate that any machine sustains.
            rate: self.paced.then(|| rate.unwrap_or(500.0)),
            duration: Duration::try_from_secs_f64(seconds).context("--seconds")?,
            warm_up: Duration::from_secs_f64(seconds / 5.0),
        })
    }
}

fn run(part: &Part, load: Load, arguments: &Arguments, interrupted: &AtomicBool) -> Result<Report> {
    let shows_progress = std::io::stderr().is_terminal() && !arguments.json;
    let report = load_generator::run(load, |progress| {
        if shows_progress {
            let seconds = progress.elapsed.as_secs_f64();
            eprint!("\r{:<8} {seconds:6.1} s {:>10} requests ", part.name, progress.requests);
        }
        !interrupted.load(Ordering::Relaxed)
    });
    if shows_progress {
        eprint!("\r{:60}\r", "");
    }
    report.with_context(|| format!("part {}", part.name))
}

fn print_row(part: &Part, report: &Report) {
    let latency_us = report.all_latency_us();
    print!("{:<8} {:<32} {:>10.0} {:>8}", part.name, part.what, report.rate(), report.errors);
    for percentile in PERCENTILES {
        print!(" {:>9.3}", latency_us.value_at_percentile(percentile) as f64 / 1000.0);
    }
    println!();
}

fn to_json(part: &Part, report: &Report) -> Value {
    let latency_us = report.all_latency_us();
    let timeline = report.timeline.iter().map(|second| [second.requests, second.latency_us_max]);
    let mut value = json!({
        "load": part.name, "what": part.what, "requests_per_second": report.rate(),
        "requests": report.requests(), "errors": report.errors,
        "seconds": report.elapsed.as_secs_f64(), "timeline": timeline.collect::<Vec<_>>(),
    });
    for (operation, latency_us) in OPERATIONS.iter().zip(&report.latency_us) {
        value[operation.name()] = json!(latency_us.len());
    }
    for percentile in PERCENTILES {
        value[format!("p{percentile}_us")] = json!(latency_us.value_at_percentile(percentile));
    }
    value
}

/// Profiles the leader under load.
fn profile(arguments: &Arguments, config: &ClusterConfig, folder: &Path) -> Result<()> {
    let seconds: u32 = if arguments.quick { 2 } else { 5 };
    let leads = |node: &&NodeConfig| {
        http::get(node.admin_address(), "/status", HTTP_TIMEOUT)
            .is_ok_and(|status| status.contains("\"role\": \"leader\""))
    };
    let leader = config.nodes.iter().find(leads).context("no node leads")?.admin_address();
    std::fs::create_dir_all(folder).with_context(|| format!("creating {}", folder.display()))?;
    for (page, file) in [("profile", "node_cpu.svg"), ("offcpu", "node_waits.svg")] {
        let load = PARTS[0].load(arguments, config, f64::from(seconds) + 1.0, None)?;
        let drawing = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(500));
            http::get(leader, &format!("/debug/{page}?seconds={seconds}"), HTTP_TIMEOUT)
        });
        load_generator::run(load, |_| true)?;
        let svg =
            drawing.join().expect("it does not panic").with_context(|| format!("/debug/{page}"))?;
        std::fs::write(folder.join(file), svg).with_context(|| format!("writing {file}"))?;
    }
    Ok(())
}

/// Starts three local nodes that exit with this program.
fn start_cluster() -> Result<Store> {
    let program = std::env::current_exe()?.with_file_name("kvserver");
    if !program.exists() {
        bail!(
            "{} is not there to be started; name a cluster that runs with --file",
            program.display()
        );
    }
    Store::start(Kind::Squall, &program, &std::env::temp_dir(), "")
}

fn wait_for_leader(config: &ClusterConfig) -> Result<()> {
    let kv_client = KvClient::new(config)?.with_timeout(START_TIMEOUT);
    kv_client.get("performance test").context("the cluster does not answer").map(drop)
}
