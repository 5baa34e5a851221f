//! What follows from the reports of several nodes, of which some may be out of date.

use std::collections::BTreeSet;

use super::{GroupId, NodeReport, Partition, ReplicaReport};
use crate::sites::standbys_among;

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

    pub fn report(&self, id: u64) -> Option<&'a NodeReport> {
        self.0.iter().copied().find(|report| report.node_id == id)
    }

    /// Returns the replica with data that has applied most.
    pub fn furthest(&self, group: GroupId) -> Option<&'a ReplicaReport> {
        let all = self.0.iter().filter_map(|report| report.replica(group));
        all.filter(|replica| !replica.is_joining).max_by_key(|replica| replica.applied)
    }

    fn root(&self) -> Option<&'a ReplicaReport> {
        self.leader(GroupId::ROOT).or_else(|| self.furthest(GroupId::ROOT))
    }

    /// Returns the members of the root.
    pub fn members(&self) -> BTreeSet<u64> {
        self.root()
            .iter()
            .flat_map(|root| root.voters.iter().chain(&root.learners))
            .copied()
            .collect()
    }

    pub fn site_of(&self, id: u64) -> Option<&'a str> {
        let recorded = self.newest().and_then(|report| report.layout.nodes.get(&id)?.site.as_ref());
        recorded.or_else(|| self.report(id)?.site.as_ref()).map(String::as_str)
    }

    pub fn standbys(&self) -> BTreeSet<u64> {
        let voters = self.root().into_iter().flat_map(|root| root.voters.iter().copied());
        standbys_among(self.members(), voters, |id| self.site_of(id))
    }

    /// Returns the partitions that are not known to have the root's members, and a voter as leader.
    /// With a layout they need only some of those members, and their voters at the active site.
    pub fn behind_root(&self) -> Vec<GroupId> {
        if self.newest().is_some_and(|newest| newest.layout.exists()) {
            let groups = self.partitions().into_iter().map(|partition| partition.group);
            return groups.filter(|group| !self.fits_root(*group)).collect();
        }
        let members = |group| {
            let leader = self.leader(group).filter(|leader| !leader.is_changing_members)?;
            leader.voters.contains(&leader.leader?).then_some((&leader.voters, &leader.learners))
        };
        let wanted = members(GroupId::ROOT);
        let groups = self.partitions().into_iter().map(|partition| partition.group);
        groups.filter(|group| wanted.is_none() || members(*group) != wanted).collect()
    }

    fn fits_root(&self, group: GroupId) -> bool {
        let (Some(root), Some(own)) = (self.leader(GroupId::ROOT), self.leader(group)) else {
            return false;
        };
        let standbys = self.standbys();
        let is_member = |id| root.voters.contains(id) || root.learners.contains(id);
        own.leader.is_some_and(|id| own.voters.contains(&id))
            && own.voters.iter().chain(&own.learners).all(is_member)
            && !own.voters.iter().any(|id| standbys.contains(id))
    }
}
