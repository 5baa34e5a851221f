//! The errors of snapshot files.

use std::io;
use std::path::PathBuf;

use crate::core::types::Index;
use crate::wal::Identity;
use crate::wal::disk::DiskFault;

/// Why a snapshot cannot be read, written or received.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum SnapshotError {
    #[error(
        "{} was written by {found}, but this is {expected}: nothing was changed; check the data \
         directory",
        file.display()
    )]
    WrongIdentity { file: PathBuf, expected: Identity, found: Identity },
    #[error("{} is locked: another process uses this directory; stop it first", path.display())]
    Locked { path: PathBuf },
    #[error(
        "{} has format version {version}, which this release does not know: start the release that \
         wrote it",
        file.display()
    )]
    Unsupported { file: PathBuf, version: u32 },
    #[error(
        "{} is corrupt at byte {offset}: {reason}; it was left as it is. An older snapshot serves \
         if the log still reaches back to it; if none does, remove this node from the group, \
         remove its data directory, and let it join again (docs/members.md)",
        file.display()
    )]
    Corrupt { file: PathBuf, offset: u64, reason: &'static str },
    /// The peer or the network is at fault. The file was discarded.
    #[error("the snapshot at {index} that a peer sent is of no use: {reason}")]
    BadTransfer { index: Index, reason: String },
    #[error("the disk is full: cannot {action} {}: {source}", path.display())]
    NoSpace { action: &'static str, path: PathBuf, source: io::Error },
    #[error("cannot {action} {}: {source}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    /// The caller's bug: a writer was used after a failed write or sync.
    #[error("{} was given up after an earlier failure", path.display())]
    GivenUp { path: PathBuf },
}

impl From<DiskFault> for SnapshotError {
    fn from(fault: DiskFault) -> SnapshotError {
        let full = fault.is_full();
        let DiskFault { action, path, source } = fault;
        match full {
            true => SnapshotError::NoSpace { action, path, source },
            false => SnapshotError::Io { action, path, source },
        }
    }
}

/// For `Read` and `Write`: keeps the kind, and the whole error as the cause.
impl From<SnapshotError> for io::Error {
    fn from(error: SnapshotError) -> io::Error {
        let kind = match &error {
            SnapshotError::NoSpace { source, .. } | SnapshotError::Io { source, .. } => {
                source.kind()
            }
            SnapshotError::Corrupt { .. } => io::ErrorKind::InvalidData,
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, error)
    }
}
