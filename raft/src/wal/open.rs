//! Opens a log: acts on what `recovery.rs` has found, or on the plan of `repair.rs`.

use std::path::Path;
use std::sync::Arc;

use super::codec::{LogState, Tail};
use super::disk::{DirLock, Disk, OsDisk, create_dir_durably};
use super::found_entries::FoundEntries;
use super::index::{EntryIndex, EntryReader};
use super::journal::attachment::Journaling;
use super::journal::replay::JournalSource;
use super::recovery::{self, Listing, Recovery};
use super::repair::{self, RepairPlan};
use super::segment::{ActiveSegment, END_BYTES, SegmentStore};
use super::{
    Identity, Journal, LOCK_NAME, Load, Recovered, Result, Wal, WalError, WalOptions,
    records_bytes, term_copy,
};
use crate::core::types::HardState;

/// The damage with which a log still opens.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repairs {
    None,
    /// Term and vote survive, and the last position has a bound.
    WithPeers,
    /// The term survives. The other members can elect a leader without this one.
    WithQuorumOfPeers,
}

impl Wal {
    /// Opens or creates the log in `dir` and reads all of it. The result is durable. A torn tail is
    /// truncated with a warning.
    ///
    /// # Errors
    /// [`WalError::WrongIdentity`], [`WalError::Locked`], [`WalError::Unsupported`] and
    /// [`WalError::Corrupt`] leave the directory as it was. [`WalError::NoSpace`] and
    /// [`WalError::Io`] lose nothing.
    pub fn open(dir: &Path, identity: Identity, options: WalOptions) -> Result<(Wal, Recovered)> {
        Wal::open_on(Arc::new(OsDisk), dir, identity, options, Repairs::None)
    }

    /// Like [`Wal::open`], but truncates a corrupt log if term and vote survive. The member needs
    /// peers, and must pass [`Recovered::vote_floor`] to
    /// [`set_vote_floor`](crate::core::Raft::set_vote_floor). Damaged files stay as `*.damaged`.
    pub fn open_or_repair(
        dir: &Path,
        identity: Identity,
        options: WalOptions,
    ) -> Result<(Wal, Recovered)> {
        Wal::open_on(Arc::new(OsDisk), dir, identity, options, Repairs::WithPeers)
    }

    /// Like [`Wal::open_or_repair`], but keeps a second copy of the term.
    ///
    /// `peers_have_quorum` says that the other members can elect a leader without this one. Then a
    /// log whose last segment is unreadable starts empty in the next term, and one whose journal
    /// is damaged is repaired.
    pub fn open_replica(
        dir: &Path,
        identity: Identity,
        options: WalOptions,
        peers_have_quorum: bool,
    ) -> Result<(Wal, Recovered)> {
        Wal::open_journaled(dir, identity, options, peers_have_quorum, None, Load::All)
    }

    /// Like [`Wal::open_replica`], for a log that may share its syncs through `journal`.
    pub(crate) fn open_journaled(
        dir: &Path,
        identity: Identity,
        options: WalOptions,
        peers_have_quorum: bool,
        journal: Option<&Arc<Journal>>,
        load: Load,
    ) -> Result<(Wal, Recovered)> {
        let repairs =
            if peers_have_quorum { Repairs::WithQuorumOfPeers } else { Repairs::WithPeers };
        let source = journal.map_or(JournalSource::OnDisk, |journal| JournalSource::Open(journal));
        let (mut wal, recovered) =
            Wal::open_from(Arc::new(OsDisk), dir, identity, options, repairs, source, load)?;
        wal.journaling = journal.cloned().map(Journaling::new);
        wal.copy_term()?;
        Ok((wal, recovered))
    }

    /// Reads the identity of the log in `dir`. Returns `None` if no segment header is readable.
    #[must_use]
    pub fn stored_identity(dir: &Path) -> Option<Identity> {
        let mut files = repair::segment_files(dir).ok()?.into_iter();
        files.find_map(|(_, path)| Some(recovery::read_any_header(path).ok()?.header.identity))
    }

    /// Reads the incarnation of the log in `dir`. Returns `None` if no segment header with this
    /// identity is readable.
    #[must_use]
    pub fn stored_incarnation(dir: &Path, identity: Identity) -> Option<u64> {
        repair::segment_files(dir).ok()?.into_iter().find_map(|(sequence, path)| {
            Some(recovery::read_segment_header(path, sequence, &identity).ok()?.header.incarnation)
        })
    }

