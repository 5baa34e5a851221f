//! The write-ahead log: a member's entries and hard state, in segment files of one directory.
//!
//! Owns the directory's files and nothing else. It must not know what an entry means, who committed it, or
//! when to compact; it never starts anything and never waits but for the disk. One owner calls it (the group's log writer).
//!
//! # Files
//!
//! | name | what it is |
//! |---|---|
//! | `wal.lock` | held with `flock` while the log is open; never removed |
//! | `NNN.wal` | segment number NNN; the numbers of the live segments are consecutive |
//! | `NNN.spare` | a segment taken out of use, whose blocks the next new segment will use |
//! | `wal.reserve` | zeroes: room for some more records when the disk is full |
//! | `wal.synced` | a note of how far the last segment was synced |
//! | `wal.term` | a copy of the term, for when the last segment is unreadable (`term_copy.rs`) |
//! | `NNN.damaged` | a segment of a log that was damaged, kept until the member has everything again |
//! | `NNN.wal.tmp` | a segment that was being created when the process died; removed at the next open |
//!
//! # Format, version 2
//!
//! Numbers are little-endian. A **segment** starts with a header of 4,096 bytes, which is synced before the file gets
//! its name and never changes in that life of the file:
//!
//! | bytes | field |
//! |---|---|
//! | 8, 4 | magic `SQUALWAL`, version |
//! | 4 | salt: random, never 0, new in each life of the file |
//! | 16, 8 | cluster id, node id |
//! | 8 | incarnation: random, never 0, drawn when the log was created; the same in all segments |
//! | 8 | sequence number, as in the name |
//! | 4 | 1 if the log restarts here (after an installed snapshot), else 0 |
//! | 4, 8 | link and offset at which the records of the segment before end |
//! | 24 | hard state: term, vote (0: none), commit |
//! | 16 | snapshot: index, term |
//! | 8, 8 | first index that must be in the log, index after the last |
//! | 16 | promise: index and term of the last entry that the log had before damage cut it; 0 if none did |
//! | ... | zeroes |
//! | 4, at 4,092 | CRC-32C of all before |
//!
//! **Records** follow, each at a multiple of 8, each with a header of 32 bytes:
//!
//! | bytes | field |
//! |---|---|
//! | 4 | the segment's salt |
//! | 4 | CRC-32C of the rest of this header, seeded with the segment header's CRC and the record's offset |
//! | 4 | CRC-32C of the payload with its padding |
//! | 4 | link: the header CRC of the record before, or of the segment |
//! | 8 | `synced_to`: all before this offset in the segment was durable when the record was written |
//! | 4, 1, 3 | length of the payload without padding, kind, zeroes |
//!
//! | kind | payload |
//! |---|---|
//! | 1 hard state | term, vote, commit: 8 bytes each |
//! | 2 entries | index of the first, count: 8 each; then for each entry: term 8, length 4, kind 4 (0 command, 1 no-op, 2 members), data |
//! | 3 compaction | snapshot index and term, first index kept: 8 each |
//! | 4 seal | none |
//!
//! An entries record whose first index is not above the last one replaces the log from there on. After the last record
//! come at least 32 zero bytes, up to the end of the block of 4,096. What lies behind is of no meaning: zeroes written in
//! advance, or an older life of the file. No stale record passes: salt and seed (64 bits) say which life it is from.
//!
//! A **seal** is a header whose `synced_to` is its own offset: it stands for "all before this was synced". It is no part of the chain, and stands in
//! the **note**, `wal.synced`: 8 bytes with the offset that it is for, then the seal, and both once more. (Earlier builds wrote it
//! behind the last record, where it is still understood.) The note is written through the page cache after each sync, never synced itself.
//!
//! Records are written in whole blocks, so a write repeats what its first block held before. A disk that loses power in the middle leaves of each
//! sector what it had or what it was to have, and for those earlier records that is the same.
//!
//! A segment ends where its successor's header says: the successor is created after the sync of all before.
//!
//! # What a crash leaves, and what the next open makes of it
//!
//! | crash or fault | found | verdict |
//! |---|---|---|
//! | before a write ended | any part of what it was to write, even later records without earlier ones | **torn tail**: cut at the first bad record, logged, reported in [`Recovered::torn_tail`]; the log goes on in a new segment, whose header makes the cut final, so nothing is overwritten |
//! | process killed, system alive | all that was written, perhaps in memory only | kept; what neither a record nor the note proves to be synced is written again before anything is built on it |
//! | while a segment is created | `.wal.tmp`, or a `.spare` with a new header | removed; still a spare |
//! | while segments are taken out of use | some of them, perhaps not the oldest | the newest unbroken run is the log, if it is complete; the others go |
//! | between a reset's new segment and the removal of the old | both | the new segment's header says that the log restarts |
//! | a damaged record, with a later genuine header whose `synced_to` lies behind it, or with a later segment | | **corrupt**: cut there, with a promise to get the rest from the other members (`salvage.rs` says why that is safe) |
//! | a damaged segment header, a missing segment | | **corrupt**, as above: headers and names are durable before they are used |
//! | the same, and the last term or vote may be lost with it | | [`WalError::Corrupt`], nothing is changed: the member must be replaced |
//! | an unreadable sector | EIO, eight times in a row | **corrupt**, as above; in the last segment see [`Wal::open_replica`] |
//! | a bit flipped behind the end | | harmless |
//!
//! The verdict needs the header of any later record, or the note, whose checksums do not depend on the damaged one.
//! One case cannot be told apart from a torn write: damage to the very last batch of records when the note of it
//! was lost, which takes damage *and* a loss of power in the seconds between the sync and the kernel's write-back of the note.
//! Then the batch is cut, as if its sync had never ended; [`Recovered::torn_tail`] tells.
//!
//! # Failure
//!
//! After a failed write or sync the kernel may drop the data, mark the pages clean, and report success the next
//! time. So nothing is retried: the log is poisoned, and each later call returns [`WalError::Poisoned`]. The one
//! exception is a full disk found while room is made, before anything of the call was written: the call
//! returns [`WalError::NoSpace`], had no effect, and may be repeated when there is room. Before that the log takes its
//! reserve, a file whose blocks it has, as its next segment: so it can still note votes, the deletion of keys, and the
//! compaction that makes room. Whoever owns the log learns of that from [`Wal::has_reserve`], and should give it nothing large
//! until [`Wal::make_reserve`] has found room for a new one.
//!
//! # Cost
//!
//! Space is written with zeroes ahead of its use, a slice at a time, because a synced write that does not change the
//! file's length or its extents takes about half the time; recycled segments need no zeroes.
//! [`Wal::append`] copies into a buffer; [`Wal::sync`] is one write past the page cache (O_DIRECT and O_DSYNC) and one of 80 bytes into it. In a fiber the
//! former goes through io_uring. Three writers at a time on one disk, Linux 6.18, ext4, medians: 336 µs and 62 µs of the system's processor time for each;
//! a write through the page cache with an `fdatasync` on another thread 438 µs and 113 µs. (To link write and `fdatasync` in io_uring is slower
//! than either: the kernel hands the second to a thread of its own.)

