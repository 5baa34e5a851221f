//! Begins the steps of a plan that may run now. The next round plans again.

use std::collections::BTreeSet;
use std::time::Duration;

use squall_api::partitions::{
    Assignment, AssignmentState, GroupId, Layout, SplitRequest, SplitResponse,
};
use squall_balancer::{Action, Plan, Reason, Step};
use squall_raft::core::types::NodeId;
use squall_rpc::proto::kv::{MembersRequest, MembersResponse, members_request};
use squall_rpc::{Method, UNTRACED, proto};

use super::cluster_view::{ClusterView, WARM_UP, group_of};
use super::heat::SMOOTHING;
use crate::node::parallel::in_parallel;
use crate::node::partitions::Partitions;

/// Longer than a transfer takes with usual election timeouts.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// Chooses the first step of each group, as far as each node sends and receives one copy at a time.
pub(super) fn choose(view: &ClusterView, plan: Plan) -> Vec<Step> {
    if !view.are_members_settled {
        return Vec::new();
    }
    let sender_of = |group| view.leader(group).and_then(|leader| leader.leader);
    let (mut senders, mut receivers) = (BTreeSet::new(), BTreeSet::new());
    let has_led_for = |group, time| view.leader_ages.get(&group).is_some_and(|age| *age >= time);
    let is_lasting = |group| has_led_for(group, WARM_UP);
    // The rates must show the effect of the previous transfer. The others count on this one.
    let awaits_rates = plan.steps.iter().any(|Step { action, reason }| match (action, reason) {
        (Action::TransferLeader { partition, .. }, Reason::HotLeaders { .. }) => {
            !has_led_for(group_of(*partition), SMOOTHING)
        }
        _ => false,
    });
    // Such a copy can neither end nor be undone, and its target may be needed for a repair.
    let is_stalled = |group| sender_of(group).is_none() && is_lasting(group);
    // The nodes that join in a switch have their copies already.
    let is_copying = |group| !is_stalled(group) && !view.has_yet_to_switch(group);
    for (group, assignments) in view.layout.groups.iter().filter(|(group, _)| is_copying(**group)) {
        for assignment in
            assignments.iter().filter(|assignment| assignment.state == AssignmentState::Joining)
        {
            senders.extend(sender_of(*group));
            receivers.insert(assignment.node);
        }
    }
    // The groups that have had a step, chosen or not; and those that have had only drops.
    let (mut seen, mut dropping) = (BTreeSet::new(), BTreeSet::new());
    let is_chosen = |step: &Step| match step.action {
        Action::Copy { partition, to } | Action::Move { partition, to, .. } => {
            let group = group_of(partition);
            dropping.remove(&group);
            let sender = sender_of(group).filter(|sender| !senders.contains(sender));
            let is_free = seen.insert(group) && sender.is_some() && receivers.insert(to);
            senders.extend(sender.filter(|_| is_free));
            is_free
        }
        Action::Drop { partition, .. } => {
            let group = group_of(partition);
            dropping.extend(seen.insert(group).then_some(group));
            dropping.contains(&group)
        }
        Action::TransferLeader { partition, .. } => {
            let group = group_of(partition);
            let is_urgent = matches!(step.reason, Reason::Draining { .. });
            seen.insert(group) && is_lasting(group) && (is_urgent || !awaits_rates)
        }
        // The first split copies the root's members.
        Action::ChangeRootVoter { .. } => {
            seen.insert(GroupId::ROOT)
                && view.map.current().is_none_or(|split| !split.parent.is_root())
        }
        Action::Split { .. } => view.map.current().is_none() && seen.is_empty(),
    };
    plan.steps.into_iter().filter(is_chosen).collect()
}

/// Records a step that changes assignments, for the layout's next version.
pub(super) fn record(layout: &mut Layout, step: &Step) {
    let (partition, from, to) = match step.action {
        Action::Copy { partition, to } => (partition, None, Some(to)),
        Action::Move { partition, from, to } => (partition, Some(from), Some(to)),
        Action::Drop { partition, from } => (partition, Some(from), None),
        _ => return,
    };
    let joining = to.map(|node| joining_assignment(layout, node));
    reassign(layout, group_of(partition), from, joining);
}

pub(super) fn joining_assignment(layout: &Layout, node: NodeId) -> Assignment {
    Assignment {
        node,
        epoch: layout.version + 1,
        state: AssignmentState::Joining,
        is_pinned: false,
    }
}

/// Has `from` leave a partition, and `joining` take its place.
pub(super) fn reassign(
    layout: &mut Layout,
    group: GroupId,
    from: Option<NodeId>,
    joining: Option<Assignment>,
) {
    let assignments = layout.groups.entry(group).or_default();
    for assignment in assignments.iter_mut().filter(|assignment| Some(assignment.node) == from) {
        assignment.state = AssignmentState::Leaving;
    }
    assignments.extend(joining);
    assignments.sort_by_key(|assignment| assignment.node);
    debug_assert!(
        assignments.is_sorted_by(|assignment, next| assignment.node < next.node),
        "a node has one assignment"
    );
}

