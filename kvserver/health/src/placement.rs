//! The findings that follow from the balancer's overview. `placement.toml` has the wording.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use squall_api::partitions::{
    AssignmentState, GroupId, NodeState, NodeView, Overview, PartitionView, StepKind,
};

use crate::finding::{Texts, Values, Wording, list, rough_period};
use crate::{Finding, Kind, Language, Report, Reports, Severity};

/// `monitoring/alerts.yml` has the same limits.
const STALLED_SECONDS_MAX: u64 = 600;
const PAUSED_MS_MAX: u64 = 3_600_000;

/// The tables of `placement.toml`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Topic {
    Missing,
    Stuck,
    Paused,
    LostWithReplicas,
    Lost,
    Drained,
    Racks,
    TwoVoters,
}

/// Returns the overview of the root's leader. A deposed leader may still have one, too.
pub fn newest_overview(reports: &Reports) -> Option<&Overview> {
    let term = |report: &&Report| report.status["term"].as_u64();
    let leaders = reports.values().flatten().filter(|report| report.overview.is_some());
    leaders.max_by_key(term)?.overview.as_ref()
}

/// Returns the partitions that have half of their voters or more in one rack, and more than one.
/// None counts if that rack has all nodes.
pub fn rack_dependent_partitions(overview: &Overview) -> Vec<GroupId> {
    let active = overview.nodes.iter().filter(|node| !node.is_standby);
    if BTreeSet::from_iter(active.map(rack_of)).len() < 2 {
        return Vec::new();
    }
    let depends = |view: &&PartitionView| {
        let staying = view.seats.iter().filter(|seat| seat.state != AssignmentState::Leaving);
        let nodes = staying.filter_map(|seat| overview.node(seat.node));
        let voters = Vec::from_iter(nodes.filter(|node| !node.is_standby));
        let mut by_rack = BTreeMap::<_, usize>::new();
        for rack in voters.iter().filter_map(|node| rack_of(node)) {
            *by_rack.entry(rack).or_default() += 1;
        }
        by_rack.values().any(|count| *count > 1 && 2 * count >= voters.len())
    };
    overview.partitions.iter().filter(depends).map(|view| view.partition.group).collect()
}

/// Returns the site and the rack, because two sites may use the same name.
fn rack_of(node: &NodeView) -> Option<(Option<&str>, &str)> {
    Some((node.site.as_deref(), node.rack.as_deref()?))
}

/// Whether a node has a finding here that explains its silence.
pub(crate) fn is_given_up(reports: &Reports, id: u64) -> bool {
    let node = newest_overview(reports).and_then(|overview| overview.node(id));
    node.and_then(topic_of_node).is_some()
}

fn topic_of_node(node: &NodeView) -> Option<Topic> {
    match node.state {
        _ if node.is_drained() => Some(Topic::Drained),
        NodeState::Lost if node.replicas > 0 => Some(Topic::LostWithReplicas),
        NodeState::Lost => Some(Topic::Lost),
        NodeState::Up | NodeState::Down => None,
    }
}

