//! Records in the layout what has happened: nodes that come and go, new partitions, and moves that
//! have ended or must be undone. This also runs while the balancer is paused.

use std::time::Duration;

use squall_api::features;
use squall_api::partitions::{
    Assignment, AssignmentState, Layout, NodeRecord, Partition, ReplicaReport, Setting, Stage,
};
use squall_raft::core::types::NodeId;

use super::cluster_view::ClusterView;

/// A move is undone once its target has been silent for this long, or is lost.
const TARGET_SILENCE_MAX: Duration = Duration::from_secs(30);

pub(super) fn reconcile(view: &mut ClusterView) {
    if !view.layout.exists() {
        let replicas = view.setting(Setting::Replicas) as u8;
        view.layout.replicas.fill(replicas);
    }
    if view.level >= features::SETTINGS {
        view.record_files();
    }
    // A node that a later leader may keep must not lose its assignments.
    if !view.are_members_settled {
        return;
    }
    view.layout.nodes = view.members.ids().map(|id| (id, record(view, id))).collect();
    let assignments = |partition: Partition| (partition.group, assignments(view, partition));
    let mut groups =
        std::collections::BTreeMap::from_iter(view.partitions().into_iter().map(assignments));
    // The splitter needs the assignments of a parent until that has retired.
    let is_needed = |group: &_| view.map.stage_of(*group) == Some(Stage::Sealed);
    groups.extend(view.layout.groups.clone().into_iter().filter(|(group, _)| is_needed(group)));
    view.layout.groups = groups;
}

fn record(view: &ClusterView, id: NodeId) -> NodeRecord {
    let mut record = view.record(id);
    let incarnation = view.members.get(id).map_or(0, |member| member.incarnation);
    if record.incarnation != 0 && record.incarnation != incarnation {
        // The node was removed, and has been added again with another disk.
        (record.is_draining, record.is_lost) = (false, false);
    }
    record.incarnation = incarnation;
    if let Some(report) = view.reports.get(&id) {
        record.configured_rack.clone_from(&report.rack);
        if !record.is_site_chosen {
            record.site.clone_from(&report.site);
        }
    }
    let lost_after = Duration::from_millis(view.setting(Setting::LostAfterMs));
    record.is_lost = view.silence(id).is_some_and(|it| record.is_lost || it >= lost_after);
    record
}

fn assignments(view: &ClusterView, partition: Partition) -> Vec<Assignment> {
    let mut assignments = view.assignments(partition);
    let leader = view.leader(partition.group).filter(|leader| !leader.is_changing_members);
    let Some(leader) = leader else { return assignments };
    let group = Group { view, leader };
    // The seal of a parent must list the members that it has.
    let is_steady = |assignment: &Assignment| {
        assignment.state == AssignmentState::Settled && group.has_role(assignment)
    };
    if view.map.stage_of(partition.group).is_some() && assignments.iter().all(is_steady) {
        return assignments;
    }
    assignments.retain(|assignment| !group.has_left(assignment));
    for assignment in assignments.iter_mut().filter(|assignment| assignment.is_wanted()) {
        assignment.state = group.next_state(assignment);
    }
    // Where a successor was given up or removed, a node that was to leave stays.
    let replicas = view.layout.replicas_of(partition.scope).into();
    for at in 0..assignments.len() {
        let is_standby = |assignment: &Assignment| view.standbys.contains(&assignment.node);
        let is_peer = |assignment: &&Assignment| {
            assignment.is_wanted() && is_standby(assignment) == is_standby(&assignments[at])
        };
        let is_short = assignments.iter().filter(is_peer).count() < replicas;
        if is_short && !assignments[at].is_wanted() && group.holds_data(&assignments[at]) {
            assignments[at].state = AssignmentState::Settled;
        }
    }
    assignments
}

/// A partition whose leader has committed its members.
struct Group<'a> {
    view: &'a ClusterView,
    leader: &'a ReplicaReport,
}

