//! Whether every partition can follow a change of the root's members.
//!
//! The root's leader checks that before the change, because `steward.rs` repeats it in each
//! partition without a check of its own. Nothing here changes a member.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, NodeReport, ReplicaReport, Survey};
use squall_raft::core::Membership;
use squall_raft::core::types::{Index, NodeId};

use super::Partitions;
use crate::node::cluster::PartitionChecks;

/// The time that the new voters have to apply what each partition's leader had applied.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

type Reports = BTreeMap<NodeId, NodeReport>;

impl PartitionChecks for Partitions {
    fn check(&self, before: &Membership, after: &Membership) -> Result<(), String> {
        let map = self.replicas.root().shared.gauges.placement().map;
        if map.splits.is_empty() {
            return Ok(());
        }
        // A member that is down or broken must be removable at any time.
        let is_removal = before.ids().any(|id| !after.contains(id));
        if map.current().is_some() && !is_removal {
            return Err("a split is in progress".into());
        }
        let mut reports = self.reports();
        let goals = check_members(&reports, before, after)?;
        let started = Instant::now();
        loop {
            let check = |(group, goal)| check_voters(&reports, before, after, group, goal);
            let result = goals.iter().copied().try_for_each(check);
            if result.is_ok() || started.elapsed() >= CATCH_UP_TIMEOUT {
                return result;
            }
            std::thread::sleep(POLL_INTERVAL);
            reports = self.reports();
        }
    }
}

/// Checks that no partition is still at an earlier change, unless this one undoes that. Returns
/// what each partition's leader has applied.
fn check_members(
    reports: &Reports,
    before: &Membership,
    after: &Membership,
) -> Result<Vec<(GroupId, Index)>, String> {
    let survey = Survey::of(reports.values());
    // The role of a node that leaves does not matter.
    let stays = |id: &NodeId| after.contains(*id) || !before.contains(*id);
    let has = |leader: &ReplicaReport, members: &Membership| {
        let (voters, learners): (Vec<_>, Vec<_>) =
            members.ids().filter(stays).partition(|id| members.is_voter(*id));
        leader.voters.iter().copied().filter(stays).eq(voters)
            && leader.learners.iter().copied().filter(stays).eq(learners)
    };
    let check = |group| match survey.leader(group) {
        None => Err(format!("partition {group} has no leader")),
        Some(leader)
            if leader.is_changing_members || !(has(leader, before) || has(leader, after)) =>
        {
            Err(format!("partition {group} has not completed the previous change of members"))
        }
        Some(leader) => Ok((group, leader.applied)),
    };
    // A node that is added again must first have left, or a partition would refuse its new disk.
    let is_stale = |group: &GroupId| {
        let leader = survey.leader(*group).into_iter();
        let mut ids = leader.flat_map(|leader| leader.voters.iter().chain(&leader.learners));
        ids.any(|id| !before.contains(*id))
    };
    let groups = Vec::from_iter(survey.partitions().into_iter().map(|partition| partition.group));
    match groups.iter().copied().find(is_stale) {
        Some(group) => Err(format!("partition {group} still has a member that was removed")),
        None => groups.into_iter().map(check).collect(),
    }
}

/// Checks that each new voter, and a majority of all, has applied the entry `goal` of a partition.
fn check_voters(
    reports: &Reports,
    before: &Membership,
    after: &Membership,
    group: GroupId,
    goal: Index,
) -> Result<(), String> {
    let is_current = |id: NodeId| {
        let replica = reports.get(&id).and_then(|report| report.replica(group));
        replica.is_some_and(|own| own.leader.is_some() && own.applied >= goal)
    };
    let mut lagging = after.ids().filter(|id| after.is_voter(*id) && !is_current(*id));
    let obstacle = match after.has_quorum(is_current) {
        true => lagging.find(|id| !before.is_voter(*id)),
        false => lagging.next(),
    };
    obstacle.map_or(Ok(()), |id| Err(format!("node {id} has not caught up in partition {group}")))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;
    use squall_api::partitions::PartitionMap;
    use squall_raft::core::MemberChange;

    use super::*;

    fn members(voters: &[NodeId], learners: &[NodeId]) -> Membership {
        let add = |id| MemberChange::AddLearner { id, address: Bytes::new(), incarnation: 0 };
        let changed = |members: Membership, id: &NodeId| members.changed(&[add(*id)]).unwrap();
        learners.iter().fold(Membership::of_voters(voters.iter().copied()), changed)
    }

    /// Node 1 leads all partitions, which have the members `present`. `applied` is by node.
    fn check(
        present: &Membership,
        applied: &[Index],
        before: &Membership,
        after: &Membership,
    ) -> Result<(), String> {
        let map = PartitionMap::default().plan(0, 1).unwrap().advanced();
        let (voters, learners): (Vec<_>, Vec<_>) =
            present.ids().partition(|id| present.is_voter(*id));
        let report = |(node_id, applied): (NodeId, &Index)| {
            let replica = |partition| {
                json!({
                    "partition": partition, "leader": 1, "term": 1, "applied": applied,
                    "voters": voters, "learners": learners, "shared_version": 0, "revision": 0,
                    "bytes": 0, "databases": [], "is_prepared": false, "is_sealed": false,
                    "is_saved": true, "is_disk_full": false,
                })
            };
            let replicas = Vec::from_iter(map.partitions().into_iter().map(replica));
            let report = json!({ "node_id": node_id, "map": map, "replicas": replicas });
            (node_id, serde_json::from_value(report).unwrap())
        };
        let reports = (1..).zip(applied).map(report).collect();
        let goals = check_members(&reports, before, after)?;
        goals
            .into_iter()
            .try_for_each(|(group, goal)| check_voters(&reports, before, after, group, goal))
    }

    #[track_caller]
    fn assert_refused(result: Result<(), String>, reason: &str) {
        assert!(result.as_ref().is_err_and(|text| text.contains(reason)), "{result:?}");
    }

    #[test]
    fn new_voter_and_a_majority_must_have_caught_up() {
        let (before, promoted) = (members(&[1, 2, 3], &[4]), members(&[1, 2, 3, 4], &[]));
        assert_eq!(check(&before, &[9, 9, 0, 9], &before, &promoted), Ok(()));
        assert_refused(check(&before, &[9, 9, 9, 8], &before, &promoted), "node 4 has not");
        let without = |id| before.changed(&[MemberChange::Remove { id }]).unwrap().left();
        assert_eq!(check(&before, &[9, 0, 9, 9], &before, &without(2)), Ok(()));
        assert_refused(check(&before, &[9, 0, 9, 9], &before, &without(3)), "node 2 has not");
    }

    #[test]
    fn unfinished_change_can_only_be_undone() {
        let (present, root) = (members(&[1, 2, 3], &[4]), members(&[1, 2, 3, 4], &[]));
        let check = |before, after| check(&present, &[9, 9, 9], before, after);
        let (without_3, without_4) = (members(&[1, 2, 4], &[]), members(&[1, 2, 3], &[]));
        assert_refused(check(&root, &without_3), "previous change");
        assert_eq!(check(&root, &without_4), Ok(()));
        assert_eq!(check(&root, &present), Ok(()));
        assert_refused(check(&without_4, &present), "was removed");
    }
}
