//! What a release can do that an earlier one could not, counted in levels, so that releases can work together while a cluster is upgraded.
//!
//! Each node says its level when it connects. The cluster has a level of its own, which is part of the replicated state: the leader raises it, by
//! an entry of the log, once every member has said that it can more. What a feature adds to log entries or snapshots is written from its level on,
//! and not before; so no member ever meets what it does not know. A node whose release, or configuration, stays below its cluster's level stops
//! with a message that says so, instead of guessing.
//!
//! Whoever adds to what is replicated raises [`LEVEL`], gives the feature a constant here, and asks for it where it is used.

/// What this release can do.
pub const LEVEL: u32 = 4;

/// The level of clusters that were founded by releases without levels, and of new ones until their members have found each other.
pub const LEVEL_FIRST: u32 = 1;

/// From this level on a log entry may carry the number under which its request is traced through the cluster.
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
