//! The findings about nodes that keep cold values on disk. `tiers.toml` has the wording.

use std::collections::BTreeMap;

use serde::Deserialize;
use squall_api::status::{NodeStatus, TierCounts, TierStatus};

use crate::finding::{Texts, Values, Wording};
use crate::{Finding, Kind, Language, Reports, Severity};

/// A lower hit rate matters with this many misses: about 100 a second in the doctor's period.
const MISSES_MIN: u64 = 100_000;
const HIT_RATE_MIN: f64 = 0.8;
/// For the sum of the delays of all writes.
const WRITE_DELAY_US_MAX: u64 = 1_000_000;
/// A disk with enough space has 4, and one of 1.5 times the data up to 7.
const WRITE_AMPLIFICATION_MAX: f64 = 10.0;
/// A few snapshots may hold changes from before the period, or be those of backups.
const REWRITES_MIN: u64 = 3;
/// Less is no load for a disk.
const SNAPSHOT_BYTES_MIN: u64 = 1 << 30;
/// Busy values matter from this size on, and from this fraction of the limit.
const BUSY_BYTES_MIN: u64 = 8 << 20;
const BUSY_FRACTION: u64 = 4;

/// The tables of `tiers.toml`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Topic {
    FailedReads,
    DelayedWrites,
    Amplification,
    Misses,
    BusyValues,
}

/// Examines the counts of each node's period. Failed reads count from the node's start.
pub(crate) fn examine(
    reports: &Reports,
    statuses: &BTreeMap<u64, NodeStatus>,
    language: Language,
) -> Vec<Finding> {
    let wording = Wording::parse(include_str!("tiers.toml"), language);
    let mut findings = Vec::new();
    for (id, status) in statuses {
        let (Some(tiers), Some(Ok(report))) = (&status.tiers, reports.get(id)) else { continue };
        let mut add = |topic, own_values: Values| {
            let kind = if topic == Topic::FailedReads { Kind::DamagedFiles } else { Kind::Tiers };
            let mut values = own_values.to_vec();
            values.push(("node", id));
            let Texts { problem, remedy } = wording.texts(&topic, &values);
            let (severity, node_id) = (Severity::Warning, Some(*id));
            findings.push(Finding { kind, severity, node_id, at_ms: None, problem, remedy });
        };
        if tiers.counts.failed_reads > 0 {
            add(Topic::FailedReads, &[("count", &tiers.counts.failed_reads)]);
        }
        if tiers.busy_bytes >= BUSY_BYTES_MIN.max(tiers.hot_bytes_max / BUSY_FRACTION) {
            let key = report.workload.large_busy_key.as_deref().unwrap_or("…");
            add(Topic::BusyValues, &[("mib", &(tiers.busy_bytes >> 20)), ("key", &key)]);
        }
        let period = &report.workload.tiers;
        // A short disk causes both.
        if period.write_delay_us >= WRITE_DELAY_US_MAX {
            let seconds = format!("{:.1}", period.write_delay_us as f64 / 1e6);
            add(Topic::DelayedWrites, &[("count", &period.delayed_writes), ("seconds", &seconds)]);
        } else if let Some(factor) = high_amplification(period, status.store_bytes) {
            add(Topic::Amplification, &[("factor", &factor.round())]);
        }
        if let Some(rate) = period.hit_rate()
            && rate < HIT_RATE_MIN
            && period.misses >= MISSES_MIN
        {
            add(Topic::Misses, &[("percent", &(100.0 * rate).floor()), ("count", &period.misses)]);
        }
    }
    findings
}

fn high_amplification(period: &TierCounts, store_bytes: u64) -> Option<f64> {
    let bytes_min = store_bytes.saturating_mul(REWRITES_MIN).max(SNAPSHOT_BYTES_MIN);
    let factor = period.write_amplification()?;
    (factor > WRITE_AMPLIFICATION_MAX && period.snapshot_bytes >= bytes_min).then_some(factor)
}

