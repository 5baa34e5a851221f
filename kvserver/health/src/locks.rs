//! The findings about the locks of requests across partitions. `locks.toml` has the wording.

use serde::Deserialize;
use squall_api::partitions::{ContendedKey, StrandedLock};

use crate::finding::{Texts, Values, Wording};
use crate::{Finding, Kind, Language, Reports, Severity};

const WAITS_MIN: u64 = 100;

/// The tables of `locks.toml`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Topic {
    Stranded,
    Contended,
}

pub(crate) fn examine(reports: &Reports, language: Language) -> Vec<Finding> {
    let wording = Wording::parse(include_str!("locks.toml"), language);
    let mut findings = Vec::new();
    for node in reports.values().flatten().filter_map(|own| Some(&own.partitions.as_ref()?.node)) {
        for replica in node.replicas.iter().filter(|it| it.leader == Some(node.node_id)) {
            let mut add = |topic, own_values: Values| {
                let mut values = own_values.to_vec();
                values.push(("group", &replica.partition.group));
                let Texts { problem, remedy } = wording.texts(&topic, &values);
                let (kind, severity) = (Kind::Partitions, Severity::Warning);
                findings.push(Finding {
                    kind,
                    severity,
                    node_id: None,
                    at_ms: None,
                    problem,
                    remedy,
                });
            };
            if let Some(StrandedLock { home, keys }) = &replica.stranded {
                add(Topic::Stranded, &[("home", home), ("keys", &keys.join(", "))]);
            }
            // On average, a request has been waiting all the time.
            if let Some(ContendedKey { key, waits, waited_ms, period_ms }) = &replica.contended
                && *waits >= WAITS_MIN
                && waited_ms >= period_ms
            {
                let mean = format!("{:.1}", *waited_ms as f64 / *waits as f64);
                add(Topic::Contended, &[("key", key), ("count", waits), ("ms", &mean)]);
            }
        }
    }
    findings
}
