//! Benchmarks the store against etcd and redis-server. `make bench` runs it.

mod plan;

use crate::figures::{Rounds, Summary, alternate, summarize};
use crate::load::store::StoreFigures;
use crate::program::{self, Programs};
use crate::record::Record;
use crate::report::{number, progress, table};
use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use plan::{LOADS, Load, STORES};
use serde_json::{Value, json};
use signal_hook::consts::{SIGINT, SIGTERM};
use squall_perf::servers::{Kind, Store};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const AFTER_HELP: &str = "\
What can be run (--only):
  write-1, write-16, write-64, write-256   writes of 64 bytes by so many clients
  write-p16                                the same by 64 clients that send 16 at a time
  write-64-1k, write-256-1k                writes of 1 KiB
  read-1, read-64                          linearizable reads
  failover                                 time without writes after the leader is killed
  recovery                                 a killed node loads a million keys of 100 bytes
  snapshots                                the slowest writes while snapshots are taken, and without

Quickly, for one figure:
  store_bench --only write-64 --rounds 3 --seconds 1
  store_bench --only write-64 --stores squall        without the peers
  store_bench --only write-64 --against OLD/kvserver  two builds of Squall, in turn

Exit status: 0 measured (even if a target is missed), 1 failed or stopped, 2 wrong usage.";

/// Measures Squall against etcd and redis-server: the same load on each in turn, on this machine,
/// with every write synced before its reply.
///
/// A store that is not installed is reported as skipped. Ratios are medians of per-round ratios.
#[derive(Parser)]
#[command(version, after_help = AFTER_HELP)]
pub struct Arguments {
    /// Measured rounds; at most three for slow experiments.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: u16,
    /// Seconds that a store is under load in a round.
    #[arg(long, default_value_t = 1.5)]
    seconds: f64,
    /// Smoke test: one short round of a few loads.
    #[arg(long)]
    quick: bool,
    /// Only these; see below.
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    only: Vec<String>,
    /// Only these: squall, etcd, redis.
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    stores: Vec<String>,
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
}

const FAILOVER: &str = "failover";
const RECOVERY: &str = "recovery";
const SNAPSHOTS: &str = "snapshots";

const KEYS: u32 = 10_000;
/// etcd is fastest when clients share a gRPC connection. With more than 32, values of 1 KiB would
/// overflow the HTTP/2 window.
const ETCD_CLIENTS_PER_CONNECTION: u32 = 32;
/// Keys in the recovery and snapshot experiments.
const MANY_KEYS: u32 = 1_000_000;
/// A node with a log this short takes snapshots continuously.
const LOG_BYTES_FOR_MANY_SNAPSHOTS: u64 = 4 << 20;
const LONG_ROUNDS_MAX: u16 = 3;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

struct Contender {
    kind: Kind,
    label: String,
    store: Store,
}

struct Session {
    arguments: Arguments,
    programs: Programs,
    /// Set by SIGINT and SIGTERM.
    stopping: Arc<AtomicBool>,
    /// The rows of the final table of targets.
    judged: Vec<Vec<String>>,
}

fn words(load: &Load, seconds: f64) -> Vec<String> {
    vec![
        format!("--operation={}", load.operation),
        format!("--clients={}", load.clients),
        format!("--pipeline={}", load.pipeline),
        format!("--value-bytes={}", load.value_bytes),
        format!("--seconds={seconds}"),
    ]
}

impl Session {
    fn say(&self, text: &str) {
        if !self.arguments.json {
            println!("{text}");
        }
    }

    /// Returns whether to run an experiment. `--quick` skips slow ones unless `--only` names them.
    fn wants(&self, key: &str, is_quick: bool) -> bool {
        let only = &self.arguments.only;
        (only.is_empty() && (is_quick || !self.arguments.quick))
            || only.iter().any(|wanted| wanted == key)
    }

    fn wants_store(&self, key: &str) -> bool {
        let stores = &self.arguments.stores;
        stores.is_empty() || stores.iter().any(|wanted| wanted == key)
    }

    fn rounds(&self, most: u16) -> u16 {
        if self.arguments.quick { 1 } else { self.arguments.rounds.min(most) }
    }

    fn seconds(&self) -> f64 {
        if self.arguments.quick { 0.5 } else { self.arguments.seconds }
    }

