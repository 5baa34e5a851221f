//! The findings about nodes whose data differ. `replicas.toml` has the wording.

use std::collections::BTreeMap;

use serde::Deserialize;
use squall_api::status::{Comparison, ComparisonResult, NodeStatus};

use crate::finding::{Texts, Values, Wording};
use crate::{Finding, HISTORY_MS, Kind, Language, Severity};

/// The tables of `replicas.toml`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Topic {
    Origins,
    SecondBootstrap,
    NoMajority,
    Differs,
    Repaired,
}

/// Examines the status of each node, by id.
pub(crate) fn examine(statuses: &BTreeMap<u64, NodeStatus>, language: Language) -> Vec<Finding> {
    let wording = Wording::parse(include_str!("replicas.toml"), language);
    let mut findings = Vec::new();
    let mut add = |topic, node_id, values: Values| {
        let (kind, severity) = match topic {
            Topic::Origins | Topic::SecondBootstrap => (Kind::Isolated, Severity::Critical),
            Topic::NoMajority | Topic::Differs => (Kind::DamagedFiles, Severity::Critical),
            Topic::Repaired => (Kind::DamagedFiles, Severity::Warning),
        };
        let Texts { problem, remedy } = wording.texts(&topic, values);
        findings.push(Finding { kind, severity, node_id, at_ms: None, problem, remedy });
    };

    if let Some((id, refusing)) = statuses.iter().find(|(_, it)| !it.refused_nodes.is_empty()) {
        let mut refused = refusing.refused_nodes.iter().filter_map(|id| statuses.get(id));
        // Nodes with one origin have no other reason to refuse each other.
        if refused.any(|other| other.origin == refusing.origin) {
            add(Topic::SecondBootstrap, Some(*id), &[("node", id)]);
        } else {
            add(Topic::Origins, None, &[("origins", &list_origins(statuses))]);
        }
    }
    let latest = latest_comparisons(statuses);
    if let Some(split) = latest.iter().find(|each| each.result == ComparisonResult::NoMajority) {
        add(Topic::NoMajority, None, &[("index", &split.index)]);
    }
    for (id, status) in statuses {
        // A repair restarts the node.
        let is_recent = status.uptime_seconds < HISTORY_MS / 1000;
        if status.repaired && is_recent {
            add(Topic::Repaired, Some(*id), &[("node", id)]);
        } else if latest.iter().any(|comparison| comparison.differing_nodes.contains(id)) {
            add(Topic::Differs, Some(*id), &[("node", id)]);
        }
    }
    findings
}

fn list_origins(statuses: &BTreeMap<u64, NodeStatus>) -> String {
    let origins: Vec<_> = statuses
        .iter()
        .filter_map(|(id, status)| Some(format!("node {id}: {}", status.origin.as_ref()?)))
        .collect();
    origins.join("; ")
}

/// Returns each group's comparisons at the highest index: a node that is cut off keeps an old one.
fn latest_comparisons(statuses: &BTreeMap<u64, NodeStatus>) -> Vec<&Comparison> {
    let mut by_group = BTreeMap::<u8, Vec<&Comparison>>::new();
    for status in statuses.values() {
        by_group.entry(0).or_default().extend(&status.comparison);
        for partition in &status.partitions {
            by_group.entry(partition.group).or_default().extend(&partition.comparison);
        }
    }
    for comparisons in by_group.values_mut() {
        let latest = comparisons.iter().map(|comparison| comparison.index).max();
        comparisons.retain(|comparison| Some(comparison.index) == latest);
    }
    by_group.into_values().flatten().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_latest_comparison_counts_in_both_languages() {
        let split = json!({ "comparison": { "index": 7, "result": "no_majority" } });
        let minority = json!({ "comparison": { "index": 8, "differing_nodes": [2] } });
        let repaired = |seconds| json!({ "repaired": true, "uptime_seconds": seconds });
        let refusing = json!({ "origin": "an empty store", "refused_nodes": [2] });
        let mut in_partition = json!({ "comparison": { "index": 9, "result": "equal" } });
        in_partition["partitions"] = json!([minority]);
        in_partition["partitions"][0]["group"] = json!(3);
        let critical = |node_id| vec![(Severity::Critical, node_id)];
        for (statuses, expected) in [
            ([in_partition, json!({})], critical(Some(2))),
            ([split.clone(), json!({})], critical(None)),
            ([minority.clone(), split], critical(Some(2))),
            ([minority, repaired(5)], vec![(Severity::Warning, Some(2))]),
            ([json!({}), repaired(4000)], vec![]),
            ([refusing.clone(), json!({ "origin": "an empty store" })], critical(Some(1))),
            ([refusing, json!({})], critical(None)),
        ] {
            let statuses = statuses.map(|status| NodeStatus::deserialize(status).unwrap());
            let statuses = BTreeMap::from_iter((1..).zip(statuses));
            for language in [Language::English, Language::Chinese] {
                let found = examine(&statuses, language);
                let found = found.iter().map(|finding| (finding.severity, finding.node_id));
                assert_eq!(Vec::from_iter(found), expected);
            }
        }
    }
}
