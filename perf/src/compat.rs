//! The released JSON keys `target` and `targets`, which compare a figure with a limit. They stay
//! for programs that read the records. No table shows a limit, and a new figure gets none.

use crate::figures::Ratio;
use crate::plan::Entry;
use serde_json::{Value, json};

#[derive(Debug, Clone, Copy)]
pub enum Limit {
    AtLeast(f64),
    AtMost(f64),
}

use Limit::{AtLeast, AtMost};

/// For `--partitions` and `--placement`, by the end of the ratio's name.
const OF_PARTITIONS: [(&str, Limit); 17] = [
    ("never split ÷ other build: writes", AtLeast(0.97)),
    ("never split ÷ other build: reads", AtLeast(0.97)),
    ("÷ 1: 16 writes at once, to one partition", AtLeast(1.3)),
    ("÷ 1: 16 writes at once, to any partition", AtLeast(1.3)),
    ("÷ 1: scripts", AtLeast(1.7)),
    ("4 partitions ÷ 1: writes, 256 clients", AtLeast(0.8)),
    ("16 partitions ÷ 1: writes, 256 clients", AtLeast(0.45)),
    ("4 partitions ÷ 1: writes, 64 clients", AtLeast(0.55)),
    ("4 partitions ÷ 1: reads, 256 clients", AtLeast(0.8)),
    ("64 replicas ÷ 1: CPU time", AtMost(16.0)),
    ("64 replicas ÷ 1: memory", AtMost(3.0)),
    ("kill -9, 16 partitions ÷ 1", AtMost(1.5)),
    ("longest write ÷ failover", AtMost(0.25)),
    ("p99 of another partition ÷ before", AtMost(2.0)),
    ("p99 of another partition ÷ without a move", AtMost(2.0)),
    ("most data on a node, 6 nodes ÷ 3", AtMost(0.6)),
    ("most less fewest", AtMost(1.0)),
];

impl Limit {
    /// Returns an element of `targets`. `unit` follows the limit, as in `≥ 5 x etcd`.
    pub fn target(self, Ratio { what, measured }: &Ratio, unit: &str) -> Value {
        let (sign, limit, met) = match self {
            AtLeast(limit) => ('≥', limit, measured.median >= limit),
            AtMost(limit) => ('≤', limit, measured.median <= limit),
        };
        let target = format!("{sign} {limit} {unit}");
        json!({
            "what": what, "target": target.trim_end(), "limit": limit, "measured": measured,
            "met": met,
        })
    }
}

/// Returns the `targets` of `--partitions` and `--placement`.
pub fn partition_targets(ratios: &[Ratio]) -> Value {
    let target = |ratio: &Ratio| {
        let (_, limit) = OF_PARTITIONS.iter().find(|(end, _)| ratio.what.ends_with(end))?;
        Some(limit.target(ratio, ""))
    };
    ratios.iter().filter_map(target).collect()
}

/// Returns the `target` of an entry in one of the runtime's experiments on one core.
pub fn one_core_target(experiment: &str, entry: &Entry) -> Option<f64> {
    let limit = match (experiment, entry.contender.variant) {
        ("yield", "private") => 0.75,
        ("yield", "shared") => 0.35,
        ("spawn", "shared") => 0.6,
        ("channel", "private") if entry.note.is_empty() => 0.7,
        ("channel", "shared") => 0.5,
        ("memory", "private") => 7000.0,
        ("memory", "shared") => 5120.0,
        ("spawn" | "sleep", "private") | ("sleep" | "million", "shared") => 1.0,
        _ => return None,
    };
    Some(limit)
}

/// Returns the `target` of a load in one of the runtime's experiments on all cores.
pub fn all_cores_target(experiment: &str, load: &str) -> f64 {
    match (experiment, load) {
        ("cores", _) => 1.0,
        (_, "between-processes") => 2.0,
        _ => 1.1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::Summary;

    #[test]
    fn targets_have_the_released_keys() {
        let measured = Summary { median: 1.5, min: 1.0, max: 2.0 };
        let ratios = ["2 workers and partitions ÷ 1: scripts", "a newer ratio"]
            .map(|what| Ratio { what: what.into(), measured });
        let released = json!([{
            "what": "2 workers and partitions ÷ 1: scripts", "target": "≥ 1.7", "limit": 1.7,
            "measured": { "median": 1.5, "min": 1.0, "max": 2.0 }, "met": false,
        }]);
        assert_eq!(partition_targets(&ratios), released);
        let target = AtMost(2.0).target(&ratios[1], "x etcd");
        assert_eq!((&target["target"], &target["met"]), (&json!("≤ 2 x etcd"), &json!(true)));
    }
}
