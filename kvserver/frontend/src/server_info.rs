//! What a node reports to its front end about itself and its store, mainly for `INFO`.

use squall_api::partitions::Partition;
use squall_kvserver_core::state_machine::{MachineStats, RemovalCounts};
use squall_kvserver_core::store::{DATABASES, DatabaseStats, Settings, Store};
use squall_script::CatalogStats;

/// The state of a node, for `INFO`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "named after the fields of `INFO`")]
pub struct ServerInfo {
    /// The cluster's id, or a part of it that clients may know.
    pub cluster_id: String,
    pub node_id: u64,
    pub redis_port: u16,
    pub uptime_seconds: u64,
    /// `leader`, `follower`, `candidate`, …
    pub raft_role: String,
    pub raft_term: u64,
    pub raft_leader: Option<u64>,
    /// The members: `voters 1 2 3, learners 4`.
    pub raft_members: String,
    pub raft_commit_index: u64,
    pub raft_applied_index: u64,
    pub raft_first_index: u64,
    pub raft_last_index: u64,
    pub raft_log_bytes: u64,
    pub machine: MachineStats,
}

/// A node's replica of one partition, for `INFO`.
pub struct PartitionInfo {
    pub partition: Partition,
    pub leader: Option<u64>,
    pub term: u64,
    pub applied_index: u64,
    pub revision: u64,
    pub keys: usize,
    pub bytes: u64,
}

/// The statistics of the store, which the applier publishes after each entry.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreStats {
    pub databases: [DatabaseStats; DATABASES],
    /// The memory accounted to keys and values.
    pub bytes: u64,
    /// The highest [`Self::used_bytes`] since the node's start.
    pub peak_bytes: u64,
    pub revision: u64,
    /// Both count since the node's start.
    pub expired_keys: u64,
    pub evicted_keys: u64,
    /// The cluster has the feature level of users.
    pub has_users: bool,
    /// Flushed keys are still in memory.
    pub has_cleared: bool,
    pub settings: Settings,
    pub scripts: CatalogStats,
    /// Log time minus Unix time.
    pub skew_ms: i64,
}

impl StoreStats {
    /// The memory accounted to the table of slots.
    pub const OVERHEAD_BYTES: u64 = squall_api::limits::MAXMEMORY_OVERHEAD_BYTES;

    /// Returns Redis's `used_memory`.
    pub fn used_bytes(&self) -> u64 {
        self.bytes + Self::OVERHEAD_BYTES + self.scripts.bytes
    }

    /// Estimates the log time by this node's wall clock.
    pub fn log_time_ms(&self) -> u64 {
        (super::unix_time().as_millis() as u64).saturating_add_signed(self.skew_ms)
    }

    /// Keeps only what all partitions have in common.
    pub fn without_keys(self) -> Self {
        let Self { has_users, settings, scripts, skew_ms, .. } = self;
        let peak_bytes = Self::OVERHEAD_BYTES;
        Self { has_users, settings, scripts, skew_ms, peak_bytes, ..Self::default() }
    }

    /// Adds the keys of another partition. Revisions then count the changes of all.
    pub fn add(&mut self, other: &Self) {
        for (stats, other) in self.databases.iter_mut().zip(&other.databases) {
            stats.add(other);
        }
        self.bytes += other.bytes;
        self.peak_bytes += other.peak_bytes.saturating_sub(Self::OVERHEAD_BYTES).max(other.bytes);
        self.revision = self.revision.saturating_add(other.revision);
        self.expired_keys += other.expired_keys;
        self.evicted_keys += other.evicted_keys;
        self.has_cleared |= other.has_cleared;
        self.scripts.scripts = self.scripts.scripts.max(other.scripts.scripts);
        self.scripts.bytes = self.scripts.bytes.max(other.scripts.bytes);
    }

    /// Follows an entry, which has `removed` keys.
    pub fn update(&mut self, store: &Store, removed: RemovalCounts) {
        self.databases = Default::default();
        for (stats, database) in self.databases.iter_mut().zip(store.used_databases()) {
            *stats = DatabaseStats::of(database);
        }
        self.bytes = store.bytes();
        self.revision = store.revision();
        self.skew_ms = store.skew_ms();
        self.has_users = store.has_users();
        self.has_cleared = store.has_cleared();
        self.settings = *store.settings();
        self.scripts = store.scripts().stats();
        self.peak_bytes = self.peak_bytes.max(self.used_bytes());
        self.expired_keys += removed.expired_keys;
        self.evicted_keys += removed.evicted_keys;
    }
}
