//! Reads the committed entries that have left memory: for a peer, for a reader outside the group,
//! and for the replay after a start. The Raft loop never does that itself.

use std::sync::Arc;
use std::time::Duration;

use crate::core::types::{Entry, Index};
use crate::wal::{EntryReader, WalError};

/// A shortage, as of descriptors, must last for all these attempts to cause a snapshot or a gap.
const ATTEMPTS: usize = 25;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Why a read has no entries.
pub(super) enum Unread {
    Compacted,
    Damaged(WalError),
    /// A later read may succeed.
    Failed(WalError),
}

/// The log on disk. `None` if its [`LogStore`](super::LogStore) cannot read.
pub(super) struct OldEntries(pub Option<Arc<EntryReader>>);

impl OldEntries {
    /// Returns the last entry that may leave memory.
    pub fn last_readable(&self) -> Index {
        self.0.as_ref().map_or(0, |reader| reader.last_index())
    }

    /// Reads entry `first`, and some of those up to `last`. All must be committed and durable.
    pub fn read(&self, first: Index, last: Index) -> Result<Vec<Entry>, Unread> {
        for _ in 1..ATTEMPTS {
            match self.read_once(first, last) {
                Err(Unread::Failed(_)) => std::thread::sleep(RETRY_INTERVAL),
                result => return result,
            }
        }
        self.read_once(first, last)
    }

    fn read_once(&self, first: Index, last: Index) -> Result<Vec<Entry>, Unread> {
        match self.0.as_ref().map_or(Ok(None), |reader| reader.read(first, last)) {
            Ok(entries) => entries.ok_or(Unread::Compacted),
            Err(error) if is_permanent(&error) => Err(Unread::Damaged(error)),
            Err(error) => Err(Unread::Failed(error)),
        }
    }

    /// Reads the entries from `first` to `last` in pieces.
    pub fn pieces(
        &self,
        first: Index,
        last: Index,
    ) -> impl Iterator<Item = Result<Vec<Entry>, WalError>> {
        self.0.iter().flat_map(move |reader| reader.pieces(first, last))
    }
}

/// An `open` also fails while the process lacks descriptors.
fn is_permanent(error: &WalError) -> bool {
    match error {
        WalError::Io { action: "open", source, .. } => {
            source.kind() == std::io::ErrorKind::NotFound
        }
        _ => true,
    }
}