/// Carries out the steps that need more than the layout. Returns whether any has succeeded.
pub(super) fn carry_out(partitions: &Partitions, view: &ClusterView, steps: Vec<Step>) -> bool {
    let results = in_parallel(steps, &|| true, |Step { action, reason }, _| {
        let result = match action {
            Action::Copy { .. } | Action::Move { .. } => Ok(false),
            Action::Drop { .. } => Ok(true),
            Action::TransferLeader { partition, from, to } => {
                transfer(partitions, group_of(partition), from, to).map(|()| true)
            }
            Action::ChangeRootVoter { from, to } => {
                change_root_voter(partitions, view, from, to).map(|()| true)
            }
            Action::Split { database, count } => {
                match partitions.plan(SplitRequest { database, count, force: false }) {
                    SplitResponse::Planned(_) => Ok(true),
                    SplitResponse::NotNow(why) | SplitResponse::Refused(why) => Err(why),
                }
            }
        };
        match &result {
            Ok(_) => log::info!("the balancer: {action}; {reason}"),
            Err(why) => log::debug!("the balancer cannot {action} now: {why}"),
        }
        result == Ok(true)
    });
    results.contains(&true)
}

fn transfer(
    partitions: &Partitions,
    group: GroupId,
    from: NodeId,
    to: NodeId,
) -> Result<(), String> {
    let root = &partitions.table.root().shared;
    if from == root.id {
        let own = partitions.table.replica(group).ok_or("the replica has left")?;
        return own
            .shared
            .group
            .transfer_leadership(Some(to))
            .map(drop)
            .map_err(|it| it.to_string());
    }
    let action = members_request::Action::Transfer.into();
    let request = proto::encode(&MembersRequest { action, node_id: to, ..Default::default() });
    let client = root.peers.client(from).ok_or("the node is stopping")?;
    let method = Method::KV_MEMBERS.of_group(group.into());
    let body = client.call(method, request, TRANSFER_TIMEOUT, UNTRACED);
    let response: MembersResponse =
        proto::decode(body.map_err(|it| it.to_string())?).map_err(|it| it.to_string())?;
    response.error.map_or(Ok(()), |error| Err(error.message))
}

fn change_root_voter(
    partitions: &Partitions,
    view: &ClusterView,
    from: Option<NodeId>,
    to: Option<NodeId>,
) -> Result<(), String> {
    let (root, members) = (&partitions.table.root().shared, &view.members);
    let is_voter = |id: &NodeId| Some(*id) == to || (members.is_voter(*id) && Some(*id) != from);
    let voters = Vec::from_iter(members.ids().filter(is_voter));
    if 2 * voters.iter().filter(|id| view.reports.contains_key(id)).count() <= voters.len() {
        return Err("no majority of the new voters responds".into());
    }
    // An operator's change since the round began must not be undone.
    let _changing = root.members.changing.try_lock().ok_or("a membership change is in progress")?;
    if root.members.get() != *members {
        return Err("the members have changed".into());
    }
    root.group.unquiesce();
    root.group.replace_voters(voters).map(drop).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use squall_balancer::Reason;

    use super::*;

    /// Returns how many steps are chosen if partition 2 needs a copy at node 4.
    fn count_copies(view: &ClusterView) -> usize {
        let mut plan = Plan::default();
        let reason = Reason::TooFewReplicas { count: 1, wanted: 3 };
        plan.steps.push(Step { action: Action::Copy { partition: 2, to: 4 }, reason });
        choose(view, plan).len()
    }

    /// Node 5 leads partition 2, and node 4 joins partition 1.
    fn busy_target() -> ClusterView {
        let mut view = ClusterView::silent();
        view.add_leader(group_of(2), &[5], &[]);
        let joining = joining_assignment(&view.layout, 4);
        view.layout.groups.insert(group_of(1), vec![Assignment::founding(1), joining]);
        view
    }

    #[test]
    fn copy_of_a_partition_without_a_majority_leaves_its_target_to_others() {
        let mut view = busy_target();
        let mut count_after = |without_leader| {
            view.leader_ages.insert(group_of(1), without_leader);
            count_copies(&view)
        };
        assert_eq!([Duration::ZERO, WARM_UP].map(&mut count_after), [0, 1]);
    }

    #[test]
    fn partition_that_awaits_a_switch_delays_no_repair() {
        let mut view = busy_target();
        view.add_leader(group_of(1), &[1], &[4]);
        assert_eq!(count_copies(&view), 0);
        view.standbys.insert(1);
        assert_eq!(count_copies(&view), 1);
    }
}
