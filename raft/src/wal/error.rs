//! The errors of the log.

use std::io;
use std::path::{Path, PathBuf};

use super::Identity;
use super::disk::DiskFault;
use super::reader::is_unreadable;
use crate::core::types::Index;

/// Why the log cannot be opened or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum WalError {
    #[error(
        "{} belongs to {found}, but this is {expected}: nothing was changed; check the data \
         directory and the node id in the configuration",
        file.display()
    )]
    WrongIdentity { file: PathBuf, expected: Identity, found: Identity },
    #[error("{} is locked: another process uses this directory; stop it first", path.display())]
    Locked { path: PathBuf },
    #[error(
        "{} has {what}, which this release does not know: start the release that wrote it",
        file.display()
    )]
    Unsupported { file: PathBuf, what: String },
    /// Durable bytes have changed. `file` is the directory if a segment is missing. The entries
    /// before `index` were read without error.
    #[error(
        "{} is corrupt at byte {offset}, where entry {index} was expected: {reason}; nothing was \
         changed. This is not a crash's torn tail, so entries that were acknowledged may be lost \
         here: do not repair the file by hand. Replace the disk if it is failing, remove this node \
         from the group, remove its data directory, and let it join again (docs/members.md)",
        file.display()
    )]
    Corrupt { file: PathBuf, offset: u64, index: Index, reason: String },
    #[error("the disk is full: cannot {action} {}: {source}", path.display())]
    NoSpace { action: &'static str, path: PathBuf, source: io::Error },
    #[error("cannot {action} {}: {source}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("the log stopped after a failure: {cause}")]
    Poisoned { cause: String },
    /// The caller's bug: the entries leave a gap, or replace what a snapshot covers.
    #[error("entry {got} cannot be appended: the log takes {lowest} to {next}")]
    OutOfOrder { got: Index, lowest: Index, next: Index },
    /// The caller's bug.
    #[error(
        "cannot compact to snapshot {snapshot} keeping entries from {keep_from}: the log has \
         snapshot {current} and ends before {next}"
    )]
    BadCompaction { snapshot: Index, keep_from: Index, current: Index, next: Index },
    #[error("entry {index} has {bytes} bytes, more than the limit of {limit}")]
    TooLarge { index: Index, bytes: usize, limit: usize },
    #[error(
        "the journal {} is damaged, so the log {} may have lost acknowledged entries from {index} \
         on; see docs/partitions.md#the-journal",
        journal.display(),
        log.display()
    )]
    JournalLost { journal: PathBuf, log: PathBuf, index: Index },
    /// No node removes that directory, so an incomplete copy is the likely cause.
    #[error(
        "the journal {} is missing, and may have acknowledged entries of the log {} from {index} \
         on. Put that directory back; if it is lost, see docs/partitions.md#the-journal",
        journal.display(),
        log.display()
    )]
    JournalMissing { journal: PathBuf, log: PathBuf, index: Index },
    /// Only an inspection reports it: such a log opens, with its vote floor.
    #[error(
        "an earlier repair has cut the log {} before entry {index}, and no other member has sent \
         the lost entries since",
        log.display()
    )]
    BelowVoteFloor { log: PathBuf, index: Index },
}

impl WalError {
    pub(super) fn corrupt(file: &Path, offset: u64, index: Index, why: impl Into<String>) -> Self {
        WalError::Corrupt { file: file.into(), offset, index, reason: why.into() }
    }

    /// Whether the disk cannot deliver a part of the log.
    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(self, WalError::Io { action: "read", source, .. } if is_unreadable(source))
    }

    /// Whether a part of the log is corrupt or unreadable.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(
            self,
            WalError::Corrupt { .. }
                | WalError::JournalLost { .. }
                | WalError::JournalMissing { .. }
        ) || self.is_unreadable()
    }
}

impl From<DiskFault> for WalError {
    fn from(fault: DiskFault) -> WalError {
        let full = fault.is_full();
        let DiskFault { action, path, source } = fault;
        if full {
            WalError::NoSpace { action, path, source }
        } else {
            WalError::Io { action, path, source }
        }
    }
}
