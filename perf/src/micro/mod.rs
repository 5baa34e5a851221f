//! Microbenchmarks of Squall's parts, and the check for regressions in instruction counts.

mod bursts;
mod requests;
mod valgrind;

use crate::figures::alternate;
use crate::plan::{PRIVATE, SHARED};
use crate::program::{self, Programs};
use crate::record::repository;
use crate::report::{number, progress, table};
use anyhow::{Context, Result, bail, ensure};
use bursts::BURSTS;
use clap::Parser;
use requests::{Counter, REQUESTS};
use serde::{Deserialize, Serialize};
use squall_bench_harness::{Measured, Test};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

const AFTER_HELP: &str = "\
Times depend on the machine and its load; instruction counts hardly do, so they reveal smaller
regressions. --instructions counts user-mode instructions with valgrind and compares them with the
record. The parts use fibers with shared thread-locals. The whole requests (set, get, set-p16,
get-p16, and each with -split for 4 partitions) run on a real kvserver; they are only counted, and
store_bench times them. For 64 clients on three nodes (set-c64, get-c64, set-p16-c64, and each with
-split for 6 partitions) it also counts allocations, syncs of the logs, and frames between nodes.

  micro_bench                         time each part
  micro_bench --instructions          check for regressions (`make instructions`)
  micro_bench --instructions --renew  accept the current counts; commit the record afterwards

Exit status: 0 done, 1 something failed or takes more instructions than it did, 2 wrong usage.";

/// Measures switches, spawns, channels, locks, timers, hooked calls, remote calls, the log, the
/// Raft core, and whole requests.
#[derive(Parser)]
#[command(version, after_help = AFTER_HELP)]
pub struct Arguments {
    /// Measured rounds, after one warm-up round.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: u16,
    /// Only these: switch, spawn, channel, futex, timer, hook, rpc, wal, raft, and the requests.
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    only: Vec<String>,
    /// Count instructions instead, under valgrind.
    #[arg(long)]
    instructions: bool,
    /// Write the counts to the record.
    #[arg(long, requires = "instructions")]
    renew: bool,
    /// The kvserver for the whole requests; by default the one in this program's folder.
    #[arg(long, value_name = "PROGRAM", requires = "instructions")]
    kvserver: Option<PathBuf>,
    /// The file with the recorded counts.
    #[arg(long, value_name = "FILE")]
    #[arg(default_value_os_t = repository().join("perf/instructions.json"))]
    record: PathBuf,
}

impl Arguments {
    fn wants(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only == name)
    }
}

/// Name, description of one operation, test, operations when timed, operations under valgrind.
type Part = (&'static str, &'static str, Test, u64, u64);

const PARTS: [Part; 9] = [
    ("switch", "a switch from fiber to fiber", Test::Yield, 2_000_000, 50_000),
    ("spawn", "a fiber started and joined", Test::SpawnJoin, 300_000, 10_000),
    ("channel", "a round trip over two channels", Test::PingPong, 500_000, 20_000),
    ("futex", "a turn handed over by std's Mutex and Condvar", Test::HandOver, 500_000, 20_000),
    ("timer", "a sleep that is over at once", Test::Timer, 200_000, 10_000),
    ("hook", "64 B written to a socket and read, one yield", Test::HookedCall, 200_000, 20_000),
    ("rpc", "a remote call in one process", Test::RpcCall, 20_000, 2_000),
    ("wal", "an entry in the log, synced with 63 others", Test::WalAppend, 100_000, 10_000),
    ("raft", "a command committed by three members", Test::RaftCommit, 50_000, 5_000),
];

/// The allowed relative growth: hash seeds, addresses and threads make counts vary slightly.
const TOLERANCE: f64 = 0.05;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Baseline {
    /// Counts depend on the compiler version.
    rustc: String,
    instructions: BTreeMap<String, f64>,
    #[serde(default)]
    allocations: BTreeMap<String, f64>,
    #[serde(default)]
    syncs: BTreeMap<String, f64>,
    #[serde(default)]
    frames: BTreeMap<String, f64>,
}

