//! `sim planted`: enables each planted bug in turn, and counts the seeds and seconds until a run
//! fails. Needs a build with `--features planted-bugs`.

use crate::runner::{Line, in_parallel};
use anyhow::{Context, ensure};
use clap::Parser;
use parking_lot::Mutex;
use squall_raft::bugs::{Bug, VARIABLE};
use squall_sim_cluster::plan::Profile;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Instant;

/// Seeds per turn of a profile or a scenario file.
const SEEDS_OF_PROFILE: u64 = 20;
const SEEDS_OF_SCRIPT: u64 = 4;

const SEEDS_OF_HINT: u64 = 100;
/// Its table names a source after a bug: `` `bug` (profile) `` or `` `bug` (`scenario`) ``.
const README: &str = include_str!("../../../../README.md");

/// The seeds that fail without a planted bug. Each fails the search.
type RealFailures = Mutex<BTreeSet<String>>;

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
enum Source {
    Profile(Profile),
    Script(PathBuf),
}

impl Source {
    /// Cycles through all sources, each with its next range of seeds.
    fn all(scripts: &Path) -> anyhow::Result<impl Iterator<Item = (Source, u64, u64)> + Clone> {
        let entries = std::fs::read_dir(scripts).with_context(|| scripts.display().to_string())?;
        let mut scripts =
            entries.map(|entry| Ok(entry?.path())).collect::<anyhow::Result<Vec<_>>>()?;
        scripts.sort();
        let profiles =
            Profile::FAULTY.into_iter().map(|profile| (Source::Profile(profile), SEEDS_OF_PROFILE));
        let scripts = scripts.into_iter().map(|script| (Source::Script(script), SEEDS_OF_SCRIPT));
        let sources: Vec<(Source, u64)> = profiles.chain(scripts).collect();
        let round = move |round: u64| {
            sources
                .clone()
                .into_iter()
                .map(move |(source, seeds)| (source, round * seeds + 1, (round + 1) * seeds))
        };
        Ok((0..).flat_map(round))
    }

    fn name(&self) -> String {
        match self {
            Source::Profile(profile) => profile.name().to_owned(),
            Source::Script(path) => {
                format!("`{}`", path.file_stem().unwrap_or_default().to_string_lossy())
            }
        }
    }

    fn arguments(&self) -> Vec<OsString> {
        match self {
            Source::Profile(profile) => vec!["--profile".into(), profile.name().into()],
            Source::Script(path) => {
                vec!["--length".into(), "22s".into(), "--scenario".into(), path.into()]
            }
        }
    }
}

pub fn main(words: impl Iterator<Item = OsString>) -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse_from(words);
    ensure!(cfg!(feature = "planted-bugs"), "this build has no planted bugs: run `make planted`");
    let is_selected = |bug: &Bug| {
        arguments.bugs.is_empty() || arguments.bugs.iter().any(|name| name == bug.name())
    };
    let bugs: Vec<Bug> = Bug::ALL.iter().copied().filter(is_selected).collect();
    ensure!(!bugs.is_empty(), "no planted bug has that name");
    let sources = Source::all(&arguments.scripts)?;
    let next = Mutex::new(bugs.iter());
    let missed = Mutex::new(0);
    let real_failures = RealFailures::default();
    println!("| mistake | what is done wrong | found in | seeds | seconds | how it shows |");
    println!("|---|---|---|---|---|---|");
    in_parallel(arguments.jobs, || {
        loop {
            let Some(bug) = next.lock().next() else { return Ok(()) };
            let found = find(*bug, arguments.seeds, sources.clone(), &real_failures)?;
            let row = found.unwrap_or_else(|| {
                *missed.lock() += 1;
                format!("all | NOT FOUND in {} | | ", arguments.seeds)
            });
            println!("| {} | {} | {row} |", bug.name(), bug.meaning());
        }
    })?;
    let (missed, real_failures) = (missed.into_inner(), real_failures.into_inner());
    for failure in &real_failures {
        eprintln!("FAILED without a planted bug, {failure}");
    }
    eprintln!("found {} of {} planted bugs", bugs.len() - missed, bugs.len());
    let has_passed = missed == 0 && real_failures.is_empty();
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs seeds until one fails, and returns the last four cells of the bug's row.
fn find(
    bug: Bug,
    seeds: u64,
    sources: impl Iterator<Item = (Source, u64, u64)> + Clone,
    real_failures: &RealFailures,
) -> anyhow::Result<Option<String>> {
    let started = Instant::now();
    let sim = std::env::current_exe()?;
    let mut tried = 0;
    let is_hinted = |(source, ..): &(Source, u64, u64)| {
        README.contains(&format!("`{}` ({})", bug.name(), source.name()))
    };
    let hinted = sources.clone().take_while(|(_, first, _)| *first == 1).find(is_hinted);
    let hinted = hinted.map(|(source, ..)| (source, 1, SEEDS_OF_HINT));
    for (source, mut first, last) in hinted.into_iter().chain(sources) {
        if tried >= seeds {
            return Ok(None);
        }
        let found = |seeds, failure: &str| {
            let failure: String =
                failure.split(" | ").next().unwrap_or("").chars().take(110).collect();
            let (source, took) = (source.name(), started.elapsed().as_secs_f64());
            Some(format!("{source} | {seeds} | {took:.0} | {}", failure.replace('|', "/")))
        };
        while first <= last {
            let mut child = Command::new(&sim)
                .arg0("sim")
                .args(["--child", "--seeds", &format!("{first}..{last}")])
                .args(source.arguments())
                .env(VARIABLE, bug.name())
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()
                .with_context(|| format!("cannot start {}", sim.display()))?;
            for line in BufReader::new(child.stdout.take().context("the child has a pipe")?).lines()
            {
                let Line { failure, .. } = serde_json::from_str(&line?)?;
                (tried, first) = (tried + 1, first + 1);
                if failure.is_empty() {
                    continue;
                }
                // Such a failure would count for every bug that was not found before.
                if let Some(real) = failure_without_bug(&sim, &source, first - 1)? {
                    real_failures.lock().insert(real);
                    continue;
                }
                child.kill()?;
                child.wait()?;
                return Ok(found(tried, &failure));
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

/// Runs a seed without a bug, and describes its failure if it has one.
fn failure_without_bug(sim: &Path, source: &Source, seed: u64) -> anyhow::Result<Option<String>> {
    let output = Command::new(sim)
        .arg0("sim")
        .args(["--child", "--seeds", &format!("{seed}..{seed}")])
        .args(source.arguments())
        .env_remove(VARIABLE)
        .output()
        .with_context(|| format!("cannot start {}", sim.display()))?;
    let Line { failure, .. } = serde_json::from_slice(&output.stdout)?;
    Ok((!failure.is_empty()).then(|| format!("seed {seed} of {}: {failure}", source.name())))
}
