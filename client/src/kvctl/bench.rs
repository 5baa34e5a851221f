//! Runs the load generator and prints its report.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::{Value, json};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::bench_ids::Comparison;
use super::bench_keys::{self, MemoryGuard};
use super::output::say;
use super::{Cluster, FAILED};
use crate::load_generator::{self, Distribution, Load, OPERATIONS, Progress, Report};

const PERCENTILES: [(&str, f64); 6] = [
    ("p50", 50.0),
    ("p90", 90.0),
    ("p99", 99.0),
    ("p99.9", 99.9),
    ("p99.99", 99.99),
    ("max", 100.0),
];
const BAR_WIDTH: usize = 50;

const AFTER_HELP: &str = "\
Without --rate each client sends its next request as soon as it has a reply. With --rate requests
are due at fixed times, and latency counts from when a request was due, as users experience it.

A run has its own keys, which begin with `kvctl-bench:`, and deletes them at its end, also after
Ctrl-C or SIGTERM. A run that only reads creates them first. A run is refused if its keys may not
fit below the memory limit, and ends early if appends reach that limit.

Examples:
  kvctl bench                                  kvctl bench --mix get=1,put=0 --keys 1000000
  kvctl bench --rate 5000 --seconds 30         kvctl bench --clients 1 --value-bytes 1024 --json";

#[derive(clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct Bench {
    /// The number of connections, spread over the nodes.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    clients: u32,
    /// How many requests a client sends before it waits for their replies.
    #[arg(long, short = 'P', default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pipeline: u32,
    /// How long to measure.
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Seconds to run before measuring.
    #[arg(long, default_value_t = 1.0)]
    warm_up: f64,
    /// The weight of each operation.
    #[arg(long, default_value = "get=1,put=1,append=0", value_parser = parse_mix)]
    mix: [u32; 3],
    /// The number of distinct keys.
    #[arg(long, default_value_t = 100_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// Favour a few hot keys, as YCSB does, instead of choosing uniformly.
    #[arg(long)]
    zipfian: bool,
    /// The size of a value.
    #[arg(long, default_value_t = 64)]
    value_bytes: usize,
    /// Requests per second, over all clients.
    #[arg(long, value_parser = parse_rate)]
    rate: Option<f64>,
    /// Compare sources of unique numbers instead: INCR, NEXTID, and a supply in each client.
    #[arg(long, conflicts_with_all = ["pipeline", "mix", "keys", "zipfian", "value_bytes", "rate"])]
    ids: bool,
    /// Overwrite the keys from key:0000000000 on, and leave them. Only for a cluster without data.
    #[arg(long, conflicts_with = "ids")]
    keep_keys: bool,
    /// Only delete the keys of runs that were killed.
    #[arg(long, conflicts_with_all = ["ids", "keep_keys"])]
    clean: bool,
}

fn parse_mix(text: &str) -> Result<[u32; 3], String> {
    let mut mix = [0; 3];
    for part in text.split(',') {
        let known = || format!("`{part}` is not get=N, put=N or append=N");
        let (name, weight) = part.split_once('=').ok_or_else(known)?;
        let index = OPERATIONS
            .iter()
            .position(|operation| operation.name() == name.trim())
            .ok_or_else(known)?;
        mix[index] = weight.trim().parse::<u16>().map_err(|_| known())?.into();
    }
    if mix == [0; 3] { Err("nothing to do".into()) } else { Ok(mix) }
}

fn parse_rate(text: &str) -> Result<f64, String> {
    text.parse()
        .ok()
        .filter(|rate: &f64| rate.is_finite() && *rate > 0.0)
        .ok_or_else(|| "not a positive number".into())
}

impl Bench {
    pub fn run(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let seconds = |seconds: f64| Duration::try_from_secs_f64(seconds);
        if self.clean {
            let deleted = bench_keys::delete(cluster, bench_keys::PREFIX)?;
            match cluster.json {
                true => say!("{}", json!({ "deleted": deleted })),
                false => say!("deleted {deleted} keys of earlier runs"),
            }
            return Ok(ExitCode::SUCCESS);
        }
        // A signal ends the run, which then deletes its keys. A second SIGINT ends the program.
        let interrupted = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register_conditional_default(SIGINT, Arc::clone(&interrupted))?;
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, Arc::clone(&interrupted))?;
        }
        if self.ids {
            let (warm_up, duration) = (seconds(self.warm_up)?, seconds(self.seconds)?);
            let clients = self.clients as usize;
            return Comparison { clients, warm_up, duration, interrupted }.run(cluster);
        }
        let load = Load {
            addresses: cluster.redis_addresses()?,
            password: cluster.password().map(<[u8]>::to_vec),
            tls: cluster.config.settings.tls.clone(),
            clients: self.clients as usize,
            pipeline: self.pipeline as usize,
            mix: self.mix,
            keys: self.keys,
            distribution: if self.zipfian { Distribution::Zipfian } else { Distribution::Uniform },
            value_bytes: self.value_bytes,
            rate: self.rate,
            duration: seconds(self.seconds)?,
            warm_up: seconds(self.warm_up)?,
        };
        let proceed = || !interrupted.load(Ordering::Relaxed);
        let report = if self.keep_keys {
            measure(cluster, load, load_generator::KEY_PREFIX, proceed)?
        } else {
            let mut memory = MemoryGuard::new(cluster, &load)?;
            bench_keys::scoped(cluster, |prefix| {
                if let [_, 0, 0] = load.mix {
                    bench_keys::fill(cluster, prefix, &load, proceed)?;
                }
                measure(cluster, load, prefix, || proceed() && memory.has_room())
            })?
        };
        if cluster.json {
            say!("{:#}", to_json(&report));
        } else {
            say!("{}", to_text(&report).trim_end());
        }
        if let Some(error) = &report.first_error {
            eprintln!("kvctl: {} requests failed; the first: {error}", report.errors);
        }
        Ok(if report.requests() == 0 { ExitCode::from(FAILED) } else { ExitCode::SUCCESS })
    }
}

