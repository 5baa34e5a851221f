//! The requests and responses of the RPC `KV_PARTITIONS`, which are JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{GroupId, Layout, Operation, Partition, PartitionMap, Transfer};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PartitionsRequest {
    /// The response is a [`NodeReport`].
    Report,
    /// Any node serves it. The response is a [`SplitResponse`].
    Split(SplitRequest),
    /// Any node serves it. The response is an [`Overview`](super::Overview).
    Overview,
    /// Any node serves it. The response is an [`OperationResponse`](super::OperationResponse).
    Operate(Operation),
    /// As `Operate`, but changes nothing. The response is a [`Preview`](super::Preview).
    Preview(Operation),
    /// As `Split`, but changes nothing.
    PreviewSplit(SplitRequest),
}

/// Requests `count` partitions for a database alone. A repetition changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitRequest {
    pub database: u8,
    pub count: usize,
    /// Also if clients have lately sent commands that would fail after the split.
    pub force: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SplitResponse {
    /// The root has this map, and the cluster carries out its splits by itself.
    Planned(PartitionMap),
    /// A later attempt may succeed.
    NotNow(String),
    Refused(String),
}

/// What one node has of all groups.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    pub node_id: u64,
    /// Identifies its disk.
    pub incarnation: u64,
    pub workers: usize,
    pub is_stopping: bool,
    /// Its disk is full, or it has lately failed to create the files of a replica.
    pub lacks_disk: bool,
    /// As this node's replica of the root has it.
    pub map: PartitionMap,
    /// As `map`.
    pub layout: Layout,
    /// From its file, as is `site`.
    pub rack: Option<String>,
    pub site: Option<String>,
    /// The settings of its file in which the members should agree, by name. It lacks those on which
    /// the file is silent: they have their defaults, and the file does not list all members.
    pub settings: BTreeMap<String, u64>,
    /// The most that its partitions can have together, by `memory_bytes_max` and by its disk.
    pub capacity_bytes: Option<u64>,
    /// By group, the epoch of the last assignment whose files it has deleted or lost.
    pub vacated: BTreeMap<GroupId, u64>,
    /// The running ones by group, so the root comes first. With a layout, it may lack partitions.
    pub replicas: Vec<ReplicaReport>,
    /// For the whole databases that have any.
    pub crossings: Vec<Crossings>,
}

impl NodeReport {
    pub fn replica(&self, group: GroupId) -> Option<&ReplicaReport> {
        self.replicas.iter().find(|replica| replica.partition.group == group)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub partition: Partition,
    pub leader: Option<u64>,
    pub term: u64,
    pub applied: u64,
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    /// Its members are joint, or not known to be committed.
    #[serde(default)]
    pub is_changing_members: bool,
    /// The version of its copy of the users, settings and functions.
    pub shared_version: u64,
    /// Counts its changes, from the revision of its parent on.
    pub revision: u64,
    /// Counts the commands that this replica has served as reads, since the node's start.
    #[serde(default)]
    pub reads: u64,
    /// The memory accounted to keys and values.
    pub bytes: u64,
    /// Those that have keys.
    pub databases: Vec<DatabaseSize>,
    /// It can apply the seal of its planned split without a long pause.
    pub is_prepared: bool,
    /// It has passed its keys to its children.
    pub is_sealed: bool,
    /// It has a snapshot on disk.
    pub is_saved: bool,
    pub is_disk_full: bool,
    /// It has just been created, and still waits for the partition's data.
    #[serde(default)]
    pub is_joining: bool,
    /// The snapshots that it sends.
    #[serde(default)]
    pub transfers: Vec<Transfer>,
    /// Of a leader: the members that need a snapshot before they can take entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub need_snapshot: Vec<u64>,
    /// The Unix time of the last write that it has applied; 0 before the first.
    #[serde(default)]
    pub last_write_ms: u64,
    /// Of a leader: one of its stranded locks, with the first few keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stranded: Option<StrandedLock>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contended: Option<ContendedKey>,
}

/// The lock of a transaction whose home has no leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StrandedLock {
    pub home: GroupId,
    /// Escaped, for people.
    pub keys: Vec<String>,
}

/// The key for whose lock requests have waited longest, in a recent period.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ContendedKey {
    /// Escaped, for people.
    pub key: String,
    pub waits: u64,
    pub waited_ms: u64,
    pub period_ms: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DatabaseSize {
    pub database: u8,
    pub keys: u64,
    pub bytes: u64,
}

/// The commands in a whole database that a split would refuse, since the node's start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Crossings {
    pub database: u8,
    /// They have keys of several slots, and fail once the database is divided.
    pub slots: u64,
    /// They also use another partition's data, and fail after any split of the database.
    pub databases: u64,
    /// The age in seconds of the latest one of each kind, and the name of its command.
    pub latest_of_slots: Option<(u64, String)>,
    pub latest_of_databases: Option<(u64, String)>,
}