mod codec;
pub(crate) mod disk;
mod error;
pub mod inspect;
pub(crate) mod reader;
mod recovery;
mod repair;
pub(crate) mod scrub;
mod segment;
mod term_copy;

#[cfg(test)]
pub(crate) mod crash_disk;
#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod full_disk_tests;

use std::collections::VecDeque;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::core::deque::TakeFront;
use crate::core::types::{Entry, HardState, Index, SnapshotMeta};
use crate::planted::{PlantedBug, planted};
use codec::{
    ENTRY_BYTES_MAX, HEADER_BYTES, LogState, Payload, RECORD_HEADER_BYTES, RecordHeader, Tail,
};
use disk::{DirLock, Disk, DiskFault, OsDisk, create_dir_durably};
pub use error::WalError;
use recovery::Recovery;
use repair::RepairPlan;
use segment::{ActiveSegment, ClosedSegment, END_BYTES, SegmentStore};

/// Whose log or snapshot it is; written into every file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster, drawn at random when it was created.
    pub cluster_id: [u8; 16],
    /// The member.
    pub node_id: u64,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of cluster {:032x}", self.node_id, u128::from_be_bytes(self.cluster_id))
    }
}

/// Sizes of the log's files.
#[derive(Debug, Clone, Copy)]
pub struct WalOptions {
    /// A segment is closed when the next append would take it beyond this size. A larger append gets a segment
    /// of its own, as large as needed. Default 64 MiB.
    pub segment_bytes: u64,
    /// Zeroes are written ahead in slices of this size; 0 writes none. Default 128 KiB: the sync that needs a new
    /// slice waits for it.
    pub zeroed_slice_bytes: u64,
    /// Segments kept for use again after a compaction. Default 2.
    pub spare_segments_max: usize,
    /// What is kept for when the disk is full; 0 keeps nothing. Default 8 MiB.
    pub reserve_bytes: u64,
}

