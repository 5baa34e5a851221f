//! Saves, verifies and restores backups.
//!
//! A backup is a snapshot file (see `squall_raft::snapshot`): the state after one log entry.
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

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use squall_api::limits::SessionLimits;
use squall_client::config::data_dir;
use squall_kvserver_core::state_machine::{KvStateMachine, MachineOptions, SnapshotSummary};
use squall_kvserver_core::store;
use squall_raft::core::Membership;
use squall_raft::core::types::{Index, NodeId, SnapshotMeta, Term};
use squall_raft::snapshot::{SnapshotError, SnapshotOptions, SnapshotReader, SnapshotStore};
use squall_raft::wal::Identity;

use crate::admin_client::{AdminClient, AdminError, BackupProgress};
use crate::config::ClusterConfig;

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
        matches!(self, BackupError::Damaged { .. } | BackupError::Content { .. })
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

/// The origin and content of a backup.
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

/// Reads a whole backup and verifies its checksums.
///
/// # Errors
/// [`BackupError`] if the file is unreadable or damaged.
///
/// # Blocking
/// For disk I/O.
pub fn verify(file: &Path) -> Result<BackupInfo, BackupError> {
    let bytes = fs::metadata(file).map_err(at("inspect", file))?.len();
    let mut reader = SnapshotReader::open(file)?;
    let writer = reader.writer();
    let SnapshotMeta { index, term } = reader.meta();
    let content = SnapshotSummary::read(&mut reader)
        .map_err(|source| BackupError::Content { file: file.to_owned(), source })?;
    reader.finish()?;
    let cluster_id = u128::from_be_bytes(writer.cluster_id);
    Ok(BackupInfo { cluster_id, node_id: writer.node_id, index, term, bytes, content })
}

/// Saves a running cluster's state with [`AdminClient::backup`]. Replaces `file` atomically, by a
/// file that only its owner can read.
///
/// # Errors
/// [`BackupError`]; an existing `file` is unchanged.
///
/// # Blocking
/// Until the backup is verified and durable.
pub fn save(
    admin: &mut AdminClient,
    node: Option<NodeId>,
    file: &Path,
    progress: impl FnMut(BackupProgress) -> bool,
) -> Result<BackupInfo, BackupError> {
    let parent = file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // The name is unique, so that calls for the same file cannot write into each other's.
    let part = tempfile::Builder::new().suffix(".part").tempfile_in(parent);
    let part = part.map_err(at("create a file in", parent))?;
    let mut out = BufWriter::new(part.as_file());
    admin.backup(node, &mut out, progress)?;
    out.flush().and_then(|()| part.as_file().sync_all()).map_err(at("write", part.path()))?;
    drop(out);
    let info = verify(part.path())?;
    part.persist(file).map_err(|failed| at("replace", file)(failed.error))?;
    File::open(parent).and_then(|dir| dir.sync_all()).map_err(at("sync the directory", parent))?;
    Ok(info)
}

/// Creates the data directories of `nodes` below `data` from a backup. All nodes of the new cluster
/// must start from the same backup.
///
/// # Errors
/// [`BackupError`]; partial results are removed.
///
/// # Blocking
/// Until everything is durable.
pub fn restore(
    file: &Path,
    config: &ClusterConfig,
    nodes: &[NodeId],
    data: &Path,
) -> Result<BackupInfo, BackupError> {
    let dirs: Vec<(NodeId, PathBuf)> = nodes.iter().map(|id| (*id, data_dir(data, *id))).collect();
    for (_, dir) in &dirs {
        let is_empty = match fs::read_dir(dir) {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => true,
            Err(error) => return Err(at("list", dir)(error)),
        };
        if !is_empty {
            return Err(BackupError::NotEmpty { dir: dir.clone() });
        }
    }
    let info = verify(file)?;
    let cluster_id = config.settings.cluster_id;
    if info.cluster_id == cluster_id {
        let mut proposal = [0; 16];
        getrandom::fill(&mut proposal)
            .map_err(|error| at("draw an id for", file)(io::Error::other(error.to_string())))?;
        let proposal = u128::from_be_bytes(proposal);
        return Err(BackupError::SameCluster { file: file.to_owned(), proposal });
    }
    // Loading proves that a node can start from it, and reorders it by the new hash key.
    let mut reader = SnapshotReader::open(file)?;
    let options = MachineOptions { hash_key: cluster_id, sessions: SessionLimits::DEFAULT };
    let mut machine = KvStateMachine::read_snapshot(options, &mut reader)
        .map_err(|source| BackupError::Content { file: file.to_owned(), source })?;
    machine.skip_revisions(REVISIONS_SKIPPED);
    let members = Membership::bootstrap(config.initial_members());
    let write = || {
        for (node_id, dir) in &dirs {
            let identity = Identity { cluster_id: cluster_id.to_be_bytes(), node_id: *node_id };
            let snapshots =
                SnapshotStore::open(&dir.join("snapshots"), identity, SnapshotOptions::default())?;
            let mut out =
                snapshots.create(SnapshotMeta { index: info.index, term: info.term }, &members)?;
            machine.view().write_snapshot(&mut out).map_err(at("write a snapshot in", dir))?;
            out.finish()?;
        }
        Ok(info)
    };
    let restored = write();
    if restored.is_err() {
        for (_, dir) in &dirs {
            let _ = fs::remove_dir_all(dir);
        }
    }
    restored
}
