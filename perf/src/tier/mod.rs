//! `tier_bench`: checks and measures nodes whose data exceed their memory. `perf/tiers.md` has the
//! method.
//!
//! | file | responsibility |
//! |---|---|
//! | `capacity.rs` | The check: load, restart, new member, backups and export. |
//! | `figures.rs` | The measurements and their tables. |
//! | `cgroup.rs` | Limits and observes the memory of processes. |
//! | `cluster.rs` | Starts nodes and `kvctl` in cgroups. |
//! | `data.rs` | Derives each value from its key; writes and verifies all of them. |
//! | `peers.rs` | Kvrocks, and the disk's own rate. |

mod capacity;
mod cgroup;
mod cluster;
mod data;
mod figures;
mod peers;

use crate::program;
use crate::report::progress;
use anyhow::{Context, Result, ensure};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use squall_api::partitions::PARTITIONS_MAX;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// The longest wait for one event, such as a restart or a backup.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1800);
const POLL: Duration = Duration::from_millis(100);

/// Set by SIGINT, SIGTERM and a terminal's SIGHUP.
static STOPPING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Checks and measures nodes that hold more data than their memory cgroup allows.
#[derive(clap::Parser)]
#[command(
    version,
    after_help = "\
Both commands need the right to create memory cgroups, as root has. They remove their processes,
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
}

/// The options of both commands.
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
}

/// Parses a size such as `192mb`. Units are powers of 1024, as in the nodes' configuration.
fn size(text: &str) -> Result<u64> {
    let text = text.to_lowercase();
    let (digits, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let power = ["", "kb", "mb", "gb", "tb"].iter().position(|it| *it == unit.replace("ib", "b"));
    let factor = 1 << (10 * power.context("the units are kb, mb, gb and tb")?);
    digits.parse::<u64>()?.checked_mul(factor).context("it is too large")
}

fn check_stop() -> Result<()> {
    ensure!(!STOPPING.load(Ordering::Relaxed), "interrupted");
    Ok(())
}

fn wait_until(what: &str, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    let started = Instant::now();
    while !is_done()? {
        check_stop()?;
        let seconds = started.elapsed().as_secs();
        ensure!(started.elapsed() < WAIT_TIMEOUT, "waited {seconds} s for {what}");
        progress(&format!("waiting for {what}: {seconds} s"));
        std::thread::sleep(POLL);
    }
    progress("");
    Ok(())
}

fn run(command: &Command) -> Result<()> {
    // `nohup` redirects a terminal's streams, and expects the signal to stay ignored.
    let hangup = std::io::stderr().is_terminal().then_some(SIGHUP);
    for signal in [SIGINT, SIGTERM].into_iter().chain(hangup) {
        signal_hook::flag::register(signal, Arc::clone(&STOPPING))?;
    }
    match command {
        Command::Capacity(arguments) => capacity::run(arguments),
        Command::Figures(arguments) => figures::run(arguments),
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
