//! All method numbers, in one place so that none collide.
//!
//! The number of a removed method is never reused.

use std::fmt;

/// The operation of a request or one-way message. Handlers refuse unknown numbers with
/// [`StatusCode::Unimplemented`](crate::StatusCode::Unimplemented).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Method(pub u16);

impl Method {
    /// One-way: a `raft::MessageBatch` for the receiver's Raft core.
    pub const RAFT_MESSAGES: Method = Method(1);
    /// `raft::SnapshotChunkRequest` → `raft::SnapshotChunkResponse`.
    pub const RAFT_SNAPSHOT_CHUNK: Method = Method(2);
    /// `kv::ExecuteRequest` → `kv::ExecuteResponse`.
    pub const KV_EXECUTE: Method = Method(16);
    /// `kv::MembersRequest` → `kv::MembersResponse`.
    pub const KV_MEMBERS: Method = Method(17);
    /// `kv::ReadIndexRequest` → `kv::ReadIndexResponse`.
    pub const KV_READ_INDEX: Method = Method(18);
    /// `kv::CompactRequest` → `kv::CompactResponse`.
    pub const KV_COMPACT: Method = Method(19);
    /// `kv::BackupRequest` → `kv::BackupResponse`.
    pub const KV_BACKUP: Method = Method(20);
    /// Between nodes: `kv::BatchRequest` → `kv::ExecuteResponse`.
    pub const KV_EXECUTE_BATCH: Method = Method(21);
    /// Between nodes, also one-way: a RESP3 array of requests, such as published messages → an
    /// array of results.
    pub const KV_BROADCAST: Method = Method(22);
    /// Between nodes: the 8 bytes that identify a run of the receiver, and 1 if the response is to
    /// be delayed → 1 if this is that run.
    pub const KV_PRESENCE: Method = Method(23);
    /// `squall_health::InspectRequest` → the node's report, both as JSON.
    pub const KV_INSPECT: Method = Method(24);
    /// As [`Method::KV_MEMBERS`], without the check that a majority of the new voters responds.
    pub const KV_MEMBERS_FORCED: Method = Method(28);
    /// Between nodes: the sender's addresses for clients → the receiver's, both as JSON.
    pub const KV_PROBE: Method = Method(32);
    /// Between nodes, from feature level 6 on: `kv::BundleRequest` → `kv::BundleResponse`.
    pub const KV_EXECUTE_BUNDLE: Method = Method(33);
    /// `kv::CommittedRequest` → `kv::CommittedResponse`.
    pub const KV_COMMITTED: Method = Method(34);
    /// `squall_api::ArchiveRequest` → the locations that the node has forgotten, both as JSON.
    pub const KV_ARCHIVE: Method = Method(35);
    /// From a learner with a site to a voter: its progress → its lag, both as JSON.
    pub const KV_SITE_REPORT: Method = Method(36);
    /// Nothing → the members' sites and lags, as JSON.
    pub const KV_SITES: Method = Method(37);
    /// The site that is to have the voters, as JSON → `kv::MembersResponse`.
    pub const KV_SITE_SWITCH: Method = Method(38);
    /// A request for the state of the node's replicas, or for a split → its response, as JSON.
    pub const KV_PARTITIONS: Method = Method(39);
    /// From a node without a replica of the group: its position → the leader, the figures and the
    /// events after that, in protobuf.
    pub const KV_POLL: Method = Method(40);
    /// From a node without a replica of the group: a watcher's request → its page, in protobuf.
    pub const KV_CHANGES: Method = Method(41);
    /// From an operator: a step of the recovery of groups that have no quorum.
    pub const KV_RECOVERY: Method = Method(42);
    /// Between nodes: a value that the sender's disk has damaged, in protobuf → a part of its
    /// bytes.
    pub const KV_VALUE: Method = Method(43);
    /// A step of a backup of all partitions at one moment → its response, both as JSON.
    pub const KV_VIEWS: Method = Method(44);
    /// As [`Method::KV_EXECUTE_BATCH`], for a request that has met a lock and waits for its turn.
    pub const KV_EXECUTE_IN_TURN: Method = Method(45);

    /// Returns the method for the replica of Raft group `group`, whose number is the upper byte.
    /// The constants are those for group 0.
    #[inline]
    #[must_use]
    pub const fn of_group(self, group: u8) -> Method {
        Method(u16::from_be_bytes([group, self.0.to_be_bytes()[1]]))
    }

    /// Returns the number of the Raft group that it addresses.
    #[inline]
    #[must_use]
    pub const fn group(self) -> u8 {
        self.0.to_be_bytes()[0]
    }

    /// Returns the name for logs and metrics, or `unknown`.
    pub const fn name(self) -> &'static str {
        match self.of_group(0) {
            Method::RAFT_MESSAGES => "raft_messages",
            Method::RAFT_SNAPSHOT_CHUNK => "raft_snapshot_chunk",
            Method::KV_EXECUTE => "kv_execute",
            Method::KV_MEMBERS => "kv_members",
            Method::KV_READ_INDEX => "kv_read_index",
            Method::KV_COMPACT => "kv_compact",
            Method::KV_BACKUP => "kv_backup",
            Method::KV_EXECUTE_BATCH => "kv_execute_batch",
            Method::KV_BROADCAST => "kv_broadcast",
            Method::KV_PRESENCE => "kv_presence",
            Method::KV_INSPECT => "kv_inspect",
            Method::KV_MEMBERS_FORCED => "kv_members_forced",
            Method::KV_PROBE => "kv_probe",
            Method::KV_EXECUTE_BUNDLE => "kv_execute_bundle",
            Method::KV_COMMITTED => "kv_committed",
            Method::KV_ARCHIVE => "kv_archive",
            Method::KV_SITE_REPORT => "kv_site_report",
            Method::KV_SITES => "kv_sites",
            Method::KV_SITE_SWITCH => "kv_site_switch",
            Method::KV_PARTITIONS => "kv_partitions",
            Method::KV_POLL => "kv_poll",
            Method::KV_CHANGES => "kv_changes",
            Method::KV_RECOVERY => "kv_recovery",
            Method::KV_VALUE => "kv_value",
            Method::KV_VIEWS => "kv_views",
            Method::KV_EXECUTE_IN_TURN => "kv_execute_in_turn",
            _ => "unknown",
        }
    }
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({})", self.name(), self.0)
    }
}