impl Default for WalOptions {
    fn default() -> WalOptions {
        WalOptions {
            segment_bytes: 64 << 20,
            zeroed_slice_bytes: 128 << 10,
            spare_segments_max: 2,
            reserve_bytes: 8 << 20,
        }
    }
}

/// What [`Wal::open`] found.
#[derive(Debug)]
pub struct Recovered {
    /// The last one appended. Its `commit` is moved into the bounds of the log: a hint can outlive the entries of
    /// a torn tail.
    pub hard_state: HardState,
    /// The snapshot of the last compaction or reset; index 0 when there was none.
    pub snapshot: SnapshotMeta,
    /// The log, without a gap. It starts at the `keep_from` of the last compaction, which is at most
    /// `snapshot.index + 1`: so it may overlap the snapshot. See [`Recovered::entries_after`].
    pub entries: Vec<Entry>,
    /// The last position that the log had when damage took entries from it, zeroes if none ever did: see [`Wal::open_or_mend`]. Until the log
    /// reaches it again, others may rely on entries that are not here.
    pub vote_floor: SnapshotMeta,
    /// Drawn at random when the log was created, never 0: tells it from any other log that may exist under the same identity, before
    /// it or after.
    pub incarnation: u64,
    /// Where the log was cut, if a crash interrupted a write.
    pub torn_tail: Option<TornTail>,
}

impl Recovered {
    /// The entries behind `index`, or `None` when the log does not reach back to it. With the index of a
    /// snapshot, that of the log or an older one, this tells whether a restart from it is possible.
    #[must_use]
    pub fn entries_after(&self, index: Index) -> Option<&[Entry]> {
        let first = self.entries.first().map_or(self.snapshot.index + 1, |entry| entry.index);
        let skipped = usize::try_from(index.checked_add(1)?.checked_sub(first)?).ok()?;
        self.entries.get(skipped..)
    }
}

/// Where a log was cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    /// The segment.
    pub file: PathBuf,
    /// The offset of the first bad record, in bytes: the log ends there.
    pub offset: u64,
    /// Record headers found whole behind the cut: none of them was ever acknowledged.
    pub later_records: usize,
}

/// An open log.
///
/// Dropping it loses what was appended and not synced, as a crash does.
pub struct Wal {
    store: SegmentStore,
    /// Closed segments, oldest first. All of their bytes are durable.
    closed: VecDeque<ClosedSegment>,
    active: ActiveSegment,
    /// Records not yet written: they end at `active.tail.end`.
    buffer: Vec<u8>,
    state: LogState,
    poison: Option<String>,
    /// The term in `wal.term`; `None` if the log keeps no copy.
    copied_term: Option<u64>,
    _lock: DirLock,
}

const LOCK_NAME: &str = "wal.lock";

/// What entries leave free in a log without a reserve, for the record of a compaction.
const COMPACTION_SPACE_BYTES: usize = 256;
/// The buffer is written out when it has grown to this size, and is not kept much larger.
const BUFFER_BYTES: usize = 1 << 20;

impl Wal {
    /// Opens the log in `dir`, or creates an empty one, and reads it back. What is returned is durable. A torn
    /// tail is cut and logged as a warning.
    ///
    /// # Blocking
    ///
    /// Reads the whole log, and syncs.
    ///
    /// # Errors
    ///
    /// [`WalError::WrongIdentity`], [`WalError::Locked`], [`WalError::Unsupported`] and [`WalError::Corrupt`]
    /// leave the directory as it was. [`WalError::NoSpace`] and [`WalError::Io`] lose nothing.
    pub fn open(
        dir: &Path,
        identity: Identity,
        options: WalOptions,
    ) -> Result<(Wal, Recovered), WalError> {
        Wal::open_on(Arc::new(OsDisk), dir, identity, options, false)
    }

