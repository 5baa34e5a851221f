//! The figures that summarize a run of `store_bench`, and that its history tracks.

use super::contender::Server::{self, Etcd, Redis, Squall, SquallAlone};
use super::plan::Figure::{self, LeaderCpu, P50, P99, Rate, ServerCpu};
use super::results::{Experiment, FAILOVER_TITLE, RECOVERY_TITLE};
use crate::compat::Limit::{self, AtLeast, AtMost};
use crate::figures::{Ratio, Summary};

/// A load, with the limits of two rates over redis-server's: of three nodes, and of one. The
/// leader's CPU time is compared too.
const TO_REDIS: [(&str, f64, f64); 8] = [
    ("write-64", 0.8, 1.1),
    ("write-p16", 1.0, 1.8),
    ("read-64", 0.95, 1.0),
    ("read-p16", 0.95, 1.0),
    ("script", 0.55, 1.0),
    ("publish", 0.95, 1.0),
    ("write-100k", 0.5, 1.0),
    ("write-many", 0.75, 1.1),
];

/// Further ratios of three nodes: the load, the figure, the peer and the limit.
const OTHERS: [(&str, Figure, Server, f64); 16] = [
    ("write-1", P50, Etcd, 0.4),
    ("write-1", P99, Etcd, 1.0),
    ("write-16", P99, Etcd, 1.0),
    ("write-64", Rate, Etcd, 5.0),
    ("write-64", P99, Etcd, 1.0),
    ("write-64", ServerCpu, Etcd, 0.2),
    ("write-64", ServerCpu, Redis, 1.9),
    ("write-256", Rate, Etcd, 5.0),
    ("write-256", P99, Etcd, 1.0),
    ("read-64", Rate, Etcd, 10.0),
    ("read-64", ServerCpu, Redis, 1.4),
    ("write-64-1k", Rate, Etcd, 5.0),
    ("write-64-1k", P99, Etcd, 1.0),
    ("write-64-1k", Rate, Redis, 1.0),
    ("write-256-1k", Rate, Etcd, 5.0),
    ("write-256-1k", P99, Etcd, 1.0),
];

pub struct Tracked {
    pub ratio: Ratio,
    /// Such as `x etcd` or `s`.
    pub unit: String,
    /// Only for the JSON form; see [`crate::compat`].
    pub limit: Limit,
}

impl Tracked {
    fn new(what: &str, measured: Option<Summary>, unit: &str, limit: Limit) -> Option<Self> {
        Some(Self { ratio: Ratio::new(what, measured)?, unit: unit.into(), limit })
    }
}

/// Returns the subject, the figure, the peer and the limit of each ratio of a load.
fn of_load(key: &str) -> impl Iterator<Item = (Server, Figure, Server, f64)> {
    let to_redis = TO_REDIS.iter().filter(move |row| row.0 == key).flat_map(|&(_, three, one)| {
        [
            (Squall, Rate, Redis, three),
            (SquallAlone, Rate, Redis, one),
            (Squall, LeaderCpu, Redis, 1.1),
        ]
    });
    let others = OTHERS.iter().filter(move |row| row.0 == key);
    to_redis.chain(others.map(|&(_, figure, peer, limit)| (Squall, figure, peer, limit)))
}

/// Leaves out a ratio of which one side was not measured.
pub fn of(experiment: &Experiment) -> Vec<Tracked> {
    let all = match experiment {
        Experiment::Load(case, results) => {
            let track = |(subject, figure, peer, limit): (Server, Figure, Server, f64)| {
                let nodes = if subject == SquallAlone { ", 1 node" } else { "" };
                // The tables print latencies in ms.
                let scale = if let P50 | P99 = figure { 1e3 } else { 1.0 };
                Tracked::new(
                    &format!("{}{nodes}: {}", case.title, figure.name()),
                    results.ratio(subject, peer, |round| figure.of(round) / scale),
                    &format!("x {}", peer.product()),
                    if figure == Rate { AtLeast(limit) } else { AtMost(limit) },
                )
            };
            of_load(case.key).map(track).collect()
        }
        Experiment::Failover(times) => {
            vec![Tracked::new(FAILOVER_TITLE, times.summary(Squall, |s| *s), "s", AtMost(1.0))]
        }
        Experiment::Recovery(times) => {
            let ratio = times.ratio(Squall, Redis, |s| *s);
            vec![
                Tracked::new(RECOVERY_TITLE, times.summary(Squall, |s| *s), "s", AtMost(2.0)),
                Tracked::new(RECOVERY_TITLE, ratio, "x redis-server", AtMost(1.0)),
            ]
        }
        Experiment::Memory(..) => Vec::new(),
        Experiment::Snapshots([with, without]) => {
            let what = "p99.9 of writes while snapshots are taken";
            let ratio = with.ratio_to(without, |figures| figures.p999_us / 1e3);
            vec![Tracked::new(what, ratio, "x without", AtMost(2.0))]
        }
    };
    all.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::plan::all_cases;

    #[test]
    fn ratios_are_of_loads_that_exist_and_of_stores_that_take_part() {
        let mut count = 0;
        for case in all_cases() {
            for (subject, _, peer, _) in of_load(case.key) {
                assert!([subject, peer].iter().all(|it| case.servers.contains(it)), "{}", case.key);
                count += 1;
            }
        }
        assert_eq!(count, 3 * TO_REDIS.len() + OTHERS.len());
    }
}
