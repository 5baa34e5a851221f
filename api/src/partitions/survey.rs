//! What follows from the reports of several nodes, of which some may be out of date.

use super::{GroupId, NodeReport, Partition, ReplicaReport};

/// The reports of the nodes that have responded.
pub struct Survey<'a>(Vec<&'a NodeReport>);

impl<'a> Survey<'a> {
    pub fn of(reports: impl IntoIterator<Item = &'a NodeReport>) -> Self {
        Self(reports.into_iter().collect())
    }

    /// Returns the report with the newest map.
    pub fn newest(&self) -> Option<&'a NodeReport> {
        let applied = |report: &&NodeReport| report.replica(GroupId::ROOT).map(|root| root.applied);
        self.0.iter().copied().max_by_key(applied)
    }

    /// Returns none if the cluster was never split.
    pub fn partitions(&self) -> Vec<Partition> {
        let all = self.newest().map(|report| report.map.partitions()).unwrap_or_default();
        all.into_iter().filter(|partition| !partition.group.is_root()).collect()
    }

    /// Returns the replica that leads a group in the highest term.
    pub fn leader(&self, group: GroupId) -> Option<&'a ReplicaReport> {
        let leading = self.0.iter().filter_map(|report| {
            report.replica(group).filter(|replica| replica.leader == Some(report.node_id))
        });
        leading.max_by_key(|replica| replica.term)
    }

    /// Returns the partitions that are not known to have the root's members, and a voter as leader.
    pub fn behind_root(&self) -> Vec<GroupId> {
        let members = |group| {
            let leader = self.leader(group).filter(|leader| !leader.is_changing_members)?;
            leader.voters.contains(&leader.leader?).then_some((&leader.voters, &leader.learners))
        };
        let wanted = members(GroupId::ROOT);
        let groups = self.partitions().into_iter().map(|partition| partition.group);
        groups.filter(|group| wanted.is_none() || members(*group) != wanted).collect()
    }
}
