//! What `backups_bench` has measured: the tables of `perf/backups.md`, and the JSON form.

use crate::cluster::{Load, WRITE};
use crate::figures::{Ratio, Rounds, Summary, ratio_to_figure, summarize};
use crate::page::Table;
use crate::report::number;
use serde::Serialize;
use serde_json::{Value, json};

pub const MIB: u64 = 1 << 20;
pub const LOADS: [(&str, Load); 2] =
    [("plain", WRITE), ("pipelined", Load { pipeline: 16, ..WRITE })];

/// What runs besides three voters, and on which cores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setup {
    Without,
    Archive,
    /// A standby site on the voters' cores.
    SharedCores,
    /// Only the voters, on half of the cores.
    HalfOfCores,
    /// Those, and a standby site on the other half.
    OwnCores,
}

impl Setup {
    /// In the order of the variants, so that a setup is an index.
    pub const ALL: [Self; 5] =
        [Self::Without, Self::Archive, Self::SharedCores, Self::HalfOfCores, Self::OwnCores];

    /// Returns the name in the tables, which is also the key in the JSON form.
    pub fn label(self) -> &'static str {
        match self {
            Self::Without => "without",
            Self::Archive => "archive",
            Self::SharedCores => "standby on the same cores",
            Self::HalfOfCores => "without, on half of the cores",
            Self::OwnCores => "standby on the other half",
        }
    }

    /// Divides this setup's rate by that of the voters alone on the same cores.
    fn ratio(self, all: &[Rounds<Sample>]) -> Option<Summary> {
        let baseline = match self {
            Self::HalfOfCores | Self::OwnCores => Self::HalfOfCores,
            _ => Self::Without,
        };
        all[self as usize].ratio_to(&all[baseline as usize], rate)
    }
}

/// The figures of one round. CPU times are per write.
#[derive(Default, Serialize)]
pub struct Sample {
    pub writes_per_s: f64,
    pub leader_cpu_us: f64,
    pub voters_cpu_us: f64,
    /// Of the backup process, or of the learners.
    pub others_cpu_us: f64,
    pub link_cpu_us: f64,
}

fn rate(sample: &Sample) -> f64 {
    sample.writes_per_s
}

#[derive(Default)]
pub struct Results {
    /// For each of [`LOADS`], the rounds of each of [`Setup::ALL`].
    pub writes: Vec<(&'static str, Vec<Rounds<Sample>>)>,
    /// For each of [`LOADS`].
    pub lag_s: Vec<(&'static str, Vec<f64>)>,
    pub replay_per_s: Vec<f64>,
    pub gaps: usize,
    /// Of the backup process, for each kind of data.
    pub peak_bytes: Vec<(String, u64)>,
}

impl Results {
    pub fn tables(&self) -> [Table; 3] {
        [Ratio::table(&self.ratios()), self.figures(), self.rates()]
    }

    fn ratios(&self) -> Vec<Ratio> {
        let mut ratios = Vec::new();
        for (setup, name) in
            [(Setup::Archive, "archive"), (Setup::OwnCores, "standby on cores of its own")]
        {
            for (load, all) in &self.writes {
                let what = format!("{load} writes: {name} ÷ without");
                ratios.extend(Ratio::new(&what, setup.ratio(all)));
            }
        }
        let pipelined = self.writes.last().and_then(|(_, all)| all[0].summary(rate));
        let replay = pipelined.and_then(|it| ratio_to_figure(&self.replay_per_s, it.median));
        ratios.extend(Ratio::new("replay ÷ pipelined writes", replay));
        ratios
    }

    fn peak_mib(&self) -> impl Iterator<Item = (&str, f64)> {
        self.peak_bytes.iter().map(|(data, bytes)| (data.as_str(), *bytes as f64 / MIB as f64))
    }

    fn figures(&self) -> Table {
        let gaps = vec!["gaps in the archive".into(), self.gaps.to_string()];
        let lags = self.lag_s.iter().filter_map(|(load, lag_s)| {
            Some(vec![format!("{load} writes: highest lag, s"), number(summarize(lag_s)?.max)])
        });
        let peak = |(data, mib)| vec![format!("peak memory with {data}, MiB"), number(mib)];
        let rows = [gaps].into_iter().chain(lags).chain(self.peak_mib().map(peak));
        Table::new(&["figure", "measured"], rows)
    }

    fn rates(&self) -> Table {
        let head = [
            "writes",
            "per second",
            "÷ without",
            "leader, µs",
            "voters, µs",
            "backup process or learners, µs",
            "link, µs",
        ];
        // A process that does not exist has taken no time.
        let cell = |summary: Option<Summary>| {
            summary.filter(|it| it.max > 0.0).map_or("-".into(), |it| number(it.median))
        };
        let mut rows = Vec::new();
        for (load, all) in &self.writes {
            for (setup, result) in Setup::ALL.iter().zip(all) {
                rows.push(vec![
                    format!("{load}, {}", result.label),
                    result.median(rate),
                    cell(setup.ratio(all)),
                    cell(result.summary(|sample| sample.leader_cpu_us)),
                    cell(result.summary(|sample| sample.voters_cpu_us)),
                    cell(result.summary(|sample| sample.others_cpu_us)),
                    cell(result.summary(|sample| sample.link_cpu_us)),
                ]);
            }
        }
        rows.push(vec!["replay".into(), cell(summarize(&self.replay_per_s))]);
        Table::new(&head, rows)
    }

    /// Adds all rounds to a run's JSON object.
    pub fn add_to(&self, record: &mut Value) {
        for (load, all) in &self.writes {
            for result in all {
                record["writes"][load][&result.label] = json!(result.rounds);
            }
        }
        record["lag_s"] = self.lag_s.iter().cloned().collect();
        record["replay_per_s"] = json!(self.replay_per_s);
        record["gaps"] = json!(self.gaps);
        record["peak_mib"] = self.peak_mib().collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results() -> Results {
        let rounds = |(setup, writes_per_s): (Setup, f64)| Rounds {
            rounds: vec![Sample { writes_per_s, ..Sample::default() }],
            ..Rounds::new(setup.label().into())
        };
        let rates = [1000.0, 900.0, 700.0, 500.0, 400.0];
        Results {
            writes: vec![("pipelined", Setup::ALL.into_iter().zip(rates).map(rounds).collect())],
            lag_s: vec![("pipelined", vec![0.25])],
            replay_per_s: vec![6000.0],
            gaps: 1,
            peak_bytes: vec![("3 values of 8 MiB".into(), 20 * MIB)],
        }
    }

    #[test]
    fn each_setup_is_divided_by_the_voters_alone_on_the_same_cores() {
        let ratios = results().ratios();
        assert_eq!(Vec::from_iter(ratios.iter().map(|it| it.measured.median)), [0.9, 0.8, 6.0]);
    }

    #[test]
    fn json_has_the_released_keys() {
        let mut record = json!({});
        results().add_to(&mut record);
        let round = json!({
            "writes_per_s": 400.0, "leader_cpu_us": 0.0, "voters_cpu_us": 0.0,
            "others_cpu_us": 0.0, "link_cpu_us": 0.0,
        });
        assert_eq!(record["writes"].take()["pipelined"]["standby on the other half"][0], round);
        let others = json!({
            "writes": null, "lag_s": { "pipelined": [0.25] }, "replay_per_s": [6000.0], "gaps": 1,
            "peak_mib": { "3 values of 8 MiB": 20.0 },
        });
        assert_eq!(record, others);
    }
}
