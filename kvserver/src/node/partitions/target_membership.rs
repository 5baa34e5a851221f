//! The members that a partition is to have: its assignments in the layout, with the addresses and
//! disks that the root knows. Members at a standby site are learners.

use std::collections::BTreeSet;

use squall_api::partitions::incarnation_of_assignment;
use squall_api::partitions::{Assignment, AssignmentState, Layout, Partition, ReplicaReport};
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::NodeId;
use squall_raft::core::{MemberChange, Membership};

/// Returns the incarnation of a node's replica in the assignment of this epoch.
pub(super) fn incarnation(of_node: u64, epoch: u64) -> u64 {
    if planted(Bug::SeatKeepsIncarnation) {
        of_node
    } else {
        incarnation_of_assignment(of_node, epoch)
    }
}

/// Returns the assignments of a partition among the members of the root.
pub(super) fn assignments_of(
    layout: &Layout,
    partition: Partition,
    root: &Membership,
) -> Vec<Assignment> {
    match layout.assignments(partition.group, partition.parent) {
        Some(assignments) => assignments
            .iter()
            .copied()
            .filter(|assignment| root.contains(assignment.node))
            .collect(),
        None => root.ids().map(Assignment::founding).collect(),
    }
}

#[derive(Debug)]
pub(super) struct TargetMembership {
    /// The configuration once the change in progress has ended.
    pub wanted: Membership,
    /// The members that stay until then, each with its incarnation.
    pub leaving: Vec<(NodeId, u64)>,
    /// The root has yet to record that some member has arrived.
    pub is_joining: bool,
}

impl TargetMembership {
    /// Returns `None` if no assignment could vote. All `assignments` must belong to members of
    /// `root`.
    pub fn of(
        assignments: &[Assignment],
        root: &Membership,
        standbys: &BTreeSet<NodeId>,
    ) -> Option<Self> {
        let (mut voters, mut learners) = (Vec::new(), Vec::new());
        let (mut disks, mut leaving) = (Vec::new(), Vec::new());
        for assignment in assignments {
            let (id, member) = (assignment.node, root.get(assignment.node)?);
            let (address, incarnation) =
                (member.address.clone(), incarnation(member.incarnation, assignment.epoch));
            if !assignment.is_wanted() {
                leaving.push((id, incarnation));
            } else if standbys.contains(&id) {
                learners.push(MemberChange::AddLearner { id, address, incarnation });
            } else {
                voters.push((id, address));
                disks.push((id, incarnation));
            }
        }
        let wanted = Membership::bootstrap(voters).bound(&disks).changed(&learners).ok()?;
        let is_joining =
            assignments.iter().any(|assignment| assignment.state == AssignmentState::Joining);
        Some(Self { wanted, leaving, is_joining })
    }

    pub fn voters(&self) -> Vec<NodeId> {
        self.wanted.ids().filter(|id| self.wanted.is_voter(*id)).collect()
    }

    /// Whether nothing joins or leaves, and the partition's leader has exactly these members.
    pub fn is_met_by(&self, leader: &ReplicaReport) -> bool {
        let learners = self.wanted.ids().filter(|id| !self.wanted.is_voter(*id));
        !self.is_joining
            && self.leaving.is_empty()
            && !leader.is_changing_members
            && leader.voters == self.voters()
            && leader.learners.iter().copied().eq(learners)
    }
}
