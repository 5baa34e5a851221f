//! Benchmarks the runtime against its peers. `make bench` runs it.

mod cores;
mod stall;

use crate::compat;
use crate::figures::{Rounds, Summary, alternate};
use crate::load::echo::Echo;
use crate::machine::locked_version;
use crate::plan::{self, Contender, Entry, Experiment, Metric};
use crate::program::{self, Programs};
use crate::record::{Record, repository};
use crate::report::{number, progress, table};
use anyhow::ensure;
use clap::Parser;
use serde_json::{Value, json};
use squall_bench_harness::{BATCH, HookFigure, Measured};
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// Measures Squall against other runtimes: one process per test, in turn.
///
/// A peer that is not built is reported as skipped. A ratio divides the medians of the rounds.
#[derive(Parser)]
#[command(version)]
pub struct Arguments {
    /// Measured rounds, after one warm-up round; at most five for slow experiments.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: u16,
    /// Smoke test: one round with a tenth of the work, in under a minute.
    #[arg(long)]
    quick: bool,
    /// Only these experiments. On one core: yield, spawn, channel, hand-over, mutex, memory, sleep,
    /// million, hooks, echo, echo-64 and so on. On all cores: stall, cores, everyday, waits, or
    /// one of their rows.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Only runtimes whose name contains one of these, ignoring case. Baselines always run.
    #[arg(long, value_delimiter = ',')]
    runtimes: Vec<String>,
    /// Seconds that an echo server is under load in a round.
    #[arg(long, default_value_t = 1.5)]
    echo_seconds: f64,
    /// The processor for the experiments on one core; by default the last one.
    #[arg(long)]
    cpu: Option<usize>,
    /// Another build of bench_squall to compare with.
    #[arg(long, value_name = "PROGRAM", value_parser = absolute_path)]
    against: Option<&'static str>,
    /// Count instructions under valgrind too, where it can run the program.
    #[arg(long)]
    instructions: bool,
    /// Write all rounds to a dated file in this folder.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// Leaks the path, because the program names of the plan are static.
fn absolute_path(path: &str) -> std::io::Result<&'static str> {
    Ok(fs::canonicalize(path)?.display().to_string().leak())
}

struct Session {
    arguments: Arguments,
    programs: Programs,
    missing: BTreeSet<&'static str>,
}

impl Session {
    fn wants(&self, key: &str) -> bool {
        let only = &self.arguments.only;
        only.is_empty() || only.iter().any(|wanted| wanted == key)
    }

    fn takes_part(&self, contender: &Contender, is_baseline: bool) -> bool {
        let name = contender.label.to_lowercase();
        let filter = &self.arguments.runtimes;
        let wanted = is_baseline
            || filter.is_empty()
            || filter.iter().any(|part| name.contains(&part.to_lowercase()));
        wanted && !self.missing.contains(contender.program)
    }

    /// Returns the contender and, for Squall, its counterpart in the `--against` build.
    fn with_other_build(&self, own: Contender) -> impl Iterator<Item = Contender> {
        let other = |program| Contender {
            label: format!("{} (other build)", own.label).leak(),
            program,
            ..own
        };
        std::iter::once(own).chain(
            self.arguments.against.filter(|_| own.program == plan::PRIVATE.program).map(other),
        )
    }

    fn rounds(&self, most: u16) -> u16 {
        if self.arguments.quick { 1 } else { self.arguments.rounds.min(most) }
    }

    fn scaled(&self, count: u64) -> u64 {
        if self.arguments.quick { count / 10 } else { count }
    }

    fn count(&self, entry: &Entry) -> u64 {
        self.scaled(entry.count).max(BATCH)
    }

    fn echo_seconds(&self) -> f64 {
        if self.arguments.quick { 0.3 } else { self.arguments.echo_seconds }
    }

