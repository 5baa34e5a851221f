//! The experiments on all cores: Squall against other runtimes, and fibers against threads.

use super::{Session, print_table, ratio_cell};
use crate::compat;
use crate::figures::{Rounds, alternate};
use crate::plan::{self, Contender};
use crate::program;
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use squall_bench_harness::{Load, Measured, everyday};

/// One load, in which less is better. The first contender is Squall.
struct Row {
    name: String,
    results: Vec<Rounds<f64>>,
}

fn wall_ns(measured: Measured) -> f64 {
    measured.wall_ns as f64 / measured.operations as f64
}

impl Session {
    /// Returns the tables that `--only` selects, by their key or by the name of a row.
    pub(super) fn on_all_cores(&self) -> impl Iterator<Item = Value> {
        [self.against_runtimes(), self.against_threads(), self.under_fiberize()]
            .into_iter()
            .flatten()
    }

    fn against_runtimes(&self) -> Option<Value> {
        let takes_part = |own: &Contender| self.takes_part(own, *own == plan::PRIVATE);
        let contenders: Vec<_> = plan::ALL_CORES.into_iter().filter(takes_part).collect();
        let table = Table { session: self, key: "cores", contenders: &contenders };
        let loads = plan::ALL_CORES_LOADS.map(|(load, count)| {
            table.row(program::name(load), |contender| {
                let count = self.scaled(plan::supported_count(contender, load, count));
                Ok(self.programs.run_load(contender, load, count)?.map(wall_ns))
            })
        });
        let echo = table.row("parallel-echo".into(), |contender| {
            let rate = self.programs.echo_on_all_cores(contender, 256, self.echo_seconds())?;
            Ok(rate.map(|requests_per_s| 1e9 / requests_per_s))
        });
        table.print("all cores, wall ns per operation", loads.into_iter().chain([echo]))
    }

    fn against_threads(&self) -> Option<Value> {
        let contenders = [plan::PRIVATE, plan::THREADS];
        let table = Table { session: self, key: "everyday", contenders: &contenders };
        let row = |load: Load| {
            table.row(program::name(load), |contender| {
                let measured = self.programs.run_load(contender, load, self.scaled(100))?;
                Ok(measured.map(|measured| wall_ns(measured) / 1e6))
            })
        };
        table.print("everyday uses of std, all cores, wall ms", everyday::loads().map(row))
    }

    fn under_fiberize(&self) -> Option<Value> {
        type Cost = fn(Measured) -> f64;
        let loads: [(_, Cost); 2] = [
            ("between-processes", wall_ns),
            ("many-acceptors", |measured| measured.cpu_ns as f64 / measured.operations as f64),
        ];
        if !self.wants("waits") && !loads.iter().any(|(name, _)| self.wants(name)) {
            return None;
        }
        let (_folder, waits) = tempfile::tempdir()
            .context("creating a folder")
            .and_then(|folder| {
                ensure!(self.programs.find("fiberize").is_some(), "fiberize is not built");
                let waits = program::compile_c(folder.path(), "waits", include_str!("waits.c"))?;
                Ok((folder, waits))
            })
            .inspect_err(|error| println!("SKIPPED: waits: {error:#}\n"))
            .ok()?;
        let contenders = [plan::FIBERIZE, plan::THREADS];
        let table = Table { session: self, key: "waits", contenders: &contenders };
        let rows = loads.map(|(name, figure)| {
            table.row(name.into(), |contender| {
                let (count, is_fiberized) = (self.scaled(4000), contender == plan::FIBERIZE);
                Ok(Some(figure(self.programs.run_c(&waits, name, count, is_fiberized)?) / 1e3))
            })
        });
        table.print("waits in C, µs: wall per round trip, CPU per connection", rows)
    }
}

/// A table with a row for each load and a column for each contender.
struct Table<'a> {
    session: &'a Session,
    key: &'static str,
    contenders: &'a [Contender],
}

impl Table<'_> {
    /// Measures a load, unless `--only` excludes it.
    fn row(&self, name: String, measure: impl Fn(Contender) -> Result<Option<f64>>) -> Option<Row> {
        (self.session.wants(self.key) || self.session.wants(&name)).then(|| {
            let labels = self.contenders.iter().map(|own| format!("{}, {name}", own.label));
            let rounds = 1..=self.session.rounds(u16::MAX);
            let results = alternate(self.key, labels, rounds, |at| measure(self.contenders[at]));
            Row { name, results }
        })
    }

    /// Prints the rows and returns their record; `None` without rows.
    fn print(&self, title: &str, rows: impl IntoIterator<Item = Option<Row>>) -> Option<Value> {
        let (mut cells, mut values, mut all_results) = (Vec::new(), Vec::new(), Vec::new());
        for Row { name, results } in rows.into_iter().flatten() {
            let (own, others) = results.split_first().expect("Squall always takes part");
            let ratios = others.iter().filter_map(|other| own.ratio_to(other, |figure| *figure));
            let ratio = ratios.max_by(|one, other| one.median.total_cmp(&other.median));
            let target = compat::all_cores_target(self.key, &name);
            let mut row = vec![name];
            row.extend(results.iter().map(|result| result.median(|figure| *figure)));
            row.push(ratio_cell(ratio));
            cells.push(row);
            for (index, (contender, result)) in self.contenders.iter().zip(&results).enumerate() {
                let ratio = ratio.filter(|_| index == 0);
                values.push(json!({
                    "label": result.label, "program": contender.program,
                    "summary": result.summary(|figure| *figure), "ratio": ratio,
                    "target": ratio.map(|_| target), "failure": result.failure,
                    "rounds": result.rounds,
                }));
            }
            all_results.extend(results);
        }
        (!cells.is_empty()).then(|| {
            let labels = self.contenders.iter().map(|contender| contender.label);
            let head: Vec<_> =
                [title].into_iter().chain(labels).chain(["x fastest other"]).collect();
            print_table(&head, &cells, &all_results);
            json!({
                "key": self.key, "title": title, "baseline": "the fastest other",
                "entries": values,
            })
        })
    }
}