#[derive(Clone, Copy, PartialEq)]
enum Unit {
    Instructions,
    Allocations,
    Syncs,
    Frames,
}

/// One operation's count of something.
struct Count {
    unit: Unit,
    name: &'static str,
    what: &'static str,
    value: f64,
}

impl Unit {
    const ALL: [Self; 4] = [Self::Instructions, Self::Allocations, Self::Syncs, Self::Frames];

    fn name(self) -> &'static str {
        match self {
            Self::Instructions => "instructions",
            Self::Allocations => "allocations",
            Self::Syncs => "syncs",
            Self::Frames => "frames",
        }
    }

    /// Returns the value as the record keeps it.
    fn rounded(self, value: f64) -> f64 {
        if self == Self::Instructions { value.round() } else { (value * 1e4).round() / 1e4 }
    }

    fn printed(self, value: f64) -> String {
        if matches!(self, Self::Syncs | Self::Frames) {
            format!("{value:.4}")
        } else {
            number(value)
        }
    }
}

impl Baseline {
    fn of(&mut self, unit: Unit) -> &mut BTreeMap<String, f64> {
        match unit {
            Unit::Instructions => &mut self.instructions,
            Unit::Allocations => &mut self.allocations,
            Unit::Syncs => &mut self.syncs,
            Unit::Frames => &mut self.frames,
        }
    }
}

fn rustc() -> String {
    let output = Command::new("rustc").arg("--version").output();
    output
        .map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
        .unwrap_or_default()
}

fn measure(arguments: &Arguments, programs: &Programs, parts: &[Part]) -> Result<()> {
    let labels = parts.iter().map(|(name, what, ..)| format!("{name}: {what}"));
    let results = alternate("parts", labels, 0..=arguments.rounds, |index| {
        let (_, _, test, count, _) = parts[index];
        programs.run(PRIVATE, test, count)
    });
    let each = |time_ns: fn(&Measured) -> u64| {
        move |measured: &Measured| time_ns(measured) as f64 / measured.operations as f64
    };
    let (cpu, wall) = (each(|measured| measured.cpu_ns), each(|measured| measured.wall_ns));
    let rows: Vec<_> = results
        .iter()
        .map(|result| [result.row(cpu), vec![result.median(wall)]].concat())
        .collect();
    println!("{}", table(&["one core", "ns CPU", "[min-max]", "ns wall"], &rows));
    for result in &results {
        if let Some(failure) = &result.failure {
            bail!("{}: {failure}", result.label);
        }
    }
    Ok(())
}

fn count(arguments: &Arguments, programs: &Programs, parts: &[Part]) -> Result<Vec<Count>> {
    let mut counts = Vec::new();
    for &(name, what, test, _, count) in parts {
        progress(&format!("counting: {name}"));
        let value = valgrind::on_one_processor(|| programs.instructions(SHARED, test, count))
            .context(name)?;
        counts.push(Count { unit: Unit::Instructions, name, what, value });
    }
    let kvserver = || {
        let kvserver = arguments.kvserver.clone().or_else(|| programs.find("kvserver"));
        kvserver.context("kvserver is not built: `make bin/kvserver` builds it")
    };
    let requests: Vec<_> = REQUESTS.into_iter().filter(|one| arguments.wants(one.name)).collect();
    for requests in requests.chunk_by(|one, next| one.partitions == next.partitions) {
        progress("starting kvserver under valgrind");
        let mut counter = Counter::start(&kvserver()?, requests[0].partitions)
            .context("kvserver under valgrind")?;
        for &request in requests {
            progress(&format!("counting: {}", request.name));
            let (name, what) = (request.name, request.what);
            let value = counter.count(request).context(name)?;
            counts.push(Count { unit: Unit::Instructions, name, what, value });
        }
    }
    let bursts: Vec<_> = BURSTS.into_iter().filter(|one| arguments.wants(one.name)).collect();
    for bursts in bursts.chunk_by(|one, next| one.partitions == next.partitions) {
        progress("starting three nodes under valgrind");
        let mut counter = bursts::Counter::start(&kvserver()?, bursts[0].partitions)
            .context("three nodes under valgrind")?;
        for &burst in bursts {
            let (name, what) = (burst.name, burst.what);
            progress(&format!("counting: {name}"));
            let cost = counter.count(burst).context(name)?;
            let values = [cost.instructions, cost.allocations, cost.syncs, cost.frames];
            let count = |(unit, value)| Count { unit, name, what, value };
            counts.extend(Unit::ALL.into_iter().zip(values).map(count));
        }
    }
    progress("");
    Ok(counts)
}

