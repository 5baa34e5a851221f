//! The findings about a store with partitions that follow from the nodes' own reports.
//! `partitions.toml` has the wording.

use std::collections::BTreeMap;

use serde::Deserialize;
use squall_api::partitions::{
    AssignmentState, GroupId, NodeReport, Partition, ReplicaReport, Scope, Survey,
};
use squall_api::status::NodeStatus;

use crate::advice::{LAG_ENTRIES_MAX, high_percent};
use crate::finding::{Texts, Values, Wording, list, rough_period};
use crate::{Finding, Kind, Language, PartitionsReport, Reports, Severity, Workload};

const SPLIT_STAGE_MS_MAX: u64 = 600_000;
const PARTITION_BYTES_MAX: u64 = 8 << 30;
/// A partition is hot with this many writes, and [`HOT_FACTOR`] times the mean of the others in its
/// database.
const HOT_WRITES_MIN: u64 = 10_000;
const HOT_FACTOR: u64 = 3;
const PARTITIONS_PER_CORE_MAX: usize = 4;

/// The tables of `partitions.toml`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Topic {
    NoLeader,
    NoRootLeader,
    Missing,
    Lag,
    StuckSplit,
    Hot,
    Large,
    NodeMemory,
    ClusterMemory,
    FewWorkers,
    TooMany,
}

/// Whether any partition has a leader.
pub(crate) fn is_any_led(reports: &Reports) -> bool {
    let survey = survey_of(reports);
    survey.partitions().iter().any(|partition| survey.leader(partition.group).is_some())
}

fn survey_of(reports: &Reports) -> Survey<'_> {
    Survey::of(reports.values().flatten().filter_map(|own| Some(&own.partitions.as_ref()?.node)))
}

/// `statuses` has each node with a report, and `workload` is that of all.
pub(crate) fn examine(
    reports: &Reports,
    statuses: &BTreeMap<u64, NodeStatus>,
    workload: &Workload,
    language: Language,
) -> Vec<Finding> {
    let nodes =
        reports.iter().filter_map(|(id, own)| Some((*id, own.as_ref().ok()?.partitions.as_ref()?)));
    let survey = survey_of(reports);
    let mut examination = Examination {
        nodes: nodes.collect(),
        partitions: survey.partitions(),
        survey,
        statuses,
        wording: Wording::parse(include_str!("partitions.toml"), language),
        findings: Vec::new(),
    };
    examination.check_split();
    // Without any leader, `advice.rs` says all that matters.
    if is_any_led(reports) || statuses.values().any(NodeStatus::is_leader) {
        examination.check_leaders();
    }
    // Replicas come and go during a split.
    if examination.survey.newest().is_some_and(|report| report.map.current().is_none()) {
        examination.check_replicas();
    }
    examination.check_load(workload);
    examination.check_memory(reports);
    examination.check_cores();
    examination.findings
}

struct Examination<'a> {
    nodes: BTreeMap<u64, &'a PartitionsReport>,
    partitions: Vec<Partition>,
    survey: Survey<'a>,
    statuses: &'a BTreeMap<u64, NodeStatus>,
    wording: Wording<Topic>,
    findings: Vec<Finding>,
}