    /// As [`Wal::open`], for a member that has peers. A log that is damaged in its middle is cut there if all that others must be able to
    /// rely on can still be proven: [`Recovered::promised`] says up to where it went, and the member must keep that promise
    /// ([`Raft::promise`](crate::core::Raft::promise)). The damaged files are kept beside it as `*.damaged`.
    ///
    /// # Blocking
    ///
    /// As [`Wal::open`].
    ///
    /// # Errors
    ///
    /// As [`Wal::open`].
    pub fn open_or_mend(
        dir: &Path,
        identity: Identity,
        options: WalOptions,
    ) -> Result<(Wal, Recovered), WalError> {
        Wal::open_on(Arc::new(OsDisk), dir, identity, options, true)
    }

    /// Opens a log as [`Wal::open_or_mend`] does, and keeps a second copy of the term.
    ///
    /// `peers_have_quorum` says that the other members can elect a leader without this one. Then a
    /// log whose last segment is unreadable starts empty in the next term.
    ///
    /// # Blocking
    ///
    /// As [`Wal::open`].
    ///
    /// # Errors
    ///
    /// As [`Wal::open`].
    pub fn open_replica(
        dir: &Path,
        identity: Identity,
        options: WalOptions,
        peers_have_quorum: bool,
    ) -> Result<(Wal, Recovered), WalError> {
        let (mut wal, recovered) = match Wal::open_or_mend(dir, identity, options) {
            Err(error) if error.is_unreadable() && peers_have_quorum => {
                let path = dir.join(LOCK_NAME);
                let lock = DirLock::acquire(&path)?.ok_or(WalError::Locked { path })?;
                let Some(plan) = term_copy::plan_empty_log(dir, &identity)? else {
                    return Err(error);
                };
                let store = SegmentStore::new(
                    Arc::new(OsDisk),
                    dir,
                    identity,
                    Some(plan.incarnation),
                    options,
                    Vec::new(),
                )?;
                Wal::repair(store, lock, plan, &error)?
            }
            opened => opened?,
        };
        wal.copy_term()?;
        Ok((wal, recovered))
    }

    fn copy_term(&mut self) -> Result<(), WalError> {
        let term = self.state.hard_state.term;
        self.copied_term = Some(term);
        self.store.copy_term(term).map_err(|fault| self.fatal(fault))
    }

    /// Returns whose log is in `dir`; `None` if no segment header can be read.
    ///
    /// # Blocking
    ///
    /// Reads segment headers.
    #[must_use]
    pub fn stored_identity(dir: &Path) -> Option<Identity> {
        let none = Identity { cluster_id: [0; 16], node_id: 0 };
        repair::segment_files(dir).ok()?.into_iter().find_map(|(sequence, path)| {
            match recovery::read_segment_header(path, sequence, &none) {
                Err(WalError::WrongIdentity { found, .. }) => Some(found),
                _ => None,
            }
        })
    }

