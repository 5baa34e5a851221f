//! Reads a stopped member's directory without changing it, for tools that recover its state.

use std::path::{Path, PathBuf};

use super::recovery::{Fit, first_index, fit};
use crate::core::types::{Entry, Index, SnapshotMeta};
use crate::error::RaftError;
use crate::snapshot::{self, SnapshotError};
use crate::wal::inspect::{ReadOnlyLog, read_only};
use crate::wal::{Identity, Load, WalError};

/// The log and snapshots of a member. It cannot start while this value exists.
pub struct StoppedMember {
    log: ReadOnlyLog,
    /// Newest first.
    snapshots: Vec<(SnapshotMeta, PathBuf)>,
}

/// A way to rebuild a member's state: restore the snapshot, then apply the entries.
#[non_exhaustive]
pub struct Replay<'a> {
    /// The position of the snapshot; zero without one.
    pub start: SnapshotMeta,
    /// The unverified snapshot file; `None` for the empty state.
    pub snapshot: Option<&'a Path>,
    /// The rest of the log, including entries that may not be committed.
    pub entries: &'a [Entry],
}

impl StoppedMember {
    /// Reads the directory that [`Storage::open`](super::Storage::open) would open.
    ///
    /// # Blocking
    /// Reads the whole log.
    ///
    /// # Errors
    /// The member runs, or its log is missing or beyond repair.
    pub fn read(dir: &Path) -> Result<StoppedMember, RaftError> {
        StoppedMember::load(dir, Load::All)
    }

    /// As [`read`](Self::read), for a log that may be larger than memory. The slices of entries
    /// then continue [`old_entries_after`](Self::old_entries_after).
    #[doc(hidden)]
    pub fn read_tail(dir: &Path) -> Result<StoppedMember, RaftError> {
        StoppedMember::load(dir, Load::Tail { bytes: 0 })
    }

    fn load(dir: &Path, load: Load) -> Result<StoppedMember, RaftError> {
        let log = read_only(&dir.join("wal"), load)?;
        let snapshots = snapshot::files(&dir.join("snapshots")).map_err(SnapshotError::from)?;
        Ok(StoppedMember { log, snapshots })
    }

    /// Returns the cluster and node that wrote the log.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.log.identity
    }

    /// Returns the last entry that the member has recorded as committed. Later ones may be too.
    #[must_use]
    pub fn committed(&self) -> Index {
        self.log.recovered.hard_state.commit
    }

    /// Returns the damage that has cut the log short or may have, if there is any.
    #[must_use]
    pub fn damage(&self) -> Option<&WalError> {
        self.log.damage.as_ref()
    }

    /// Returns the position of the log's last entry, if it has any.
    #[must_use]
    pub fn last_entry(&self) -> Option<SnapshotMeta> {
        self.log.recovered.entries.last().map(Entry::position)
    }

    /// Returns the rest of the log after a state at `start`; `None` if it does not continue that.
    #[must_use]
    pub fn entries_after(&self, start: SnapshotMeta) -> Option<&[Entry]> {
        let log = &self.log.recovered;
        match fit(log, &self.log.old, start) {
            Fit::InLog => log.entries_after(start.index.max(self.last_old())),
            Fit::Ahead => Some(&[]),
            Fit::Unrelated => None,
        }
    }

    /// Reads the entries after `index` that are not in memory, in pieces.
    #[doc(hidden)]
    pub fn old_entries_after(&self, index: Index) -> impl Iterator<Item = Result<Entry, WalError>> {
        self.log.reader.pieces(index + 1, self.last_old()).flat_map(|piece| match piece {
            Ok(entries) => entries.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    }

    /// Returns the last configuration among those entries.
    #[doc(hidden)]
    #[must_use]
    pub fn old_configuration_after(&self, index: Index) -> Option<&Entry> {
        self.log.old.configurations().last().filter(|entry| entry.index > index)
    }

    fn last_old(&self) -> Index {
        self.log.old.last().map_or(0, |last| last.index)
    }

    /// Lists the ways to rebuild the state, from the newest snapshot to none.
    pub fn replays(&self) -> impl Iterator<Item = Replay<'_>> {
        let log = &self.log.recovered;
        let from_snapshots = self.snapshots.iter().filter_map(move |(start, file)| {
            let entries = self.entries_after(*start)?;
            Some(Replay { start: *start, snapshot: Some(file), entries })
        });
        let is_whole = first_index(log, &self.log.old) == 1 && !log.entries.is_empty();
        let whole_log = is_whole.then_some(&log.entries[..]);
        let start = SnapshotMeta::default();
        from_snapshots.chain(whole_log.map(|entries| Replay { start, snapshot: None, entries }))
    }
}
