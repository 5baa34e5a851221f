//! Recovers a member: picks a snapshot and reconciles the log with it.

use std::path::Path;
use std::sync::Arc;

use super::start_options::{Seed, StartOptions};
use super::traits::{LogStore, StateMachine};
use crate::bugs::{Bug, planted};
use crate::core::types::{Entry, EntryKind, HardState, Index, NodeId, SnapshotMeta};
use crate::core::{Membership, Outline};
use crate::error::RaftError;
use crate::snapshot::{SnapshotError, SnapshotOptions, SnapshotStore};
use crate::wal::{Identity, Journal, Load, Recovered, Wal, WalOptions};

/// [`Storage::open_journaled`] loads this fraction of a segment's size.
const LOADED_FRACTION: u64 = 4;

/// A member's open log and snapshots.
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Storage {
    pub log: Box<dyn LogStore>,
    /// The contents of `log`.
    pub recovered: Recovered,
    pub snapshots: Arc<SnapshotStore>,
}

impl Storage {
    /// Opens the log in `dir/wal` and the snapshots in `dir/snapshots`, or creates them.
    ///
    /// # Blocking
    /// Reads the whole log.
    ///
    /// # Errors
    /// [`RaftError::Log`], [`RaftError::Snapshot`].
    pub fn open(
        dir: &Path,
        identity: Identity,
        wal: WalOptions,
        snapshots: SnapshotOptions,
    ) -> Result<Storage, RaftError> {
        let log = Wal::open_or_repair(&dir.join("wal"), identity, wal)?;
        Storage::with_log(dir, identity, log, snapshots)
    }

    fn with_log(
        dir: &Path,
        identity: Identity,
        (log, recovered): (Wal, Recovered),
        snapshots: SnapshotOptions,
    ) -> Result<Storage, RaftError> {
        let snapshots = Arc::new(SnapshotStore::open(&dir.join("snapshots"), identity, snapshots)?);
        Ok(Storage { log: Box::new(log), recovered, snapshots })
    }

    /// Opens the storage as [`Storage::open`] does, with the log of [`Wal::open_replica`].
    ///
    /// # Blocking
    /// Reads the whole log.
    ///
    /// # Errors
    /// [`RaftError::Log`], [`RaftError::Snapshot`].
    pub fn open_replica(
        dir: &Path,
        identity: Identity,
        wal: WalOptions,
        peers_have_quorum: bool,
    ) -> Result<Storage, RaftError> {
        let log = Wal::open_replica(&dir.join("wal"), identity, wal, peers_have_quorum)?;
        Storage::with_log(dir, identity, log, SnapshotOptions::default())
    }

    /// Opens the storage as [`Storage::open_replica`] does. With a `journal`, the log shares its
    /// synced writes with the other groups of the node.
    ///
    /// The log may be larger than memory: `recovered` has only its last entries, and the group
    /// reads the others through `log`.
    ///
    /// # Blocking
    /// Reads the whole log, and after a crash the journal.
    ///
    /// # Errors
    /// [`RaftError::Log`], [`RaftError::Snapshot`].
    pub fn open_journaled(
        dir: &Path,
        identity: Identity,
        wal: WalOptions,
        peers_have_quorum: bool,
        journal: Option<&Arc<Journal>>,
    ) -> Result<Storage, RaftError> {
        let load = Load::Tail { bytes: wal.segment_bytes / LOADED_FRACTION };
        let log =
            Wal::open_journaled(&dir.join("wal"), identity, wal, peers_have_quorum, journal, load)?;
        Storage::with_log(dir, identity, log, SnapshotOptions::default())
    }

    /// Returns the first entry of the log, if it has any.
    #[doc(hidden)]
    #[must_use]
    pub fn first_index(&self) -> Option<Index> {
        let first = first_index(&self.recovered, &self.log.old_at_open());
        (!self.recovered.entries.is_empty()).then_some(first)
    }

    /// Drops the entries after `last`, even committed ones, in a group that has lost its quorum for
    /// good. Returns false, without effect, if a snapshot has any. Open the storage again after it.
    #[doc(hidden)]
    pub fn rewind(&mut self, last: Index) -> Result<bool, RaftError> {
        let Recovered { hard_state, snapshot, ref entries, .. } = self.recovered;
        if self.snapshots.list()?.iter().chain([&snapshot]).any(|meta| meta.index > last) {
            return Ok(false);
        }
        if entries.last().is_none_or(|entry| entry.index <= last) {
            return Ok(true);
        }
        let hard_state = HardState { commit: hard_state.commit.min(last), ..hard_state };
        if last == snapshot.index {
            self.log.reset(snapshot, hard_state)?;
            return Ok(true);
        }
        let kept = match (entries.iter().find(|entry| entry.index == last), self.log.reader()) {
            (Some(entry), _) => vec![entry.clone()],
            (None, Some(old)) => old.pieces(last, last).collect::<Result<Vec<_>, _>>()?.concat(),
            (None, None) => return Ok(false),
        };
        // An entry replaces the log from its index on.
        self.log.append(Some(&hard_state), &kept)?;
        self.log.sync()?;
        self.log.leave_journal()?;
        Ok(true)
    }

