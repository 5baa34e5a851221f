//! The stages of a split, and the step from one to the next. This file has no clock, lock or
//! socket: the nodes' reports go in, and one action comes out.
//!
//! ```text
//!               Advance, when a member         Advance, when the members
//!               has applied the seal           have the children's snapshots
//!    Planned -------------------------> Sealed ------------------------------> Retired
//!     |   ^
//!     '---' Seal, when the members have prepared
//! ```
//!
//! The root's map records the stage, and the reports show the rest. So a leader that restarts, or
//! any later one, finds the same step.

use std::collections::{BTreeMap, BTreeSet};

use squall_api::partitions::{Layout, NodeReport, Partition, PartitionMap, Split, Stage, Survey};
use squall_kvserver_core::command::Seal;
use squall_raft::core::Membership;
use squall_raft::core::types::NodeId;

use crate::node::partitions::target_membership::TargetMembership;

/// What the root's leader knows in one round.
pub(super) struct Observed<'a> {
    pub map: &'a PartitionMap,
    pub layout: &'a Layout,
    pub root_members: &'a Membership,
    /// `root_members` are committed, and no change of them is in progress.
    pub is_root_settled: bool,
    pub standbys: BTreeSet<NodeId>,
    /// The reports of the nodes that have responded.
    pub reports: BTreeMap<NodeId, NodeReport>,
    /// The stage is young, so a majority still waits for the other members that respond.
    pub waits_for_all: bool,
}

#[derive(Debug)]
pub(super) enum Action {
    /// Propose this seal to the parent.
    Seal(Seal),
    /// Record the next stage in the root.
    Advance,
}

/// The nodes whose reports decide a step.
struct MemberReports<'a> {
    members: Membership,
    reports: Vec<&'a NodeReport>,
    waits_for_all: bool,
}

impl<'a> MemberReports<'a> {
    fn new(members: Membership, has_say: impl Fn(NodeId) -> bool, seen: &'a Observed) -> Self {
        let reports = seen.reports.values().filter(|report| has_say(report.node_id)).collect();
        Self { members, reports, waits_for_all: seen.waits_for_all }
    }

    fn passes(&self, id: NodeId, test: impl Fn(&NodeReport) -> bool) -> bool {
        self.reports.iter().any(|report| report.node_id == id && test(report))
    }

    /// Whether `test` holds for a majority, and for a while also for all that respond.
    fn agrees(&self, test: impl Fn(&NodeReport) -> bool) -> bool {
        self.members.has_quorum(|id| self.passes(id, &test))
            && (!self.waits_for_all || self.reports.iter().all(|report| test(report)))
    }
}

/// Returns the next action for `split`, or `None` until the reports change.
pub(super) fn next(split: &Split, seen: &Observed) -> Option<Action> {
    let (members, are_settled) = members_of_parent(split, seen)?;
    let of_parent = || MemberReports::new(members.clone(), |id| members.contains(id), seen);
    match split.stage {
        Stage::Planned => {
            let reported = of_parent();
            let mut parents = reported.reports.iter().filter_map(|it| it.replica(split.parent));
            if parents.any(|parent| parent.is_sealed) {
                return Some(Action::Advance);
            }
            seal(split, seen.map, &reported).filter(|_| are_settled).map(Action::Seal)
        }
        Stage::Sealed => {
            let is_saved = |report: &NodeReport| {
                let mut children = split.children.iter().map(|child| report.replica(child.group));
                children.all(|child| child.is_some_and(|child| child.is_saved))
            };
            let reported = members_of_children(split, seen).unwrap_or_else(of_parent);
            reported.agrees(is_saved).then_some(Action::Advance)
        }
        Stage::Retired => None,
    }
}

/// Returns the members that the children begin with, if they are known. The flag says that these
/// are the parent's members now, and that no change of them is in progress.
fn members_of_parent(split: &Split, seen: &Observed) -> Option<(Membership, bool)> {
    if split.parent.is_root() {
        return Some((seen.root_members.clone(), seen.is_root_settled));
    }
    let mut assignments = seen.layout.groups.get(&split.parent)?.clone();
    assignments.retain(|assignment| seen.root_members.contains(assignment.node));
    let target = TargetMembership::of(&assignments, seen.root_members, &seen.standbys)?;
    let leader = Survey::of(seen.reports.values()).leader(split.parent);
    let is_met = leader.is_some_and(|leader| target.is_met_by(leader));
    Some((target.wanted, seen.is_root_settled && is_met))
}

/// Returns `None` until a child has a leader. The root's voters may have changed since the seal,
/// and only the children's count.
fn members_of_children<'a>(split: &Split, seen: &'a Observed) -> Option<MemberReports<'a>> {
    let survey = Survey::of(seen.reports.values());
    let child = split.children.iter().find_map(|child| survey.leader(child.group))?;
    let is_member = |id| child.voters.contains(&id) || child.learners.contains(&id);
    Some(MemberReports::new(Membership::of_voters(child.voters.clone()), is_member, seen))
}