    fn experiment(&self, experiment: &Experiment) -> Value {
        let is_baseline = |label: &str| experiment.baseline == Some(label);
        let entries: Vec<_> = experiment
            .entries
            .iter()
            .filter(|entry| self.takes_part(&entry.contender, is_baseline(&entry.label())))
            .flat_map(|entry| {
                self.with_other_build(entry.contender)
                    .map(|contender| Entry { contender, ..*entry })
            })
            .collect();
        let rounds = 0..=self.rounds(experiment.rounds_max);
        let results =
            alternate(experiment.key, entries.iter().map(Entry::label), rounds, |index| {
                let entry = &entries[index];
                self.programs.run(entry.contender, entry.test, self.count(entry))
            });
        let metric = |measured: &Measured| match experiment.metric {
            Metric::CpuNs => measured.cpu_ns as f64 / measured.operations as f64,
            Metric::WallSeconds => measured.wall_ns as f64 / 1e9,
            Metric::MemoryBytes => measured.memory_bytes as f64 / measured.operations as f64,
        };
        let extra = |measured: &Measured| match experiment.metric {
            Metric::CpuNs => measured.wall_ns as f64 / measured.operations as f64,
            Metric::WallSeconds => measured.cpu_ns as f64 / 1e9,
            Metric::MemoryBytes => measured.cpu_ns as f64 / measured.operations as f64,
        };
        let peak_mib = |measured: &Measured| measured.peak_bytes as f64 / f64::from(1 << 20);
        let (figure, further) = match experiment.metric {
            Metric::CpuNs => ("ns CPU", "ns wall"),
            Metric::WallSeconds => ("s", "s CPU"),
            Metric::MemoryBytes => ("bytes", "ns CPU each"),
        };
        let baseline = results.iter().find(|result| is_baseline(&result.label));
        let mut head = vec![experiment.title, figure, "[min-max]", further];
        if experiment.metric == Metric::WallSeconds {
            head.push("peak MiB");
        }
        let ratio_head = experiment.baseline.map(|label| format!("x {label}"));
        head.extend(ratio_head.as_deref());
        let (mut rows, mut values) = (Vec::new(), Vec::new());
        for (entry, result) in entries.iter().zip(&results) {
            let relative = baseline.and_then(|baseline| result.ratio_to(baseline, metric));
            let mut row = result.row(metric);
            if !result.rounds.is_empty() {
                row.push(result.median(extra));
                if experiment.metric == Metric::WallSeconds {
                    row.push(result.median(peak_mib));
                }
                row.extend(experiment.baseline.map(|_| ratio_cell(relative)));
            }
            rows.push(row);
            values.push(json!({
                "label": result.label, "program": entry.contender.program,
                "variant": entry.contender.variant, "test": entry.test, "count": self.count(entry),
                "summary": result.summary(metric), "ratio": relative,
                "target": compat::one_core_target(experiment.key, entry),
                "failure": result.failure, "rounds": result.rounds,
            }));
        }
        print_table(&head, &rows, &results);
        json!({
            "key": experiment.key, "title": experiment.title, "figure": figure,
            "baseline": experiment.baseline, "entries": values,
        })
    }

    /// Counts instructions for the contenders that valgrind can run.
    fn instructions(&self) -> Value {
        let experiments = plan::experiments();
        let counted = experiments
            .iter()
            .filter(|experiment| experiment.metric == Metric::CpuNs && self.wants(experiment.key))
            .flat_map(|experiment| experiment.entries.iter().map(move |entry| (experiment, entry)))
            .filter(|(_, entry)| {
                self.takes_part(&entry.contender, false)
                    && plan::counts_instructions(&entry.contender)
            });
        let head = ["instructions per operation (user mode, callgrind)", "instructions"];
        let (mut rows, mut values) = (Vec::new(), Vec::new());
        for (experiment, entry) in counted {
            let label = format!("{}: {}", experiment.key, entry.label());
            progress(&label);
            let (program, count) = (entry.contender.program, (entry.count / 100).max(5 * BATCH));
            let mut value = json!({ "label": label, "program": program });
            match self.programs.instructions(entry.contender, entry.test, count) {
                Ok(instructions) => {
                    rows.push(vec![label, number(instructions)]);
                    value["instructions"] = instructions.into();
                }
                Err(error) => value["failure"] = format!("{error:#}").into(),
            }
            values.push(value);
        }
        progress("");
        println!("{}", table(&head, &rows));
        json!({ "key": "instructions", "entries": values })
    }

