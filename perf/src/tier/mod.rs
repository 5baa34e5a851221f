//! `tier_bench`: checks and measures nodes whose data exceed their memory. `perf/tiers.md` has the
//! method.
//!
//! | file | responsibility |
//! |---|---|
//! | `capacity.rs` | The check: load, restart, new member, backups and export. |
//! | `figures.rs` | The measurements of reads, and of mixed loads. |
//! | `writes.rs` | The lasting cost of writes, and the restart. |
//! | `cgroup.rs` | Limits and observes the memory of processes. |
//! | `data.rs` | Derives each value from its key; writes and verifies all of them. |
//! | `peers.rs` | Kvrocks, and the disk's own rate. |

mod capacity;
mod cgroup;
mod data;
mod figures;
mod peers;
mod writes;

use crate::cluster::{Cluster, Spec};
use crate::program;
use crate::report::progress;
use crate::servers::{Kind, Options};
use crate::wait::{Wait, check_stop, stop_on_signals};
use anyhow::{Context, Result};
use cgroup::Cgroup;
use squall_api::partitions::PARTITIONS_MAX;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// For one event, such as a restart or a backup.
const WAIT: Wait = Wait { timeout: Duration::from_secs(1800), poll: Duration::from_millis(100) };

/// Fields of `INFO`.
const COLD_BYTES: &str = "tier_cold_bytes";
const HOT_BYTES: &str = "tier_hot_bytes";
const HITS: &str = "tier_hits";
const MISSES: &str = "tier_misses";
const SNAPSHOT_BYTES: &str = "tier_snapshot_bytes";

/// Checks and measures nodes that hold more data than their memory cgroup allows.
#[derive(clap::Parser)]
#[command(
    version,
    after_help = "\
All commands need the right to create memory cgroups, as root has. They remove their processes,
cgroups and data at the end, also after Ctrl-C. perf/tiers.md has the method.
Exit codes: 0 done; 1 failed, as by a wrong value or an OOM kill; 2 wrong usage; 130 interrupted."
)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    Capacity(capacity::Arguments),
    Figures(figures::Arguments),
    Writes(writes::Arguments),
}

/// The options of all commands.
#[derive(clap::Args)]
struct Common {
    /// The size of a value; of a collection, that of all its elements.
    #[arg(long, value_name = "SIZE", default_value = "1kb", value_parser = size)]
    value_bytes: u64,
    /// The partitions of database 0. With 1, the store is never split.
    #[arg(long, default_value_t = 16)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..PARTITIONS_MAX as i64))]
    partitions: u16,
    /// Another line for the nodes' configuration; may be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// The folder with kvserver and kvctl. By default that of this program.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Where the data go. It must be a disk: the files of a tmpfs count as memory.
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    disk: PathBuf,
    /// Create the cgroups in this one. By default in the memory cgroup of this process.
    #[arg(long, value_name = "DIR")]
    cgroup: Option<PathBuf>,
    /// Print one JSON object instead of Markdown tables.
    #[arg(long)]
    json: bool,
}

impl Common {
    fn kvserver(&self) -> Result<PathBuf> {
        let folders = self.programs.clone().map_or_else(program::folders, |folder| vec![folder]);
        let mut paths = folders.iter().map(|folder| folder.join("kvserver"));
        paths.find(|path| path.is_file()).context("found no kvserver: run make, or give --programs")
    }

    /// Configures a cluster of one node. With 0 `hot_bytes_max`, it omits that key, which older
    /// programs reject.
    fn configure(
        &self,
        program: &Path,
        hot_bytes_max: u64,
        cgroup: Option<&Cgroup>,
    ) -> Result<Cluster> {
        let hot = (hot_bytes_max > 0).then(|| format!("hot_bytes_max={hot_bytes_max}"));
        let settings = self.set.iter().chain(&hot).map(|line| format!("{line}\n")).collect();
        let launcher = cgroup.map(Cgroup::launcher).unwrap_or_default();
        Cluster::configure(Spec {
            kind: Kind::Squall,
            program,
            disk: &self.disk,
            partitions: self.partitions,
            options: Options { settings, launcher, ..Options::default() },
            wait: WAIT,
        })
    }
}

/// Starts the first node, and waits until it serves all partitions.
fn start(cluster: &mut Cluster) -> Result<()> {
    cluster.store.start_node(0)?;
    cluster.wait_for_voter(0)
}

/// Parses a size such as `192mb`. Units are powers of 1024, as in the nodes' configuration.
fn size(text: &str) -> Result<u64> {
    let text = text.to_lowercase();
    let (digits, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let power = ["", "kb", "mb", "gb", "tb"].iter().position(|it| *it == unit.replace("ib", "b"));
    let factor = 1 << (10 * power.context("the units are kb, mb, gb and tb")?);
    digits.parse::<u64>()?.checked_mul(factor).context("it is too large")
}

fn run(command: &Command) -> Result<()> {
    stop_on_signals()?;
    match command {
        Command::Capacity(arguments) => capacity::run(arguments),
        Command::Figures(arguments) => figures::run(arguments),
        Command::Writes(arguments) => writes::run(arguments),
    }
}

pub fn main(arguments: Arguments) -> ExitCode {
    let Err(error) = run(&arguments.command) else { return ExitCode::SUCCESS };
    progress("");
    if check_stop().is_err() {
        eprintln!("tier_bench: interrupted");
        return ExitCode::from(130);
    }
    eprintln!("tier_bench: {error:#}");
    ExitCode::FAILURE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_binary_units() {
        let sizes = ["7", "1kb", "192MiB", "5gb"].map(|text| size(text).unwrap());
        assert_eq!(sizes, [7, 1 << 10, 192 << 20, 5 << 30]);
        for wrong in ["", "mb", "1m", "-1", "99999999tb"] {
            assert!(size(wrong).is_err(), "{wrong}");
        }
    }
}