/// Returns the seal, if the members are ready for it.
fn seal(split: &Split, map: &PartitionMap, reported: &MemberReports) -> Option<Seal> {
    let members = &reported.members;
    let is_prepared = |report: &NodeReport| {
        // A member whose incarnation is unknown would not vote in the children.
        members.get(report.node_id).is_some_and(|member| member.incarnation != 0)
            && report.replica(split.parent).is_some_and(|parent| parent.is_prepared)
            // The children could not start their logs.
            && report.replicas.iter().all(|replica| !replica.is_disk_full)
    };
    let is_ready = |id: &NodeId| members.is_voter(*id) && reported.passes(*id, is_prepared);
    reported.agrees(is_prepared).then(|| Seal {
        split: split.clone(),
        members: members.clone(),
        candidates: first_candidates(map, split, &Vec::from_iter(members.ids().filter(is_ready))),
    })
}

/// Returns the first candidate of each child: the voters take them in turn. The partitions of a
/// database are adjacent, so each database is spread evenly, too.
fn first_candidates(map: &PartitionMap, split: &Split, voters: &[NodeId]) -> Vec<NodeId> {
    let planned = map.planned_partitions();
    let candidate = |(at, child): (usize, &Partition)| {
        // A child that splits again is not among them.
        let turn = planned.iter().position(|partition| partition == child).unwrap_or(at);
        voters[turn % voters.len()]
    };
    split.children.iter().enumerate().map(candidate).collect()
}

#[cfg(test)]
mod tests {
    use squall_api::partitions::{Assignment, AssignmentState, ReplicaReport};

    use super::*;

    /// Returns a node's report of the split. `progress` is how far the node has come.
    fn report(node_id: NodeId, split: &Split, progress: &str) -> NodeReport {
        let replica = |partition: Partition| -> ReplicaReport {
            let is_parent = partition.group == split.parent;
            let replica = serde_json::json!({
                "partition": partition, "leader": 1, "term": 1, "applied": 1,
                "voters": [1, 2, 3], "learners": [], "shared_version": 0, "revision": 0,
                "bytes": 0, "databases": [], "is_prepared": is_parent && progress != "counts",
                "is_sealed": is_parent && ["sealed", "saved"].contains(&progress),
                "is_saved": progress == "saved", "is_disk_full": progress == "full",
            });
            serde_json::from_value(replica).unwrap()
        };
        let mut replicas = vec![replica(Partition { group: split.parent, ..Partition::UNSPLIT })];
        if replicas[0].is_sealed {
            replicas.extend(split.children.iter().copied().map(replica));
        }
        NodeReport { node_id, replicas, ..NodeReport::default() }
    }

    /// Returns the step with the progress of nodes 1 to 3, after `change` has edited the facts.
    fn step(map: &PartitionMap, layout: &Layout, nodes: &str, change: fn(&mut Observed)) -> String {
        let split = map.current().unwrap();
        let responding = (1..).zip(nodes.split(' ')).filter(|(_, progress)| *progress != "silent");
        let mut seen = Observed {
            map,
            layout,
            root_members: &Membership::of_voters(1..=3).bound(&[(1, 10), (2, 20), (3, 30)]),
            is_root_settled: true,
            standbys: BTreeSet::new(),
            reports: responding.map(|(id, progress)| (id, report(id, split, progress))).collect(),
            waits_for_all: true,
        };
        change(&mut seen);
        match next(split, &seen) {
            Some(Action::Seal(seal)) => format!("seal {:?}", seal.candidates),
            Some(Action::Advance) => "advance".into(),
            None => "wait".into(),
        }
    }

    #[test]
    fn each_stage_waits_for_its_members() {
        let planned = PartitionMap::default().plan(0, 2).unwrap();
        let sealed = planned.advanced();
        let young: fn(&mut Observed) = |_| {};
        let old: fn(&mut Observed) = |seen| seen.waits_for_all = false;
        for (map, nodes, change, expected) in [
            (&planned, "prepared prepared prepared", young, "seal [3, 1, 2]"),
            (&planned, "prepared prepared counts", young, "wait"),
            (&planned, "prepared prepared counts", old, "seal [1, 1, 2]"),
            (&planned, "prepared silent prepared", young, "seal [1, 1, 3]"),
            (&planned, "prepared silent silent", old, "wait"),
            (&planned, "prepared full full", old, "wait"),
            (&planned, "prepared prepared prepared", |it| it.is_root_settled = false, "wait"),
            // The previous leader has proposed the seal.
            (&planned, "counts sealed silent", young, "advance"),
            (&sealed, "saved saved saved", young, "advance"),
            (&sealed, "saved saved sealed", young, "wait"),
            (&sealed, "saved saved sealed", old, "advance"),
            (&sealed, "saved silent saved", young, "advance"),
            (&sealed, "saved sealed prepared", old, "wait"),
        ] {
            assert_eq!(step(map, &Layout::default(), nodes, change), expected, "{nodes}");
        }
    }

    #[test]
    fn partition_is_not_sealed_while_a_replica_moves() {
        let first = PartitionMap::default().plan(0, 2).unwrap().advanced().advanced();
        let map = first.plan(0, 4).unwrap();
        let step_with = |layout: &Layout| step(&map, layout, "prepared prepared prepared", |_| {});
        let mut layout = Layout::default();
        assert_eq!(step_with(&layout), "wait");
        let parent = map.current().unwrap().parent;
        layout.groups.insert(parent, (1..=3).map(Assignment::founding).collect());
        assert_eq!(step_with(&layout), "seal [1, 2]");
        layout.groups.get_mut(&parent).unwrap()[2].state = AssignmentState::Joining;
        assert_eq!(step_with(&layout), "wait");
    }
}