    fn echo(&self, connections: usize) -> Value {
        let contenders: Vec<_> = plan::ECHO
            .iter()
            .filter(|contender| self.takes_part(contender, contender.label == plan::ECHO_BASELINE))
            .filter(|contender| {
                contender.program != "bench_open_coroutine"
                    || connections <= plan::OPEN_COROUTINE_CONNECTIONS_MAX
            })
            .flat_map(|contender| self.with_other_build(*contender))
            .collect();
        let labels = contenders.iter().map(|contender| contender.label.into());
        let rounds = self.rounds(u16::MAX);
        let seconds = self.echo_seconds();
        // No warm-up round: each round starts a new server, which the client warms up.
        let results = alternate(&format!("echo, {connections}"), labels, 1..=rounds, |index| {
            self.programs.echo(contenders[index], connections, seconds)
        });
        let server = |echo: &Echo| echo.server_user_us + echo.server_system_us;
        // The rate on an otherwise idle core: CPU time excludes other programs.
        let per_cpu_second = |echo: &Echo| 1e6 / (server(echo) + echo.client_cpu_us);
        let baseline = results.iter().find(|result| result.label == plan::ECHO_BASELINE);
        let title = format!("TCP echo, 64 B, {connections} connections, one core");
        let ratio_head = format!("x {}", plan::ECHO_BASELINE);
        let head = [
            title.as_str(),
            "requests/s",
            "[min-max]",
            "p50 µs",
            "p99 µs",
            "server µs CPU",
            "of it user",
            "requests/CPU-s",
            &ratio_head,
            "p99 x",
        ];
        let (mut rows, mut values) = (Vec::new(), Vec::new());
        for (contender, result) in contenders.iter().zip(&results) {
            let relative = |figure: &dyn Fn(&Echo) -> f64| result.ratio_to(baseline?, figure);
            let (by_cpu, by_p99) = (relative(&per_cpu_second), relative(&|echo| echo.p99_us));
            let by_rate = relative(&|echo| echo.requests_per_s);
            let mut row = result.row(|echo| echo.requests_per_s);
            if !result.rounds.is_empty() {
                row.extend([result.median(|echo| echo.p50_us), result.median(|echo| echo.p99_us)]);
                row.extend([result.median(server), result.median(|echo| echo.server_user_us)]);
                row.push(result.median(per_cpu_second));
                row.extend([ratio_cell(by_cpu), ratio_cell(by_p99)]);
            }
            rows.push(row);
            values.push(json!({
                "label": contender.label, "program": contender.program,
                "variant": contender.variant,
                "requests_per_s": result.summary(|echo| echo.requests_per_s),
                "ratio_requests_per_s": by_rate, "ratio_requests_per_cpu_s": by_cpu,
                "ratio_p99": by_p99, "failure": result.failure, "rounds": result.rounds,
            }));
        }
        print_table(&head, &rows, &results);
        json!({
            "key": format!("echo-{connections}"), "title": title, "baseline": plan::ECHO_BASELINE,
            "connections": connections, "seconds": seconds, "entries": values,
        })
    }

    fn hooks(&self) -> Value {
        if self.missing.contains("bench_hooks") {
            return Value::Null;
        }
        let mut results: Vec<Rounds<HookFigure>> = Vec::new();
        let rounds = self.rounds(5);
        let turns = if self.arguments.quick { 200 } else { 2000 };
        for round in 0..=rounds {
            progress(&format!("hooks: round {round} of {rounds}"));
            let figures = match self.programs.hooks(turns) {
                Ok(figures) => figures,
                Err(error) => {
                    progress("");
                    println!("hooks: {error:#}\n");
                    return json!({ "key": "hooks", "failure": format!("{error:#}") });
                }
            };
            if results.is_empty() {
                results = figures
                    .iter()
                    .map(|figure| Rounds::new(format!("{}, {}", figure.call, figure.place)))
                    .collect();
            }
            for (figure, result) in figures.into_iter().zip(&mut results) {
                result.add(Ok(Some(figure)), round > 0);
            }
        }
        progress("");
        let head = [
            "a hooked call (ns; in fibers 64 B on a Unix socket, data ready)",
            "hooked",
            "libc",
            "bare syscall",
            "over libc",
            "over bare",
        ];
        let (mut rows, mut values) = (Vec::new(), Vec::new());
        for result in &results {
            let median = |figure: &dyn Fn(&HookFigure) -> f64| {
                result.summary(figure).map_or(0.0, |summary| summary.median)
            };
            rows.push(vec![
                result.label.clone(),
                number(median(&|figure| figure.hooked_ns)),
                number(median(&|figure| figure.libc_ns)),
                number(median(&|figure| figure.raw_ns)),
                number(median(&|figure| figure.over_libc_ns)),
                number(median(&|figure| figure.over_raw_ns)),
            ]);
            values.push(json!({
                "label": result.label, "over_libc_ns": result.summary(|figure| figure.over_libc_ns),
                "over_raw_ns": result.summary(|figure| figure.over_raw_ns), "rounds": result.rounds,
            }));
        }
        print_table(&head, &rows, &results);
        json!({ "key": "hooks", "entries": values })
    }
}