    /// Returns the server program, if it is installed.
    fn program(&self, kind: Kind) -> Option<PathBuf> {
        let named = self.arguments.kvserver.clone().filter(|_| kind == Kind::Squall);
        named.or_else(|| self.programs.find(kind.program()))
    }

    fn check_stop(&self) -> Result<()> {
        ensure!(!self.stopping.load(Ordering::Relaxed), "stopped");
        Ok(())
    }

    /// Starts the selected stores and fills them with keys.
    fn start_contenders(&self) -> Result<Vec<Contender>> {
        let mut wanted = Vec::new();
        for (kind, _, label) in STORES.into_iter().filter(|(_, key, _)| self.wants_store(key)) {
            match self.program(kind) {
                Some(program) => wanted.push((kind, label.to_owned(), program)),
                None => eprintln!("SKIPPED: {} is not installed\n", kind.program()),
            }
            if let (Kind::Squall, Some(other)) = (kind, &self.arguments.against) {
                wanted.push((kind, format!("{label}, other build"), other.clone()));
            }
        }
        let mut contenders = Vec::new();
        for (kind, label, program) in wanted {
            self.check_stop()?;
            progress(&format!("starting {label}"));
            let store = Store::start(kind, &program, &self.arguments.disk, "")?;
            let mut contender = Contender { kind, label, store };
            self.fill(&mut contender, KEYS, 64)?;
            contenders.push(contender);
        }
        progress("");
        Ok(contenders)
    }

    /// Writes all keys once.
    fn fill(&self, contender: &mut Contender, keys: u32, value_bytes: u32) -> Result<()> {
        // gRPC has no pipelining.
        let pipeline = if contender.kind == Kind::Etcd { 1 } else { 64 };
        let load = Load { operation: "put", clients: 64, pipeline, value_bytes, ..LOADS[0] };
        let mut words = words(&load, 0.0);
        words.extend(["--fill".into(), format!("--keys={keys}")]);
        self.run_load(contender, words).map(drop)
    }

    /// Runs the load generator against the leader of a store.
    fn run_load(&self, contender: &mut Contender, mut words: Vec<String>) -> Result<StoreFigures> {
        let leader = contender.store.leader()?;
        words.push(contender.store.address(leader).to_string());
        words.extend(
            contender.store.processes().iter().map(|process| format!("--server={process}")),
        );
        if contender.kind == Kind::Etcd {
            words.extend([
                "--protocol=etcd".into(),
                format!("--share={ETCD_CLIENTS_PER_CONNECTION}"),
            ]);
        }
        let figures = self.programs.store_load(&words);
        self.check_stop()?;
        let figures = figures?;
        ensure!(
            figures.requests > 0 && figures.failures == 0,
            "{} requests failed",
            figures.failures
        );
        Ok(figures)
    }

    /// Measures one load on each store in turn.
    fn load(&mut self, load: &Load, contenders: &mut [Contender]) -> Result<Value> {
        let mut taking_part: Vec<_> = contenders
            .iter_mut()
            .filter(|contender| {
                contender.kind == Kind::Squall || load.peers.contains(&contender.kind)
            })
            .collect();
        let labels: Vec<_> = taking_part.iter().map(|contender| contender.label.clone()).collect();
        let (rounds, seconds) = (self.rounds(u16::MAX), self.seconds());
        let results = alternate(load.title, labels.into_iter(), 1..=rounds, |index| {
            self.check_stop()?;
            self.run_load(taking_part[index], words(load, seconds)).map(Some)
        });
        self.check_stop()?;
        let kinds: Vec<Kind> = taking_part.iter().map(|contender| contender.kind).collect();
        self.print_load(load, &results);
        let judged = self.judge(load, &kinds, &results);
        let entries: Vec<Value> = results
            .iter()
            .map(|result| {
                json!({
                    "label": result.label, "failure": result.failure, "rounds": result.rounds,
                    "requests_per_s": result.summary(|figures| figures.requests_per_s),
                    "p50_us": result.summary(|figures| figures.p50_us),
                    "p99_us": result.summary(|figures| figures.p99_us),
                    "server_cpu_us": result.summary(|figures| figures.server_cpu_us),
                })
            })
            .collect();
        Ok(json!({
            "key": load.key, "title": load.title, "seconds": seconds, "entries": entries,
            "targets": judged,
        }))
    }