/// Counts instructions and returns the parts that have regressed.
fn compare(arguments: &Arguments, programs: &Programs, parts: &[Part]) -> Result<Vec<String>> {
    let text = fs::read_to_string(&arguments.record).unwrap_or_default();
    let mut baseline: Baseline = if text.is_empty() {
        Baseline::default()
    } else {
        serde_json::from_str(&text).with_context(|| arguments.record.display().to_string())?
    };
    let (counts, mut regressed) = (count(arguments, programs, parts)?, Vec::new());
    for unit in Unit::ALL {
        let (recorded, mut rows) = (baseline.of(unit), Vec::new());
        for &Count { name, what, value, .. } in counts.iter().filter(|count| count.unit == unit) {
            let (now, before) = (unit.rounded(value), recorded.get(name).copied());
            let change = before.map(|before| if now == before { 0.0 } else { now / before - 1.0 });
            rows.push(vec![
                format!("{name}: {what}"),
                unit.printed(now),
                before.map_or("-".into(), |before| unit.printed(before)),
                change.map_or(String::new(), |change| format!("{:+.1} %", 100.0 * change)),
            ]);
            if change.is_some_and(|change| change > TOLERANCE) {
                regressed.push(format!("{} of {name}", unit.name()));
            }
            if arguments.renew {
                recorded.insert(name.to_owned(), now);
            }
        }
        if !rows.is_empty() {
            println!("{}", table(&[unit.name(), "now", "on record", "change"], &rows));
        }
    }
    let rustc = rustc();
    if arguments.renew {
        baseline.rustc = rustc;
        let text = serde_json::to_string_pretty(&baseline)? + "\n";
        fs::write(&arguments.record, text)
            .with_context(|| format!("writing {}", arguments.record.display()))?;
        return Ok(Vec::new());
    }
    if !regressed.is_empty() && baseline.rustc != rustc {
        println!("The record is of {}, this is {rustc}: that may be the reason.", baseline.rustc);
    }
    Ok(regressed)
}

fn run(arguments: &Arguments) -> Result<()> {
    let programs =
        Programs::new(program::folders(), program::default_cpu(), Duration::from_secs(60));
    let parts: Vec<Part> = PARTS.into_iter().filter(|(name, ..)| arguments.wants(name)).collect();
    if !arguments.instructions {
        return measure(arguments, &programs, &parts);
    }
    if Command::new("valgrind").arg("--version").output().is_err() {
        println!("SKIPPED: valgrind is not installed");
        return Ok(());
    }
    let regressed = compare(arguments, &programs, &parts)?;
    ensure!(
        regressed.is_empty(),
        "more than {:.0} % above the record: {}. If that is intended, `micro_bench \
         --instructions --renew` puts it on record.",
        100.0 * TOLERANCE,
        regressed.join(", ")
    );
    Ok(())
}

pub fn main(arguments: Arguments) -> ExitCode {
    let mut names = PARTS.map(|(name, ..)| name).to_vec();
    let requests = [&REQUESTS.map(|it| it.name)[..], &BURSTS.map(|it| it.name)].concat();
    if arguments.instructions {
        names.extend(&requests);
    }
    if let Some(unknown) = arguments.only.iter().find(|only| !names.contains(&only.as_str())) {
        if requests.contains(&unknown.as_str()) {
            eprintln!("micro_bench: `{unknown}` needs --instructions; store_bench times requests");
        } else {
            eprintln!("micro_bench: there is no `{unknown}`; there are {}", names.join(", "));
        }
        return ExitCode::from(2);
    }
    match run(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("micro_bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}