/// Runs the load, and shows its progress on a terminal.
fn measure(
    cluster: &Cluster,
    load: Load,
    prefix: &str,
    mut proceed: impl FnMut() -> bool,
) -> anyhow::Result<Report> {
    let shows_progress = std::io::stderr().is_terminal() && !cluster.json;
    // Unlike `eprint!`, this survives a closed terminal, after which the keys must be deleted.
    let show = |text: &str| _ = std::io::stderr().write_all(text.as_bytes());
    let mut last = Progress { elapsed: Duration::ZERO, requests: 0, errors: 0 };
    let report = load_generator::run_with_prefix(load, prefix, |now| {
        if shows_progress && now.elapsed > last.elapsed {
            let rate =
                (now.requests - last.requests) as f64 / (now.elapsed - last.elapsed).as_secs_f64();
            let (seconds, errors) = (now.elapsed.as_secs_f64(), now.errors);
            show(&format!("\r{seconds:6.1} s {rate:10.0} requests/s {errors:8} errors "));
            last = now;
        }
        proceed()
    })?;
    if shows_progress {
        show("\n");
    }
    Ok(report)
}

fn to_json(report: &Report) -> Value {
    let latency = |latency_us: &Histogram<u64>| {
        let mut value = json!({ "requests": latency_us.len(), "mean_us": latency_us.mean() });
        for (name, percentile) in PERCENTILES {
            value[format!("{name}_us")] = json!(latency_us.value_at_percentile(percentile));
        }
        value
    };
    let timeline = report.timeline.iter().map(|second| [second.requests, second.latency_us_max]);
    let mut value = json!({
        "seconds": report.elapsed.as_secs_f64(),
        "requests_per_s": report.rate(),
        "errors": report.errors,
        "first_error": report.first_error,
        "all": latency(&report.all_latency_us()),
        "timeline": timeline.collect::<Value>(),
    });
    for (operation, latency_us) in
        OPERATIONS.iter().zip(&report.latency_us).filter(|(_, latency_us)| !latency_us.is_empty())
    {
        value[operation.name()] = latency(latency_us);
    }
    value
}

fn to_text(report: &Report) -> String {
    let mut text = format!(
        "{} requests in {:.1} s: {:.0} per second, {} errors\n\n{:8}{:>10}",
        report.requests(),
        report.elapsed.as_secs_f64(),
        report.rate(),
        report.errors,
        "ms",
        "requests"
    );
    for (name, _) in PERCENTILES {
        text += &format!("{name:>10}");
    }
    text.push('\n');
    let used =
        OPERATIONS.iter().zip(&report.latency_us).filter(|(_, latency_us)| !latency_us.is_empty());
    for (operation, latency_us) in used {
        text += &format!("{:8}{:>10}", operation.name(), latency_us.len());
        for (_, percentile) in PERCENTILES {
            text +=
                &format!("{:>10.3}", latency_us.value_at_percentile(percentile) as f64 / 1000.0);
        }
        text.push('\n');
    }
    text.push('\n');
    text + &bars(&report.all_latency_us())
}

/// Draws a histogram with one bar per power of two.
fn bars(latency_us: &Histogram<u64>) -> String {
    let mut steps: Vec<(u64, u64)> = Vec::new();
    for step in latency_us.iter_log(1, 2.0) {
        steps.push((step.value_iterated_to(), step.count_since_last_iteration()));
    }
    let most = steps.iter().map(|(_, count)| *count).max().unwrap_or(0).max(1);
    let first = steps.iter().position(|(_, count)| *count > 0).unwrap_or(0);
    let line = |(up_to_us, count): &(u64, u64)| {
        let bar = "█".repeat((*count as f64 / most as f64 * BAR_WIDTH as f64).ceil() as usize);
        format!("up to {:>10.3} ms {count:>10} {bar}\n", (*up_to_us + 1) as f64 / 1000.0)
    };
    steps[first..].iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mixes() {
        assert_eq!(parse_mix("get=1,put=2"), Ok([1, 2, 0]));
        assert_eq!(parse_mix("append=3"), Ok([0, 0, 3]));
        for bad in ["", "get", "get=x", "set=1", "get=0", "get=-1"] {
            assert!(parse_mix(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn bars_count_every_request_once() {
        let mut latency_us = Histogram::new_with_bounds(1, 1_000_000, 3).unwrap();
        for value in [1, 3, 100, 100, 900_000] {
            latency_us.record(value).unwrap();
        }
        let text = bars(&latency_us);
        let counts = text
            .lines()
            .map(|line| line.split_whitespace().nth(4).unwrap().parse::<u64>().unwrap());
        assert_eq!(counts.sum::<u64>(), 5);
    }
}
