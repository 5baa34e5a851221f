//! What the benchmark of partitions has measured: its tables, and its JSON form.

use super::sharing::Shared;
use crate::compat;
use crate::figures::{Ratio, Rounds, Summary};
use crate::load::store::StoreFigures;
use crate::page::Table;
use crate::report::{grouped, number};
use crate::store::results::{entry, load_entry};
use serde_json::{Value, json};

#[derive(Default)]
pub struct Results {
    pub ratios: Vec<Ratio>,
    /// Each load with its contenders. The first is the baseline.
    pub rates: Vec<(String, Vec<Rounds<StoreFigures>>)>,
    /// Each label names its unit.
    pub figures: Vec<Rounds<f64>>,
    pub shared: Vec<Shared>,
}

impl Results {
    /// Adds a figure that is measured once.
    pub fn add_figure(&mut self, label: &str, value: f64) -> Rounds<f64> {
        self.add_rounds(label, vec![value])
    }

    pub fn add_rounds(&mut self, label: &str, rounds: Vec<f64>) -> Rounds<f64> {
        let figure = Rounds { label: label.into(), rounds, failure: None };
        self.figures.push(figure.clone());
        figure
    }

    /// Adds a ratio, unless one of its sides is missing.
    pub fn add_ratio(&mut self, what: &str, measured: Option<Summary>) {
        self.ratios.extend(Ratio::new(what, measured));
    }

    /// Returns the tables of `perf/partitions.md`. `perf/placement.md` has the first and the third.
    pub fn tables(&self) -> [Table; 4] {
        let rates = self.rates.iter().flat_map(|(title, all)| rate_rows(title, all));
        let figures = self.figures.iter().map(|figure| figure.row(|value| *value));
        let shared = |cost: &Shared| {
            let cores = cost.cores_max.map_or("-".into(), |cores| grouped(&format!("{cores:.0}")));
            let what = format!("{}: {}", cost.load, cost.what);
            vec![what, number(cost.transfers), number(100.0 * cost.share), cores]
        };
        [
            Ratio::table(&self.ratios),
            Table::new(&["load and servers", "requests/s", "÷ first", "p99, ms", "CPU µs"], rates),
            Table::new(&["figure", "median", "min-max"], figures),
            Table::new(
                &["shared by all workers", "transfers", "% of CPU time", "bounds at cores"],
                self.shared.iter().map(shared),
            ),
        ]
    }

    /// Adds all rounds to a run's JSON object.
    pub fn add_to(&self, record: &mut Value) {
        let load = |(title, all): &(String, Vec<_>)| {
            let entries = Vec::from_iter(all.iter().map(load_entry));
            json!({ "key": title, "entries": entries })
        };
        let figures = Vec::from_iter(self.figures.iter().map(entry));
        let mut experiments = Vec::from_iter(self.rates.iter().map(load));
        experiments.push(json!({ "key": "figures", "entries": figures }));
        record["experiments"] = experiments.into();
        record["ratios"] = json!(self.ratios);
        record["targets"] = compat::partition_targets(&self.ratios);
        record["shared"] = json!(self.shared);
    }
}

fn rate_rows(title: &str, all: &[Rounds<StoreFigures>]) -> Vec<Vec<String>> {
    let rate = |figures: &StoreFigures| figures.requests_per_s;
    let row = |result: &Rounds<StoreFigures>| {
        vec![
            result.label.clone(),
            result.median(rate),
            result.ratio_to(&all[0], rate).map_or("-".into(), |ratio| number(ratio.median)),
            result.median(|figures| figures.p99_us / 1e3),
            result.median(|figures| figures.server_cpu_us),
        ]
    };
    let mut heading = vec![String::new(); 5];
    heading[0] = format!("**{title}**");
    std::iter::once(heading).chain(all.iter().map(row)).collect()
}
