//! Microbenchmarks of Squall's parts, and the check for regressions in instruction counts.

#![forbid(unsafe_code)]

use anyhow::{Context, bail, ensure};
use clap::Parser;
use serde::{Deserialize, Serialize};
use squall_bench_harness::{Measured, Test};
use squall_perf::figures::Rounds;
use squall_perf::program::{self, Programs};
use squall_perf::record::repository;
use squall_perf::report::{number, table};
use std::collections::BTreeMap;
use std::fs;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

const AFTER_HELP: &str = "\
Time depends on what else the machine does, and on the machine. The number of instructions hardly does, so that a few more of them are found
before they can be measured in time: --instructions counts them with valgrind and compares them with those on record. They are those of user
mode, in fibers that share their worker's thread-locals, because valgrind knows no others.

  micro_bench                         the time that each part takes
  micro_bench --instructions          is any dearer than it was? `make instructions`
  micro_bench --instructions --renew  it is meant to be: put what is counted now on record, and commit it

Exit status: 0 done, 1 something failed or takes more instructions than it did, 2 wrong usage.";

/// Measures switches, spawns, channels, locks, timers, hooked calls, remote calls, the log, and the
/// Raft core.
#[derive(Parser)]
#[command(version, after_help = AFTER_HELP)]
struct Arguments {
    /// Measured rounds, after one warm-up round.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: u16,
    /// Only these: switch, spawn, channel, futex, timer, hook, rpc, wal, raft.
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    only: Vec<String>,
    /// Count instructions instead, under valgrind.
    #[arg(long)]
    instructions: bool,
    /// Write the counts to the record.
    #[arg(long, requires = "instructions")]
    renew: bool,
    /// The file with the recorded counts.
    #[arg(long, value_name = "FILE", default_value_os_t = repository().join("perf/instructions.json"))]
    record: PathBuf,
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
struct OnRecord {
    /// Counts depend on the compiler version.
    rustc: String,
    instructions: BTreeMap<String, f64>,
}

fn progress(text: &str) {
    if std::io::stderr().is_terminal() {
        eprint!("\r\x1b[K{text}");
    }
}

fn rustc() -> String {
    let output = Command::new("rustc").arg("--version").output();
    output
        .map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
        .unwrap_or_default()
}

fn measure(arguments: &Arguments, programs: &Programs, parts: &[Part]) -> anyhow::Result<()> {
    let mut results: Vec<Rounds<Measured>> =
        parts.iter().map(|(name, what, ..)| Rounds::new(format!("{name}: {what}"))).collect();
    for round in 0..=arguments.rounds {
        for ((name, _, test, count, _), result) in parts.iter().zip(&mut results) {
            progress(&format!("round {round} of {}: {name}", arguments.rounds));
            if result.goes_on() {
                result.add(programs.run("bench_squall", "private", *test, *count, 1), round > 0);
            }
        }
    }
    progress("");
    let each = |time_ns: fn(&Measured) -> u64| {
        move |measured: &Measured| time_ns(measured) as f64 / measured.operations as f64
    };
    let rows: Vec<_> = results
        .iter()
        .map(|result| {
            let (cpu, wall) =
                (result.summary(each(|m| m.cpu_ns)), result.summary(each(|m| m.wall_ns)));
            let mut row = vec![result.label.clone()];
            row.extend(cpu.map(|cpu| number(cpu.median)));
            row.extend(cpu.map(|cpu| format!("{}-{}", number(cpu.min), number(cpu.max))));
            row.extend(wall.map(|wall| number(wall.median)));
            row.resize(4, "-".into());
            row
        })
        .collect();
    println!("{}", table(&["one core", "ns CPU", "[min-max]", "ns wall"], &rows));
    for result in &results {
        if let Some(failure) = &result.failure {
            bail!("{}: {failure}", result.label);
        }
    }
    Ok(())
}

/// Counts instructions and returns the parts that have regressed.
fn count(
    arguments: &Arguments,
    programs: &Programs,
    parts: &[Part],
) -> anyhow::Result<Vec<String>> {
    let text = fs::read_to_string(&arguments.record).unwrap_or_default();
    let mut on_record: OnRecord = if text.is_empty() {
        OnRecord::default()
    } else {
        serde_json::from_str(&text).with_context(|| arguments.record.display().to_string())?
    };
    let (mut rows, mut dearer) = (Vec::new(), Vec::new());
    for (name, what, test, _, count) in parts {
        progress(&format!("counting: {name}"));
        let now = programs.instructions("bench_squall", "shared", *test, *count).context(*name)?;
        let before = on_record.instructions.get(*name).copied();
        let change = before.map(|before| now / before - 1.0);
        rows.push(vec![
            format!("{name}: {what}"),
            number(now),
            before.map_or("-".into(), number),
            change.map_or(String::new(), |change| format!("{:+.1} %", 100.0 * change)),
        ]);
        if change.is_some_and(|change| change > TOLERANCE) {
            dearer.push((*name).to_owned());
        }
        if arguments.renew {
            on_record.instructions.insert((*name).to_owned(), now.round());
        }
    }
    progress("");
    println!("{}", table(&["instructions", "now", "on record", "change"], &rows));
    let rustc = rustc();
    if arguments.renew {
        on_record.rustc = rustc;
        let text = serde_json::to_string_pretty(&on_record)? + "\n";
        fs::write(&arguments.record, text)
            .with_context(|| format!("writing {}", arguments.record.display()))?;
        return Ok(Vec::new());
    }
    if !dearer.is_empty() && on_record.rustc != rustc {
        println!("The record is of {}, this is {rustc}: that may be the reason.", on_record.rustc);
    }
    Ok(dearer)
}

fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let programs = Programs::new(
        program::folders(repository()),
        program::default_cpu(),
        Duration::from_secs(60),
    );
    let wanted =
        |name: &str| arguments.only.is_empty() || arguments.only.iter().any(|only| only == name);
    let parts: Vec<Part> = PARTS.into_iter().filter(|(name, ..)| wanted(name)).collect();
    if !arguments.instructions {
        return measure(arguments, &programs, &parts);
    }
    if Command::new("valgrind").arg("--version").output().is_err() {
        println!("SKIPPED: valgrind is not installed");
        return Ok(());
    }
    let dearer = count(arguments, &programs, &parts)?;
    ensure!(
        dearer.is_empty(),
        "more than {:.0} % more instructions than on record: {}. If that is the price of something, `micro_bench --instructions --renew` puts it on record.",
        100.0 * TOLERANCE,
        dearer.join(", ")
    );
    Ok(())
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(unknown) =
        arguments.only.iter().find(|only| PARTS.iter().all(|(name, ..)| name != only))
    {
        let names = PARTS.map(|(name, ..)| name).join(", ");
        eprintln!("micro_bench: there is no `{unknown}`; there are {names}");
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
