//! Runs the cluster simulation for many seeds, or replays one.

#![forbid(unsafe_code)]

mod planted;
mod runner;

use anyhow::Context;
use clap::{Parser, ValueEnum};
use runner::{run_all, run_here};
use squall_sim_cluster::plan::{self, Profile, Scenario, Step};
use squall_sim_cluster::run::{Options, Report, run};
use squall_sim_cluster::shrink::shrink;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

#[global_allocator]
static HEAP: squall_sim::SharedHeap = squall_sim::SharedHeap;

const SHRINK_RUNS_MAX: usize = 60;
/// Keeps fresh seeds short enough to type.
const FRESH_MAX: u64 = 1_000_000_000;

const EXPLANATION: &str = "\
Runs a whole cluster, clients, and faults in a simulated world.

The nodes are the real server on a simulated operating system. A seed determines the whole run:
faults, client operations, fiber scheduling, and the latency of each message and sync. The run
checks Raft's invariants and the linearizability of the clients' history. One passing seed proves
little, so run many.";

const EXAMPLES: &str = "\
Examples:
  sim --seeds 1..1000 --jobs 2                  run these seeds and summarize their faults
  sim --seeds fresh --time 60s --profile all    run new seeds of every profile for a minute
  sim --replay 17                               print the timeline of one run
  sim --replay 17 --trace trace.txt             also record every call, message and decision
  sim --scenario sim/cluster/scenarios/chained.txt --seeds 1..50
                                                take the faults from a file
  sim planted --help                            search for planted bugs

When a seed fails, sim minimizes its faults, and prints them as a scenario with its timeline.
A seed fails in the same way on every machine, until the code changes.

Exit status: 0 if all seeds passed, 1 if one failed.";

/// Runs a whole cluster, clients, and faults in a simulated world.
#[derive(Parser, Debug, Clone)]
#[command(name = "sim", version, long_about = EXPLANATION, after_long_help = EXAMPLES)]
struct Arguments {
    /// The seeds to run, inclusive. `fresh` starts at a random seed.
    #[arg(long, value_name = "FIRST..LAST|FIRST..|fresh", default_value = "1..100")]
    #[arg(value_parser = parse_seeds)]
    seeds: (u64, u64),
    /// Stops after this much real time, even if seeds remain.
    #[arg(long, value_name = "SECONDS", value_parser = parse_time)]
    time: Option<Duration>,
    /// How many seeds to run in parallel.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Kinds of faults: swarm, disk, net, clock, membership, archive, split, placement or none.
    /// `all` rotates them.
    #[arg(long, value_name = "NAME,...", default_value = "swarm", value_parser = parse_profiles)]
    profile: Profiles,
    /// Duration of each run's fault phase, in simulated seconds.
    #[arg(long, value_name = "SECONDS", default_value = "60s", value_parser = parse_time)]
    length: Duration,
    /// Cluster size (default: from `--scenario`, or 3).
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: Option<u64>,
    /// Reads the faults from this file, one per line, instead of drawing them.
    #[arg(long, value_name = "FILE")]
    scenario: Option<PathBuf>,
    /// Runs one seed and prints its timeline. If it fails, minimizes its faults first.
    #[arg(long, value_name = "SEED")]
    replay: Option<u64>,
    /// Writes every event of the replayed run here.
    #[arg(long, value_name = "FILE", requires = "replay")]
    trace: Option<PathBuf>,
    /// Prints the timeline of a failing replay with all its faults.
    #[arg(long, requires = "replay")]
    no_shrink: bool,
    /// Continues after a failed seed.
    #[arg(long)]
    keep_going: bool,
    /// Prints the summary as one line of JSON.
    #[arg(long)]
    json: bool,
    /// Runs the seeds in this process and prints one line for each.
    #[arg(long, hide = true)]
    child: bool,
}

/// A newtype, so that clap parses the list as one value.
#[derive(Debug, Clone)]
struct Profiles(Vec<Profile>);

fn parse_seeds(text: &str) -> Result<(u64, u64), String> {
    if text == "fresh" {
        return Ok((RandomState::new().build_hasher().finish() % FRESH_MAX, u64::MAX));
    }
    let number = |text: &str| text.parse::<u64>().map_err(|_| format!("`{text}` is not a seed"));
    let Some((first, last)) = text.split_once("..") else {
        let only = number(text)?;
        return Ok((only, only));
    };
    let (first, last) = (number(first)?, if last.is_empty() { u64::MAX } else { number(last)? });
    if first > last { Err("the first seed is after the last".into()) } else { Ok((first, last)) }
}

fn parse_time(text: &str) -> Result<Duration, String> {
    let seconds = text.strip_suffix('s').unwrap_or(text).parse::<u64>();
    seconds
        .map(Duration::from_secs)
        .map_err(|_| format!("`{text}` is not a number of seconds, such as 60s"))
}

