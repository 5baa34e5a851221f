//! Enables each planted bug in turn, and counts the seeds and seconds until `sim` finds it. Both
//! programs must be in one directory, built with `--features planted-bugs`.

#![forbid(unsafe_code)]

use anyhow::{Context, ensure};
use clap::Parser;
use squall_raft::planted::{PlantedBug, VARIABLE};
use squall_sim_cluster::plan::Profile;
use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Seeds per turn of a profile or a scenario file.
const SEEDS_OF_PROFILE: u64 = 20;
const SEEDS_OF_SCRIPT: u64 = 4;

/// Finds planted bugs.
#[derive(Parser, Debug)]
struct Arguments {
    /// The bugs to plant (default: all).
    bugs: Vec<String>,
    /// Maximum seeds per bug. Profiles and scenario files take turns.
    #[arg(long, default_value_t = 2_000)]
    seeds: u64,
    /// The directory with the scenario files.
    #[arg(long, value_name = "FOLDER", default_value = "sim/cluster/scenarios")]
    scripts: PathBuf,
    /// How many bugs to search for in parallel.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
}

/// A source of faults.
#[derive(Debug, Clone)]
enum Ground {
    Profile(Profile),
    Script(PathBuf),
}

impl Ground {
    /// Cycles through all sources, each with its next range of seeds.
    fn all(scripts: &Path) -> anyhow::Result<impl Iterator<Item = (Ground, u64, u64)> + Clone> {
        let entries = std::fs::read_dir(scripts).with_context(|| scripts.display().to_string())?;
        let mut scripts =
            entries.map(|entry| Ok(entry?.path())).collect::<anyhow::Result<Vec<_>>>()?;
        scripts.sort();
        let profiles =
            Profile::FAULTY.into_iter().map(|profile| (Ground::Profile(profile), SEEDS_OF_PROFILE));
        let scripts = scripts.into_iter().map(|script| (Ground::Script(script), SEEDS_OF_SCRIPT));
        let grounds: Vec<(Ground, u64)> = profiles.chain(scripts).collect();
        let round = move |round: u64| {
            grounds
                .clone()
                .into_iter()
                .map(move |(ground, seeds)| (ground, round * seeds + 1, (round + 1) * seeds))
        };
        Ok((0..).flat_map(round))
    }

    fn name(&self) -> String {
        match self {
            Ground::Profile(profile) => profile.name().to_owned(),
            Ground::Script(path) => {
                format!("`{}`", path.file_stem().unwrap_or_default().to_string_lossy())
            }
        }
    }

    fn arguments(&self) -> Vec<OsString> {
        match self {
            Ground::Profile(profile) => vec!["--profile".into(), profile.name().into()],
            Ground::Script(path) => {
                vec!["--length".into(), "22s".into(), "--scenario".into(), path.into()]
            }
        }
    }
}

struct Found {
    seeds: u64,
    ground: String,
    took: Duration,
    failure: String,
}

fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    ensure!(
        cfg!(feature = "planted-bugs"),
        "this build cannot make mistakes; `make planted` builds one that can, and runs it"
    );
    let is_meant = |bug: &PlantedBug| {
        arguments.bugs.is_empty() || arguments.bugs.iter().any(|name| name == bug.name())
    };
    let bugs: Vec<PlantedBug> = PlantedBug::ALL.iter().copied().filter(is_meant).collect();
    ensure!(!bugs.is_empty(), "no mistake has that name");
    let grounds = Ground::all(&arguments.scripts)?;
    let next = Mutex::new(bugs.iter());
    let missed = Mutex::new(0);
    println!(
        "| mistake | what is done wrong | found in | seeds | seconds | how it shows |\n|---|---|---|---|---|---|"
    );
    std::thread::scope(|scope| {
        let work = || -> anyhow::Result<()> {
            loop {
                let bug = next.lock().unwrap_or_else(PoisonError::into_inner).next();
                let Some(bug) = bug else { return Ok(()) };
                let row = match find(*bug, arguments.seeds, grounds.clone())? {
                    Some(found) => {
                        let Found { seeds, ground, took, failure } = found;
                        format!("{ground} | {seeds} | {:.0} | {failure}", took.as_secs_f64())
                    }
                    None => {
                        *missed.lock().unwrap_or_else(PoisonError::into_inner) += 1;
                        format!("all | NOT FOUND in {} | | ", arguments.seeds)
                    }
                };
                println!("| {} | {} | {row} |", bug.name(), bug.meaning());
            }
        };
        let workers: Vec<_> = (0..arguments.jobs.max(1)).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| {
            worker.join().unwrap_or_else(|_| anyhow::bail!("a worker panicked"))
        })
    })?;
    let missed = *missed.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs seeds until one fails.
fn find(
    bug: PlantedBug,
    seeds: u64,
    grounds: impl Iterator<Item = (Ground, u64, u64)>,
) -> anyhow::Result<Option<Found>> {
    let started = Instant::now();
    let sim = std::env::current_exe()?.with_file_name("sim");
    let mut tried = 0;
    for (ground, mut first, last) in grounds {
        if tried >= seeds {
            return Ok(None);
        }
        let found = |seeds, failure: &str| {
            let failure: String =
                failure.split(" | ").next().unwrap_or("").chars().take(110).collect();
            let (ground, took) = (ground.name(), started.elapsed());
            Some(Found { seeds, ground, took, failure: failure.replace('|', "/") })
        };
        while first <= last {
            let mut child = Command::new(&sim)
                .args(["--child", "--seeds", &format!("{first}..{last}")])
                .args(ground.arguments())
                .env(VARIABLE, bug.name())
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()
                .with_context(|| format!("cannot start {}", sim.display()))?;
            for line in BufReader::new(child.stdout.take().context("the child has a pipe")?).lines()
            {
                let line = line?;
                (tried, first) = (tried + 1, first + 1);
                let failure = line.rsplit('\t').next().unwrap_or("");
                if !failure.is_empty() {
                    child.kill()?;
                    child.wait()?;
                    return Ok(found(tried, failure));
                }
            }
            let status = child.wait()?;
            // SIGINT, SIGKILL and SIGTERM come from outside, not from the bug.
            let was_stopped = status.signal().is_some_and(|signal| [2, 9, 15].contains(&signal));
            if first <= last && !was_stopped {
                return Ok(found(tried + 1, &format!("the process ended: {status}")));
            }
        }
    }
    Ok(None)
}
