//! The findings about the locks of requests across partitions. `locks.toml` has the wording.

use serde::Deserialize;
use squall_api::partitions::{ContendedKey, ReplicaReport, StrandedLock};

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
    let mut add = |topic, values: Values| {
        let Texts { problem, remedy } = wording.texts(&topic, values);
        let (kind, severity) = (Kind::Partitions, Severity::Warning);
        findings.push(Finding { kind, severity, node_id: None, at_ms: None, problem, remedy });
    };
    for node in reports.values().flatten().filter_map(|own| Some(&own.partitions.as_ref()?.node)) {
        let is_led = |it: &&ReplicaReport| it.leader == Some(node.node_id);
        for replica in node.replicas.iter().filter(is_led) {
            if let Some(StrandedLock { home, keys }) = &replica.stranded {
                let group = &replica.partition.group;
                add(
                    Topic::Stranded,
                    &[("group", group), ("home", home), ("keys", &keys.join(", "))],
                );
            }
        }
        // The root's replica reports the waits of the node's own clients.
        let replicas = node.replicas.iter().filter(|it| is_led(it) || it.partition.group.is_root());
        let contended = replicas.filter_map(|it| it.contended.as_ref()).filter(|it| is_hot(it));
        if let Some(ContendedKey { key, waits, waited_ms, .. }) =
            contended.max_by_key(|it| it.waited_ms)
        {
            let (node, mean) =
                (&node.node_id, &format!("{:.1}", *waited_ms as f64 / *waits as f64));
            add(Topic::Contended, &[("node", node), ("key", key), ("count", waits), ("ms", mean)]);
        }
    }
    findings
}

/// Whether on average a request has been waiting all the time.
fn is_hot(key: &ContendedKey) -> bool {
    key.waits >= WAITS_MIN && key.waited_ms >= key.period_ms
}
