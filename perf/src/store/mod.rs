//! `store_bench`, which compares the store with etcd, Redis and Valkey: its options and its output.

mod contender;
mod cores;
mod partitions;
mod plan;
mod ratios;
mod results;
mod session;
mod tables;

use crate::figures::summarize;
use crate::page::{self, Table};
use crate::program::{self, Programs};
use crate::record::Record;
use crate::report::{number, progress};
use crate::servers::Kind;
use crate::wait::{check_stop, stop_on_signals};
use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{Parser, ValueEnum};
use contender::{Id, Server};
use partitions::{Benchmark, Results, placement};
use plan::Scope;
use results::{FAILOVER, MEMORY, RECOVERY, SNAPSHOTS};
use serde_json::{Value, json};
use session::Session;
use squall_api::partitions::PARTITIONS_MAX;
use squall_bench_harness::raise_descriptor_limit;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// With `--page`, the loads that the READMEs show get these rounds: about 4 minutes in all.
const HEADLINE_ROUNDS: u16 = 9;
const HEADLINE_SECONDS: f64 = 1.2;

const AFTER_HELP: &str = "\
What can be run (--only):
  write-1, write-16, write-64, write-256   writes of 64 bytes by so many clients
  write-64-1k, write-256-1k, write-100k    writes of 1 KiB, and of 100 KB by 64 clients
  write-many                               writes among 1.5 million keys, a third of them new
  read-1, read-64                          linearizable reads
  write-p16, read-p16                      64 clients that send 16 requests at a time
  script                                   EVALSHA of three commands
  publish                                  PUBLISH without subscribers
  incr, hset, lpush, zincrby, xadd         these commands
  failover                                 time without writes after the leader is killed
  recovery                                 a killed node loads a million keys of 100 bytes
  memory                                   bytes per string, per hash and per idle client
  snapshots                                the slowest writes while snapshots are taken, and without

With --partitions:
  unsplit     a store that was never split, and the build of --against
  cores       one node with 1, 2, 4, ... partitions and workers, and a Redis Cluster
  logs        three nodes with 1, 4 and 16 partitions, and a Redis Cluster
  shared      the memory that all workers write, and the cores at which it would bound the rate
  idle        CPU time and memory of a node with 64 replicas
  failover    time without writes after a node is killed, with 1 and 16 partitions
  split       the pause in a split of a million keys

With --cores:
  serial      the CPU time of the ordered work, which bounds the rate on any number of cores
  rate        the rates of Squall, Redis 8 and Valkey 9 with more and more threads, and a plot

Examples:
  store_bench --only write-64 --rounds 3 --seconds 1
  store_bench --only write-64 --stores squall,redis            without the other peers
  store_bench --page --stores squall --against OLD/kvserver    two builds of Squall, in turn
  store_bench --page --renew perf/store.md                     new figures for that page
  store_bench --partitions 8 --workers 8                       what partitions gain and cost
  store_bench --cores 10                                       what ten cores give without a split
  store_bench --placement                                      what growth and moves cost

Exit status: 0 measured, 1 failed or stopped, 2 wrong usage.";