    pub(super) fn open_on(
        disk: Arc<dyn Disk>,
        dir: &Path,
        identity: Identity,
        options: WalOptions,
        repairs: Repairs,
    ) -> Result<(Wal, Recovered)> {
        Wal::open_from(disk, dir, identity, options, repairs, JournalSource::OnDisk, Load::All)
    }

    pub(super) fn open_from(
        disk: Arc<dyn Disk>,
        dir: &Path,
        identity: Identity,
        options: WalOptions,
        repairs: Repairs,
        journal: JournalSource,
        load: Load,
    ) -> Result<(Wal, Recovered)> {
        let lock_path = dir.join(LOCK_NAME);
        if !lock_path.exists() {
            // A copied directory has no lock file yet. Do not add one to another node's data.
            match recovery::list(dir, &identity) {
                Err(error) if repairs != Repairs::None && error.is_damage() => {}
                listed => drop(listed?),
            }
            create_dir_durably(&*disk, dir)?;
        }
        let lock = DirLock::acquire(&lock_path)?.ok_or(WalError::Locked { path: lock_path })?;
        // A disk may return wrong bytes once, so read again before discarding anything.
        let read = match recovery::read(dir, &identity, journal, load) {
            Err(error) if error.is_damage() => recovery::read(dir, &identity, journal, load),
            read => read,
        };
        let has_quorum = repairs == Repairs::WithQuorumOfPeers;
        let (mut listing, recovery) = match read {
            // A repair is final, and the operator may still have the journal.
            Err(error @ WalError::JournalMissing { .. }) => return Err(error),
            Err(error @ WalError::JournalLost { .. }) if !has_quorum => return Err(error),
            Err(error) if repairs != Repairs::None && error.is_damage() => {
                let plan = match repair::plan_repair(dir, &identity, journal, load)? {
                    None if error.is_unreadable() => term_copy::plan_empty_log(dir, &identity)?,
                    Some(RepairPlan {
                        journal_error: Some(error @ WalError::JournalMissing { .. }),
                        ..
                    }) => return Err(error),
                    plan => plan,
                };
                let Some(repair) = plan.filter(|it| has_quorum || !it.needs_quorum_of_peers) else {
                    return Err(error);
                };
                let incarnation = Some(repair.incarnation);
                let store =
                    SegmentStore::new(disk, dir, identity, incarnation, options, Vec::new())?;
                return Wal::repair(store, lock, repair, &error, repairs);
            }
            read => read?,
        };
        let incarnation = recovery.segments.last().map(|segment| segment.header.incarnation);

        // The directory is sound and ours: from here on it may be changed.
        let spares = std::mem::take(&mut listing.spares);
        let store = SegmentStore::new(disk, dir, identity, incarnation, options, spares)?;
        Wal::resume(store, lock, &listing, recovery)
    }

    /// Continues a sound log, and removes the files that it does not need.
    fn resume(
        mut store: SegmentStore,
        lock: DirLock,
        listing: &Listing,
        mut recovery: Recovery,
    ) -> Result<(Wal, Recovered)> {
        store.fill_reserve()?;
        for path in &listing.leftovers {
            store.remove(path)?;
        }
        let (state, end) = (recovery.state, recovery.end.take());
        for segment in &recovery.obsolete {
            store.remove(&segment.path)?;
        }
        if end.as_ref().is_some_and(|end| end.torn.is_some() || end.synced_to < end.tail.end) {
            // A killed process may have renamed the file that is written next.
            store.sync_dir()?;
        }
        let (closed, active) = store.resume(&recovery.segments, state, end.as_ref())?;
        let last = recovery.entries.last().unwrap_or(state.snapshot);
        store.damaged.clone_from(&listing.damaged);
        if last.later(state.vote_floor) == last {
            store.remove_damaged();
        }
        store.sync_dir()?;
        let reader = recovery.entries.reader(&store.dir);
        let mut wal = Wal { closed, reader, ..Wal::new(store, active, state, lock) };
        wal.append_remainder(&recovery.remainder)?;
        let (state, found) = recovery.into_log();
        wal.old_at_open = found.old;
        let entries = found.recent.into();

        let torn_tail = end.and_then(|end| end.torn);
        if let Some(torn) = &torn_tail {
            log::warn!(
                "{}: cut a torn tail at byte {}, before entry {}; {} later records were dropped, \
                 and no acknowledged entry is lost",
                torn.file.display(),
                torn.offset,
                state.next_index,
                torn.later_records
            );
        }
        let commit = state.hard_state.commit.clamp(state.snapshot.index, state.next_index - 1);
        let hard_state = HardState { commit, ..state.hard_state };
        let incarnation = wal.store.incarnation;
        let LogState { snapshot, vote_floor, .. } = state;
        let recovered =
            Recovered { hard_state, snapshot, entries, vote_floor, incarnation, torn_tail };
        Ok((wal, recovered))
    }