    /// Removes the snapshots and all entries, so that the leader sends its state. Term, vote and
    /// incarnation stay, and the last entry becomes the vote floor. The other voters must form a
    /// quorum. After an error or a crash, call it again before the group starts.
    ///
    /// # Blocking
    /// For the disk.
    ///
    /// # Errors
    /// [`RaftError::Log`], [`RaftError::Snapshot`].
    pub fn forget(&mut self) -> Result<(), RaftError> {
        // First, because that makes space on a full disk.
        self.snapshots.remove_before(Index::MAX)?;
        let recovered = &mut self.recovered;
        let last = recovered.entries.last().map_or(recovered.snapshot, Entry::position);
        self.log.forget(last)?;
        recovered.vote_floor = recovered.vote_floor.later(last);
        recovered.hard_state.commit = 0;
        (recovered.snapshot, recovered.entries) = Default::default();
        Ok(())
    }
}

/// The state from which a member continues.
#[derive(Default)]
pub(super) struct Restart {
    pub hard_state: HardState,
    /// Already restored in the state machine.
    pub snapshot: SnapshotMeta,
    /// The group's members at that snapshot.
    pub members: Membership,
    /// They follow [`LogStore::old_at_open`].
    pub entries: Vec<Entry>,
    /// The snapshot index of the log on disk, which never decreases.
    pub log_snapshot: Index,
    pub vote_floor: SnapshotMeta,
    /// The disk was empty.
    pub is_new: bool,
    /// No file has the snapshot yet.
    pub is_seeded: bool,
}

/// Restores the newest valid snapshot that fits the log.
///
/// A snapshot fits if the log contains its last entry or ends before it. In the second case a crash
/// interrupted its installation; the snapshot is committed state, so the log is reset. A damaged
/// snapshot is skipped if the log reaches back to an older one. It is then removed, because it
/// would be sent to peers and outlive the valid one.
///
/// Without a snapshot, a seed that fits takes its place.
///
/// An empty disk bootstraps with `initial_members`, if there are any. All of them write the same
/// committed first entry, and later starts take the configuration from the log.
pub(super) fn restart(
    log: &mut dyn LogStore,
    recovered: Recovered,
    snapshots: &SnapshotStore,
    machine: &mut impl StateMachine,
    initial_members: &Membership,
    options: StartOptions,
    id: NodeId,
) -> Result<Restart, RaftError> {
    let Recovered { mut hard_state, mut vote_floor, .. } = recovered;
    let log_snapshot = recovered.snapshot.index;
    let old = log.old_at_open();
    let mut damaged: Vec<(SnapshotMeta, SnapshotError)> = Vec::new();
    for meta in snapshots.list()? {
        let fit = fit(&recovered, &old, meta);
        if fit == Fit::Unrelated {
            continue;
        }
        let members = match load(snapshots, machine, meta) {
            Ok(members) => members,
            Err(RaftError::Snapshot(error @ SnapshotError::Corrupt { .. })) => {
                log::error!("{error}");
                damaged.push((meta, error));
                continue;
            }
            Err(error) => return Err(error),
        };
        if fit == Fit::InLog {
            damaged.iter().try_for_each(|(meta, _)| snapshots.remove(*meta))?;
        }
        return continue_after(log, recovered, meta, members);
    }
    let is_new = recovered.hard_state == HardState::default() && recovered.entries.is_empty();
    if let Some(Seed { position, members }) = options.seed
        && fit(&recovered, &old, position) != Fit::Unrelated
    {
        damaged.iter().try_for_each(|(meta, _)| snapshots.remove(*meta))?;
        let mut restart = continue_after(log, recovered, position, members)?;
        if planted(Bug::VoteLostBeforeSnapshot) {
            restart.hard_state.vote = None;
        }
        return Ok(Restart { is_new, is_seeded: true, ..restart });
    }
    let first_index = first_index(&recovered, &old);
    if first_index > 1 {
        let expected =
            if initial_members.is_empty() { &options.expected_members } else { initial_members };
        if !has_other_voter(&recovered, &old, snapshots, expected, id) {
            let newest = damaged.into_iter().next().map(|(_, error)| error.into());
            return Err(newest.unwrap_or(RaftError::SnapshotMissing { first_index }));
        }
        let last = recovered.entries.last().map_or(recovered.snapshot, Entry::position);
        log::error!(
            "no snapshot is left that entry {first_index} of the log could follow: this member \
             begins from nothing, gets everything up to entry {} from the others, and until then \
             does not lead",
            last.index
        );
        log.forget(last)?;
        (vote_floor, hard_state.commit) = (vote_floor.later(last), 0);
        return Ok(Restart { hard_state, vote_floor, ..Restart::default() });
    }
    if is_new && !damaged.is_empty() {
        // The snapshot is the only data, as after a restore. Bootstrapping would silently lose it.
        return Err(RaftError::Snapshot(damaged.remove(0).1));
    }
    damaged.iter().try_for_each(|(meta, _)| snapshots.remove(*meta))?;
    let mut entries = recovered.entries;
    if is_new && !initial_members.is_empty() {
        let entry =
            Entry { index: 1, term: 1, kind: EntryKind::Members, data: initial_members.encode() };
        hard_state = HardState { term: 1, vote: None, commit: 1 };
        entries.push(entry);
        log.append(Some(&hard_state), &entries)?;
        log.sync()?;
    }
    Ok(Restart { hard_state, entries, log_snapshot, vote_floor, is_new, ..Restart::default() })
}

