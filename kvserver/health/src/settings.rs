//! The findings about settings in which the members' files differ. `settings.toml` has the wording.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use squall_api::partitions::Setting;

use crate::finding::{Texts, Values, Wording, list};
use crate::{Finding, Kind, Language, Reports, Severity, newest_overview};

/// The tables of `settings.toml`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Topic {
    /// The log has the setting.
    Outvoted,
    /// Each node applies the value of its own file.
    Uneven,
    /// The names of two racks differ only in case.
    Racks,
}

pub(crate) fn examine(reports: &Reports, language: Language) -> Vec<Finding> {
    let wording = Wording::parse(include_str!("settings.toml"), language);
    let mut findings = Vec::new();
    let mut add = |topic, values: Values| {
        let Texts { problem, remedy } = wording.texts(&topic, values);
        let (kind, severity) = (Kind::Settings, Severity::Warning);
        findings.push(Finding { kind, severity, node_id: None, at_ms: None, problem, remedy });
    };
    let overview = newest_overview(reports);
    let views = overview.iter().flat_map(|overview| &overview.settings);
    let chosen = Vec::from_iter(views.filter(|it| it.is_chosen).map(|it| it.setting.name()));

    let mut nodes_by_value = BTreeMap::<&str, BTreeMap<u64, Vec<u64>>>::new();
    for (id, report) in reports.iter().filter_map(|(id, it)| Some((*id, it.as_ref().ok()?))) {
        for (name, value) in &report.settings {
            nodes_by_value.entry(name).or_default().entry(*value).or_default().push(id);
        }
    }
    for (name, nodes) in nodes_by_value {
        let logged = Setting::ALL.into_iter().find(|setting| setting.name() == name);
        if nodes.len() > 1 && !chosen.contains(&name) && !logged.is_some_and(Setting::is_per_node) {
            let values = nodes.iter().map(|(value, ids)| format!("{value} ({})", list(ids)));
            let topic = if logged.is_some() { Topic::Outvoted } else { Topic::Uneven };
            add(topic, &[("name", &name), ("values", &Vec::from_iter(values).join("; "))]);
        }
    }

    let mut spellings = BTreeMap::<String, BTreeSet<&String>>::new();
    for rack in overview.iter().flat_map(|it| &it.nodes).filter_map(|node| node.rack.as_ref()) {
        spellings.entry(rack.to_lowercase()).or_default().insert(rack);
    }
    for racks in spellings.into_values().filter(|racks| racks.len() > 1) {
        add(Topic::Racks, &[("racks", &list(racks))]);
    }
    findings
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Node 1 leads, and has `overview`.
    fn problems(files: [Value; 3], overview: &Value) -> Vec<String> {
        let report = |(id, settings)| {
            let overview = (id == 1).then_some(overview);
            let report = json!({ "settings": settings, "overview": overview });
            (id, Ok(serde_json::from_value(report).unwrap()))
        };
        let reports = (1..).zip(files).map(report).collect();
        let found = examine(&reports, Language::English);
        assert_eq!(examine(&reports, Language::Chinese).len(), found.len());
        found.into_iter().map(|finding| finding.problem).collect()
    }

    #[test]
    fn files_that_differ_are_named_unless_an_operator_has_set_the_value() {
        let files = |name: &str| [1, 2, 2].map(|value| json!({ name: value }));
        let found = problems(files("lost_after_ms"), &Value::Null);
        assert!(found.len() == 1 && found[0].contains("1 (1); 2 (2, 3)"), "{found:?}");
        assert_eq!(problems(files("value_bytes_max"), &Value::Null).len(), 1);
        assert_eq!(problems(files("hot_bytes_max"), &Value::Null), [""; 0]);
        let set = json!({ "setting": "lost_after_ms", "value": 9, "is_chosen": true });
        assert_eq!(problems(files("lost_after_ms"), &json!({ "settings": [set] })), [""; 0]);
    }
}
