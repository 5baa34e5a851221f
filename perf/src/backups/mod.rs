//! `backups_bench`: measures what the archive and a standby site cost. `perf/backups.md` has the
//! method.
//!
//! | file | responsibility |
//! |---|---|
//! | `experiments.rs` | Starts the clusters, and measures them. |
//! | `archive.rs` | Runs and observes `kvctl backup run`. |
//! | `link.rs`, `link.c` | The network namespaces, and the slow link to the standby site. |
//! | `results.rs` | Tables and JSON. |

mod archive;
mod experiments;
mod link;
mod results;

use crate::machine::Machine;
use crate::page::{self, Table};
use crate::program::{self, Programs};
use crate::record::Record;
use crate::report::progress;
use crate::wait::{Wait, check_stop, stop_on_signals};
use anyhow::{Context, Result, ensure};
use clap::{Parser, value_parser};
use experiments::Benchmark;
use serde::Serialize;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

const WAIT: Wait = Wait { timeout: Duration::from_secs(120), poll: Duration::from_millis(20) };
/// Starts a program that the kernel ends with this one, even after SIGKILL.
const TIED: [&str; 3] = ["setpriv", "--pdeathsig", "KILL"];

/// Measures what the archive and a standby site cost, and prints the tables of perf/backups.md.
///
/// It runs in network namespaces of its own, and needs /dev/net/tun, iproute2, util-linux and cc.
#[derive(Parser)]
#[command(
    version,
    infer_long_args = true,
    args_override_self = true,
    after_help = "\
Examples:
  backups_bench --quick                            a smoke test
  backups_bench --renew perf/backups.md            new figures for that page
  backups_bench --round-trip-ms 150 --learners 1   another standby site

Exit status: 0 measured, 1 failed or stopped, 2 wrong usage."
)]
pub struct Arguments {
    /// Smoke test: one short round, with little data.
    #[arg(long)]
    quick: bool,
    /// Print all rounds as one JSON object instead of tables.
    #[arg(long)]
    json: bool,
    /// Replace the tables of this page with the measured ones.
    #[arg(long, value_name = "FILE")]
    renew: Option<PathBuf>,
    /// The folder with kvserver and kvctl. By default that of this program.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// The folder for all data.
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    disk: PathBuf,
    #[command(flatten)]
    sizes: Sizes,
}

/// Each has a second default, for `--quick`. The fields are also keys of the JSON object.
#[derive(Debug, Clone, Copy, clap::Args, Serialize)]
struct Sizes {
    /// Measured rounds.
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..))]
    #[arg(default_value = "9", default_value_if("quick", "true", "1"))]
    rounds: u16,
    /// Seconds of load in a round.
    #[arg(long, value_name = "N", value_parser = positive)]
    #[arg(default_value = "1.2", default_value_if("quick", "true", "0.3"))]
    seconds: f64,
    /// Nodes of the standby site.
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..))]
    #[arg(default_value = "3", default_value_if("quick", "true", "1"))]
    learners: u8,
    /// The round trip to the standby site.
    #[arg(long, value_name = "N", value_parser = positive, default_value = "50")]
    round_trip_ms: f64,
    /// The size of the large data.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    #[arg(default_value = "1024", default_value_if("quick", "true", "16"))]
    data_mib: u32,
    /// The size of each very large value.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    #[arg(default_value = "128", default_value_if("quick", "true", "8"))]
    value_mib: u32,
}

fn positive(text: &str) -> Result<f64> {
    let value = text.parse()?;
    ensure!(value > 0.0 && value <= 1e6, "it must be above 0, and at most a million");
    Ok(value)
}

impl Arguments {
    /// Checks the paths, and returns that of kvserver.
    fn kvserver(&self) -> Result<PathBuf> {
        if let Some(page) = &self.renew {
            ensure!(page.is_file(), "--renew: there is no file {}", page.display());
        }
        let folders = self.programs.clone().map_or_else(program::folders, |folder| vec![folder]);
        let has_both =
            |it: &&PathBuf| ["kvserver", "kvctl"].iter().all(|name| it.join(name).is_file());
        let folder = folders.iter().find(has_both);
        Ok(folder
            .context("found no kvserver and kvctl: run make, or give --programs")?
            .join("kvserver"))
    }
}

/// Returns the conditions of a run: as its JSON object, and as the first table of the page.
fn conditions(sizes: Sizes) -> (Value, Table) {
    let Machine { processors, processor, kernel, .. } = Machine::this();
    let mut record = Record::begin("backups").with(json!(sizes));
    // A text, as released. The other benchmarks have an object here.
    record["machine"] = format!("{processors} x {processor}, Linux {kernel}").into();
    let text = |key: &str| record[key].as_str().unwrap_or_default().to_owned();
    let rows = [
        ("date and commit", format!("{}, {}", text("date"), text("commit"))),
        ("machine", text("machine")),
        ("rounds of a load", format!("{} of {} s", sizes.rounds, sizes.seconds)),
        ("learners at the standby site", sizes.learners.to_string()),
        ("round trip to it", format!("{} ms", sizes.round_trip_ms)),
    ];
    (record, Table::new(&["the run", ""], rows.map(|(what, value)| vec![what.into(), value])))
}

fn run(arguments: &Arguments, kvserver: &Path) -> Result<()> {
    let Arguments { sizes, ref disk, .. } = *arguments;
    link::leave_host_network()?;
    stop_on_signals()?;
    let (mut record, of_run) = conditions(sizes);
    // The longest load is that of the lag.
    let time_limit = WAIT.timeout + Duration::from_secs_f64(4.0 * sizes.seconds);
    let programs = Programs::new(Vec::new(), program::default_cpu(), time_limit);
    let outcome = Benchmark { sizes, kvserver, disk, programs }.run();
    progress("");
    check_stop()?;
    let results = outcome?;
    results.add_to(&mut record);
    let tables = Vec::from_iter([of_run].into_iter().chain(results.tables()));
    match arguments.json {
        true => println!("{record}"),
        false => tables.iter().for_each(|table| println!("{table}")),
    }
    if let Some(path) = &arguments.renew {
        let count = page::renew(path, &tables)?;
        ensure!(count == tables.len(), "{} has only {count} of the tables", path.display());
    }
    Ok(())
}

pub fn main(arguments: Arguments) -> ExitCode {
    let (error, code) = match arguments.kvserver().map(|kvserver| run(&arguments, &kvserver)) {
        Ok(Ok(())) => return ExitCode::SUCCESS,
        Ok(Err(failure)) => (failure, ExitCode::FAILURE),
        Err(usage) => (usage, ExitCode::from(2)),
    };
    eprintln!("backups_bench: {error:#}");
    code
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::repository;

    fn sizes(line: &str) -> Sizes {
        Arguments::parse_from(line.split(' ')).sizes
    }

    #[test]
    fn quick_changes_only_the_sizes_that_are_not_given() {
        let expected = json!({
            "rounds": 4, "seconds": 0.3, "learners": 1, "round_trip_ms": 50.0, "data_mib": 16,
            "value_mib": 8,
        });
        assert_eq!(json!(sizes("backups_bench --rounds 4 --quick")), expected);
        assert_eq!(sizes("backups_bench").data_mib, 1024);
    }

    #[test]
    fn page_has_a_place_for_each_table() {
        let page = std::fs::read_to_string(repository().join("perf/backups.md")).unwrap();
        let (_, of_run) = conditions(sizes("backups_bench"));
        for table in results::Results::default().tables().into_iter().chain([of_run]) {
            assert!(table.replace_in(&page).is_some(), "{table:?}");
        }
    }
}
