//! The fatal errors of a group.

use std::io;

use crate::core::{ConfigError, LogError, NewError};
use crate::snapshot::SnapshotError;
use crate::wal::WalError;

/// The reason why a group cannot start or has stopped for good.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum RaftError {
    #[error("raft settings: {0}")]
    Config(#[from] ConfigError),
    #[error("raft settings: {field} must not be 0")]
    Zero { field: &'static str },
    #[error("raft settings: clocks may not differ in speed by {percent} percent")]
    Drift { percent: u32 },
    /// The state of the disk is unknown, so nothing is retried.
    #[error("the log failed: {0}")]
    Log(#[from] WalError),
    #[error("a snapshot failed: {0}")]
    Snapshot(#[from] SnapshotError),
    #[error(
        "the log is not consistent: {0}; remove this node's data, remove it from the group, and \
         let it join again"
    )]
    Inconsistent(#[from] LogError),
    #[error(
        "entries before {first_index} are compacted, and there is no snapshot to stand for them; \
         remove this node's data, remove it from the group, and let it join again"
    )]
    SnapshotMissing { first_index: u64 },
    #[error(
        "the log has lost entries after {last_index}, and no other member has them: restore a \
         backup, or recover what is left. The damaged files are next to the log, as *.damaged"
    )]
    EntriesLost { last_index: u64, vote_floor: u64 },
    #[error("the state machine refuses the snapshot at {index}: {source}")]
    Restore { index: u64, source: io::Error },
    #[error("entry {index} cannot be applied: {source}")]
    Apply { index: u64, source: io::Error },
    #[error("cannot start a task: {0}")]
    Spawn(io::Error),
    #[error("no random numbers: {0}")]
    Random(getrandom::Error),
    #[error(
        "the group does not know this node: it was removed, or its data were lost. To bring it \
         back: remove what is left of its data, remove it from the group if it is a member, add \
         it, and start it to join"
    )]
    Evicted,
    /// The group's user has compared the replicas; see
    /// [`Storage::forget`](crate::group::Storage::forget).
    #[error("at entry {index} the state differs from the majority's; the next start replaces it")]
    Diverged { index: u64 },
    /// The state machine has left data in a snapshot file, which is damaged or had to go.
    #[error("{reason}; the next start loads the state again, or gets it from the leader")]
    StateLost { reason: String },
    /// A bug in this crate or in the state machine.
    #[error("the {task} ended unexpectedly")]
    TaskPanicked { task: &'static str },
}

impl From<NewError> for RaftError {
    fn from(error: NewError) -> RaftError {
        match error {
            NewError::Config(error) => RaftError::Config(error),
            NewError::Log(error) => RaftError::Inconsistent(error),
        }
    }
}