/// Continues from a state that fits the log, and resets the log if the state is ahead of it.
fn continue_after(
    log: &mut dyn LogStore,
    recovered: Recovered,
    snapshot: SnapshotMeta,
    members: Membership,
) -> Result<Restart, RaftError> {
    let Recovered { mut hard_state, vote_floor, .. } = recovered;
    let (entries, log_snapshot) = if fit(&recovered, &log.old_at_open(), snapshot) == Fit::InLog {
        (recovered.entries, recovered.snapshot.index)
    } else {
        if hard_state.term < snapshot.term {
            (hard_state.term, hard_state.vote) = (snapshot.term, None);
        }
        hard_state.commit = snapshot.index;
        log.reset(snapshot, hard_state)?;
        (Vec::new(), snapshot.index)
    };
    let restart = Restart::default();
    Ok(Restart { hard_state, snapshot, members, entries, log_snapshot, vote_floor, ..restart })
}

/// Restores a snapshot, verifying it in the same pass. Returns its members.
pub(super) fn load(
    snapshots: &SnapshotStore,
    machine: &mut impl StateMachine,
    meta: SnapshotMeta,
) -> Result<Membership, RaftError> {
    // Later reads bypass the page cache, which could hide the damage that they would meet.
    let open = match machine.file_backed() {
        Some(_) => SnapshotStore::open_uncached,
        None => SnapshotStore::open_reader,
    };
    let mut content = open(snapshots, meta)?;
    let restore = || match machine.file_backed() {
        Some(machine) => {
            let file = content.state_file();
            machine.restore_from(&mut content, file)
        }
        None => machine.restore(&mut content),
    };
    if let Err(source) = squall_fiber::offload_if(true, restore) {
        // The state machine's error does not say whether the file is corrupt.
        open(snapshots, meta)?.finish()?;
        return Err(RaftError::Restore { index: meta.index, source });
    }
    let members = content.members().clone();
    content.finish()?;
    Ok(members)
}

/// Whether the latest readable configuration has another voter, which can supply the lost state.
fn has_other_voter(
    recovered: &Recovered,
    old: &Outline,
    snapshots: &SnapshotStore,
    initial_members: &Membership,
    id: NodeId,
) -> bool {
    let in_log = recovered.entries.iter().rev().find(|entry| entry.kind == EntryKind::Members);
    let in_log =
        in_log.or(old.configurations().last()).and_then(|entry| Membership::decode(&entry.data));
    // The configuration at the start of a damaged snapshot may be intact.
    let in_snapshot = || {
        let metas = snapshots.list().ok()?;
        metas.into_iter().find_map(|meta| Some(snapshots.open_reader(meta).ok()?.members().clone()))
    };
    let members = in_log.or_else(in_snapshot).unwrap_or_else(|| initial_members.clone());
    // A node without initial members has joined an existing group.
    members.is_empty() || members.ids().any(|other| other != id && members.is_voter(other))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fit {
    /// The log continues from the snapshot.
    InLog,
    /// The snapshot supersedes the log.
    Ahead,
    /// The log neither reaches back to it nor ends before it.
    Unrelated,
}

/// Returns the first entry of a log, or the index at which an empty one continues.
pub(super) fn first_index(recovered: &Recovered, old: &Outline) -> Index {
    let first = old.first().or(recovered.entries.first().map(Entry::position));
    first.map_or(recovered.snapshot.index + 1, |first| first.index)
}

pub(super) fn fit(recovered: &Recovered, old: &Outline, meta: SnapshotMeta) -> Fit {
    let in_entries =
        recovered.entries.iter().find(|entry| entry.index == meta.index).map(|entry| entry.term);
    let noted = (recovered.snapshot.index == meta.index).then_some(recovered.snapshot.term);
    // A compacted entry was committed, so its term cannot differ.
    let term = in_entries.or(old.term(meta.index)).or(noted).unwrap_or(meta.term);
    let last = recovered.entries.last().map_or(recovered.snapshot, Entry::position);
    if term == meta.term && (first_index(recovered, old) - 1..=last.index).contains(&meta.index) {
        Fit::InLog
    } else if meta.index > recovered.snapshot.index {
        Fit::Ahead
    } else {
        Fit::Unrelated
    }
}
