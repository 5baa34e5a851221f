//! Describes a `ClusterView`, and the plan for it, to an operator.

use std::time::Duration;

use squall_api::partitions::{
    Assignment, AssignmentView, GroupId, NodeState, NodeView, Overview, Partition, PartitionView,
    PartitionsRequest, Redundancy, Setting, StepKind, StepView,
};
use squall_balancer::{Action, Health, Step};
use squall_raft::core::types::NodeId;

use super::cluster_view::{ClusterView, Newcomers, group_of};
use super::needs_layouts;
use super::reconcile::reconcile;
use crate::node::partitions::{Partitions, split};

/// The leader confirms that it leads, and waits for the reports.
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);

impl Partitions {
    /// Returns the balancer's view. Blocks for the root's leader, or else for the other nodes.
    pub fn overview(&self) -> Overview {
        let of_leader = self.call_root_leader(&PartitionsRequest::Overview, LEADER_TIMEOUT);
        of_leader.unwrap_or_else(|| self.own_overview())
    }

    /// As [`Self::overview`], without a call to the root's leader.
    pub(in crate::node::partitions) fn own_overview(&self) -> Overview {
        let Ok(mut view) = self.observe_as_leader() else {
            let view = self.observe();
            let mut overview = describe(&view);
            overview
                .obstacles
                .push("the root group has no leader, so the balancer does not run".into());
            return overview;
        };
        if view.layout.exists() || !view.map.splits.is_empty() {
            // The next round would. Assignments stay as recorded, since the nodes act only on
            // those.
            let groups = view.layout.groups.clone();
            reconcile(&mut view);
            view.layout.groups = groups;
        }
        self.describe_view(&view)
    }

    /// Builds the overview on the root group's leader.
    pub(super) fn describe_view(&self, view: &ClusterView) -> Overview {
        let stalled_since = self.balancer.progress.lock().stalled_since;
        let mut overview = Overview {
            balancer: Some(self.node.id),
            stalled_seconds: stalled_since.map_or(0, |since| since.elapsed().as_secs()),
            ..describe(view)
        };
        overview.steps.extend(unfinished_steps(view));
        if view.layout.exists() {
            let plan = squall_balancer::plan(&view.cluster(Newcomers::Count));
            overview.steps.extend(plan.steps.iter().map(|step| step_view(view, step)));
            overview.obstacles = plan.obstacles.iter().map(ToString::to_string).collect();
        }
        overview.obstacles.extend(view.outdated_member().map(needs_layouts));
        if split::starts_split(self, &view.map) {
            overview.obstacles.push("the split into the file's partitions has not begun".into());
        }
        overview
    }
}

fn describe(view: &ClusterView) -> Overview {
    let layout = &view.layout;
    let survey = view.survey();
    let groups = [Partition::UNSPLIT].into_iter().chain(view.partitions());
    let redundancy = Vec::from_iter(groups.map(|partition| survey.redundancy(partition)));
    let partitions = view.partitions().into_iter().zip(&redundancy[1..]);
    let partitions = Vec::from_iter(partitions.map(|(it, own)| partition_view(view, it, own)));
    Overview {
        version: layout.version,
        is_paused: layout.is_paused,
        replicas: layout.replicas.into(),
        nodes: view.members.ids().map(|id| node_view(view, id, &partitions)).collect(),
        partitions,
        redundancy,
        settings: view.setting_views(),
        ..Overview::default()
    }
}

/// Returns the changes in progress that no assignment shows, so that they do not pass for a
/// balance.
fn unfinished_steps(view: &ClusterView) -> Vec<StepView> {
    let step = |kind, group, action: String| StepView {
        kind,
        group,
        from: None,
        to: None,
        bytes: 0,
        action,
        reason: "it is in progress".into(),
    };
    if let Some(split) = view.map.current() {
        let action = format!("finish the split of group {}", split.parent);
        return vec![step(StepKind::Split, None, action)];
    }
    let is_changing = |partition: &Partition| {
        let is_settled = |assignment: &Assignment| {
            assignment.state == squall_api::partitions::AssignmentState::Settled
        };
        !view.layout.groups.contains_key(&partition.group)
            || (view.is_busy(*partition) && view.assignments(*partition).iter().all(is_settled))
    };
    let finish = |Partition { group, .. }| {
        step(
            StepKind::Move,
            Some(group),
            format!("finish the membership change of partition {group}"),
        )
    };
    view.partitions().into_iter().filter(is_changing).map(finish).collect()
}

