//! Backups as files: saved from a running cluster, looked at, and made into the data of a new one.
//!
//! A backup is a snapshot's file (see `squall_raft::snapshot` for the bytes): the state of a whole cluster after one entry of its log.
//!
//! # What a restored cluster is
//!
//! Another cluster, which begins with that state. Nobody may take it for the old one, whose nodes may still live and hold more:
//!
//! - **Identity.** It has an id of its own. Nodes, clerks and files of the old cluster are refused by it, and it by them.
//! - **Members** are those of the new configuration, and nobody else. Their disks are bound to their ids anew.
//! - **Revisions** leap ahead by [`REVISIONS_SKIPPED`], which is more than the old cluster can have made since the backup. A client that
//!   remembers a version from then must not find it again on another value, and a watcher is told to read its keys again, instead of
//!   waiting for changes that were lost.
//! - **Sessions** are kept: they say which requests are in the state. One that was repeated across the restoration still runs once.
//! - **Expiry times** stand as they were given. What has expired since the backup is gone when the cluster starts: a lock or a lease must not
//!   come back to life.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use squall_raft::core::types::{Index, NodeId, SnapshotMeta, Term};
use squall_raft::snapshot::{SnapshotError, SnapshotOptions, SnapshotReader, SnapshotStore};
use squall_raft::wal::Identity;

use crate::admin_client::{AdminClient, AdminError, BackupProgress};
use crate::config::ClusterConfig;
use crate::node::data_dir;
use crate::session::SessionLimits;
use crate::state_machine::{KvStateMachine, MachineOptions, SnapshotSummary};
use crate::store;

/// By how much the revision of a restored cluster is ahead of the backup's. A hundred thousand changes a second need 127 days for it; and
/// after thousands of restorations a revision is still exact in a client that keeps numbers as doubles.
pub const REVISIONS_SKIPPED: u64 = 1 << 40;

/// Why there is no backup, or nothing was restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The cluster's, or a node's.
    #[error(transparent)]
    AdminClient(#[from] AdminError),
    /// The file's: its bytes are not those that were written.
    #[error("{} is damaged at byte {offset}: {reason}; use another backup", file.display())]
    Damaged {
        /// The backup.
        file: PathBuf,
        /// Where in the file, in bytes.
        offset: u64,
        /// What was found.
        reason: &'static str,
    },
    /// The file's, or the disk's: any other failure.
    #[error(transparent)]
    File(SnapshotError),
    /// The file's: it is whole, but its content is not that of a store.
    #[error("{}: {source}", file.display())]
    Content {
        /// The backup.
        file: PathBuf,
        /// What is wrong.
        source: store::SnapshotError,
    },
    /// The operator's: the configuration is that of the cluster that was backed up.
    #[error(
        "{} is a backup of the very cluster that the configuration names: nothing was written. Its nodes would mix with what is restored; \
         give the new cluster an id of its own in its configuration file, for example cluster_id={proposal:032x}",
        file.display()
    )]
    SameCluster {
        /// The backup.
        file: PathBuf,
        /// An id that nobody has.
        proposal: u128,
    },
    /// The operator's: there is something where the data would go.
    #[error("{} is not empty: nothing was written; restore into a new directory, or remove what is there", dir.display())]
    NotEmpty {
        /// A node's data directory.
        dir: PathBuf,
    },
    /// The disk's, or the system's.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// What was attempted.
        action: &'static str,
        /// On which file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

impl BackupError {
    /// Whether a backup's bytes are not what was written.
    pub fn is_damage(&self) -> bool {
        matches!(self, BackupError::Damaged { .. } | BackupError::Content { .. })
    }
}

impl From<SnapshotError> for BackupError {
    fn from(error: SnapshotError) -> Self {
        match error {
            // What that error advises is for a node's own snapshots.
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

/// What a backup is of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupInfo {
    /// The cluster.
    pub cluster_id: u128,
    /// The node that took the snapshot.
    pub node_id: NodeId,
    /// The last entry of the log that is in it.
    pub index: Index,
    /// The term of that.
    pub term: Term,
    /// The size of the file.
    pub bytes: u64,
    /// What is in the store.
    pub content: SnapshotSummary,
}

/// Reads a backup from the first byte to the last, and says what it is of.
///
/// # Errors
/// [`BackupError::File`], [`BackupError::Content`], [`BackupError::Io`].
///
/// # Blocking
/// Reads the file.
pub fn verify(file: &Path) -> Result<BackupInfo, BackupError> {
    let bytes = fs::metadata(file).map_err(at("look at", file))?.len();
    let mut reader = SnapshotReader::open(file)?;
    let (writer, SnapshotMeta { index, term }) = (reader.writer(), reader.meta());
    let content = SnapshotSummary::read(&mut reader)
        .map_err(|source| BackupError::Content { file: file.to_owned(), source })?;
    reader.finish()?;
    let cluster_id = u128::from_be_bytes(writer.cluster_id);
    Ok(BackupInfo { cluster_id, node_id: writer.node_id, index, term, bytes, content })
}

/// Saves the state of a running cluster: see [`Operator::backup`]. The file gets its name, and replaces what had it, when it is whole,
/// verified and durable.
///
/// # Errors
/// [`BackupError`]; an older file of that name is as it was.
///
/// # Blocking
/// Until it is there.
pub fn save(
    admin: &mut AdminClient,
    node: Option<NodeId>,
    file: &Path,
    progress: impl FnMut(BackupProgress) -> bool,
) -> Result<BackupInfo, BackupError> {
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(".part");
    let part = file.with_file_name(name);
    let write = || {
        let create = OpenOptions::new().write(true).create(true).truncate(true).open(&part);
        let mut out = BufWriter::new(create.map_err(at("create", &part))?);
        admin.backup(node, &mut out, progress)?;
        out.flush().and_then(|()| out.get_ref().sync_all()).map_err(at("write", &part))?;
        let info = verify(&part)?;
        fs::rename(&part, file).map_err(at("rename", &part))?;
        let parent =
            file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        File::open(parent)
            .and_then(|dir| dir.sync_all())
            .map_err(at("sync the directory", parent))?;
        Ok(info)
    };
    let saved = write();
    if saved.is_err() {
        let _ = fs::remove_file(&part);
    }
    saved
}

/// Makes the data directories of these nodes, below `data`, from which they start a new cluster with the backup's state. All nodes of
/// the new cluster must begin with the same backup.
///
/// # Errors
/// [`BackupError`]. What was written before a failure is removed.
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
    // Loaded as a node would load it: what is restored is known to start. It is also written in the order of the new cluster's hash key.
    let mut reader = SnapshotReader::open(file)?;
    let options = MachineOptions { hash_key: cluster_id, sessions: SessionLimits::DEFAULT };
    let mut machine = KvStateMachine::read_snapshot(options, &mut reader)
        .map_err(|source| BackupError::Content { file: file.to_owned(), source })?;
    machine.skip_revisions(REVISIONS_SKIPPED);
    let members = config.initial_members();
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
