//! Runs seeds in batches, in child processes. That frees the memory that killed programs leak, and
//! lets the parent attribute a crash to its seed.

use crate::Arguments;
use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGINT, SIGTERM};
use squall_sim_cluster::plan::Profile;
use squall_sim_cluster::run::{Options, Report, run};
use std::collections::{BTreeMap, VecDeque};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

const SEEDS_PER_CHILD: u64 = 20;
/// One seed in this many runs twice, to check determinism.
const TWICE_EVERY: u64 = 25;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The child's work: prints one `Line` per seed, as JSON.
pub fn run_here((first, last): (u64, u64), options: &Options) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    for seed in first..=last {
        let mut report = run(seed, options);
        if seed.is_multiple_of(TWICE_EVERY) {
            let again = run(seed, options);
            if (again.digest, again.events) != (report.digest, report.events) {
                report.failures.push("two runs of the same seed differ".into());
            }
        }
        let Report { simulated, operations, undecided, elections, .. } = report;
        let faults = report.faults.iter().map(|(name, count)| (name.to_string(), *count)).collect();
        let failure = report.failures.join(" | ").replace(['\n', '\t'], " ");
        let line = Line { seed, simulated, operations, undecided, elections, faults, failure };
        writeln!(out, "{}", serde_json::to_string(&line)?)?;
        out.flush()?;
    }
    Ok(())
}

#[derive(Serialize, Deserialize)]
pub struct Line {
    seed: u64,
    simulated: Duration,
    operations: (u64, u64),
    undecided: usize,
    elections: usize,
    faults: Vec<(String, u64)>,
    pub failure: String,
}

/// Totals of all runs: the output of `--json`.
#[derive(Serialize, Default)]
struct Totals {
    first_seed: u64,
    seeds: u64,
    /// Seeds that ran twice.
    replayed: u64,
    seconds: f64,
    simulated_seconds: f64,
    operations: u64,
    operations_of_unknown_outcome: u64,
    histories_given_up: usize,
    elections: usize,
    faults: BTreeMap<String, u64>,
    failures: Vec<Failure>,
}

#[derive(Serialize, Clone)]
struct Failure {
    seed: u64,
    profile: &'static str,
    failure: String,
}

impl Totals {
    fn add(&mut self, line: Line, profile: Profile) {
        self.seeds += 1;
        self.replayed += u64::from(line.seed.is_multiple_of(TWICE_EVERY));
        self.simulated_seconds += line.simulated.as_secs_f64();
        self.operations += line.operations.0;
        self.operations_of_unknown_outcome += line.operations.1;
        self.histories_given_up += line.undecided;
        self.elections += line.elections;
        for (fault, count) in line.faults {
            *self.faults.entry(fault).or_default() += count;
        }
        if !line.failure.is_empty() {
            self.fail(line.seed, profile, line.failure);
        }
    }

    fn fail(&mut self, seed: u64, profile: Profile, failure: String) {
        print_status(&format!("FAILED, seed {seed} of profile {}: {failure}", profile.name()));
        self.failures.push(Failure { seed, profile: profile.name(), failure });
    }
}

/// Prints to stderr, so that stdout has only the summary.
fn print_status(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Seeds for one child.
#[derive(Clone, Copy)]
struct Batch {
    first: u64,
    last: u64,
    profile: Profile,
}

/// The state shared by the threads that wait for children.
struct Runner {
    arguments: Arguments,
    started: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    totals: Totals,
    /// The first unassigned seed.
    next: Option<u64>,
    batches: usize,
    /// The remaining seeds of crashed children.
    left: VecDeque<Batch>,
    children: Vec<Arc<Mutex<Child>>>,
    stopped: bool,
    shown: Option<Instant>,
}

/// Runs `work` on `jobs` threads, and returns the first error.
pub fn in_parallel(
    jobs: usize,
    work: impl Fn() -> anyhow::Result<()> + Sync,
) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(&work)).collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().unwrap_or_else(|_| bail!("a worker panicked")))
    })
}

pub fn run_all(arguments: &Arguments) -> anyhow::Result<bool> {
    let state = State {
        totals: Totals { first_seed: arguments.seeds.0, ..Totals::default() },
        next: Some(arguments.seeds.0),
        ..State::default()
    };
    let runner = Arc::new(Runner {
        arguments: arguments.clone(),
        started: Instant::now(),
        state: Mutex::new(state),
    });
    let (stopper, mut signals) =
        (Arc::clone(&runner), signal_hook::iterator::Signals::new([SIGINT, SIGTERM])?);
    std::thread::spawn(move || signals.forever().for_each(|_| stopper.stop()));
    if let Some(time) = arguments.time {
        let stopper = Arc::clone(&runner);
        std::thread::spawn(move || {
            std::thread::sleep(time);
            stopper.stop();
        });
    }
    in_parallel(arguments.jobs, || runner.work())?;
    let mut state = runner.state.lock();
    state.totals.seconds = runner.started.elapsed().as_secs_f64();
    show_progress(&state.totals, runner.started);
    if arguments.json {
        println!("{}", serde_json::to_string(&state.totals)?);
    } else {
        show_summary(&state.totals, arguments.jobs.max(1));
    }
    let failed = state.totals.failures.first().cloned();
    drop(state);
    if let (Some(Failure { seed, profile, .. }), false) = (&failed, arguments.json) {
        println!();
        let mut replay = same_options(arguments, profile)?;
        replay.args(["--replay", &seed.to_string()]).status()?;
        println!(
            "\nto see it again: sim --replay {seed} --profile {profile} --length {}s",
            arguments.length.as_secs()
        );
    }
    Ok(failed.is_none())
}