/// Prints the table and the failures that left rows empty.
fn print_table<T>(head: &[&str], rows: &[Vec<String>], results: &[Rounds<T>]) {
    println!("{}", table(head, rows));
    let failures =
        results.iter().filter_map(|result| Some((&result.label, result.failure.as_ref()?)));
    let mut any = false;
    for (label, failure) in failures.filter(|(_, failure)| *failure != "-") {
        println!("{label}: {failure}");
        any = true;
    }
    if any {
        println!();
    }
}

fn ratio_cell(ratio: Option<Summary>) -> String {
    ratio.map_or(String::new(), |ratio| format!("{:.2}", ratio.median))
}

fn programs_of_the_plan() -> BTreeSet<&'static str> {
    let entries = plan::experiments().into_iter().flat_map(|experiment| experiment.entries);
    let contenders = entries.map(|entry| entry.contender).chain(plan::ECHO);
    contenders.map(|contender| contender.program).chain(["bench_hooks"]).collect()
}

/// Returns the failures of Squall's own programs.
fn failures(experiments: &[Value]) -> Vec<String> {
    let own = [plan::PRIVATE.program, plan::FIBERIZE.program, "bench_hooks"];
    let entries = experiments.iter().flat_map(|experiment| {
        let whole = experiment.get("failure").map(|_| experiment);
        experiment["entries"].as_array().into_iter().flatten().chain(whole)
    });
    entries
        .filter(|entry| entry["program"].as_str().is_none_or(|program| own.contains(&program)))
        .filter_map(|entry| {
            entry["failure"].as_str().filter(|failure| *failure != "-").map(str::to_owned)
        })
        .collect()
}

pub fn main(arguments: Arguments) -> anyhow::Result<()> {
    let cpu = arguments.cpu.unwrap_or_else(program::default_cpu);
    let programs = Programs::new(program::folders(), cpu, Duration::from_secs(60));
    let missing: BTreeSet<_> = programs_of_the_plan()
        .into_iter()
        .filter(|program| programs.find(program).is_none())
        .collect();
    ensure!(!missing.contains("bench_squall"), "bench_squall is not built: `make` builds it");
    for program in &missing {
        println!("SKIPPED: {program} is not built (see perf/runtime.md)");
    }
    let record = Record::begin("runtime");
    println!("{}, processor {cpu}\n", record.headline());
    let session = Session { arguments, programs, missing };
    let mut experiments = Vec::new();
    for experiment in plan::experiments() {
        if session.wants(experiment.key)
            && !(session.arguments.quick && experiment.key == "million")
        {
            experiments.push(session.experiment(&experiment));
        }
    }
    if session.arguments.instructions {
        experiments.push(session.instructions());
    }
    if session.wants("hooks") {
        experiments.push(session.hooks());
    }
    for connections in plan::ECHO_CONNECTIONS {
        let many = connections > 100;
        if (session.wants("echo") || session.wants(&format!("echo-{connections}")))
            && !(session.arguments.quick && many)
        {
            experiments.push(session.echo(connections));
        }
    }
    if session.wants("stall") {
        let workers = BTreeSet::from([1, program::cores()]);
        experiments.extend(workers.into_iter().map(|workers| session.stall(workers)));
    }
    experiments.extend(session.on_all_cores());
    if let Some(folder) = &session.arguments.out {
        let lock =
            fs::read_to_string(repository().join("perf/peers/Cargo.lock")).unwrap_or_default();
        let version = |package| (package, locked_version(&lock, package));
        let versions = Value::from_iter(["tokio", "may", "open-coroutine"].map(version));
        let figures = json!({
            "processor": cpu, "peers": versions, "skipped": session.missing,
            "experiments": experiments,
        });
        let path = record.write(folder, &record.with(figures))?;
        println!("written to {}", path.display());
    }
    let failures = failures(&experiments);
    ensure!(failures.is_empty(), "Squall has failed: {}", failures.join("; "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_of_squall_fail_the_run() {
        let experiment = json!({ "entries": [
            { "program": "bench_squall", "failure": null },
            { "program": "bench_squall", "failure": "-" },
            { "program": "bench_may", "failure": "aborts" },
        ]});
        assert_eq!(failures(&[experiment, Value::Null]), Vec::<String>::new());
        let hangs =
            json!({ "entries": [{ "program": "bench_squall", "failure": "took more than 60 s" }] });
        let hooks = json!({ "key": "hooks", "failure": "no such file" });
        assert_eq!(failures(&[hangs, hooks]), ["took more than 60 s", "no such file"]);
    }
}