    fn new(store: SegmentStore, active: ActiveSegment, state: LogState, lock: DirLock) -> Wal {
        Wal {
            reader: EntryReader::new(&store.dir, EntryIndex::default()),
            store,
            active,
            state,
            _lock: lock,
            closed: Default::default(),
            buffer: Default::default(),
            buffered: Vec::new(),
            old_at_open: Default::default(),
            poison: None,
            copied_term: None,
            journaling: None,
        }
    }

    /// Restarts the log with the intact part of a damaged one.
    fn repair(
        mut store: SegmentStore,
        lock: DirLock,
        repair: RepairPlan,
        damage: &WalError,
        repairs: Repairs,
    ) -> Result<(Wal, Recovered)> {
        let RepairPlan { mut state, mut entries, files, incarnation, last_sequence, .. } = repair;
        let LogState { hard_state, snapshot, vote_floor, .. } = state;
        let last_index = snapshot.index + entries.len();
        if let WalError::Corrupt { file, offset, reason, .. } = damage {
            log::error!("{} is corrupt at byte {offset}: {reason}", file.display());
        } else {
            log::error!("{damage}");
        }
        if repair.needs_quorum_of_peers {
            log::error!(
                "the log continues from entry {last_index} in term {}, and this member does not \
                 lead until the others have elected a leader. Replace the disk if it is failing",
                hard_state.term
            );
        } else if last_index < vote_floor.index {
            log::error!(
                "the log continues from entry {last_index}: the rest, up to entry {} of term {}, \
                 is to be fetched from the other members, and until then this one does not lead. \
                 Replace the disk if it is failing",
                vote_floor.index,
                vote_floor.term
            );
        }
        // The entries may not fit into the new segment, so the floor must cover them.
        let vote_floor = vote_floor.later(entries.last().unwrap_or(vote_floor));
        state.vote_floor = vote_floor;
        store.fill_reserve()?;
        let draft = |store: &mut SegmentStore| {
            store.draft(last_sequence + 1, Tail { end: 0, link: 0 }, state, true)
        };
        let active = draft(&mut store)?;
        let mut wal = Wal::new(store, active, state, lock);
        if let Err(error) = wal.copy(&entries) {
            wal.store.discard(wal.active);
            if !matches!(error, WalError::NoSpace { .. }) || repairs != Repairs::WithQuorumOfPeers {
                return Err(error);
            }
            log::warn!("the intact entries do not fit on the disk; the other members supply them");
            entries.take();
            let active = draft(&mut wal.store)?;
            wal = Wal::new(wal.store, active, state, wal._lock);
        }
        wal.active = wal.store.publish(wal.active)?;
        let commit = hard_state.commit.min(snapshot.index + entries.len());
        let (hard_state, old, entries) =
            (HardState { commit, ..hard_state }, entries.old, entries.recent.into());
        wal.old_at_open = old;
        wal.sync()?;
        // The new segment overrides them already, so a crash before this loses only evidence.
        for file in files {
            wal.store.set_aside(&file)?;
        }
        wal.store.sync_dir()?;
        Ok((
            wal,
            Recovered { hard_state, snapshot, entries, vote_floor, incarnation, torn_tail: None },
        ))
    }

    /// Writes entries of the damaged segments to a draft, however long that becomes. Until it has
    /// its name, a crash or a failure leaves the log as it was.
    fn copy(&mut self, entries: &FoundEntries) -> Result<()> {
        let reader = entries.reader(&self.store.dir);
        let old =
            reader.pieces(self.state.next_index, entries.old.last().map_or(0, |last| last.index));
        for piece in old.chain([Ok(entries.recent.clone().into())]) {
            let piece = piece?;
            let end = self.active.tail.end + (records_bytes(&piece) + END_BYTES) as u64;
            self.store.zero(&mut self.active, end)?;
            self.push_entries(&piece)?;
        }
        self.write_durably()
    }
}
