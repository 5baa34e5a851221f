//! The task that gives each partition which this node leads the members of its assignments.
//!
//! No request depends on this task, so the partitions serve without the root.

use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_api::partitions::{Assignment, GroupId};
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::{Index, NodeId};
use squall_raft::core::{MemberChange, Membership, Status};

use super::Partitions;
use super::fresh_snapshots::FreshSnapshots;
use super::target_membership::{TargetMembership, assignments_of};
use crate::node::parallel::in_parallel;
use crate::node::request::Replica;

/// While a partition lacks its members.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// A replica that has applied fewer entries than this behind the leader would delay requests.
pub(super) const LAG_ENTRIES_MAX: Index = 1000;

struct MembershipReconciler<'a> {
    partitions: &'a Partitions,
    snapshots: FreshSnapshots,
}

/// Runs until the root has stopped.
pub(super) fn run(partitions: &Partitions) {
    let (root, changes) = (&partitions.table.root().shared, &partitions.node.changes);
    let snapshots = FreshSnapshots::new(partitions.factory.pace.clone());
    let mut reconciler = MembershipReconciler { partitions, snapshots };
    loop {
        let seen = changes.version();
        if !root.is_running() {
            return;
        }
        match reconciler.run_round() {
            Progress::Reached => changes.wait(seen),
            Progress::Pending => changes.wait_for(seen, RETRY_PAUSE),
        }
    }
}

/// Whether the partitions have their members, as far as their leader can decide that.
enum Progress {
    Reached,
    Pending,
}

impl MembershipReconciler<'_> {
    /// Takes each partition one step towards its assignments.
    fn run_round(&mut self) -> Progress {
        let partitions = self.partitions;
        let (root, known) = (partitions.table.root(), partitions.node.members.get());
        let mut behind = partitions.led_partitions();
        behind.retain(|replica| self.step_of(replica, &known).is_some());
        if behind.is_empty() {
            return Progress::Reached;
        }
        // This node's root may lag, or have a change that is not committed.
        let is_current =
            root.follower.wait_until_current(Instant::now() + CATCH_UP_TIMEOUT).is_ok();
        let raft = root.shared.group.status().map(|status| status.raft);
        let Some(raft) = raft.filter(|raft| is_current && raft.membership_index <= raft.committed)
        else {
            return Progress::Pending;
        };
        let step_of = |replica: &Arc<Replica>| {
            Some((replica.clone(), self.step_of(replica, &raft.membership)?))
        };
        let mut steps = Vec::from_iter(behind.iter().filter_map(step_of));
        steps.retain(|(replica, step)| !step.begins_copy() || self.snapshots.prepare(replica));
        in_parallel(steps, &|| true, |(replica, step), _| {
            if let Err(reason) = take_step(partitions, &replica, step) {
                let group = replica.group_id();
                log::debug!("cannot change the members of group {group} now: {reason}");
            }
        });
        Progress::Pending
    }

    /// Returns the next change of a partition's members, if the root has these `members`.
    fn step_of(&self, replica: &Replica, members: &Membership) -> Option<Step> {
        let (layout, partition) =
            (self.partitions.table.root().shared.gauges.layout(), replica.shared.partition);
        // Unlisted, it is either new or retired. A joint root is switching the sites.
        if !layout.groups.contains_key(&partition.group) || members.is_joint() {
            return None;
        }
        let sites = &self.partitions.node.sites;
        sites.learn(&layout);
        let (standbys, present) = (sites.standbys_among(members), replica.shared.members.get());
        let assignments = assignments_of(&layout, partition, members);
        let target = TargetMembership::of(&assignments, members, &standbys)?;
        // A successor was removed from the root. The balancer is about to keep the old voter.
        let is_needed = |it: &Assignment| {
            !it.is_wanted() && present.is_voter(it.node) && !standbys.contains(&it.node)
        };
        let is_short = target.voters().len() < layout.replicas_of(partition.scope).into()
            && assignments.iter().any(is_needed);
        next_step(&present, &target).filter(|step| !(is_short && matches!(step, Step::Voters(_))))
    }
}

#[derive(Debug, PartialEq)]
enum Step {
    Change(Vec<MemberChange>),
    /// The other voters become learners, in the same joint change.
    Voters(Vec<NodeId>),
}

impl Step {
    fn begins_copy(&self) -> bool {
        let Step::Change(changes) = self else { return false };
        matches!(changes[..], [MemberChange::AddLearner { .. }])
    }
}

