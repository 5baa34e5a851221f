//! Saves, verifies and restores backups.
//!
//! A backup is a snapshot file (see `squall_raft::snapshot`): the state after one log entry. That
//! of a store with partitions is a directory, with such a file `group-<g>.snap` for the root and
//! for each partition. Each file describes itself. The files of an archive or a recovery may have
//! transactions in progress, which end when the backup is loaded; see `cut.rs`.
//!
//! # What a restored cluster is
//!
//! A restore creates a new cluster, because the old nodes may still run and hold newer data.
//!
//! - **Identity.** It has a new id, so the clusters reject each other's nodes, clients and files.
//! - **Members** are those of the new configuration, with new incarnations.
//! - **Revisions** advance by [`REVISIONS_SKIPPED`]. A version from the old cluster then never
//!   matches another value, and watchers reread their keys instead of waiting for lost changes.
//! - **Sessions** are kept, so a request that is retried across the restore still runs once.
//! - **Expiry times** are kept, so a lock or lease that has expired since the backup stays expired.
//! - **Partitions** keep their scopes, and get new numbers. All get the newest shared state.
//! - **Replicas** keep their number, and are placed again. A node gets only its own.

mod parts;
mod rebuild_state;
mod restore;
mod save;
mod seats;

use std::io;
use std::path::{Path, PathBuf};

use squall_api::partitions::Partition;
use squall_kvserver_core::state_machine::SnapshotSummary;
use squall_kvserver_core::store;
use squall_raft::core::types::{Index, NodeId, Term};
use squall_raft::snapshot::SnapshotError;

use self::parts::Inconsistent;
pub(crate) use self::parts::{Part, Parts};
#[doc(hidden)]
pub use self::rebuild_state::rebuild_state;
#[doc(hidden)]
pub use self::restore::check_destination;
pub use self::restore::{restore, restore_as};
#[doc(hidden)]
pub use self::save::save_available;
pub use self::save::{save, save_all};
use crate::admin_client::AdminError;

/// How far a restore advances the revision: 127 days at 100,000 changes per second. After thousands
/// of restores a revision is still exact as a double.
pub const REVISIONS_SKIPPED: u64 = crate::node::REVISIONS_SKIPPED;

/// Why a backup or a restore failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum BackupError {
    /// The cluster or a node failed the request.
    #[error(transparent)]
    Operator(#[from] AdminError),
    #[error("{} is damaged at byte {offset}: {reason}; use another backup", file.display())]
    Damaged { file: PathBuf, offset: u64, reason: &'static str },
    /// Any other failure of the file or the disk.
    #[error(transparent)]
    File(SnapshotError),
    /// The checksums match, but the content is not a store.
    #[error("{}: {source}", file.display())]
    Content { file: PathBuf, source: store::SnapshotError },
    #[error(
        "{} is a backup of the very cluster that the configuration names: nothing was written. \
         Its nodes would mix with what is restored; give the new cluster an id of its own in its \
         configuration file, for example cluster_id={proposal:032x}",
        file.display()
    )]
    SameCluster { file: PathBuf, proposal: u128 },
    #[error(
        "{} is not empty: nothing was written; restore into a new directory, or empty this one",
        dir.display()
    )]
    NotEmpty { dir: PathBuf },
    #[error("cannot {action} {}: {source}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}

impl BackupError {
    /// Returns whether the backup file is damaged.
    pub fn is_damage(&self) -> bool {
        match self {
            BackupError::Damaged { .. } | BackupError::Content { .. } => true,
            BackupError::Io { source, .. } => {
                source.get_ref().is_some_and(|cause| cause.is::<Inconsistent>())
            }
            _ => false,
        }
    }
}

impl From<SnapshotError> for BackupError {
    fn from(error: SnapshotError) -> Self {
        match error {
            // That error's advice applies only to a node's own snapshots.
            SnapshotError::Corrupt { file, offset, reason } => {
                BackupError::Damaged { file, offset, reason }
            }
            error => BackupError::File(error),
        }
    }
}

fn at(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    move |source| BackupError::Io { action, path: path.to_owned(), source }
}

/// The origin and content of a backup. With partitions, node, index and term are those of the root,
/// bytes, keys and revision are sums, and the log time is the latest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupInfo {
    /// The cluster that was backed up.
    pub cluster_id: u128,
    /// The node that took the snapshot.
    pub node_id: NodeId,
    /// The last log entry that the backup includes.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// The size of the file.
    pub bytes: u64,
    /// A summary of the store.
    pub content: SnapshotSummary,
}

/// Reads a whole backup and verifies its checksums. A directory must have each key exactly once.
///
/// # Errors
/// [`BackupError`] if the backup is unreadable or damaged, or only one file of a directory.
///
/// # Blocking
/// For disk I/O.
pub fn verify(file: &Path) -> Result<BackupInfo, BackupError> {
    Ok(Parts::verified(file)?.info())
}

/// Describes the partitions of a backup, without verifying their checksums. A file has none.
#[doc(hidden)]
pub fn partitions(backup: &Path) -> Result<Vec<(Partition, BackupInfo)>, BackupError> {
    let parts = Parts::unverified(backup)?;
    Ok(parts.partitions.iter().map(|part| (part.placement.partition, part.info)).collect())
}