    fn print_load(&self, load: &Load, results: &[Rounds<StoreFigures>]) {
        let head = [
            load.title,
            "requests/s",
            "[min-max]",
            "Squall's / its",
            "p50 ms",
            "p99 ms",
            "p99.9 ms",
            "servers' CPU µs",
            "client's",
        ];
        let squall = results.first();
        let mut rows = Vec::new();
        for result in results {
            let mut row = result.row(|figures| figures.requests_per_s);
            let relative = squall
                .filter(|squall| squall.label != result.label)
                .and_then(|squall| squall.ratio_to(result, |figures| figures.requests_per_s));
            if !result.rounds.is_empty() {
                row.extend([
                    relative.map_or(String::new(), |ratio| number(ratio.median)),
                    result.median(|figures| figures.p50_us / 1e3),
                    result.median(|figures| figures.p99_us / 1e3),
                    result.median(|figures| figures.p999_us / 1e3),
                    result.median(|figures| figures.server_cpu_us),
                    result.median(|figures| figures.client_cpu_us),
                ]);
            }
            rows.push(row);
        }
        self.say(&table(&head, &rows));
        for result in results {
            if let Some(failure) = &result.failure {
                self.say(&format!("{}: {failure}\n", result.label));
            }
        }
    }

    /// Compares Squall, the first result, with the targets of a load.
    fn judge(
        &mut self,
        load: &Load,
        kinds: &[Kind],
        results: &[Rounds<StoreFigures>],
    ) -> Vec<Value> {
        let mut judged = Vec::new();
        for target in load.targets {
            let peer = kinds.iter().position(|kind| *kind == target.peer);
            let Some(peer) = peer.filter(|_| kinds[0] == Kind::Squall) else { continue };
            let figure = target.figure;
            let ratio = results[0].ratio_to(&results[peer], |figures| figure.of(figures));
            let Some(ratio) = ratio else { continue };
            judged.push(self.judge_figure(
                format!("{}: {}", load.title, figure.name()),
                (target.text(), target.limit),
                ratio,
                target.is_met(ratio.median),
            ));
        }
        judged
    }

    fn judge_figure(
        &mut self,
        what: String,
        (target, limit): (String, f64),
        measured: Summary,
        is_met: bool,
    ) -> Value {
        let value = json!({
            "what": what, "target": target, "limit": limit, "measured": measured, "met": is_met,
        });
        let met = if is_met { "met" } else { "missed" };
        self.judged.push(vec![what, target, number(measured.median), measured.range(), met.into()]);
        value
    }

    fn judge_at_most(&mut self, what: &str, limit: f64, unit: &str, measured: Summary) -> Value {
        let target = (format!("≤ {limit} {unit}"), limit);
        self.judge_figure(what.into(), target, measured, measured.median <= limit)
    }

    /// Kills the leader of a store whose other nodes are under load.
    fn failover(&mut self, squall: &mut Contender) -> Result<Value> {
        let rounds = self.rounds(LONG_ROUNDS_MAX);
        let mut gaps_s = Vec::new();
        for round in 1..=rounds {
            progress(&format!("{FAILOVER}: round {round} of {rounds}"));
            let leader = squall.store.leader()?;
            let mut words = words(&Load { clients: 16, ..LOADS[0] }, 3.0);
            let others = (0..3).filter(|number| *number != leader);
            words.extend(others.map(|number| squall.store.address(number).to_string()));
            let figures = thread::scope(|scope| {
                let load = scope.spawn(|| self.programs.store_load(&words));
                thread::sleep(Duration::from_secs(1));
                squall.store.kill_node(leader);
                load.join().expect("it does not panic")
            });
            self.check_stop()?;
            gaps_s.push(figures.context("the nodes that are left")?.gap_ms_max / 1e3);
            squall.store.start_node(leader)?;
            self.wait_for(&squall.store, leader, |status| status["role"] == "follower")?;
        }
        progress("");
        let summary = summarize(&gaps_s).context("no round")?;
        let what = "leader killed under load: time without writes";
        let judged = self.judge_at_most(what, plan::FAILOVER_S_MAX, "s", summary);
        Ok(json!({ "key": FAILOVER, "seconds": gaps_s, "targets": [judged] }))
    }