    pub(crate) fn open_on(
        disk: Arc<dyn Disk>,
        dir: &Path,
        identity: Identity,
        options: WalOptions,
        mends: bool,
    ) -> Result<(Wal, Recovered), WalError> {
        let lock_path = dir.join(LOCK_NAME);
        if !lock_path.exists() {
            // A copied directory has no lock file yet: not even that may be added to another node's data.
            match recovery::list(dir, &identity) {
                Err(error) if mends && error.is_damage() => {}
                listed => drop(listed?),
            }
            create_dir_durably(&*disk, dir)?;
        }
        let lock = DirLock::acquire(&lock_path)?.ok_or(WalError::Locked { path: lock_path })?;
        // Read again before anything is given up: a disk may return the wrong bytes once.
        let read = match recovery::read(dir, &identity) {
            Err(error) if error.is_damage() => recovery::read(dir, &identity),
            read => read,
        };
        let (listing, recovery) = match read {
            Err(error) if mends && error.is_damage() => {
                let Some(repair) = repair::plan_repair(dir, &identity)? else { return Err(error) };
                let incarnation = Some(repair.incarnation);
                let store =
                    SegmentStore::new(disk, dir, identity, incarnation, options, Vec::new())?;
                return Wal::repair(store, lock, repair, &error);
            }
            read => read?,
        };
        let incarnation = recovery.segments.last().map(|segment| segment.header.incarnation);

        // The directory is sound and ours: from here on it may be changed.
        let mut store =
            SegmentStore::new(disk, dir, identity, incarnation, options, listing.spares)?;
        store.fill_reserve()?;
        for path in &listing.leftovers {
            store.remove(path)?;
        }
        let Recovery { segments, obsolete, state, entries, end } = recovery;
        for segment in &obsolete {
            store.remove(&segment.path)?;
        }
        if end.as_ref().is_some_and(|end| end.torn.is_some() || end.synced_to < end.tail.end) {
            // A killed process may have renamed the file that is written next.
            store.sync_dir()?;
        }
        let (closed, active) = store.resume(&segments, state, end.as_ref())?;
        let has_caught_up = entries
            .last()
            .map_or(state.snapshot, |last| SnapshotMeta { index: last.index, term: last.term });
        if (has_caught_up.term, has_caught_up.index)
            >= (state.vote_floor.term, state.vote_floor.index)
        {
            for path in &listing.damaged {
                store.remove(path)?;
            }
        }
        store.sync_dir()?;

        let torn_tail = end.and_then(|end| end.torn);
        if let Some(torn) = &torn_tail {
            log::warn!(
                "{}: cut a torn tail at byte {}, before entry {}; {} later records were dropped, none of them acknowledged",
                torn.file.display(),
                torn.offset,
                state.next_index,
                torn.later_records
            );
        }
        let commit = state.hard_state.commit.clamp(state.snapshot.index, state.next_index - 1);
        let hard_state = HardState { commit, ..state.hard_state };
        let incarnation = store.incarnation;
        let LogState { snapshot, vote_floor, .. } = state;
        let recovered =
            Recovered { hard_state, snapshot, entries, vote_floor, incarnation, torn_tail };
        let wal = Wal {
            store,
            closed,
            active,
            buffer: Vec::new(),
            state,
            poison: None,
            copied_term: None,
            _lock: lock,
        };
        Ok((wal, recovered))
    }

    /// Begins the log anew with what is left of a damaged one.
    fn repair(
        mut store: SegmentStore,
        lock: DirLock,
        repair: RepairPlan,
        damage: &WalError,
    ) -> Result<(Wal, Recovered), WalError> {
        let RepairPlan { mut state, entries, files, incarnation, last_sequence } = repair;
        let LogState { hard_state, snapshot, vote_floor, .. } = state;
        let last_index = snapshot.index + entries.len() as u64;
        if let WalError::Corrupt { file, offset, reason, .. } = damage {
            log::error!("{} is corrupt at byte {offset}: {reason}", file.display());
        } else {
            log::error!("{damage}");
        }
        if last_index < vote_floor.index {
            log::error!(
                "the log goes on from entry {last_index}: what followed, up to entry {} of term {}, is to be fetched from the other \
                 members, and until then this one does not lead. Replace the disk if it is failing",
                vote_floor.index,
                vote_floor.term
            );
        }
        // As soon as the new segment has its name it is the log, and a crash may come before it has the entries: then they are promised.
        if let Some(last) = entries
            .last()
            .filter(|last| (last.term, last.index) > (vote_floor.term, vote_floor.index))
        {
            state.vote_floor = SnapshotMeta { index: last.index, term: last.term };
        }
        let vote_floor = state.vote_floor;
        store.fill_reserve()?;
        let draft = store.draft(last_sequence + 1, Tail { end: 0, link: 0 }, state, true)?;
        let active = store.publish(draft)?;
        let (closed, buffer, poison) = (VecDeque::new(), Vec::new(), None);
        let mut wal =
            Wal { store, closed, active, buffer, state, poison, copied_term: None, _lock: lock };
        wal.append(None, &entries)?;
        wal.sync()?;
        // Only now: until here a crash may leave the damaged log alone, from which the same is made again.
        for file in files {
            wal.store.set_aside(&file)?;
        }
        wal.store.sync_dir()?;
        Ok((
            wal,
            Recovered { hard_state, snapshot, entries, vote_floor, incarnation, torn_tail: None },
        ))
    }