fn show_summary(totals: &Totals, jobs: usize) {
    println!(
        "{} seeds from {} in {:.0} s, {:.1} a minute and job; \
         {:.2} simulated hours, {:.0} times as fast as the clock",
        totals.seeds,
        totals.first_seed,
        totals.seconds,
        totals.seeds as f64 * 60.0 / totals.seconds / jobs as f64,
        totals.simulated_seconds / 3600.0,
        totals.simulated_seconds / totals.seconds
    );
    println!(
        "{} operations, {} more of unknown outcome, {} elections; \
         {} seeds run twice; {} histories given up",
        totals.operations,
        totals.operations_of_unknown_outcome,
        totals.elections,
        totals.replayed,
        totals.histories_given_up
    );
    for (fault, count) in &totals.faults {
        println!("{count:>8} {fault}");
    }
    for Failure { seed, profile, failure } in &totals.failures {
        println!("FAILED, seed {seed} of profile {profile}: {failure}");
    }
}

fn same_options(arguments: &Arguments, profile: &str) -> anyhow::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--profile", profile, "--length", &format!("{}s", arguments.length.as_secs())]);
    if let Some(nodes) = arguments.nodes {
        command.args(["--nodes", &nodes.to_string()]);
    }
    if let Some(path) = &arguments.scenario {
        command.arg("--scenario").arg(path);
    }
    Ok(command)
}

fn show_progress(totals: &Totals, started: Instant) {
    let seconds = started.elapsed().as_secs_f64();
    print_status(&format!(
        "{:>6} seeds, {} failed; {:.1} seeds/s, {:.3} simulated hours/s",
        totals.seeds,
        totals.failures.len(),
        totals.seeds as f64 / seconds,
        totals.simulated_seconds / 3600.0 / seconds
    ));
}

impl Runner {
    /// Kills the children, so that `run_all` prints the summary.
    fn stop(&self) {
        let mut state = self.state.lock();
        state.stopped = true;
        for child in &state.children {
            // The child may have exited already.
            let _ = child.lock().kill();
        }
    }

    fn next_batch(&self) -> Option<Batch> {
        let mut state = self.state.lock();
        if state.stopped || (!state.totals.failures.is_empty() && !self.arguments.keep_going) {
            return None;
        }
        if let Some(batch) = state.left.pop_front() {
            return Some(batch);
        }
        let (first, end) = (state.next?, self.arguments.seeds.1);
        let last = end.min(first.saturating_add(SEEDS_PER_CHILD - 1));
        let profiles = &self.arguments.profile.0;
        let profile = profiles[state.batches % profiles.len()];
        state.batches += 1;
        state.next = last.checked_add(1).filter(|next| *next <= end);
        Some(Batch { first, last, profile })
    }

    fn work(&self) -> anyhow::Result<()> {
        while let Some(batch) = self.next_batch() {
            self.run_batch(batch)?;
        }
        Ok(())
    }

    fn run_batch(&self, Batch { first, last, profile }: Batch) -> anyhow::Result<()> {
        let mut command = same_options(&self.arguments, profile.name())?;
        command.args(["--child", "--seeds", &format!("{first}..{last}")]);
        // With a separate process group, Ctrl-C reaches only the parent.
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0).spawn()?;
        let lines = BufReader::new(child.stdout.take().context("the child has a pipe")?).lines();
        let words = child.stderr.take().context("the child has a pipe")?;
        let child = Arc::new(Mutex::new(child));
        {
            let mut state = self.state.lock();
            state.children.push(Arc::clone(&child));
            if state.stopped {
                let _ = child.lock().kill();
            }
        }
        let mut next = first;
        for line in lines {
            let line: Line = serde_json::from_str(&line?).context("bad output from a child")?;
            ensure!(line.seed == next, "a child ran seed {} instead of {next}", line.seed);
            next += 1;
            let mut state = self.state.lock();
            state.totals.add(line, profile);
            if state.shown.is_none_or(|shown| shown.elapsed() >= PROGRESS_INTERVAL) {
                state.shown = Some(Instant::now());
                show_progress(&state.totals, self.started);
            }
        }
        let last_lines = std::io::read_to_string(words)?;
        let status = child.lock().wait()?;
        let mut state = self.state.lock();
        state.children.retain(|other| !Arc::ptr_eq(other, &child));
        if next <= last && !state.stopped {
            let last_lines: Vec<&str> = last_lines.lines().rev().take(8).collect();
            state.totals.seeds += 1;
            state.totals.fail(
                next,
                profile,
                format!("the process ended ({status}): {}", last_lines.join(" / ")),
            );
            if next < last {
                state.left.push_front(Batch { first: next + 1, last, profile });
            }
        }
        Ok(())
    }
}
