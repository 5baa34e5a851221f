//! The findings about nodes whose data differ. `replicas.toml` has the wording.

use std::collections::BTreeMap;

use super::{Finding, HISTORY_MS, Kind, Language, Reports, Severity};

/// Returns whether the node with this status refuses other nodes.
pub(super) fn refuses(status: &serde_json::Value) -> bool {
    status["refused_nodes"].as_array().is_some_and(|nodes| !nodes.is_empty())
}

pub(super) fn examine(reports: &Reports, language: Language) -> Vec<Finding> {
    let texts: BTreeMap<String, BTreeMap<Language, [String; 2]>> =
        toml::from_str(include_str!("replicas.toml")).expect("a test reads the file");
    let mut findings = Vec::new();
    let mut add = |name: &str, kind, severity, node_id, value: &dyn ToString| {
        let fill = |text: &String| text.replace("{0}", &value.to_string());
        let [problem, remedy] = texts[name][&language].each_ref().map(fill);
        findings.push(Finding { kind, severity, node_id, at_ms: None, problem, remedy });
    };
    let statuses =
        || reports.iter().filter_map(|(id, report)| Some((*id, &report.as_ref().ok()?.status)));

    if statuses().any(|(_, status)| refuses(status)) {
        let origins = statuses()
            .filter_map(|(id, status)| Some(format!("node {id}: {}", status["origin"].as_str()?)));
        let origins = Vec::from_iter(origins).join("; ");
        add("origins", Kind::Isolated, Severity::Critical, None, &origins);
    }
    // A node that is cut off keeps an old result.
    let comparisons = || statuses().map(|(_, status)| &status["comparison"]);
    let latest = comparisons().filter_map(|comparison| comparison["index"].as_u64()).max();
    let latest = || comparisons().filter(|comparison| comparison["index"].as_u64() == latest);
    if let Some(comparison) = latest().find(|comparison| comparison["result"] == "no_majority") {
        add("no_majority", Kind::DamagedFiles, Severity::Critical, None, &comparison["index"]);
    }
    for (id, status) in statuses() {
        let is_recent = status["uptime_seconds"].as_u64() < Some(HISTORY_MS / 1000);
        let mut differing =
            latest().filter_map(|comparison| comparison["differing_nodes"].as_array()).flatten();
        if status["repaired"] == true && is_recent {
            add("repaired", Kind::DamagedFiles, Severity::Warning, Some(id), &id);
        } else if differing.any(|other| *other == id) {
            add("differs", Kind::DamagedFiles, Severity::Critical, Some(id), &id);
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::health::Report;

    #[test]
    fn only_the_latest_comparison_counts_in_both_languages() {
        let split = json!({ "comparison": { "index": 7, "result": "no_majority" } });
        let minority = json!({ "comparison": { "index": 8, "differing_nodes": [2] } });
        let repaired = |seconds| json!({ "repaired": true, "uptime_seconds": seconds });
        let refusing = json!({ "origin": "an empty store", "refused_nodes": [2] });
        for (statuses, expected) in [
            ([split.clone(), json!({})], vec![(Severity::Critical, None)]),
            ([minority.clone(), split], vec![(Severity::Critical, Some(2))]),
            ([minority, repaired(5)], vec![(Severity::Warning, Some(2))]),
            ([json!({}), repaired(4000)], vec![]),
            ([refusing, json!({})], vec![(Severity::Critical, None)]),
        ] {
            let reports = statuses.map(|status| Ok(Report { status, ..Report::default() }));
            let reports = Reports::from_iter((1..).zip(reports));
            for language in [Language::English, Language::Chinese] {
                let found = examine(&reports, language);
                let found = found.iter().map(|finding| (finding.severity, finding.node_id));
                assert_eq!(Vec::from_iter(found), expected);
            }
        }
    }
}