fn parse_profiles(text: &str) -> Result<Profiles, String> {
    let names =
        || Profile::value_variants().iter().map(|profile| profile.name()).collect::<Vec<_>>();
    let profile = |name: &str| {
        Profile::from_str(name, false)
            .map_err(|_| format!("`{name}` is none of {} and all", names().join(", ")))
    };
    match text {
        "all" => Ok(Profiles(Profile::FAULTY.to_vec())),
        text => text.split(',').map(profile).collect::<Result<_, _>>().map(Profiles),
    }
}

fn main() -> anyhow::Result<ExitCode> {
    // `planted` is a subcommand, or the name of a link to this program.
    let is_planted = |word| PathBuf::from(word).ends_with("planted");
    if let Some(position) = std::env::args_os().take(2).position(is_planted) {
        return planted::main(std::env::args_os().skip(position));
    }
    let arguments = Arguments::parse();
    let scenario: Option<Scenario> = match &arguments.scenario {
        Some(path) => {
            let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
            Some(text.parse().with_context(|| path.display().to_string())?)
        }
        None => None,
    };
    let options = Options {
        profile: arguments.profile.0[0],
        length: arguments.length,
        nodes: arguments
            .nodes
            .or(scenario.as_ref().map(|known| known.nodes))
            .unwrap_or(plan::NODES),
        steps: scenario.map(|known| known.steps),
        detailed: false,
    };
    let passed = match (arguments.replay, arguments.child) {
        (Some(seed), _) => replay(seed, &options, &arguments)?,
        (None, true) => {
            run_here(arguments.seeds, &options)?;
            true
        }
        (None, false) => run_all(&arguments)?,
    };
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn replay(seed: u64, options: &Options, arguments: &Arguments) -> anyhow::Result<bool> {
    let detailed = Options { detailed: arguments.trace.is_some(), ..options.clone() };
    let report = run(seed, &detailed);
    let mut out = std::io::stdout().lock();
    if let Some(path) = &arguments.trace {
        let mut file = std::io::BufWriter::new(
            std::fs::File::create(path).with_context(|| path.display().to_string())?,
        );
        for line in &report.timeline {
            writeln!(file, "{line}")?;
        }
        file.flush()?;
        writeln!(out, "{} events are in {}", report.timeline.len(), path.display())?;
    } else if report.failures.is_empty() || arguments.no_shrink {
        show_timeline(&mut out, &report)?;
    }
    writeln!(out, "{}", summary(&report))?;
    if report.failures.is_empty() {
        return Ok(true);
    }
    show_failures(&mut out, &report)?;
    if arguments.no_shrink {
        return Ok(false);
    }
    let still_fails = |steps: &[Step]| {
        !run(seed, &Options { steps: Some(steps.to_vec()), ..options.clone() }).failures.is_empty()
    };
    writeln!(out, "minimizing {} faults", report.steps.len())?;
    let few = shrink(&report.steps, SHRINK_RUNS_MAX, still_fails);
    let short = run(seed, &Options { steps: Some(few), ..options.clone() });
    writeln!(out, "\nit fails with these faults alone; as a file for --scenario:\n")?;
    for step in &short.steps {
        writeln!(out, "{step}")?;
    }
    writeln!(out, "\nand its timeline is then:\n")?;
    show_timeline(&mut out, &short)?;
    show_failures(&mut out, &short)?;
    Ok(false)
}

fn show_timeline(out: &mut impl Write, report: &Report) -> std::io::Result<()> {
    report.timeline.iter().try_for_each(|line| writeln!(out, "{line}"))
}

fn show_failures(out: &mut impl Write, report: &Report) -> std::io::Result<()> {
    report
        .failures
        .iter()
        .try_for_each(|failure| writeln!(out, "\nFAILED, seed {}: {failure}", report.seed))
}

fn summary(report: &Report) -> String {
    let (known, unknown) = report.operations;
    format!(
        "seed {}: digest {:016x} of {} events, {known} operations \
         and {unknown} of unknown outcome, {} elections, {:.1} s",
        report.seed,
        report.digest,
        report.events,
        report.elections,
        report.simulated.as_secs_f64()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_profiles_are_read_as_the_help_says() {
        assert_eq!(parse_seeds("3..7"), Ok((3, 7)));
        assert_eq!(parse_seeds("3"), Ok((3, 3)));
        assert_eq!(parse_seeds("3.."), Ok((3, u64::MAX)));
        assert!(parse_seeds("7..3").is_err() && parse_seeds("x").is_err());
        assert!(
            parse_seeds("fresh").is_ok_and(|(first, last)| first < FRESH_MAX && last == u64::MAX)
        );
        assert_eq!(parse_time("60s"), Ok(Duration::from_secs(60)));
        assert_eq!(parse_profiles("net,disk").unwrap().0, [Profile::Net, Profile::Disk]);
        assert_eq!(parse_profiles("all").unwrap().0, Profile::FAULTY);
        assert_eq!(parse_profiles("none,calm").unwrap().0, [Profile::None; 2]);
        assert!(parse_profiles("nothing").unwrap_err().contains("swarm"));
    }

    #[test]
    fn the_help_is_well_formed() {
        use clap::CommandFactory;
        Arguments::command().debug_assert();
    }
}