/// Measures Squall against etcd, Redis and Valkey: the same load on each in turn, on this machine,
/// with every write synced before its reply.
///
/// A store that is not installed is reported as skipped. A ratio divides the medians of the rounds.
#[derive(Parser)]
#[command(version, after_help = AFTER_HELP)]
pub struct Arguments {
    /// Measured rounds; at most three for slow experiments. By default 5, and 3 with --page and
    /// --cores.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: Option<u16>,
    /// Seconds that a store is under load in a round. By default 1.5; 0.6 with --page and
    /// --partitions; 0.8 with --cores.
    #[arg(long, value_parser = positive_seconds)]
    seconds: Option<f64>,
    /// Smoke test: one short round of a few loads.
    #[arg(long, conflicts_with = "page")]
    quick: bool,
    /// Only what perf/store.md shows. By default write-64 and read-64, which the README shows, get
    /// 9 rounds of 1.2 s.
    #[arg(long)]
    page: bool,
    /// Measure partitions instead; see perf/partitions.md. The largest single node has this many.
    #[arg(long, conflicts_with = "page", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u16).range(2..PARTITIONS_MAX as i64))]
    partitions: Option<u16>,
    /// The workers of that node; by default one for each partition.
    #[arg(long, requires = "partitions", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1024))]
    workers: Option<u16>,
    /// Measure what up to this many threads give one group instead; see perf/cores.md.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(2..=64))]
    #[arg(conflicts_with_all = ["page", "partitions", "placement", "against"])]
    cores: Option<u16>,
    /// Where --cores draws the rates.
    #[arg(long, requires = "cores", value_name = "FILE", default_value = "cores.svg")]
    plot: PathBuf,
    /// Measure growth from 3 to 6 nodes and moves of replicas instead; see perf/placement.md.
    #[arg(long)]
    #[arg(conflicts_with_all = ["page", "partitions", "seconds", "only", "stores", "against"])]
    placement: bool,
    /// Only these; see below.
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    only: Vec<String>,
    /// Only these servers.
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    stores: Vec<Server>,
    /// The kvserver to measure; by default the one in this program's folder.
    #[arg(long, value_name = "PROGRAM")]
    kvserver: Option<PathBuf>,
    /// Another build of kvserver to compare with.
    #[arg(long, value_name = "PROGRAM")]
    against: Option<PathBuf>,
    /// The folder for the data of all stores.
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    disk: PathBuf,
    /// Print all rounds as one JSON object instead of tables.
    #[arg(long)]
    json: bool,
    /// Write that JSON object to a dated file in this folder.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// In these Markdown files, replace each table that has the head of one of the summaries.
    /// A failed run replaces none.
    #[arg(long, value_delimiter = ',', value_name = "FILES")]
    renew: Vec<PathBuf>,
}

fn positive_seconds(text: &str) -> Result<f64> {
    let seconds: f64 = text.parse()?;
    ensure!(seconds > 0.0 && seconds.is_finite(), "it must be above 0");
    Ok(seconds)
}

impl Arguments {
    fn scope(&self) -> Scope {
        match self {
            Self { quick: true, .. } => Scope::Quick,
            Self { page: true, .. } => Scope::Page,
            _ => Scope::Full,
        }
    }

    /// Returns whether to run an experiment, which needs `scope` unless `--only` names it.
    fn wants(&self, key: &str, scope: Scope) -> bool {
        (self.only.is_empty() && scope <= self.scope()) || self.only.iter().any(|only| only == key)
    }

    fn rounds(&self) -> u16 {
        self.rounds.unwrap_or(match self.scope() {
            Scope::Quick => 1,
            Scope::Page => 3,
            Scope::Full if self.cores.is_some() => 3,
            Scope::Full => 5,
        })
    }

    fn seconds(&self) -> f64 {
        self.seconds.unwrap_or(match self.scope() {
            Scope::Quick => 0.3,
            Scope::Full if self.partitions.is_some() => 0.6,
            Scope::Full if self.cores.is_some() => 0.8,
            Scope::Page => 0.6,
            Scope::Full => 1.5,
        })
    }

    /// Returns the rounds of the load `key`, and the length of each.
    fn rounds_and_seconds(&self, key: &str) -> (u16, f64) {
        if self.page && plan::HEADLINE.iter().any(|(headline, _)| *headline == key) {
            return self.headline_rounds_and_seconds();
        }
        (self.rounds(), self.seconds())
    }

    fn headline_rounds_and_seconds(&self) -> (u16, f64) {
        (self.rounds.unwrap_or(HEADLINE_ROUNDS), self.seconds.unwrap_or(HEADLINE_SECONDS))
    }

    fn say(&self, text: &str) {
        if !self.json && !text.is_empty() {
            println!("{text}");
        }
    }

