//! `kvctl bench`: its options, and a run of the load generator.

mod ids;
mod keys;
mod report;

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use serde_json::json;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use squall_client::load_generator::{
    self, Distribution, Load, OPERATIONS, Operation, Progress, Report,
};

use super::output::{OutputFormat, say};
use super::{Cluster, FAILED};
use ids::Comparison;
use keys::MemoryGuard;

/// The weight of each of [`OPERATIONS`].
type Mix = [u32; OPERATIONS.len()];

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
    /// The relative frequency of each operation.
    #[arg(long, default_value = "get=1,put=1,append=0", value_parser = parse_mix)]
    mix: Mix,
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
    /// Benchmark ways to generate unique ids instead: INCR, NEXTID, and ids cached in each client.
    #[arg(long, conflicts_with_all = ["pipeline", "mix", "keys", "zipfian", "value_bytes", "rate"])]
    ids: bool,
    /// Overwrite the keys key:0000000000 and up, and keep them after the run. Only for a cluster
    /// without data.
    #[arg(long, conflicts_with = "ids")]
    keep_keys: bool,
    /// Run no benchmark; only delete the keys that killed runs have left behind.
    #[arg(long, conflicts_with_all = ["ids", "keep_keys"])]
    clean: bool,
}

fn parse_mix(text: &str) -> Result<Mix, String> {
    let mut mix = Mix::default();
    for part in text.split(',') {
        let malformed = || format!("`{part}` is not get=N, put=N or append=N");
        let (name, weight) = part.split_once('=').ok_or_else(malformed)?;
        let index = OPERATIONS
            .iter()
            .position(|operation| operation.name() == name.trim())
            .ok_or_else(malformed)?;
        // 16 bits, so that the sum of the weights cannot overflow.
        mix[index] = weight.trim().parse::<u16>().map_err(|_| malformed())?.into();
    }
    if mix.iter().all(|weight| *weight == 0) { Err("nothing to do".into()) } else { Ok(mix) }
}

fn parse_rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if rate.is_finite() && rate > 0.0 => Ok(rate),
        _ => Err("not a positive number".into()),
    }
}

fn includes(load: &Load, operation: Operation) -> bool {
    load.mix[operation as usize] > 0
}

impl Bench {
    pub fn run(self, cluster: &Cluster) -> Result<ExitCode> {
        if self.clean {
            return clean(cluster);
        }
        let interrupted = catch_stop_signals()?;
        if self.ids {
            let comparison = Comparison {
                clients: self.clients as usize,
                warm_up: Duration::try_from_secs_f64(self.warm_up)?,
                duration: Duration::try_from_secs_f64(self.seconds)?,
                interrupted,
            };
            return comparison.run(cluster);
        }
        let load = self.load(cluster)?;
        let proceed = || !interrupted.load(Ordering::Relaxed);
        let report = if self.keep_keys {
            measure(cluster, load, load_generator::KEY_PREFIX, proceed)?
        } else {
            measure_with_own_keys(cluster, load, proceed)?
        };
        report::print(&report, cluster.format);
        if let Some(error) = &report.first_error {
            eprintln!("kvctl: {} requests failed; the first: {error}", report.errors);
        }
        Ok(if report.requests() == 0 { ExitCode::from(FAILED) } else { ExitCode::SUCCESS })
    }

    fn load(&self, cluster: &Cluster) -> Result<Load> {
        Ok(Load {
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
            duration: Duration::try_from_secs_f64(self.seconds)?,
            warm_up: Duration::try_from_secs_f64(self.warm_up)?,
        })
    }
}

fn clean(cluster: &Cluster) -> Result<ExitCode> {
    let deleted = keys::delete(cluster, keys::PREFIX)?;
    match cluster.format {
        OutputFormat::Text => say!("deleted {deleted} keys of earlier runs"),
        OutputFormat::Json => say!("{}", json!({ "deleted": deleted })),
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns a flag that a stop signal sets, so that the run can delete its keys. A second SIGINT
/// ends the program.
fn catch_stop_signals() -> io::Result<Arc<AtomicBool>> {
    let interrupted = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register_conditional_default(SIGINT, Arc::clone(&interrupted))?;
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register(signal, Arc::clone(&interrupted))?;
    }
    Ok(interrupted)
}

fn measure_with_own_keys(
    cluster: &Cluster,
    load: Load,
    proceed: impl Fn() -> bool,
) -> Result<Report> {
    let mut memory = MemoryGuard::new(cluster, &load)?;
    keys::with_own_prefix(cluster, |prefix| {
        let creates_keys = includes(&load, Operation::Put) || includes(&load, Operation::Append);
        if !creates_keys {
            keys::fill(cluster, prefix, &load, &proceed)?;
        }
        measure(cluster, load, prefix, || proceed() && memory.has_room())
    })
}

/// Runs the load while `proceed` returns true, and shows its progress on a terminal.
fn measure(
    cluster: &Cluster,
    load: Load,
    prefix: &str,
    mut proceed: impl FnMut() -> bool,
) -> Result<Report> {
    let shows_progress = io::stderr().is_terminal() && cluster.format == OutputFormat::Text;
    // Unlike `eprint!`, this survives a closed terminal, after which the keys must be deleted.
    let show = |text: &str| _ = io::stderr().write_all(text.as_bytes());
    let mut last = Progress { elapsed: Duration::ZERO, requests: 0, errors: 0 };
    let report = load_generator::run_with_prefix(load, prefix, |now| {
        if shows_progress && now.elapsed > last.elapsed {
            show(&progress_line(&last, &now));
            last = now;
        }
        proceed()
    })?;
    if shows_progress {
        show("\n");
    }
    Ok(report)
}

fn progress_line(last: &Progress, now: &Progress) -> String {
    let rate = (now.requests - last.requests) as f64 / (now.elapsed - last.elapsed).as_secs_f64();
    let seconds = now.elapsed.as_secs_f64();
    format!("\r{seconds:6.1} s {rate:10.0} requests/s {:8} errors ", now.errors)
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
}