    /// Appends a hard state, entries, or both in this order. Nothing is durable before [`Wal::sync`]; a crash
    /// before keeps any prefix of what was appended since the last sync.
    ///
    /// The entries have consecutive indices. The first may be at most one above the last index of the log; if it is
    /// not above it, the log is replaced from there on.
    ///
    /// # Blocking
    ///
    /// Copies the entries. Writes to the disk when a megabyte is buffered or a slice of zeroes is due, and
    /// syncs when a segment is full.
    ///
    /// # Errors
    ///
    /// [`WalError::OutOfOrder`] and [`WalError::TooLarge`]: the caller's bug, no effect. [`WalError::NoSpace`] without
    /// poison (see the module's text): no effect. All else is fatal.
    pub fn append(
        &mut self,
        hard_state: Option<&HardState>,
        entries: &[Entry],
    ) -> Result<(), WalError> {
        self.check_poison()?;
        self.check_entries(entries)?;
        let hard_state_payload = hard_state.map(Payload::HardState);
        let batches = || codec::record_batches(entries).map(Payload::Entries);
        let bytes = hard_state_payload.iter().map(record_bytes).sum::<usize>()
            + batches().map(|batch| record_bytes(&batch)).sum::<usize>();
        if bytes == 0 {
            return Ok(());
        }
        let deferred =
            if entries.is_empty() || self.has_reserve() { 0 } else { COMPACTION_SPACE_BYTES };
        self.make_room(bytes + deferred)?;
        if let Some(payload) = hard_state_payload {
            self.push(&payload)?;
        }
        for payload in batches() {
            self.push(&payload)?;
        }
        if let Some(hard_state) = hard_state {
            self.state.hard_state = *hard_state;
        }
        if let [first, ..] = entries {
            if first.index < self.state.next_index {
                for segment in &mut self.closed {
                    segment.last_live = segment.last_live.min(first.index - 1);
                }
            }
            self.state.next_index = first.index + entries.len() as u64;
            self.active.last_live = self.state.next_index - 1;
        }
        Ok(())
    }

    /// Makes everything appended durable, with one write that is synced; does nothing when nothing is waiting.
    ///
    /// # Blocking
    ///
    /// Waits for the disk.
    ///
    /// # Errors
    ///
    /// All are fatal: the log is poisoned, and what was appended since the last sync may or may not be durable.
    pub fn sync(&mut self) -> Result<(), WalError> {
        self.check_poison()?;
        self.flush()?;
        if self.copied_term.is_some_and(|term| term != self.state.hard_state.term) {
            self.copy_term()?;
        }
        self.store.note(&mut self.active).map_err(|fault| self.fatal(fault))
    }

    /// Notes durably that `snapshot` covers the log up to its index, and gives up the entries before
    /// `keep_from`, which may be lower to serve followers that lag. Segments that hold no other entry are recycled or removed.
    ///
    /// The snapshot itself must be durable before.
    ///
    /// # Blocking
    ///
    /// Waits for the disk: everything appended before is synced, too.
    ///
    /// # Errors
    ///
    /// [`WalError::BadCompaction`] when the snapshot is older than the log's or newer than its last entry, or when
    /// `keep_from` is before what an earlier compaction kept or behind the snapshot: the caller's bug, no effect. Else as
    /// [`Wal::append`] and [`Wal::sync`].
    pub fn compact(&mut self, snapshot: SnapshotMeta, keep_from: Index) -> Result<(), WalError> {
        self.check_poison()?;
        let state = LogState { snapshot, first_index: keep_from, ..self.state };
        let backwards =
            snapshot.index < self.state.snapshot.index || keep_from < self.state.first_index;
        if backwards || !state.is_sound() {
            return Err(self.bad_compaction(snapshot, keep_from));
        }
        let payload = Payload::Compaction(snapshot, keep_from);
        self.make_room(record_bytes(&payload))?;
        self.push(&payload)?;
        self.sync()?;
        self.state = state;
        self.drop_closed(|segment| {
            segment.last_live < keep_from + u64::from(planted(PlantedBug::NeededSegmentRemoved))
        })
    }