    /// Returns the selected contenders that are installed, with their programs.
    fn find_contenders(&self, folders: &[PathBuf]) -> Result<Vec<(Id, PathBuf)>> {
        let mut servers = Server::value_variants().to_vec();
        servers.retain(|server| self.stores.is_empty() || self.stores.contains(server));
        if self.placement {
            servers = vec![Server::Squall];
        } else if self.cores.is_some() {
            servers.retain(|server| cores::SERVERS.contains(server) && *server != Server::Squall);
            servers.insert(0, Server::Squall);
        } else if self.partitions.is_some() {
            let is_wanted = |server: &Server| *server == Server::Redis8;
            servers =
                [Server::Squall].into_iter().chain(servers.into_iter().filter(is_wanted)).collect();
        }
        let mut found = Vec::new();
        for server in servers {
            let is_squall = server.kind() == Kind::Squall;
            let named = self.kvserver.clone().filter(|_| is_squall);
            match named.map_or_else(|| server.find(folders), Ok) {
                Ok(program) => found.push((Id::This(server), program)),
                Err(hint) if is_squall => bail!("kvserver is not built: {hint}"),
                Err(hint) => eprintln!("SKIPPED: {}: not installed; {hint}\n", server.label()),
            }
            if let (Server::Squall | Server::SquallAlone, Some(other)) = (server, &self.against) {
                found.push((Id::Other(server), other.clone()));
            }
        }
        Ok(found)
    }
}

/// Returns the median time to write and sync 4 KiB: the lower bound for any store's writes.
fn sync_us(disk: &Path) -> Result<f64> {
    let path = tempfile::NamedTempFile::new_in(disk).with_context(|| disk.display().to_string())?;
    let mut file = File::create(path.path())?;
    let mut times_us = Vec::new();
    for _ in 0..50 {
        let started = Instant::now();
        file.write_all(&[7; 4096])?;
        file.sync_data()?;
        times_us.push(started.elapsed().as_secs_f64() * 1e6);
    }
    Ok(summarize(&times_us).context("times")?.median)
}

/// Returns the first failure of a contender in a run's JSON object.
fn first_failure(record: &Value) -> Option<anyhow::Error> {
    record["experiments"].as_array()?.iter().find_map(|experiment| {
        let entries = experiment["entries"].as_array()?;
        let failed = entries.iter().find(|entry| entry["failure"].is_string())?;
        let (key, label) = (experiment["key"].as_str()?, failed["label"].as_str()?);
        Some(anyhow!("{key}: {label}: {}", failed["failure"].as_str()?))
    })
}

/// The results of a run that has measured something.
struct Measured {
    figures: Value,
    /// The tables that `--renew` replaces.
    summaries: Vec<Table>,
    /// A late failure does not discard the earlier experiments.
    outcome: Result<()>,
}

/// Prints the tables, and adds the experiments to `figures`.
fn measure_stores(mut session: Session, mut figures: Value) -> Result<Measured> {
    let outcome = session.run();
    progress("");
    if session.experiments.is_empty() || check_stop().is_err() {
        outcome?;
        bail!("nothing was measured");
    }
    let Session { arguments, experiments, .. } = session;
    figures["experiments"] = experiments.iter().map(|one| one.to_json(arguments)).collect();
    if arguments.page {
        let (rounds, seconds) = arguments.headline_rounds_and_seconds();
        figures["headline"] = json!({ "rounds": rounds, "seconds": seconds });
    }
    let summaries = Vec::from(tables::summaries(&experiments, &figures));
    if arguments.page {
        summaries.iter().for_each(|table| arguments.say(&table.to_string()));
    }
    arguments.say(&tables::builds(&experiments).to_string());
    arguments.say(&tables::tracked(&experiments).to_string());
    Ok(Measured { figures, summaries, outcome })
}

/// As [`measure_stores`], for `--partitions`.
fn measure_partitions(session: &Session, partitions: u16, figures: Value) -> Result<Measured> {
    let workers = session.arguments.workers.unwrap_or(partitions);
    let mut benchmark = Benchmark { session, partitions, workers, results: Results::default() };
    let outcome = benchmark.run();
    present(session, &benchmark.results, figures, outcome)
}

/// As [`measure_stores`], for `--cores`.
fn measure_cores(session: &Session, cores: u16, figures: Value) -> Result<Measured> {
    let mut results = Results::default();
    let outcome = cores::run(session, cores, &mut results);
    present(session, &results, figures, outcome)
}