pub(crate) fn examine(reports: &Reports, language: Language) -> Vec<Finding> {
    let Some(overview) = newest_overview(reports) else { return Vec::new() };
    let wording = Wording::parse(include_str!("placement.toml"), language);
    let mut findings = Vec::new();
    let mut add = |topic, node_id, values: Values| {
        let kind = match topic {
            Topic::Missing => Kind::MissingReplicas,
            Topic::Stuck | Topic::Paused => Kind::Balance,
            _ => Kind::Placement,
        };
        let Texts { problem, remedy } = wording.texts(&topic, values);
        let severity = Severity::Warning;
        findings.push(Finding { kind, severity, node_id, at_ms: None, problem, remedy });
    };

    let lacking = overview.partitions.iter().filter(|view| view.replicas_up < view.replicas_wanted);
    let groups = list(lacking.map(|view| view.partition.group));
    if !groups.is_empty() {
        add(Topic::Missing, None, &[("groups", &groups), ("count", &overview.missing_replicas())]);
    }
    if overview.is_paused {
        // A node counts only since its start.
        let longest_ms = reports.values().flatten().filter_map(|report| report.paused_ms).max();
        let ms = longest_ms.unwrap_or(0);
        if ms > PAUSED_MS_MAX || !groups.is_empty() {
            add(Topic::Paused, None, &[("period", &rough_period(ms))]);
        }
    } else if overview.stalled_seconds > STALLED_SECONDS_MAX {
        let period = rough_period(overview.stalled_seconds.saturating_mul(1000));
        add(Topic::Stuck, None, &[("period", &period), ("work", &describe_work(overview))]);
    }
    // A single node promises no redundancy. Two look redundant, and are not.
    if overview.nodes.iter().filter(|node| node.votes_in_root).count() == 2 {
        add(Topic::TwoVoters, None, &[]);
    }
    for node in &overview.nodes {
        if let Some(topic) = topic_of_node(node) {
            add(topic, Some(node.id), &[("node", &node.id), ("replicas", &node.replicas)]);
        }
    }
    // What the balancer is about to mend needs no operator.
    let moves = overview.steps.iter().filter(|step| step.kind == StepKind::Move);
    let planned = BTreeSet::from_iter(moves.filter_map(|step| step.group));
    let dependent = rack_dependent_partitions(overview).into_iter();
    let groups = list(dependent.filter(|group| !planned.contains(group)));
    if !groups.is_empty() {
        add(Topic::Racks, None, &[("groups", &groups)]);
    }
    findings
}