    /// Waits until the status of a Squall node meets a condition. Returns the time that took.
    fn wait_for(
        &self,
        store: &Store,
        number: usize,
        condition: impl Fn(&Value) -> bool,
    ) -> Result<Duration> {
        let started = Instant::now();
        loop {
            if store.status(number).is_some_and(|status| condition(&status)) {
                return Ok(started.elapsed());
            }
            self.check_stop()?;
            ensure!(started.elapsed() < RECOVERY_TIMEOUT, "node {} does not come back", number + 1);
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Starts a cluster with [`MANY_KEYS`] keys.
    fn start_large(&self, label: &str, snapshot_log_bytes: u64) -> Result<Contender> {
        progress(&format!("{label}: writing {} keys", number(MANY_KEYS.into())));
        let program = self.program(Kind::Squall).context("kvserver is not built")?;
        let settings = format!("snapshot_log_bytes={snapshot_log_bytes}\n");
        let store = Store::start(Kind::Squall, &program, &self.arguments.disk, &settings)?;
        let mut contender = Contender { kind: Kind::Squall, label: label.into(), store };
        self.fill(&mut contender, MANY_KEYS, 100)?;
        for number in 0..3 {
            let is_done = |status: &Value| {
                status["keys"] == MANY_KEYS && status["snapshot_running"].as_bool() == Some(false)
            };
            self.wait_for(&contender.store, number, is_done)?;
        }
        Ok(contender)
    }

    /// Measures how long a killed node takes to load its keys.
    fn recovery(&mut self, squall: &mut Contender) -> Result<Value> {
        let mut took_s = Vec::new();
        let rounds = self.rounds(LONG_ROUNDS_MAX);
        for round in 1..=rounds {
            progress(&format!("{RECOVERY}: round {round} of {rounds}"));
            let follower = (squall.store.leader()? + 1) % 3;
            squall.store.kill_node(follower);
            squall.store.start_node(follower)?;
            let took =
                self.wait_for(&squall.store, follower, |status| status["keys"] == MANY_KEYS)?;
            took_s.push(took.as_secs_f64());
        }
        progress("");
        let summary = summarize(&took_s).context("no round")?;
        let what = "a killed node has 1,000,000 keys of 100 B again";
        let judged = self.judge_at_most(what, plan::RECOVERY_S_MAX, "s", summary);
        Ok(json!({ "key": RECOVERY, "seconds": took_s, "targets": [judged] }))
    }

    /// Compares the p99.9 write latency with continuous snapshots and without any.
    fn snapshots(&mut self, with: &mut Contender, without: &mut Contender) -> Result<Value> {
        let rounds = self.rounds(LONG_ROUNDS_MAX);
        let (mut results, mut taken) =
            ([&*with, &*without].map(|contender| Rounds::new(contender.label.clone())), 0);
        let load = Load { title: "writes, 64 B, 64 clients, 1,000,000 keys", ..LOADS[2] };
        let mut words = words(&load, 2.0 * self.seconds());
        words.push(format!("--keys={MANY_KEYS}"));
        for round in 1..=rounds {
            for (contender, result) in [&mut *with, without].into_iter().zip(&mut results) {
                progress(&format!("{SNAPSHOTS}: round {round} of {rounds}, {}", contender.label));
                let leader = contender.store.leader()?;
                let before = contender.store.status(leader).context("no leader status")?;
                result.add(self.run_load(contender, words.clone()).map(Some), true);
                let after = contender.store.status(leader).context("no leader status")?;
                let is_one_taken = before["snapshot_index"] != after["snapshot_index"]
                    || after["snapshot_running"].as_bool() == Some(true);
                taken += u32::from(is_one_taken);
            }
        }
        progress("");
        self.print_load(&load, &results);
        ensure!(
            taken >= u32::from(rounds),
            "snapshots were taken in {taken} of {rounds} rounds only"
        );
        let summary =
            results[0].ratio_to(&results[1], |figures| figures.p999_us).context("no round")?;
        let what = "p99.9 of writes while snapshots are taken";
        let judged = self.judge_at_most(what, plan::SNAPSHOTS_P999_MAX, "x without", summary);
        let entries =
            results.map(|result| json!({ "label": result.label, "rounds": result.rounds }));
        Ok(json!({
            "key": SNAPSHOTS, "title": load.title, "entries": entries, "targets": [judged],
        }))
    }

    /// Turns an error into a result, so that the other experiments still run.
    fn outcome(&self, key: &str, outcome: Result<Value>) -> Result<Value> {
        self.check_stop()?;
        Ok(outcome.unwrap_or_else(|error| {
            progress("");
            self.say(&format!("{key}: {error:#}\n"));
            json!({ "key": key, "failure": format!("{error:#}") })
        }))
    }

    fn run(&mut self) -> Result<Vec<Value>> {
        let mut experiments = Vec::new();
        let loads: Vec<Load> = LOADS
            .into_iter()
            .filter(|load| self.wants(load.key, ["write-64", "read-64"].contains(&load.key)))
            .collect();
        let wants_failover = self.wants(FAILOVER, false);
        if !loads.is_empty() || wants_failover {
            let mut contenders = self.start_contenders()?;
            for load in &loads {
                experiments.push(self.load(load, &mut contenders)?);
            }
            if let Some(squall) =
                contenders.iter_mut().find(|contender| contender.kind == Kind::Squall)
                && wants_failover
            {
                let outcome = self.failover(squall);
                experiments.push(self.outcome(FAILOVER, outcome)?);
            }
        }
        let (wants_recovery, wants_snapshots) =
            (self.wants(RECOVERY, false), self.wants(SNAPSHOTS, false));
        if self.wants_store("squall") && (wants_recovery || wants_snapshots) {
            let mut with = self.start_large("with snapshots", LOG_BYTES_FOR_MANY_SNAPSHOTS)?;
            if wants_snapshots {
                let mut without = self.start_large("without", 1 << 40)?;
                let outcome = self.snapshots(&mut with, &mut without);
                experiments.push(self.outcome(SNAPSHOTS, outcome)?);
            }
            if wants_recovery {
                let outcome = self.recovery(&mut with);
                experiments.push(self.outcome(RECOVERY, outcome)?);
            }
        }
        Ok(experiments)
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

fn version(program: &Path) -> String {
    let output = Command::new(program).arg("--version").output();
    let text = output
        .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
        .unwrap_or_default();
    text.lines().next().unwrap_or_default().to_owned()
}

fn run(arguments: Arguments) -> Result<()> {
    let mut folders = program::folders();
    folders.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    let programs = Programs::new(folders, program::default_cpu(), Duration::from_secs(120));
    let has_kvserver = arguments.kvserver.is_some() || programs.find("kvserver").is_some();
    ensure!(has_kvserver, "kvserver is not built: `make` builds it");
    let stopping = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&stopping))?;
    }
    let record = Record::begin("store");
    let sync_us = sync_us(&arguments.disk)?;
    if !arguments.json {
        println!("{}; 4 KiB are on disk in {} µs\n", record.headline(), number(sync_us));
    }
    let servers = STORES.iter().map(|(kind, ..)| kind.program());
    let versions: Value =
        servers.filter_map(|name| Some((name, version(&programs.find(name)?)))).collect();
    let mut session = Session { arguments, programs, stopping, judged: Vec::new() };
    let experiments = session.run();
    progress("");
    let experiments = experiments?;
    if !session.judged.is_empty() {
        session.say(&table(&["what", "target", "measured", "[min-max]", ""], &session.judged));
    }
    let figures = record
        .with(json!({ "sync_us": sync_us, "versions": versions, "experiments": experiments }));
    if session.arguments.json {
        println!("{figures}");
    }
    if let Some(folder) = &session.arguments.out {
        session.say(&format!("written to {}", record.write(folder, &figures)?.display()));
    }
    for experiment in &experiments {
        let entries = experiment["entries"].as_array().into_iter().flatten();
        if let Some(failed) = entries.chain([experiment]).find(|entry| entry["failure"].is_string())
        {
            let what = failed["label"].as_str().or(failed["key"].as_str()).unwrap_or_default();
            bail!("{what}: {}", failed["failure"].as_str().unwrap_or_default());
        }
    }
    Ok(())
}

pub fn main(arguments: Arguments) -> ExitCode {
    let known = LOADS.map(|load| load.key).into_iter().chain([FAILOVER, RECOVERY, SNAPSHOTS]);
    let known: Vec<_> = known.collect();
    if let Some(unknown) = arguments.only.iter().find(|key| !known.contains(&key.as_str())) {
        eprintln!("store_bench: there is no `{unknown}`; there are {}", known.join(", "));
        return ExitCode::from(2);
    }
    let stores = STORES.map(|(_, key, _)| key);
    if let Some(unknown) = arguments.stores.iter().find(|key| !stores.contains(&key.as_str())) {
        eprintln!("store_bench: there is no store `{unknown}`; there are {}", stores.join(", "));
        return ExitCode::from(2);
    }
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("store_bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}
