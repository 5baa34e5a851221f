//! The errors of the store.

use crate::host::io;

/// The key holds a value of another type.
#[derive(Clone, Copy, Debug)]
pub struct WrongType;

/// A failure to read a snapshot. Except for `Io`, the bytes are damaged or of an unknown format.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the variants")]
pub enum SnapshotError {
    #[error("reading the snapshot: {0}")]
    Io(#[from] io::Error),
    #[error("not a snapshot of a Squall store")]
    NotASnapshot,
    #[error("snapshot format {found} is not known; this release reads format {known}")]
    UnknownVersion { found: u32, known: u32 },
    #[error("damaged snapshot: {0}")]
    Damaged(&'static str),
    #[error("damaged snapshot: its checksum is {computed:#010x}, and {stored:#010x} was stored")]
    ChecksumMismatch { computed: u32, stored: u32 },
}
