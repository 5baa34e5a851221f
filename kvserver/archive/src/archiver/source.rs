//! What the archiver needs of a cluster. `squall-client` implements it with RPCs.

use std::io::Read;

use bytes::Bytes;
use squall_api::partitions::SealPoint;
use squall_raft_core::types::Index;

use crate::{ArchiveError, Fingerprint};

/// One group of a cluster.
///
/// # Errors
/// [`ArchiveError::Source`]. The archiver repeats the request, so a source need not.
/// [`ArchiveError::Retired`] if the group has split, and no node has further entries of it.
///
/// # Blocking
/// Each method waits for the nodes, for a bounded time.
pub trait Source {
    /// Reads committed entries.
    fn read_log(&mut self, request: LogRequest) -> Result<LogPiece, ArchiveError>;

    /// Has a node take a snapshot that includes entry `index_min`.
    fn snapshot(&mut self, index_min: Index) -> Result<Snapshot<'_>, ArchiveError>;
}

/// Selects committed entries.
#[derive(Clone, Copy, Debug)]
pub struct LogRequest {
    /// The entry before them. `None` stands for the last committed one.
    pub after: Option<Index>,
    /// The bytes of their records that have been received.
    pub offset: u64,
    /// Requests [`LogPiece::confirmed`]. That costs a round of heartbeats.
    pub confirm: bool,
    /// Makes the node hold the entries that the archive lacks.
    pub stored: Option<Stored>,
}

/// How far an archive is.
#[derive(Clone, Copy, Debug)]
pub struct Stored {
    /// Identifies the archive among those of the cluster.
    pub archive: u64,
    /// The archive's last entry. A process that replaces this one continues there.
    pub index: Index,
}

impl LogRequest {
    /// Requests only the current end of the log, and the time.
    pub const END: Self = Self { after: None, offset: 0, confirm: true, stored: None };
}

/// The entries that follow the requested one.
#[derive(Clone, Debug)]
pub struct LogPiece {
    /// The cluster's id.
    pub cluster_id: u128,
    /// The last entry that the node knows to be committed.
    pub committed: Index,
    /// An index that includes every write acknowledged before the request.
    pub confirmed: Option<Index>,
    /// A compaction has removed the next entry, so the piece is empty.
    pub is_compacted: bool,
    /// The fingerprint of the entry before the piece, if the node has it.
    pub previous: Option<Fingerprint>,
    /// The last entry of the piece; the requested one if there is none.
    pub last: Index,
    /// The fingerprint of entry `last`, if the node has it.
    pub fingerprint: Option<Fingerprint>,
    /// No entry after `last` was acknowledged before this Unix time; 0 if nothing is known.
    pub until_ms: u64,
    /// Log time minus Unix time.
    pub skew_ms: i64,
    /// The records from the request's offset on. Only a single large entry comes in several parts.
    pub records: Bytes,
    /// The size of all parts.
    pub total_bytes: u64,
    /// The random numbers that identify the members' disks.
    pub incarnations: Vec<u64>,
    /// The splits that the source knows, of any group. The root's must come to know all.
    pub seals: Vec<SealPoint>,
}

/// A snapshot file on a node.
pub struct Snapshot<'a> {
    /// The last entry that it includes.
    pub index: Index,
    /// The cluster's time after it was taken, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The file's size.
    pub bytes: u64,
    /// The file. It fails instead of ending early.
    pub content: Box<dyn Read + 'a>,
}
