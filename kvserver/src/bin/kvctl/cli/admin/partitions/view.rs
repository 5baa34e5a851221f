//! Derives one view of the partitions and databases from the reports of all nodes.

use std::collections::BTreeMap;

use anyhow::Result;
use serde::Serialize;
use squall_api::partitions::{
    Assignment, DATABASES, DatabaseSet, GroupId, Layout, NodeReport, Partition, PartitionMap,
    ReplicaReport, Scope, Stage, Survey, Transfer,
};

use crate::cli::Cluster;

pub struct View {
    /// The newest that any node has, as is `layout`.
    pub map: PartitionMap,
    layout: Layout,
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
    /// The nodes that have reported a replica with the data.
    pub responding: Vec<u64>,
    /// As in `Redundancy`.
    pub voters_ready: usize,
    pub voters_wanted: usize,
    pub standbys_ready: usize,
    pub standbys_wanted: usize,
    /// By node. Empty if every node has every partition.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub seats: Vec<Assignment>,
    /// The snapshots that the leader sends.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub transfers: Vec<Transfer>,
    pub keys: u64,
    pub bytes: u64,
}

#[derive(Serialize)]
pub struct DatabaseRow {
    pub database: u8,
    #[serde(rename = "divided")]
    pub is_divided: bool,
    pub partitions: Vec<GroupId>,
    /// At each site. `None` if every node has all data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    pub keys: u64,
    pub bytes: u64,
    /// Since the nodes have started. They fail in a divided database.
    pub cross_slot_commands: u64,
}

impl View {
    pub fn read(cluster: &Cluster) -> Result<Self> {
        Ok(Self::of(cluster.admin().partition_reports()?))
    }

    pub fn of(reports: BTreeMap<u64, NodeReport>) -> Self {
        let map = reports.values().map(|report| &report.map).max_by_key(|map| map.version());
        let layout = reports.values().map(|report| &report.layout).max_by_key(|own| own.version);
        let (map, layout) = (map.cloned().unwrap_or_default(), layout.cloned().unwrap_or_default());
        Self { map, layout, reports }
    }

    /// Whether the balancer chooses the nodes of each partition.
    pub fn has_seats(&self) -> bool {
        self.layout.exists() && !self.map.splits.is_empty()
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
        let survey = Survey::of(self.reports.values());
        let row = |partition @ Partition { group, parent, scope, .. }| {
            let redundancy = survey.redundancy(partition);
            let leaders = self.replicas(group).filter(|(id, replica)| replica.leader == Some(*id));
            let leader = leaders.max_by_key(|(_, replica)| replica.term);
            let furthest = self.furthest(group);
            let mut seats = self.layout.assignments(group, parent).unwrap_or_default().to_vec();
            seats.sort_by_key(|seat| seat.node);
            // A node keeps a replica for a moment after it has lost the seat.
            let has_seat = |id| seats.is_empty() || seats.iter().any(|seat| seat.node == id);
            let with_data =
                self.replicas(group).filter(|(id, replica)| !replica.is_joining && has_seat(*id));
            PartitionRow {
                partition: group,
                scope,
                databases: scope.databases().iter().collect(),
                first_slot: scope.slots().0,
                last_slot: scope.slots().1,
                leader: leader.map(|(id, _)| id),
                voters: furthest.map(|replica| replica.voters.clone()).unwrap_or_default(),
                learners: furthest.map(|replica| replica.learners.clone()).unwrap_or_default(),
                responding: with_data.map(|(id, _)| id).collect(),
                voters_ready: redundancy.voters_ready(),
                voters_wanted: redundancy.voters_wanted,
                standbys_ready: redundancy.standbys_ready,
                standbys_wanted: redundancy.standbys_wanted,
                seats,
                transfers: leader.map(|(_, own)| own.transfers.clone()).unwrap_or_default(),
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
                replicas: self.has_seats().then(|| self.layout.replicas[usize::from(database)]),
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
        let parent = split.parent;
        // The children have the nodes of their parent, which may be gone already.
        let nodes =
            split.children.first().and_then(|child| self.layout.assignments(child.group, parent));
        let nodes = nodes.map_or(self.reports.len(), <[Assignment]>::len);
        let later =
            self.map.splits.iter().filter(|split| split.stage != Stage::Retired).count() - 1;
        let rest =
            if later > 0 { format!("; {later} more partitions follow") } else { String::new() };
        Some(if split.stage == Stage::Planned {
            let prepared = self.replicas(parent).filter(|(_, replica)| replica.is_prepared).count();
            format!("{prepared} of {nodes} nodes are ready to split partition {parent}{rest}")
        } else {
            let children = split.children.iter().flat_map(|child| self.replicas(child.group));
            let saved = children.filter(|(_, replica)| replica.is_saved).count();
            let all = nodes * split.children.len();
            format!(
                "the partitions split from partition {parent} are serving, and have saved {saved} \
                 of {all} snapshots{rest}"
            )
        })
    }
}