impl Examination<'_> {
    fn add(&mut self, topic: Topic, node_id: Option<u64>, values: Values) {
        let (kind, severity) = match topic {
            Topic::NoLeader => (Kind::NoLeader, Severity::Critical),
            Topic::NoRootLeader => (Kind::Partitions, Severity::Critical),
            Topic::Lag => (Kind::Lag, Severity::Warning),
            Topic::NodeMemory | Topic::ClusterMemory => (Kind::Memory, Severity::Warning),
            _ => (Kind::Partitions, Severity::Warning),
        };
        let Texts { problem, remedy } = self.wording.texts(&topic, values);
        self.findings.push(Finding { kind, severity, node_id, at_ms: None, problem, remedy });
    }

    fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.partitions.iter().map(|partition| partition.group)
    }

    fn check_split(&mut self) {
        // A node that is cut off has an old map.
        let newest = self.survey.newest().map(|report| &report.map);
        let current = self.nodes.values().filter(|own| Some(&own.node.map) == newest);
        let longest_ms = current.filter_map(|own| own.split_stage_ms).max();
        if let Some(ms) = longest_ms.filter(|ms| *ms > SPLIT_STAGE_MS_MAX) {
            self.add(Topic::StuckSplit, None, &[("period", &rough_period(ms))]);
        }
    }

    fn check_leaders(&mut self) {
        let leaderless = list(self.groups().filter(|group| self.survey.leader(*group).is_none()));
        if !leaderless.is_empty() {
            self.add(Topic::NoLeader, None, &[("groups", &leaderless)]);
        }
        if !self.statuses.values().any(NodeStatus::is_leader) {
            let root = self.survey.newest().and_then(|report| report.replica(GroupId::ROOT));
            let voters = list(root.iter().flat_map(|root| &root.voters));
            self.add(Topic::NoRootLeader, None, &[("voters", &voters)]);
        }
    }

    fn check_replicas(&mut self) {
        let Some(root) = self.survey.leader(GroupId::ROOT) else { return };
        for (id, own) in self.nodes.clone() {
            // `advice.rs` reports a node that is cut off, and `sites.rs` judges a standby by time.
            let status = &self.statuses[&id];
            let is_member = root.voters.contains(&id) || root.learners.contains(&id);
            if !is_member || status.leader().is_none() {
                continue;
            }
            let (missing, lagging) = self.find_faulty_replicas(&own.node);
            if !missing.is_empty() {
                self.add(Topic::Missing, Some(id), &[("node", &id), ("groups", &missing)]);
            }
            if !lagging.is_empty() && !status.is_standby() {
                self.add(Topic::Lag, Some(id), &[("node", &id), ("groups", &lagging)]);
            }
        }
    }

    /// Whether a node is to have a partition's data now, so its replica neither joins nor leaves.
    fn has_settled(&self, node: u64, partition: &Partition) -> bool {
        let layout = self.survey.newest().map(|report| &report.layout);
        let seats = layout.and_then(|layout| layout.assignments(partition.group, partition.parent));
        seats.is_none_or(|seats| {
            seats.iter().any(|seat| seat.node == node && seat.state == AssignmentState::Settled)
        })
    }

    /// Lists a node's partitions that have a leader without it, and those in which it lags.
    fn find_faulty_replicas(&self, node: &NodeReport) -> (String, String) {
        let (mut missing, mut lagging) = (Vec::new(), Vec::new());
        let own = self.partitions.iter().filter(|own| self.has_settled(node.node_id, own));
        for &Partition { group, .. } in own {
            let Some(leader) = self.survey.leader(group) else { continue };
            match node.replica(group).filter(|own| own.leader.is_some()) {
                None => missing.push(group),
                Some(own) if own.applied + LAG_ENTRIES_MAX < leader.applied => lagging.push(group),
                Some(_) => {}
            }
        }
        (list(missing), list(lagging))
    }

    fn check_load(&mut self, workload: &Workload) {
        let writes_of = |partition: &Partition| {
            workload.writes_by_partition.get(&u8::from(partition.group)).copied().unwrap_or(0)
        };
        for partition @ Partition { group, scope, .. } in self.partitions.clone() {
            if let Some(ReplicaReport { bytes, .. }) = self.survey.leader(group)
                && *bytes > PARTITION_BYTES_MAX
            {
                self.add(Topic::Large, None, &[("group", &group), ("gib", &(bytes >> 30))]);
            }
            let Scope::Slots { database, .. } = scope else { continue };
            let others = self.partitions.iter().filter(|other| {
                other.group != group && other.scope.databases() == scope.databases()
            });
            let others = Vec::from_iter(others.map(writes_of));
            let (writes, of_others) = (writes_of(&partition), others.iter().sum::<u64>());
            if writes >= HOT_WRITES_MIN && writes * others.len() as u64 > HOT_FACTOR * of_others {
                let percent = 100 * writes / (writes + of_others);
                let values: Values =
                    &[("group", &group), ("percent", &percent), ("database", &database)];
                self.add(Topic::Hot, None, values);
            }
        }
    }

    /// `memory_bytes_max` limits a node's own replicas, and `maxmemory` the sum of all partitions.
    fn check_memory(&mut self, reports: &Reports) {
        for id in self.nodes.clone().into_keys() {
            let bytes_max = reports[&id].as_ref().map_or(0, |report| report.memory_bytes_max);
            if let Some(percent) = high_percent(self.statuses[&id].store_bytes, bytes_max) {
                self.add(Topic::NodeMemory, Some(id), &[("node", &id), ("percent", &percent)]);
            }
        }
        let leaders = self.groups().filter_map(|group| self.survey.leader(group));
        let bytes = leaders.map(|leader| leader.bytes).sum();
        let newest = self.survey.newest().and_then(|report| self.nodes.get(&report.node_id));
        if let Some(percent) = high_percent(bytes, newest.map_or(0, |own| own.maxmemory_bytes)) {
            self.add(Topic::ClusterMemory, None, &[("percent", &percent)]);
        }
    }

    fn check_cores(&mut self) {
        let count = |own: &PartitionsReport| {
            self.groups().filter(|group| own.node.replica(*group).is_some()).count()
        };
        let nodes = Vec::from_iter(self.nodes.iter().map(|(id, own)| (*id, *own, count(own))));
        let crowded = nodes.iter().filter(|(_, own, n)| *n > PARTITIONS_PER_CORE_MAX * own.cores);
        // Nodes are alike, so the worst stands for all.
        if let Some((id, own, partitions)) = crowded.max_by_key(|(.., partitions)| *partitions) {
            let values: Values = &[("node", id), ("partitions", partitions), ("cores", &own.cores)];
            self.add(Topic::TooMany, Some(*id), values);
        }
        let statuses = self.statuses;
        let host = |status: &NodeStatus| status.addresses.map(|addresses| addresses.rpc.ip());
        for (id, own, partitions) in nodes {
            let neighbours = statuses.values().filter(|other| host(other) == host(&statuses[&id]));
            let (workers, wanted) =
                (own.node.workers, partitions.min(own.cores / neighbours.count()));
            // A few spare cores are no fault: the disk and the network need some.
            if wanted > 1 && 2 * workers <= wanted {
                let values: Values = &[("node", &id), ("workers", &workers), ("wanted", &wanted)];
                self.add(Topic::FewWorkers, Some(id), values);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use squall_api::partitions::PartitionMap;

    use super::*;

    /// Returns the reports of two healthy nodes. Node 1 leads the root and the first and third of
    /// three partitions, which follow the root in each list of replicas.
    fn healthy() -> Value {
        let map = PartitionMap::default().plan(0, 2).unwrap().advanced().advanced();
        let groups = || [Partition::UNSPLIT].into_iter().chain(map.partitions()).zip([1, 1, 2, 1]);
        let replica = |(partition, leader): (Partition, u64)| {
            json!({
                "partition": partition, "leader": leader, "term": 1, "applied": 20_000,
                "voters": [1, 2], "learners": [], "shared_version": 0, "revision": 0, "bytes": 0,
                "databases": [], "is_prepared": false, "is_sealed": false, "is_saved": true,
                "is_disk_full": false,
            })
        };
        let replicas = Vec::from_iter(groups().map(replica));
        let report = |(id, role): (u64, &str)| {
            let node = json!({ "node_id": id, "workers": 2, "map": map, "replicas": replicas });
            let status = json!({ "node_id": id, "role": role, "term": 1, "leader": 1 });
            json!({ "status": status, "partitions": { "node": node, "cores": 4 } })
        };
        json!([(1, "leader"), (2, "follower")].map(report))
    }

    fn problems(changes: &[(&str, Value)]) -> Vec<String> {
        let mut nodes = healthy();
        for (place, value) in changes {
            let (parent, field) = place.rsplit_once('/').unwrap();
            nodes.pointer_mut(parent).unwrap()[field] = value.clone();
        }
        let nodes: Vec<crate::Report> = serde_json::from_value(nodes).unwrap();
        let reports = (1..).zip(nodes.into_iter().map(Ok)).collect();
        let found = crate::examine(&reports, Language::English);
        assert_eq!(crate::examine(&reports, Language::Chinese).len(), found.len());
        found.into_iter().map(|finding| finding.problem).collect()
    }

    #[test]
    fn each_fault_has_one_finding_in_both_languages() {
        assert_eq!(problems(&[]), [""; 0]);
        let slots = PartitionMap::default().plan(0, 2).unwrap().planned_partitions();
        let divided = slots.iter().find(|own| matches!(own.scope, Scope::Slots { .. })).unwrap();
        let writes = json!({ "writes_by_partition": { divided.group.to_string(): 10_000 } });
        for (place, value, expected) in [
            ("/1/partitions/node/replicas/2/leader", json!(null), "without a leader"),
            ("/0/status/role", json!("candidate"), "The root group has no leader"),
            ("/1/partitions/node/replicas/1/leader", json!(null), "Node 2 is not running its"),
            ("/1/partitions/node/replicas/1/applied", json!(9), "Node 2 lags"),
            ("/0/partitions/split_stage_ms", json!(900_000), "for 15 min"),
            ("/0/workload", writes, "100 % of the writes to database 0"),
            ("/0/partitions/node/replicas/1/bytes", json!(9_u64 << 30), "has 9 GiB"),
            ("/1/partitions/node/workers", json!(1), "Node 2 could use 2 workers"),
            ("/1/partitions/cores", json!(0), "Node 2 has 3 partitions"),
        ] {
            let found = problems(&[(place, value)]);
            assert!(found.len() == 1 && found[0].contains(expected), "{expected}: {found:?}");
        }
    }

    #[test]
    fn node_needs_only_the_partitions_in_which_it_has_settled() {
        let root = healthy()[1]["partitions"]["node"]["replicas"][0].clone();
        for (state, expected) in [(None, 0), (Some("joining"), 0), (Some("settled"), 1)] {
            let seat = |node, state| json!({ "node": node, "epoch": 0, "state": state });
            let seats = [seat(1, "settled")].into_iter().chain(state.map(|state| seat(2, state)));
            let layout = json!({ "version": 1, "groups": { "0": Vec::from_iter(seats) } });
            let found = problems(&[
                ("/0/partitions/node/replicas/2/leader", json!(1)),
                ("/1/partitions/node/replicas", json!([root])),
                ("/1/partitions/node/layout", layout),
                // Without partitions, these are no fault.
                ("/1/partitions/node/workers", json!(1)),
                ("/1/partitions/cores", json!(0)),
            ]);
            assert_eq!(found.len(), expected, "{state:?}: {found:?}");
        }
    }

    #[test]
    fn each_memory_limit_is_compared_with_its_own_sum() {
        let with = |limit: (&str, Value)| {
            problems(&[
                ("/0/partitions/node/replicas/1/bytes", json!(50)),
                ("/1/partitions/node/replicas/2/bytes", json!(45)),
                ("/1/status/store_bytes", json!(45)),
                limit,
            ])
        };
        assert_eq!(with(("/1/memory_bytes_max", json!(100))), [""; 0]);
        let found = with(("/1/memory_bytes_max", json!(50)));
        assert_eq!(found, ["The replicas on node 2 use 90 % of its `memory_bytes_max`."]);
        let found = with(("/1/partitions/maxmemory_bytes", json!(100)));
        assert_eq!(found, ["All partitions together use 95 % of `maxmemory`."]);
    }
}