fn partition_view(
    view: &ClusterView,
    partition: Partition,
    redundancy: &Redundancy,
) -> PartitionView {
    let group = partition.group;
    let (leader, newest) = (view.leader(group), view.newest(group));
    let assignment_view = |Assignment { node, state, is_pinned, .. }| AssignmentView {
        node,
        state,
        is_pinned,
        is_voter: leader.or(newest).is_some_and(|replica| replica.voters.contains(&node)),
        is_up: view.has_data(node, group),
        transfer: leader.and_then(|it| it.transfers.iter().copied().find(|it| it.to == node)),
    };
    let assignments = Vec::from_iter(view.assignments(partition).into_iter().map(assignment_view));
    PartitionView {
        partition,
        leader: leader.and_then(|leader| leader.leader),
        keys: newest.map_or(0, |replica| replica.databases.iter().map(|it| it.keys).sum()),
        bytes: newest.map_or(0, |replica| replica.bytes),
        revision: newest.map_or(0, |replica| replica.revision),
        replicas_wanted: redundancy.voters_wanted,
        replicas_up: redundancy.voters_ready(),
        seats: assignments,
    }
}

fn node_view(view: &ClusterView, id: NodeId, partitions: &[PartitionView]) -> NodeView {
    let record = view.record(id);
    let held =
        || partitions.iter().filter(|it| it.seats.iter().any(|assignment| assignment.node == id));
    // Before the first split the root has the keys.
    let root_bytes = view.replica(id, GroupId::ROOT).map_or(0, |root| root.bytes);
    let lost_after = Duration::from_millis(view.setting(Setting::LostAfterMs));
    let silence = view.silence(id).filter(|_| !record.is_lost && !partitions.is_empty());
    NodeView {
        id,
        state: match view.health(id, Newcomers::Count) {
            Health::Up | Health::Unready => NodeState::Up,
            Health::Down => NodeState::Down,
            Health::Lost => NodeState::Lost,
        },
        is_draining: record.is_draining,
        votes_in_root: view.members.is_voter(id),
        rack: record.effective_rack().map(str::to_owned),
        site: record.site.or_else(|| view.reports.get(&id)?.site.clone()),
        is_standby: view.standbys.contains(&id),
        weight: record.weight,
        replicas: held().count(),
        leaders: partitions.iter().filter(|it| it.leader == Some(id)).count(),
        bytes: root_bytes + held().map(|it| it.bytes).sum::<u64>(),
        capacity_bytes: view.reports.get(&id).and_then(|report| report.capacity_bytes),
        lost_in_seconds: silence.map(|silence| lost_after.saturating_sub(silence).as_secs()),
    }
}

fn step_view(view: &ClusterView, Step { action, reason }: &Step) -> StepView {
    let of = |partition| Some(group_of(partition));
    let (kind, group, from, to) = match *action {
        Action::Copy { partition, to } => (StepKind::Copy, of(partition), None, Some(to)),
        Action::Move { partition, from, to } => {
            (StepKind::Move, of(partition), Some(from), Some(to))
        }
        Action::Drop { partition, from } => (StepKind::Drop, of(partition), Some(from), None),
        Action::TransferLeader { partition, from, to } => {
            (StepKind::TransferLeader, of(partition), Some(from), Some(to))
        }
        Action::ChangeRootVoter { from, to } => {
            (StepKind::ChangeRootVoter, Some(GroupId::ROOT), from, to)
        }
        Action::Split { .. } => (StepKind::Split, None, None, None),
    };
    let copied = group.filter(|_| matches!(kind, StepKind::Copy | StepKind::Move));
    let bytes = copied.and_then(|group| view.newest(group)).map_or(0, |it| it.bytes);
    StepView {
        kind,
        group,
        from,
        to,
        bytes,
        action: action.to_string(),
        reason: reason.to_string(),
    }
}
