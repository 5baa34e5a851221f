//! Feature levels, which let different releases work together during a rolling upgrade.
//!
//! Each node sends its level in the handshake. The cluster's level is replicated state: the leader
//! raises it with a log entry once every member supports a higher one. Log entries and snapshots
//! use a feature only from its level on. A node below its cluster's level stops with an error.
//!
//! To extend a replicated format, raise [`LEVEL`], add a constant here, and check it before use.

/// The highest level that this version supports.
///
/// Level 6 is released (commit 9930d50), so it is closed. No release has level 7, which further
/// features may join.
pub const LEVEL: u32 = 7;

/// The level of releases without levels, and of a new cluster until its leader raises it.
pub const LEVEL_FIRST: u32 = 1;

/// From this level on a log entry may carry a trace id.
pub const TRACED_ENTRIES: u32 = 2;

/// From this level on the store remembers the versions of removed keys, for `WATCH`.
pub const REMOVED_VERSIONS: u32 = 3;

/// From this level on log time may differ from Unix time by a replicated skew.
pub const CLOCK_SKEW: u32 = 3;

/// From this level on a full session table keeps the sessions whose clients may still retry.
pub const RETAINED_SESSIONS: u32 = 3;

/// From this level on the store has all of Redis's types, databases, scripts and blocked clients,
/// and is ordered by slot. Log entries have format 2, and the state has format 5.
pub const TYPES: u32 = 4;

/// From this level on the store has users, eviction, unique numbers and `RESTORE`, and a log entry
/// may name its client. The state has format 6.
pub const USERS: u32 = 5;

/// From this level on unsent elements return to their keys, replicas are compared, and limits and
/// scripts follow stricter rules. Entries below it replay by the earlier rules. The requests of
/// several clients may share a log entry, of format 3.
pub const SAFEGUARDS: u32 = 6;

/// From this level on commands and scripts follow Redis 8.8, and below it Redis 7.0.
pub const REDIS_8: u32 = 6;

/// From this level on nodes may have a site, and a change of members may make voters learners.
pub const SITES: u32 = 6;

/// From this level on a cluster may split into partitions. Their state, and that of their root, has
/// format 8.
pub const PARTITIONS: u32 = 6;

/// From this level on the root may have a layout, so that nodes have only some partitions. Its
/// state then has format 9.
pub const LAYOUT: u32 = 6;

/// From this level on the cluster keeps what a blocked client has taken until its node confirms the
/// delivery, and checks the client's user again when it wakes. An entry has the size up to which
/// its admission holds. The state has format 10.
pub const DELIVERIES: u32 = 7;

/// From this level on the layout has settings, which an earlier release would drop from it.
pub const SETTINGS: u32 = 7;

/// From this level on a partition or a standby site can be recovered while its nodes run.
pub const RECOVERIES: u32 = 7;

/// From this level on the logs of partitions may use their node's journal. They then have format 3.
pub const JOURNAL: u32 = 7;

/// From this level on a request may use the keys of several partitions. The state of a partition
/// that has taken part in one has format 11.
pub const CROSS_PARTITION: u32 = 7;

/// From this level on the store has JSON documents and Bloom filters, which Redis has as modules.
pub const MODULE_TYPES: u32 = 7;

/// Returns the version of Redis whose commands a cluster at this level has. Clients choose their
/// commands by it.
pub const fn redis_version(level: u32) -> &'static str {
    if level >= REDIS_8 { "8.8.0" } else { "7.0.15" }
}
