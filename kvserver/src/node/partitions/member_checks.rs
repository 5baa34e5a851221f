//! Whether every partition can follow a change of the root's members.
//!
//! A removal takes a node's assignments away, and a switch of sites changes which assignments vote.
//! The root's leader checks both beforehand. Nothing here changes a member.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, NodeReport, Stage, Survey};
use squall_raft::core::Membership;
use squall_raft::core::types::{Index, NodeId};

use super::Partitions;
use super::target_membership::assignments_of;
use crate::node::cluster::PartitionChecks;

/// The time that the new voters have to apply what each partition's leader had applied.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

type Reports = BTreeMap<NodeId, NodeReport>;

/// The voters of a partition's assignments, before and after the change.
struct Change {
    group: GroupId,
    before: Vec<NodeId>,
    after: Vec<NodeId>,
}

impl PartitionChecks for Partitions {
    fn check(&self, before: &Membership, after: &Membership) -> Result<(), String> {
        let root = &self.table.root().shared;
        let (map, layout) = root.gauges.map_and_layout();
        // A member that is down or broken must be removable also during a split.
        let is_removal = before.ids().any(|id| !after.contains(id));
        let partitions = map.partitions().into_iter().filter(|it| !it.group.is_root());
        let change_of = |partition| {
            let voters = |members: &Membership| {
                let standbys = self.node.sites.standbys_among(members);
                let assignments = assignments_of(&layout, partition, members).into_iter();
                // A node that is leaving may be the only one with the data.
                Vec::from_iter(
                    assignments
                        .map(|assignment| assignment.node)
                        .filter(|id| !standbys.contains(id)),
                )
            };
            Change { group: partition.group, before: voters(before), after: voters(after) }
        };
        let changes = Vec::from_iter(partitions.map(change_of).filter(|it| it.before != it.after));
        let is_first = |parent: GroupId| parent.is_root();
        if map.current().is_some_and(|split| is_first(split.parent) || !changes.is_empty())
            && !is_removal
        {
            return Err("a split is in progress".into());
        }
        // The partitions exist, but cannot be checked until the map has them.
        if root.has_children()
            && map.current().is_some_and(|it| is_first(it.parent) && it.stage == Stage::Planned)
        {
            return Err("the new partitions are starting".into());
        }
        if changes.is_empty() {
            return Ok(());
        }
        let mut reports = self.reports();
        let survey = Survey::of(reports.values());
        let goal_of = |change: &Change| match survey.leader(change.group) {
            Some(leader) => Ok(leader.applied),
            None => Err(format!("partition {} has no leader", change.group)),
        };
        let goals = changes.iter().map(goal_of).collect::<Result<Vec<Index>, _>>()?;
        let started = Instant::now();
        loop {
            let check = |(change, goal): (&Change, &Index)| change.check(&reports, *goal);
            let result = changes.iter().zip(&goals).try_for_each(check);
            if result.is_ok() || started.elapsed() >= CATCH_UP_TIMEOUT {
                return result;
            }
            std::thread::sleep(POLL_INTERVAL);
            reports = self.reports();
        }
    }

    fn check_standby(&self) -> Result<(), String> {
        let reports = self.reports();
        let all = Survey::of(reports.values()).redundancies();
        match all.iter().find(|group| group.standbys_ready < group.standbys_wanted) {
            Some(group) => Err(format!(
                "{} has only {} of its {} replicas at the standby site",
                group.name(),
                group.standbys_ready,
                group.standbys_wanted
            )),
            None => Ok(()),
        }
    }
}

impl Change {
    /// Checks that each new voter, and a majority of all, has applied the entry `goal`.
    fn check(&self, reports: &Reports, goal: Index) -> Result<(), String> {
        let Self { group, before, after } = self;
        if after.is_empty() {
            return Err(format!(
                "partition {group} would have no voter; `kvctl node drain` moves a node's replicas"
            ));
        }
        let lags = |id: &&NodeId| {
            let replica = reports.get(id).and_then(|report| report.replica(*group));
            !replica.is_some_and(|own| own.leader.is_some() && own.applied >= goal)
        };
        let lagging = Vec::from_iter(after.iter().filter(lags));
        let has_majority = 2 * lagging.len() < after.len();
        let obstacle = lagging.into_iter().find(|id| !has_majority || !before.contains(id));
        obstacle
            .map_or(Ok(()), |id| Err(format!("node {id} has not caught up in partition {group}")))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use squall_api::partitions::Partition;

    use super::*;

    /// `applied` is by node, and the leader has applied entry 9.
    fn check(applied: &[Index], before: &[NodeId], after: &[NodeId]) -> Result<(), String> {
        let report = |(node_id, applied): (NodeId, &Index)| {
            let replica = json!({
                "partition": Partition::UNSPLIT, "leader": 1, "term": 1, "applied": applied,
                "voters": before, "learners": [], "shared_version": 0, "revision": 0,
                "bytes": 0, "databases": [], "is_prepared": false, "is_sealed": false,
                "is_saved": true, "is_disk_full": false,
            });
            let report = json!({ "node_id": node_id, "replicas": [replica] });
            (node_id, serde_json::from_value(report).unwrap())
        };
        let change = Change { group: GroupId::ROOT, before: before.into(), after: after.into() };
        change.check(&(1..).zip(applied).map(report).collect(), 9)
    }

    #[track_caller]
    fn assert_refused(result: Result<(), String>, reason: &str) {
        assert!(result.as_ref().is_err_and(|text| text.contains(reason)), "{result:?}");
    }

    #[test]
    fn new_voter_and_a_majority_must_have_caught_up() {
        assert_eq!(check(&[9, 9, 0, 9], &[1, 2, 3], &[1, 2, 3, 4]), Ok(()));
        assert_refused(check(&[9, 9, 9, 8], &[1, 2, 3], &[1, 2, 3, 4]), "node 4 has not");
        assert_eq!(check(&[9, 0, 9], &[1, 2, 3], &[1, 3]), Ok(()));
        assert_refused(check(&[9, 0, 9], &[1, 2, 3], &[1, 2]), "node 2 has not");
        assert_refused(check(&[9], &[1], &[]), "no voter");
    }
}