/// Names what does not advance, in English as the balancer does.
fn describe_work(overview: &Overview) -> String {
    let moving = list(overview.moving().map(|view| view.partition.group));
    let moves = (!moving.is_empty()).then(|| format!("moves in the partitions {moving}"));
    let next = overview.steps.first().map(|step| step.action.clone());
    Vec::from_iter(moves.or(next).into_iter().chain(overview.obstacles.clone())).join("; ")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use squall_api::partitions::PartitionMap;

    use super::*;
    use crate::InspectError;

    /// Returns the report of the root's leader. Nodes 1 to 3 have three partitions, and each of the
    /// four nodes has its own rack.
    fn healthy() -> Value {
        let node = |id: u64| {
            json!({
                "id": id, "state": "up", "is_draining": false, "votes_in_root": id < 4,
                "rack": format!("r{id}"), "is_standby": false, "weight": 100,
                "replicas": if id < 4 { 3 } else { 0 }, "leaders": 0, "bytes": 0,
            })
        };
        let seat = |node: u64| {
            json!({
                "node": node, "state": "settled", "is_pinned": false, "is_voter": true,
                "is_up": true,
            })
        };
        let seats = [1, 2, 3].map(seat);
        let view = |partition| {
            json!({
                "partition": partition, "leader": 1, "keys": 0, "bytes": 0, "revision": 0,
                "replicas_wanted": 3, "replicas_up": 3, "seats": seats,
            })
        };
        let mut partitions = PartitionMap::default().plan(0, 2).unwrap().planned_partitions();
        partitions.sort_by_key(|partition| partition.group);
        let partitions = Vec::from_iter(partitions.into_iter().map(view));
        let nodes = [1, 2, 3, 4].map(node);
        json!({
            "status": { "role": "leader", "term": 2, "leader": 1 },
            "overview": { "balancer": 1, "version": 1, "nodes": nodes, "partitions": partitions },
        })
    }

    fn report(changes: &[(&str, Value)]) -> Report {
        let mut report = healthy();
        for (place, value) in changes {
            let (parent, field) = place.rsplit_once('/').unwrap();
            report.pointer_mut(parent).unwrap()[field] = value.clone();
        }
        serde_json::from_value(report).unwrap()
    }

    #[track_caller]
    fn assert_findings(reports: Reports, expected: &[&str]) {
        let found = crate::examine(&reports, Language::English);
        assert_eq!(crate::examine(&reports, Language::Chinese).len(), found.len());
        let found = Vec::from_iter(found.iter().map(|it| format!("{} {}", it.problem, it.remedy)));
        let matches = found.iter().zip(expected).all(|(text, part)| text.contains(part));
        assert!(found.len() == expected.len() && matches, "{found:#?}");
    }

    #[track_caller]
    fn check(changes: &[(&str, Value)], expected: &[&str]) {
        assert_findings([(1, Ok(report(changes)))].into(), expected);
    }

    #[test]
    fn missing_replicas_are_counted_and_a_surplus_is_not() {
        check(&[], &[]);
        let up = |count: u64| ("/overview/partitions/1/replicas_up", json!(count));
        check(&[up(4)], &[]);
        check(&[up(1)], &["lack replicas, 2 in all: 2."]);
    }

    #[test]
    fn two_voters_are_a_risk_and_a_single_one_is_a_choice() {
        let learners = ["/overview/nodes/1/votes_in_root", "/overview/nodes/2/votes_in_root"];
        let learners = learners.map(|place| (place, json!(false)));
        check(&learners[..1], &["has two voters"]);
        check(&learners, &[]);
    }

    #[test]
    fn stall_is_named_with_its_work_and_obstacles() {
        let stalled = |seconds: u64| ("/overview/stalled_seconds", json!(seconds));
        let joining = ("/overview/partitions/2/seats/0/state", json!("joining"));
        check(&[stalled(600), joining.clone()], &[]);
        check(
            &[stalled(900), joining, ("/overview/obstacles", json!(["node 4 is full"]))],
            &["for 15 min: moves in the partitions 3; node 4 is full."],
        );
    }

    #[test]
    fn pause_counts_if_it_is_long_or_replicas_are_missing() {
        let paused = || ("/overview/is_paused", json!(true));
        check(&[paused(), ("/overview/stalled_seconds", json!(900))], &[]);
        check(&[paused(), ("/paused_ms", json!(7_200_000))], &["paused for 2 h"]);
        let missing = ("/overview/partitions/0/replicas_up", json!(2));
        check(&[paused(), missing], &["lack replicas", "kvctl balance resume"]);
    }

    #[test]
    fn silent_node_has_one_finding_for_its_state() {
        let state = |name: &str| ("/overview/nodes/3/state", json!(name));
        let draining = || ("/overview/nodes/3/is_draining", json!(true));
        let replicas = || ("/overview/nodes/3/replicas", json!(2));
        for (changes, expected) in [
            (vec![state("down")], "Node 4 sends no report"),
            (vec![state("down"), draining(), replicas()], "Node 4 sends no report"),
            (vec![state("down"), draining()], "Node 4 is drained"),
            (vec![state("lost"), replicas()], "kvctl node add"),
            (vec![state("lost")], "kvctl node remove 4"),
        ] {
            let reports = [(1, Ok(report(&changes))), (4, Err(InspectError::UnknownAddress))];
            assert_findings(reports.into(), &[expected]);
        }
    }

    #[test]
    fn shared_rack_counts_unless_it_is_the_only_one_or_a_move_is_planned() {
        let places = [0, 1, 2, 3].map(|at| format!("/overview/nodes/{at}/rack"));
        // A dash is a node without a rack.
        let racks = |letters: &str| {
            let rack = |letter| json!((letter != '-').then_some(letter));
            Vec::from_iter(places.iter().map(String::as_str).zip(letters.chars().map(rack)))
        };
        for harmless in ["aaaa", "----", "--ab", "abca"] {
            check(&racks(harmless), &[]);
        }
        check(&[racks("aabc"), vec![("/overview/nodes/0/site", json!("west"))]].concat(), &[]);
        let mut changes = racks("aabc");
        check(&changes, &["would stop these partitions: 1, 2, 3."]);
        let step = |kind: &str, group: u8| {
            json!({
                "kind": kind, "group": group, "bytes": 0, "action": "", "reason": "",
            })
        };
        changes.push(("/overview/steps", json!([step("move", 1), step("transfer_leader", 2)])));
        changes.push(("/overview/partitions/2/seats/0/state", json!("leaving")));
        check(&changes, &["would stop these partitions: 2."]);
    }

    #[test]
    fn overview_of_a_deposed_leader_is_ignored() {
        let old = [("/status/term", json!(1)), ("/overview/partitions/0/replicas_up", json!(1))];
        assert_findings([(1, Ok(report(&[]))), (2, Ok(report(&old)))].into(), &[]);
    }
}
