//! Microbenchmarks of Squall's parts, and the check for regressions in instruction counts.

mod requests;

use crate::figures::alternate;
use crate::plan::{PRIVATE, SHARED};
use crate::program::{self, Programs};
use crate::record::repository;
use crate::report::{number, progress, table};
use anyhow::{Context, Result, bail, ensure};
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
store_bench times them.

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

/// Returns the name, the description and the instructions of each part and request.
fn count(
    arguments: &Arguments,
    programs: &Programs,
    parts: &[Part],
) -> Result<Vec<(&'static str, &'static str, f64)>> {
    let mut counts = Vec::new();
    for &(name, what, test, _, count) in parts {
        progress(&format!("counting: {name}"));
        counts.push((name, what, programs.instructions(SHARED, test, count).context(name)?));
    }
    let requests: Vec<_> = REQUESTS.into_iter().filter(|one| arguments.wants(one.name)).collect();
    for requests in requests.chunk_by(|one, next| one.partitions == next.partitions) {
        progress("starting kvserver under valgrind");
        let kvserver = arguments.kvserver.clone().or_else(|| programs.find("kvserver"));
        let kvserver = kvserver.context("kvserver is not built: `make bin/kvserver` builds it")?;
        let mut counter =
            Counter::start(&kvserver, requests[0].partitions).context("kvserver under valgrind")?;
        for &request in requests {
            progress(&format!("counting: {}", request.name));
            counts.push((
                request.name,
                request.what,
                counter.count(request).context(request.name)?,
            ));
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
    let (mut rows, mut regressed) = (Vec::new(), Vec::new());
    for (name, what, now) in count(arguments, programs, parts)? {
        let before = baseline.instructions.get(name).copied();
        let change = before.map(|before| now / before - 1.0);
        rows.push(vec![
            format!("{name}: {what}"),
            number(now),
            before.map_or("-".into(), number),
            change.map_or(String::new(), |change| format!("{:+.1} %", 100.0 * change)),
        ]);
        if change.is_some_and(|change| change > TOLERANCE) {
            regressed.push(name.to_owned());
        }
        if arguments.renew {
            baseline.instructions.insert(name.to_owned(), now.round());
        }
    }
    println!("{}", table(&["instructions", "now", "on record", "change"], &rows));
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
        "more than {:.0} % more instructions than on record: {}. If that is intended, `micro_bench \
         --instructions --renew` puts it on record.",
        100.0 * TOLERANCE,
        regressed.join(", ")
    );
    Ok(())
}

pub fn main(arguments: Arguments) -> ExitCode {
    let mut names = PARTS.map(|(name, ..)| name).to_vec();
    let requests = REQUESTS.map(|request| request.name);
    if arguments.instructions {
        names.extend(requests);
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