    /// Starts the log anew behind `snapshot`, which was installed and is durable: all entries are given up.
    /// Durable when it returns; a crash leaves either the old log or the new one.
    ///
    /// # Blocking
    ///
    /// Waits for the disk.
    ///
    /// # Errors
    ///
    /// [`WalError::BadCompaction`] when the log has a later snapshot: the caller's bug, no effect. Else as
    /// [`Wal::append`] and [`Wal::sync`].
    pub fn reset(&mut self, snapshot: SnapshotMeta, hard_state: HardState) -> Result<(), WalError> {
        self.check_poison()?;
        let next_index = snapshot.index.saturating_add(1);
        let vote_floor = self.state.vote_floor;
        let state =
            LogState { hard_state, snapshot, first_index: next_index, next_index, vote_floor };
        if snapshot.index < self.state.snapshot.index || !state.is_sound() {
            return Err(self.bad_compaction(snapshot, next_index));
        }
        self.roll(state, true)?;
        self.drop_closed(|_| true)
    }

    /// Starts the log anew from nothing, because the snapshot before its entries is lost. `last` is the position of the last entry: the log
    /// has promised to have it; see [`Recovered::promised`]. Durable when it returns.
    ///
    /// # Blocking
    ///
    /// Waits for the disk.
    ///
    /// # Errors
    ///
    /// As [`Wal::append`] and [`Wal::sync`].
    pub fn forget(&mut self, last: SnapshotMeta) -> Result<(), WalError> {
        self.check_poison()?;
        let before = self.state.vote_floor;
        let vote_floor =
            if (last.term, last.index) > (before.term, before.index) { last } else { before };
        let hard_state = HardState { commit: 0, ..self.state.hard_state };
        self.roll(LogState { hard_state, vote_floor, ..LogState::EMPTY }, true)?;
        self.drop_closed(|_| true)
    }

    /// Continues in a new segment, so that a compaction can remove the current one.
    pub(crate) fn close_segment(&mut self) -> Result<(), WalError> {
        self.check_poison()?;
        self.roll(self.state, false)
    }

    pub(crate) fn release_space(&mut self) -> Result<(), WalError> {
        self.check_poison()?;
        self.store.release_space(&mut self.active).map_err(|fault| self.fatal(fault))
    }

    pub(crate) fn location(&self) -> (PathBuf, Identity) {
        (self.store.dir.clone(), self.store.identity)
    }

    /// Whether the log has its reserve. It lacks it when the disk is full, or was.
    #[must_use]
    pub fn has_reserve(&self) -> bool {
        self.store.has_reserve()
    }

    /// Makes the reserve anew if there is room. Returns whether the log has it.
    ///
    /// # Blocking
    ///
    /// Writes it to the disk.
    ///
    /// # Errors
    ///
    /// All are fatal; a full disk is none.
    pub fn make_reserve(&mut self) -> Result<bool, WalError> {
        self.check_poison()?;
        self.store.fill_reserve().map_err(|fault| self.fatal(fault))
    }