impl Group<'_> {
    /// Returns the next state of an assignment that is wanted. A settled assignment falls back if
    /// its node has come with a new disk, or its site has become active.
    fn next_state(&self, assignment: &Assignment) -> AssignmentState {
        let has_data = self.view.has_data(assignment.node, self.leader.partition.group);
        match assignment.state {
            AssignmentState::Settled if self.has_role(assignment) => AssignmentState::Settled,
            AssignmentState::Settled => AssignmentState::Joining,
            _ if self.has_role(assignment) && has_data => AssignmentState::Settled,
            _ if !self.is_hopeless(assignment) || self.is_needed_for_switch(assignment) => {
                AssignmentState::Joining
            }
            // It has replaced the old voter already, so only another move can replace it.
            _ if self.leader.voters.contains(&assignment.node) => AssignmentState::Settled,
            _ => AssignmentState::Leaving,
        }
    }

    /// Whether the node is to become a voter in a switch of sites. Without it the group would have
    /// fewer, so it waits until the node can vote, or an operator removes or drains it.
    fn is_needed_for_switch(&self, assignment: &Assignment) -> bool {
        let is_given_up =
            self.view.record(assignment.node).is_draining && self.has_failed(assignment);
        self.view.has_yet_to_switch(self.leader.partition.group)
            && self.is_member(assignment)
            && !self.view.standbys.contains(&assignment.node)
            && !is_given_up
    }

    /// Whether a leaving node still votes or, at a standby site, is a member with the data.
    fn holds_data(&self, assignment: &Assignment) -> bool {
        self.leader.voters.contains(&assignment.node)
            || (self.has_role(assignment)
                && self.view.has_data(assignment.node, self.leader.partition.group))
    }

    /// Whether the node votes or, at a standby site, is a member.
    fn has_role(&self, assignment: &Assignment) -> bool {
        self.leader.voters.contains(&assignment.node)
            || (self.view.standbys.contains(&assignment.node) && self.is_member(assignment))
    }

    fn is_member(&self, assignment: &Assignment) -> bool {
        self.leader.voters.contains(&assignment.node)
            || self.leader.learners.contains(&assignment.node)
    }

    /// Whether the group has removed a leaving node, or the node has lost the assignment's files.
    fn has_left(&self, assignment: &Assignment) -> bool {
        let report = self.view.reports.get(&assignment.node);
        let vacated = report.and_then(|report| report.vacated.get(&self.leader.partition.group));
        vacated.is_some_and(|epoch| *epoch >= assignment.epoch)
            || (assignment.state == AssignmentState::Leaving && !self.is_member(assignment))
    }

    /// Whether a joining node will not get the data, or would have to give them away again.
    fn is_hopeless(&self, assignment: &Assignment) -> bool {
        self.view.record(assignment.node).is_draining || self.has_failed(assignment)
    }

    fn has_failed(&self, assignment: &Assignment) -> bool {
        let replica = self.view.replica(assignment.node, self.leader.partition.group);
        self.view.record(assignment.node).is_lost
            || replica.is_some_and(|replica| replica.is_disk_full)
            || self.view.silence(assignment.node).is_some_and(|it| it >= TARGET_SILENCE_MAX)
    }
}

impl ClusterView {
    /// Logs what a change of the layout has recorded of nodes and moves.
    pub fn log_changes_since(&self, before: &Layout) {
        for (id, record) in &self.layout.nodes {
            match (before.nodes.get(id).is_some_and(|record| record.is_lost), record.is_lost) {
                (false, true) => {
                    log::warn!("node {id} is lost: re-replicating its partitions to other nodes")
                }
                (true, false) => log::info!("node {id} was lost, and has returned"),
                _ => {}
            }
        }
        for (group, assignments) in &self.layout.groups {
            let earlier = before.groups.get(group).into_iter().flatten();
            for Assignment { node, .. } in
                earlier.filter(|assignment| assignment.state == AssignmentState::Joining)
            {
                match assignments
                    .iter()
                    .find(|assignment| assignment.node == *node)
                    .map(|assignment| assignment.state)
                {
                    Some(AssignmentState::Joining) => {}
                    Some(AssignmentState::Settled) => {
                        log::info!("node {node} now has a replica of partition {group}")
                    }
                    _ => log::warn!("the copy of partition {group} to node {node} was cancelled"),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use squall_api::partitions::GroupId;
    use squall_raft::core::Membership;

    use super::*;

    #[test]
    fn lost_node_keeps_its_assignment_in_a_switch_until_it_is_drained() {
        let (mut view, group) = (ClusterView::silent(), GroupId::new(2).unwrap());
        view.add_leader(group, &[1, 2, 3], &[4, 5, 6]);
        view.layout.nodes.entry(6).or_default().is_lost = true;
        let next_state = |view: &ClusterView| {
            let assignment =
                Assignment { state: AssignmentState::Joining, ..Assignment::founding(6) };
            Group { view, leader: view.leader(group).unwrap() }.next_state(&assignment)
        };
        assert_eq!(next_state(&view), AssignmentState::Leaving);
        view.standbys.extend([1, 2, 3]);
        assert_eq!(next_state(&view), AssignmentState::Joining);
        // The root has removed an old voter, which the partition still has.
        view.members = Arc::new(Membership::of_voters([1, 2, 4, 5, 6]));
        view.standbys.remove(&3);
        assert_eq!(next_state(&view), AssignmentState::Joining);
        view.layout.nodes.entry(6).or_default().is_draining = true;
        assert_eq!(next_state(&view), AssignmentState::Leaving);
    }
}
