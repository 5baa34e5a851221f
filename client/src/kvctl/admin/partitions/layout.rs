//! Derives one view of the partitions and databases from the reports of all nodes.

use std::collections::BTreeMap;

use anyhow::Result;
use serde::Serialize;
use squall_api::partitions::{
    DATABASES, DatabaseSet, GroupId, NodeReport, Partition, PartitionMap, ReplicaReport, Scope,
    Stage,
};

use crate::kvctl::Cluster;

pub struct Layout {
    /// The newest that any node has.
    pub map: PartitionMap,
    pub reports: BTreeMap<u64, NodeReport>,
}

/// Its figures are those of the replica that is furthest.
#[derive(Serialize)]
pub struct PartitionRow {
    pub partition: GroupId,
    #[serde(skip)]
    pub scope: Scope,
    pub databases: Vec<u8>,
    pub first_slot: u16,
    pub last_slot: u16,
    /// `None` unless a node that responds says so of itself.
    pub leader: Option<u64>,
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    /// The nodes that have reported a replica.
    pub responding: Vec<u64>,
    pub keys: u64,
    pub bytes: u64,
}

#[derive(Serialize)]
pub struct DatabaseRow {
    pub database: u8,
    #[serde(rename = "divided")]
    pub is_divided: bool,
    pub partitions: Vec<GroupId>,
    pub keys: u64,
    pub bytes: u64,
    /// Since the nodes have started. They fail in a divided database.
    pub cross_slot_commands: u64,
}

impl Layout {
    pub fn read(cluster: &Cluster) -> Result<Self> {
        Ok(Self::of(cluster.admin().partition_reports()?))
    }

    pub fn of(reports: BTreeMap<u64, NodeReport>) -> Self {
        let map = reports.values().map(|report| &report.map).max_by_key(|map| map.version());
        Self { map: map.cloned().unwrap_or_default(), reports }
    }

    fn replicas(&self, group: GroupId) -> impl Iterator<Item = (u64, &ReplicaReport)> {
        self.reports.iter().filter_map(move |(id, report)| Some((*id, report.replica(group)?)))
    }

    fn furthest(&self, group: GroupId) -> Option<&ReplicaReport> {
        self.replicas(group).map(|(_, replica)| replica).max_by_key(|replica| replica.applied)
    }

    /// Returns the groups that have the keys. The root records a seal only after it has happened.
    fn serving(&self) -> Vec<Partition> {
        let is_sealed = |group| self.furthest(group).is_some_and(|parent| parent.is_sealed);
        match self.map.current() {
            Some(split) if split.stage == Stage::Planned && is_sealed(split.parent) => {
                self.map.advanced().partitions()
            }
            _ => self.map.partitions(),
        }
    }

    pub fn partitions(&self) -> Vec<PartitionRow> {
        let row = |Partition { group, scope, .. }| {
            let leaders = self.replicas(group).filter(|(id, replica)| replica.leader == Some(*id));
            let furthest = self.furthest(group);
            PartitionRow {
                partition: group,
                scope,
                databases: scope.databases().iter().collect(),
                first_slot: scope.slots().0,
                last_slot: scope.slots().1,
                leader: leaders.max_by_key(|(_, replica)| replica.term).map(|(id, _)| id),
                voters: furthest.map(|replica| replica.voters.clone()).unwrap_or_default(),
                learners: furthest.map(|replica| replica.learners.clone()).unwrap_or_default(),
                responding: self.replicas(group).map(|(id, _)| id).collect(),
                keys: furthest
                    .iter()
                    .flat_map(|replica| &replica.databases)
                    .map(|size| size.keys)
                    .sum(),
                bytes: furthest.map_or(0, |replica| replica.bytes),
            }
        };
        self.serving().into_iter().map(row).collect()
    }

    /// Returns database 0, and each other that has keys or partitions of its own.
    pub fn databases(&self) -> Vec<DatabaseRow> {
        let serving = self.serving();
        let row = |database| {
            let has_it = |partition: &&Partition| {
                partition.scope.databases().includes(DatabaseSet::of(database))
            };
            let partitions = Vec::from_iter(serving.iter().filter(has_it));
            let sizes = || {
                let replicas =
                    partitions.iter().filter_map(|partition| self.furthest(partition.group));
                replicas
                    .flat_map(|replica| &replica.databases)
                    .filter(|size| size.database == database)
            };
            let crossings = self.reports.values().flat_map(|report| &report.crossings);
            let row = DatabaseRow {
                database,
                is_divided: partitions.len() > 1,
                partitions: partitions.iter().map(|partition| partition.group).collect(),
                keys: sizes().map(|size| size.keys).sum(),
                bytes: sizes().map(|size| size.bytes).sum(),
                cross_slot_commands: crossings
                    .filter(|counts| counts.database == database)
                    .map(|counts| counts.slots + counts.databases)
                    .sum(),
            };
            let is_alone =
                partitions.iter().all(|partition| partition.scope.databases().count() == 1);
            (database == 0 || row.keys > 0 || is_alone).then_some(row)
        };
        (0..DATABASES).filter_map(row).collect()
    }

    /// Says what the current split waits for.
    pub fn split_in_progress(&self) -> Option<String> {
        let split = self.map.current()?;
        let (parent, nodes) = (split.parent, self.reports.len());
        let later =
            self.map.splits.iter().filter(|split| split.stage != Stage::Retired).count() - 1;
        let rest =
            if later > 0 { format!("; {later} more partitions follow") } else { String::new() };
        Some(if split.stage == Stage::Planned {
            let prepared = self.replicas(parent).filter(|(_, replica)| replica.is_prepared).count();
            format!("{prepared} of {nodes} nodes have prepared partition {parent}{rest}")
        } else {
            let children = split.children.iter().flat_map(|child| self.replicas(child.group));
            let saved = children.filter(|(_, replica)| replica.is_saved).count();
            let all = nodes * split.children.len();
            format!(
                "the children of partition {parent} serve, and have {saved} of {all} \
                 snapshots{rest}"
            )
        })
    }
}