/// As [`measure_stores`], for `--placement`.
fn measure_placement(session: &Session, mut figures: Value) -> Result<Measured> {
    // A round lasts as long as its moves.
    figures["seconds"] = Value::Null;
    let mut results = Results::default();
    let outcome = placement::run(session, &mut results);
    present(session, &results, figures, outcome)
}

/// Prints the tables of `results`, and adds them to `figures`.
fn present(
    session: &Session,
    results: &Results,
    mut figures: Value,
    outcome: Result<()>,
) -> Result<Measured> {
    progress("");
    check_stop()?;
    results.add_to(&mut figures);
    let measured = results.tables();
    measured.iter().rev().for_each(|table| session.arguments.say(&table.to_string()));
    let summaries = measured.into_iter().chain([tables::run(&figures)]).collect();
    Ok(Measured { figures, summaries, outcome })
}

fn run(arguments: &Arguments) -> Result<()> {
    if let Some(missing) = arguments.renew.iter().find(|page| !page.is_file()) {
        bail!("--renew: there is no file {}", missing.display());
    }
    let mut folders = program::folders();
    folders.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    let available = arguments.find_contenders(&folders)?;
    let programs = Programs::new(folders, program::default_cpu(), Duration::from_secs(120));
    stop_on_signals()?;
    raise_descriptor_limit();
    let record = Record::begin(match (arguments.partitions, arguments.cores) {
        (Some(_), _) => "partitions",
        (_, Some(_)) => "cores",
        _ if arguments.placement => "placement",
        _ => "store",
    });
    let sync_us = sync_us(&arguments.disk)?;
    arguments.say(&format!("{}; 4 KiB are on disk in {} µs\n", record.headline(), number(sync_us)));
    let versions: Value = available
        .iter()
        .filter(|(id, _)| matches!(id, Id::This(_)))
        .map(|(id, program)| (id.server().product(), contender::version(program)))
        .collect();

    let session = Session { arguments, programs, available, experiments: Vec::new() };
    let of_run = record.with(json!({
        "sync_us": sync_us, "versions": versions,
        "rounds": arguments.rounds(), "seconds": arguments.seconds(),
    }));
    let Measured { figures, summaries, outcome } = match (arguments.partitions, arguments.cores) {
        (Some(count), _) => measure_partitions(&session, count, of_run)?,
        (_, Some(count)) => measure_cores(&session, count, of_run)?,
        _ if arguments.placement => measure_placement(&session, of_run)?,
        _ => measure_stores(session, of_run)?,
    };
    if arguments.json {
        println!("{figures}");
    }
    if let Some(folder) = &arguments.out {
        arguments.say(&format!("written to {}", record.write(folder, &figures)?.display()));
    }
    outcome?;
    first_failure(&figures).map_or(Ok(()), Err)?;
    for path in &arguments.renew {
        let count = page::renew(path, &summaries)?;
        arguments.say(&format!("tables renewed in {}: {count}", path.display()));
    }
    Ok(())
}

pub fn main(arguments: Arguments) -> ExitCode {
    let loads = plan::all_cases().map(|case| case.key);
    let known: Vec<_> = match arguments.partitions {
        Some(_) => partitions::KEYS.into(),
        None if arguments.cores.is_some() => cores::KEYS.into(),
        None => loads.chain([FAILOVER, RECOVERY, MEMORY, SNAPSHOTS]).collect(),
    };
    if let Some(unknown) = arguments.only.iter().find(|key| !known.contains(&key.as_str())) {
        eprintln!("store_bench: there is no `{unknown}`; there are {}", known.join(", "));
        return ExitCode::from(2);
    }
    match run(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("store_bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_measures_the_loads_of_the_readme_longest() {
        let rounds =
            |line: &str, key| Arguments::parse_from(line.split(' ')).rounds_and_seconds(key);
        assert_eq!(rounds("store_bench --page", "read-64"), (9, 1.2));
        assert_eq!(rounds("store_bench --page", "script"), (3, 0.6));
        assert_eq!(rounds("store_bench --page --rounds 2", "write-64"), (2, 1.2));
        assert_eq!(rounds("store_bench --quick", "write-64"), (1, 0.3));
    }
}