/// Describes the figures of node `id` since its start, in English.
pub fn describe_tiers(id: u64, tiers: &TierStatus) -> String {
    let mib = |bytes: u64| format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20));
    let [hot, limit, cold] = [tiers.hot_bytes, tiers.hot_bytes_max, tiers.cold_bytes].map(mib);
    let hits = tiers.hit_rate.map(|rate| format!("a hit rate of {:.1} %", 100.0 * rate));
    let reads = (tiers.read_p50_us.zip(tiers.read_p99_us))
        .map(|(median, p99)| format!("cold reads of {median} µs (p99 {p99} µs)"));
    let writes = (tiers.write_amplification)
        .map(|factor| format!("{factor:.1} bytes written for each byte changed"));
    let figures = Vec::from_iter([hits, reads, writes].into_iter().flatten());
    let mut text = format!("Node {id} has {hot} hot, of {limit}, and {cold} cold.");
    if !figures.is_empty() {
        text += &format!(" Since its start: {}.", figures.join(", "));
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::Report;

    const GIB: u64 = 1 << 30;

    /// Returns the English problems of a node with 1 GiB of data.
    fn problems(since_start: Value, period: Value) -> Vec<String> {
        let status = json!({ "store_bytes": GIB, "tiers": since_start });
        let report = json!({ "status": status, "workload": { "tiers": period } });
        let report: Report = from_value(report).unwrap();
        let statuses = [(2, report.node_status())].into();
        let reports = [(2, Ok(report))].into();
        let [english, chinese] =
            [Language::English, Language::Chinese].map(|each| examine(&reports, &statuses, each));
        assert_eq!(english.len(), chinese.len());
        assert!(english.iter().chain(&chinese).all(|each| each.remedy.contains("docs/tiers.md")));
        english.into_iter().map(|finding| finding.problem).collect()
    }

    #[test]
    fn each_finding_begins_at_its_threshold() {
        let writes =
            |log: u64, saved: u64| json!({ "changed_bytes": log, "snapshot_bytes": saved });
        let mut delayed = writes(GIB / 16, 3 * GIB);
        delayed["delayed_writes"] = json!(7);
        delayed["write_delay_us"] = json!(1_000_000);
        for (period, expected) in [
            (json!({}), None),
            (json!({ "hits": 0, "misses": 99_999 }), None),
            (json!({ "hits": 400_000, "misses": 100_000 }), None),
            (json!({ "hits": 399_999, "misses": 100_000 }), Some("only 79 %")),
            (json!({ "delayed_writes": 7, "write_delay_us": 999_999 }), None),
            (delayed, Some("delayed 7 writes by 1.0 s")),
            (writes(GIB / 16, 3 * GIB), Some("49 bytes")),
            (writes(GIB / 2, 3 * GIB), None),
            (writes(1, 2 * GIB), None),
            (writes(0, 9 * GIB), None),
        ] {
            let found = problems(json!({}), period.clone());
            assert_eq!(found.len(), usize::from(expected.is_some()), "{period}: {found:?}");
            assert!(expected.is_none_or(|part| found[0].contains(part)), "{found:?}");
        }
    }

    #[test]
    fn busy_values_matter_from_a_quarter_of_the_limit_on() {
        let found =
            |bytes: u64| problems(json!({ "hot_bytes_max": GIB, "busy_bytes": bytes }), json!({}));
        assert!(found(GIB / 4 - 1).is_empty() && found(GIB / 4)[0].contains("256 MiB"));
    }

    #[test]
    fn only_failed_reads_count_from_the_start() {
        let past = json!({ "misses": 1_000_000, "write_delay_us": 9_000_000, "failed_reads": 2 });
        let found = problems(past, json!({}));
        assert_eq!(found, ["Node 2 has found damaged or unreadable cold values: 2."]);
    }

    #[test]
    fn description_omits_figures_without_samples() {
        let mut tiers = TierStatus { hot_bytes_max: 16 << 20, ..TierStatus::default() };
        let sizes = "Node 1 has 0.0 MiB hot, of 16.0 MiB, and 0.0 MiB cold.";
        assert_eq!(describe_tiers(1, &tiers), sizes);
        tiers.hit_rate = Some(0.5);
        assert!(describe_tiers(1, &tiers).ends_with("Since its start: a hit rate of 50.0 %."));
    }
}