    /// Bytes of the live segments that are in use; counts neither space written ahead nor spares.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.closed.iter().map(|segment| segment.end).sum::<u64>() + self.active.tail.end
    }

    /// The number of live segments, at least 1.
    #[must_use]
    pub fn segments(&self) -> usize {
        self.closed.len() + 1
    }

    fn check_poison(&self) -> Result<(), WalError> {
        match &self.poison {
            None => Ok(()),
            Some(cause) => Err(WalError::Poisoned { cause: cause.clone() }),
        }
    }

    fn check_entries(&self, entries: &[Entry]) -> Result<(), WalError> {
        let lowest = self.state.snapshot.index + 1;
        let mut next = self.state.next_index;
        for (position, entry) in entries.iter().enumerate() {
            let continues = match position {
                0 => lowest <= entry.index && entry.index <= next,
                _ => entry.index == next,
            };
            // The index after the last must be a number, too.
            let after = entry.index.checked_add(1).filter(|_| continues);
            next = after.ok_or(WalError::OutOfOrder { got: entry.index, lowest, next })?;
            if entry.data.len() > ENTRY_BYTES_MAX {
                let (index, bytes) = (entry.index, entry.data.len());
                return Err(WalError::TooLarge { index, bytes, limit: ENTRY_BYTES_MAX });
            }
        }
        Ok(())
    }

    fn bad_compaction(&self, snapshot: SnapshotMeta, keep_from: Index) -> WalError {
        WalError::BadCompaction {
            snapshot: snapshot.index,
            keep_from,
            current: self.state.snapshot.index,
            next: self.state.next_index,
        }
    }

    /// Poisons the log.
    fn fatal(&mut self, fault: DiskFault) -> WalError {
        let error = WalError::from(fault);
        self.poison = Some(error.to_string());
        error
    }

    /// For calls that only make room: a full disk does not poison, since no record was touched.
    fn fatal_unless_full(&mut self, fault: DiskFault) -> WalError {
        if fault.is_full() { fault.into() } else { self.fatal(fault) }
    }

    /// Makes room for `bytes` of records in the active segment, or in a new one, and zeroes it.
    fn make_room(&mut self, bytes: usize) -> Result<(), WalError> {
        let bytes = (bytes + END_BYTES) as u64;
        let used = self.active.tail.end;
        if used + bytes > self.store.options.segment_bytes && used > HEADER_BYTES as u64 {
            self.roll(self.state, false)?;
        }
        let end = self.active.tail.end + bytes;
        let mut zeroed = self.store.zero(&mut self.active, end);
        if zeroed.as_ref().is_err_and(DiskFault::is_full) && self.store.has_blocks_for(bytes) {
            self.roll(self.state, false)?;
            let end = self.active.tail.end + bytes;
            zeroed = self.store.zero(&mut self.active, end);
        }
        zeroed.map_err(|fault| self.fatal_unless_full(fault))
    }

    /// Puts a record into the buffer; room was made.
    fn push(&mut self, payload: &Payload) -> Result<(), WalError> {
        let start = self.buffer.len();
        let body = start + RECORD_HEADER_BYTES;
        let length = payload.length();
        self.buffer.resize(body, 0);
        payload.encode(&mut self.buffer);
        self.buffer.resize(body + codec::padded(length), 0);

        let active = &mut self.active;
        let header = RecordHeader {
            kind: payload.kind() as u8,
            length: u32::try_from(length).expect("no entry is larger than ENTRY_BYTES_MAX"),
            payload_crc: crc32c::crc32c(&self.buffer[body..]),
            link: active.tail.link,
            synced_to: active.synced_to,
        };
        let (bytes, link) = header.encode(active.chain, active.tail.end);
        self.buffer[start..body].copy_from_slice(&bytes);
        active.tail = Tail { end: active.tail.end + header.record_bytes(), link };
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    /// Writes the buffer. Durable when it returns.
    fn flush(&mut self) -> Result<(), WalError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let written = self.store.write_records(&mut self.active, &self.buffer);
        written.map_err(|fault| self.fatal(fault))?;
        self.buffer.clear();
        self.buffer.shrink_to(2 * BUFFER_BYTES);
        Ok(())
    }

    /// Closes the active segment and goes on in a new one, whose header holds `state`.
    fn roll(&mut self, state: LogState, restarts: bool) -> Result<(), WalError> {
        self.sync()?;
        let (sequence, previous) = (self.active.sequence + 1, self.active.tail);
        let draft = self.store.draft(sequence, previous, state, restarts);
        let draft = draft.map_err(|fault| self.fatal_unless_full(fault))?;
        // Fatal even on a full disk: the new segment may have its name, and then nothing may follow in the old one.
        let active = self.store.publish(draft).map_err(|fault| self.fatal(fault))?;
        self.closed.push_back(std::mem::replace(&mut self.active, active).close());
        self.state = state;
        Ok(())
    }

    /// Takes the oldest closed segments out of use for as long as `is_obsolete` says so.
    fn drop_closed(
        &mut self,
        is_obsolete: impl Fn(&ClosedSegment) -> bool,
    ) -> Result<(), WalError> {
        let mut dropped = false;
        while let Some(segment) = self.closed.take_front_if(&is_obsolete) {
            self.store.retire(&segment).map_err(|fault| self.fatal(fault))?;
            dropped = true;
        }
        if dropped && !planted(PlantedBug::RecycledNameNotSynced) {
            // Before a spare's header may be overwritten: after a crash it must not be found under its old name.
            self.store.sync_dir().map_err(|fault| self.fatal(fault))?;
        }
        Ok(())
    }
}

/// Bytes that a record takes in the file.
fn record_bytes(payload: &Payload) -> usize {
    RECORD_HEADER_BYTES + codec::padded(payload.length())
}