/// Returns the next change that leads from `present` to the target.
fn next_step(present: &Membership, target: &TargetMembership) -> Option<Step> {
    let TargetMembership { wanted, leaving, is_joining } = target;
    if present.is_joint() {
        return None;
    }
    let remove = |is_removed: &dyn Fn(NodeId, u64) -> bool| {
        let removed = present.iter().filter(|(id, member, _)| is_removed(*id, member.incarnation));
        let changes = Vec::from_iter(removed.map(|(id, ..)| MemberChange::Remove { id }));
        (!changes.is_empty() && present.changed(&changes).is_ok()).then_some(Step::Change(changes))
    };
    let is_leaving =
        |id| leaving.iter().any(|(node, disk)| *node == id && present.admits(id, *disk));
    // It has no assignment, or its files are gone. So there is nothing to wait for.
    let is_stray =
        |id, disk| !wanted.admits(id, disk) && (!is_leaving(id) || planted(Bug::VoterLeavesEarly));
    if let Some(step) = remove(&is_stray) {
        return Some(step);
    }
    if let Some((id, member, _)) = wanted.iter().find(|(id, ..)| !present.contains(*id)) {
        let (address, incarnation) = (member.address.clone(), member.incarnation);
        return Some(Step::Change(vec![MemberChange::AddLearner { id, address, incarnation }]));
    }
    if present.ids().any(|id| wanted.is_voter(id) != present.is_voter(id)) {
        return Some(Step::Voters(target.voters()));
    }
    // A learner at a standby site, too, leaves only once its successor has the data.
    remove(&|id, _| is_leaving(id)).filter(|_| !is_joining)
}

fn take_step(partitions: &Partitions, replica: &Replica, step: Step) -> Result<(), String> {
    let group = &replica.shared.group;
    let status = group.status().ok_or("the group has stopped")?.raft;
    let after = match &step {
        _ if status.membership.is_joint() => {
            return Err("a membership change is in progress".into());
        }
        Step::Change(changes) => status.membership.changed(changes),
        Step::Voters(voters) => status.membership.with_voters(voters),
    };
    let after = after.map_err(|error| error.to_string())?;
    if after.is_joint() {
        // A quiesced leader has no recent responses.
        group.unquiesce();
        check_voters(partitions, replica.group_id(), &status, &after.left())?;
    }
    let result = match step {
        Step::Change(changes) => group.change_members(changes),
        Step::Voters(voters) => group.replace_voters(voters),
    };
    result.map(drop).map_err(|error| error.to_string())
}

/// Checks that the voters `after` a change can commit it, and that each new one could lead at once.
fn check_voters(
    partitions: &Partitions,
    group: GroupId,
    leader: &Status,
    after: &Membership,
) -> Result<(), String> {
    let peer = |id| leader.peers.iter().find(|peer| peer.id == id);
    if !after.has_quorum(|id| id == leader.id || peer(id).is_some_and(|peer| peer.recent_active)) {
        return Err("no majority of the new voters responds".into());
    }
    // Raft knows what is on its disk. It may still be loading that.
    let has_applied = |id| {
        let report =
            peer(id).filter(|peer| peer.matched > 0).and_then(|_| partitions.report_of(id));
        let replica = report.as_ref().and_then(|report| report.replica(group));
        replica.is_some_and(|own| {
            !own.is_joining && !own.is_disk_full && own.applied + LAG_ENTRIES_MAX >= leader.applied
        })
    };
    let mut new = after.ids().filter(|id| after.is_voter(*id) && !leader.membership.is_voter(*id));
    new.find(|id| !has_applied(*id)).map_or(Ok(()), |id| Err(format!("node {id} is not ready")))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use squall_api::partitions::AssignmentState;

    use super::*;

    /// Nodes 1 to 5, whose incarnations are 10 times their ids.
    fn root() -> Membership {
        Membership::of_voters(1..=5).bound(&Vec::from_iter((1..=5).map(|id| (id, 10 * id))))
    }

    fn target(assignments: &[(NodeId, u64, AssignmentState)]) -> TargetMembership {
        let assignment =
            |&(node, epoch, state)| Assignment { node, epoch, state, is_pinned: false };
        TargetMembership::of(
            &Vec::from_iter(assignments.iter().map(assignment)),
            &root(),
            &BTreeSet::new(),
        )
        .unwrap()
    }

    /// Takes all steps, and returns the number of voters after each.
    fn follow(present: &mut Membership, target: &TargetMembership) -> Vec<usize> {
        let step = || {
            *present = match next_step(present, target)? {
                Step::Change(changes) => present.changed(&changes).unwrap().left(),
                Step::Voters(voters) => present.with_voters(&voters).unwrap().left(),
            };
            Some(present.ids().filter(|id| present.is_voter(*id)).count())
        };
        std::iter::from_fn(step).take(10).collect()
    }

    #[test]
    fn move_keeps_its_voters_and_the_old_member_until_the_root_knows_the_new_one() {
        use AssignmentState::{Joining, Leaving, Settled};
        let mut present = target(&[(1, 0, Settled), (2, 0, Settled), (3, 0, Settled)]).wanted;
        let moving =
            |state| target(&[(1, 0, Leaving), (2, 0, Settled), (3, 0, Settled), (4, 7, state)]);
        assert_eq!(follow(&mut present, &moving(Joining)), [3, 3]);
        assert_eq!(present.to_string(), "voters 2 3 4, learners 1");
        assert_eq!(follow(&mut present, &moving(Settled)), [3]);
        assert_eq!(present, moving(Settled).wanted);
    }

    #[test]
    fn member_whose_files_are_gone_leaves_before_it_returns() {
        use AssignmentState::{Joining, Settled};
        let mut present = target(&[(1, 0, Settled), (2, 0, Settled), (3, 0, Settled)]).wanted;
        let again = target(&[(1, 0, Settled), (2, 0, Settled), (3, 7, Joining)]);
        assert_eq!(follow(&mut present, &again), [2, 2, 3]);
        assert_eq!(present.get(3).unwrap().incarnation, 37);
    }
}
