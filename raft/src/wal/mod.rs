//! The write-ahead log: a member's entries and hard state, in segment files of one directory.
//!
//! Owns the directory's files. It does not interpret entries, decide on compaction or start tasks.
//! The group's log writer is its only writer; other tasks read old entries through `index.rs`.
//!
//! # Files
//!
//! | name | what it is |
//! |---|---|
//! | `wal.lock` | held with `flock` while the log is open; never removed |
//! | `NNN.wal` | segment number NNN; the numbers of the live segments are consecutive |
//! | `NNN.spare` | a retired segment, to be recycled |
//! | `wal.reserve` | zeroes: space for more records when the disk is full |
//! | `wal.synced` | a note of how far the last segment was synced |
//! | `wal.term` | a copy of the term, for when the last segment is unreadable (`term_copy.rs`) |
//! | `NNN.damaged` | a segment from before a repair, kept until the member has caught up |
//! | `NNN.wal.tmp` | an unfinished segment; removed at the next open |
//!
//! # Format, versions 2 and 3
//!
//! Numbers are little-endian. A **segment** starts with a header of 4,096 bytes, which is synced
//! before the file gets its name and does not change until the file is recycled:
//!
//! | bytes | field |
//! |---|---|
//! | 8, 4 | magic `SQUALWAL`, version |
//! | 4 | salt: random, never 0, new when the file is recycled |
//! | 16, 8 | cluster id, node id |
//! | 8 | incarnation: random, never 0, the same in all segments |
//! | 8 | sequence number, as in the name |
//! | 4 | 1 if the log restarts here (after an installed snapshot), else 0 |
//! | 4, 8 | link and offset at which the records of the segment before end |
//! | 24 | hard state: term, vote (0: none), commit |
//! | 16 | snapshot: index, term |
//! | 8, 8 | first index that must be in the log, index after the last |
//! | 16 | vote floor: index, term; 0 if the log never lost entries |
//! | 24 | only in version 3, an attachment: incarnation of the journal, its index, id |
//! | ... | zeroes |
//! | 4, at 4,092 | CRC-32C of all before |
//!
//! **Records** follow, each at a multiple of 8, each with a header of 32 bytes:
//!
//! | bytes | field |
//! |---|---|
//! | 4 | the segment's salt |
//! | 4 | CRC-32C of the other fields, seeded with the segment header's CRC and the offset |
//! | 4 | CRC-32C of the payload with its padding |
//! | 4 | link: the header CRC of the record before, or of the segment |
//! | 8 | `synced_to`: the durable length of the segment when the record was written |
//! | 4, 1, 3 | length of the payload without padding, kind, zeroes |
//!
//! | kind | payload |
//! |---|---|
//! | 1 hard state | term, vote, commit: 8 bytes each |
//! | 2 entries | first index 8, count 8; per entry: term 8, length 4, kind 4, data |
//! | 3 compaction | snapshot index and term, first index kept: 8 each |
//! | 4 seal | none |
//! | 5 attached hard state | as kind 1, then an attachment |
//!
//! Entry kinds are 0 command, 1 no-op, 2 members. An entries record replaces the log from its first
//! index on. At least 32 zero bytes follow the last record, up to the end of its 4,096-byte block.
//! The rest is preallocated zeroes or stale data of a recycled file. Salt and seed (64 bits) keep
//! stale records from verifying.
//!
//! An **attachment** says that the [`Journal`] may have further entries, until the next hard state
//! record. Only a log that uses a journal has version 3 or kind 5, which earlier releases refuse.
//!
//! A **seal** is a header whose `synced_to` is its own offset. It is not part of the chain. The
//! **note**, `wal.synced`, holds two copies of that offset (8 bytes) and the seal. The segment's
//! sequence number (8) and a CRC-32C of incarnation and sequence may follow. The note is written
//! through the page cache after each sync and never synced. A seal after the last record, as
//! earlier releases wrote it, is also accepted.
//!
//! Writes cover whole blocks, so they repeat the earlier records of their first block. This is safe
//! because a power loss leaves each sector either old or new, and both contain those records.
//!
//! A segment is synced before its successor is created, whose header records where it ends.
//!
//! # Recovery
//!
//! - **Interrupted write**: any part of it may be on disk. This *torn tail* is truncated at the
//!   first bad record ([`Recovered::torn_tail`]). The header of a new segment makes that final, so
//!   nothing is overwritten.
//! - **Killed process**: records are kept, and rewritten unless they are proven synced.
//! - **Crash while creating a segment**: a `.wal.tmp` is removed, a `.spare` stays a spare.
//! - **Crash while retiring segments**: the newest unbroken run is the log, if it is complete.
//! - **Crash during a reset**: the new segment's header overrides the old segments.
//! - **Corruption**: a bad record before a later `synced_to` or segment, a bad segment header, a
//!   missing segment, or eight EIO in a row (in the last segment: [`Wal::open_replica`]). The log
//!   is truncated and gets a vote floor (`repair.rs`). If the last term or vote may be lost, the
//!   result is [`WalError::Corrupt`]: nothing changes, and the member must be replaced.
//! - Damage after the end of the records is harmless.
//!
//! Any later record header or the note proves corruption, because their checksums are independent
//! of the damaged record. One case looks like a torn tail and is truncated: damage to the last
//! batch *and* a power loss in the seconds before the kernel writes the note back. If that batch
//! began an attachment, the entries in the journal are dropped with it.
//!
//! # Failure
//!
//! After a failed write or sync, the kernel may drop the data and report success on a retry. So a
//! failure poisons the log: all later calls return [`WalError::Poisoned`]. The exception is a full
//! disk during preallocation: [`WalError::NoSpace`] then has no effect, and the call may be
//! repeated. Before that, the log uses its reserve as the next segment, for votes, deletions and
//! the compaction that frees space. Avoid large appends while [`Wal::has_reserve`] is false.
//!
//! # Cost
//!
//! Segments are zeroed in advance, because a synced write that changes neither length nor extents
//! takes about half the time. Large appends only allocate their blocks, so that they are not
//! written twice. [`Wal::append`] copies into an aligned buffer. [`Wal::sync`] is one write with
//! O_DIRECT and O_DSYNC (through io_uring in a fiber) and 92 bytes to the note. Medians for three
//! writers on one disk, Linux 6.18, ext4: 336 µs with 62 µs of system time, against 438 µs and 113
//! µs for a buffered write with `fdatasync` on another thread. Linking write and `fdatasync` in
//! io_uring is slower than both, because a kernel thread runs the sync.

mod codec;
pub(crate) mod disk;
mod error;
mod found_entries;
mod index;
pub mod inspect;
mod journal;
mod open;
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
use std::path::PathBuf;
use std::sync::Arc;

use crate::bugs::{Bug, planted};
use crate::core::Outline;
use crate::core::deque::TakeFront;
use crate::core::types::{Entry, HardState, Index, SnapshotMeta};
use codec::{
    ENTRY_BYTES_MAX, HEADER_BYTES, LogState, Payload, RECORD_HEADER_BYTES, RecordHeader, Tail,
};
use disk::{Blocks, DirLock, DiskFault};
pub use error::WalError;
pub(crate) use found_entries::Load;
#[doc(hidden)]
pub use index::EntryReader;
use index::{EntryIndex, Place, Span};
pub use journal::Journal;
use journal::attachment::{ATTACHMENT_SPACE_BYTES, Journaling};
use segment::{ActiveSegment, ClosedSegment, END_BYTES, SegmentStore};

type Result<T> = std::result::Result<T, WalError>;

/// The owner of a log or snapshot, as recorded in its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Identity {
    pub cluster_id: [u8; 16],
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
    /// Size limit of a segment. A larger append gets a segment of its own. Default 64 MiB.
    pub segment_bytes: u64,
    /// Unit of preallocation, which delays one sync each; 0 disables it. Default 128 KiB.
    pub zeroed_slice_bytes: u64,
    /// Segments kept for reuse after a compaction. Default 2.
    pub spare_segments_max: usize,
    /// Space reserved for a full disk; 0 disables it. Default 8 MiB.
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

/// The contents of a log when it was opened.
#[derive(Debug)]
pub struct Recovered {
    /// The last hard state. `commit` is clamped to the log, because it can outlive a torn tail.
    pub hard_state: HardState,
    /// The snapshot of the last compaction or reset; index 0 when there was none.
    pub snapshot: SnapshotMeta,
    /// Consecutive entries from the last compaction's `keep_from`. They may overlap the snapshot.
    pub entries: Vec<Entry>,
    /// The last position before the log lost entries to damage; zero if it never did.
    pub vote_floor: SnapshotMeta,
    /// Distinguishes logs with the same identity. Random, never 0, drawn at creation.
    pub incarnation: u64,
    /// Where the log was truncated, if a crash interrupted a write.
    pub torn_tail: Option<TornTail>,
}

impl Recovered {
    /// Returns the entries after `index`, or `None` if the log does not reach it. A restart from a
    /// snapshot at `index` needs them.
    #[must_use]
    pub fn entries_after(&self, index: Index) -> Option<&[Entry]> {
        let first = self.entries.first().map_or(self.snapshot.index + 1, |entry| entry.index);
        let skipped = usize::try_from(index.checked_add(1)?.checked_sub(first)?).ok()?;
        self.entries.get(skipped..)
    }
}

/// An interrupted write that recovery truncated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    /// Path of the segment.
    pub file: PathBuf,
    /// The offset of the first bad record, in bytes: the log ends there.
    pub offset: u64,
    /// Valid record headers in the truncated part. The log loses no acknowledged entry with them.
    pub later_records: usize,
}

/// An open log.
///
/// Dropping it loses unsynced appends, like a crash. All fallible calls may wait for the disk.
pub struct Wal {
    store: SegmentStore,
    /// Closed segments, oldest first. All of their bytes are durable.
    closed: VecDeque<ClosedSegment>,
    active: ActiveSegment,
    /// Empty, or `active.block` and the records not yet written, up to `active.tail.end`.
    buffer: Blocks,
    /// The buffer's records with entries.
    buffered: Vec<Span>,
    pub(crate) reader: Arc<EntryReader>,
    /// The entries before [`Recovered::entries`], until the log restarts.
    pub(crate) old_at_open: Outline,
    state: LogState,
    poison: Option<String>,
    /// The term in `wal.term`; `None` if the log keeps no copy.
    copied_term: Option<u64>,
    journaling: Option<Journaling>,
    _lock: DirLock,
}

const LOCK_NAME: &str = "wal.lock";

/// Bytes kept for a compaction record when the reserve is missing.
const COMPACTION_SPACE_BYTES: usize = 256;
/// The buffer is written out when it has grown to this size.
const BUFFER_BYTES: usize = 1 << 20;

impl Wal {
    /// Appends a hard state, then entries. A crash before [`Wal::sync`] keeps an arbitrary prefix.
    ///
    /// The entries must be consecutive and leave no gap. They replace the log from their first
    /// index on.
    ///
    /// # Blocking
    /// Writes when 1 MiB is buffered, preallocation is due, or the segment is full.
    ///
    /// # Errors
    /// [`WalError::OutOfOrder`] and [`WalError::TooLarge`] have no effect, nor has
    /// [`WalError::NoSpace`] during preallocation. All others poison the log.
    pub fn append(&mut self, hard_state: Option<&HardState>, entries: &[Entry]) -> Result<()> {
        self.check_poison()?;
        self.check_entries(entries)?;
        let hard_state_payload = hard_state.map(Payload::HardState);
        let bytes =
            hard_state_payload.iter().map(record_bytes).sum::<usize>() + records_bytes(entries);
        if bytes == 0 {
            return Ok(());
        }
        let deferred =
            if entries.is_empty() || self.has_reserve() { 0 } else { COMPACTION_SPACE_BYTES };
        let for_journal = self.journaling.as_ref().map_or(0, |_| ATTACHMENT_SPACE_BYTES);
        self.preallocate(bytes + deferred + for_journal)?;
        self.note_append(hard_state, entries, bytes)?;
        if let Some(hard_state) = hard_state {
            self.push_hard_state(*hard_state)?;
        }
        self.push_entries(entries)
    }

    fn push_hard_state(&mut self, hard_state: HardState) -> Result<()> {
        self.state.hard_state = hard_state;
        self.push(&match self.state.attachment {
            Some(attachment) => Payload::AttachedHardState(&hard_state, attachment),
            None => Payload::HardState(&hard_state),
        })
    }

    #[inline(always)]
    fn push_entries(&mut self, entries: &[Entry]) -> Result<()> {
        for batch in codec::record_batches(entries) {
            self.push(&Payload::Entries(batch))?;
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

    /// Makes all appends durable, with at most one synced write to the segment or the journal.
    ///
    /// # Errors
    /// All poison the log. Appends since the last sync may or may not be durable.
    pub fn sync(&mut self) -> Result<()> {
        self.check_poison()?;
        self.sync_appends()
    }

    /// Makes the buffer durable in the segment, and brings the other files up to date.
    fn write_segment(&mut self) -> Result<()> {
        self.write_durably()?;
        if self.copied_term.is_some_and(|term| term != self.state.hard_state.term) {
            self.copy_term()?;
        }
        self.store.record_synced_offset(&mut self.active).map_err(|fault| self.fatal(fault))
    }

    /// Records a durable `snapshot`, syncs, and drops the entries before `keep_from`. Segments
    /// without later entries are recycled or removed.
    ///
    /// # Errors
    /// [`WalError::BadCompaction`], without effect, if an argument moves backwards, `snapshot` is
    /// beyond the log, or `keep_from` leaves a gap after it. Otherwise as [`Wal::append`].
    pub fn compact(&mut self, snapshot: SnapshotMeta, keep_from: Index) -> Result<()> {
        self.check_poison()?;
        let state = LogState { snapshot, first_index: keep_from, attachment: None, ..self.state };
        let backwards =
            snapshot.index < self.state.snapshot.index || keep_from < self.state.first_index;
        if backwards || !state.is_sound() {
            return Err(self.bad_compaction(snapshot, keep_from));
        }
        let payload = Payload::Compaction(snapshot, keep_from);
        // First, while the space for that record is certain.
        self.set_attachment(None)?;
        self.preallocate(record_bytes(&payload))?;
        self.push(&payload)?;
        self.flush()?;
        self.state = state;
        self.reader.update(|index| index.drop_before(keep_from));
        if snapshot.later(state.vote_floor) == snapshot {
            self.store.remove_damaged();
        }
        self.drop_closed(|segment| {
            segment.last_live < keep_from + u64::from(planted(Bug::NeededSegmentRemoved))
        })
    }

    /// Drops all entries and restarts the log after a durable `snapshot`. Atomic and durable.
    ///
    /// # Errors
    /// [`WalError::BadCompaction`] if the log has a later snapshot. Otherwise as [`Wal::append`].
    pub fn reset(&mut self, snapshot: SnapshotMeta, hard_state: HardState) -> Result<()> {
        self.check_poison()?;
        let state = LogState::after(snapshot, hard_state, self.state.vote_floor);
        if snapshot.index < self.state.snapshot.index || !state.is_sound() {
            return Err(self.bad_compaction(snapshot, state.next_index));
        }
        self.roll(state, true)?;
        self.drop_closed(|_| true)
    }

    /// Empties the log durably after the loss of its snapshot. `last`, the position of its last
    /// entry, becomes the [vote floor](Recovered::vote_floor).
    ///
    /// # Errors
    /// As [`Wal::append`] and [`Wal::sync`].
    pub fn forget(&mut self, last: SnapshotMeta) -> Result<()> {
        self.check_poison()?;
        let vote_floor = self.state.vote_floor.later(last);
        let hard_state = HardState { commit: 0, ..self.state.hard_state };
        self.roll(LogState { hard_state, vote_floor, ..LogState::EMPTY }, true)?;
        self.drop_closed(|_| true)
    }

    /// Continues in a new segment, so that a compaction can remove the current one.
    pub(crate) fn close_segment(&mut self) -> Result<()> {
        self.check_poison()?;
        self.roll(self.state, false)
    }

    pub(crate) fn release_space(&mut self) -> Result<()> {
        self.check_poison()?;
        self.journaling.iter().for_each(Journaling::release_space);
        self.store.release_space(&mut self.active).map_err(|fault| self.fatal(fault))
    }

    pub(crate) fn location(&self) -> (PathBuf, Identity) {
        (self.store.dir.clone(), self.store.identity)
    }

    /// Returns whether the reserve exists. It is missing after the disk was full.
    #[must_use]
    pub fn has_reserve(&self) -> bool {
        self.store.has_reserve()
    }

    /// Recreates the reserve if there is free space. Returns whether it exists.
    ///
    /// # Errors
    /// All poison the log. A full disk is not an error.
    pub fn make_reserve(&mut self) -> Result<bool> {
        self.check_poison()?;
        self.store.fill_reserve().map_err(|fault| self.fatal(fault))
    }

    /// Returns the bytes in use, without preallocated space and spares.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.closed.iter().map(|segment| segment.end).sum::<u64>() + self.active.tail.end
    }

    /// Returns the number of live segments, at least 1.
    #[must_use]
    pub fn segments(&self) -> usize {
        self.closed.len() + 1
    }

    fn copy_term(&mut self) -> Result<()> {
        let term = self.state.hard_state.term;
        self.copied_term = Some(term);
        self.store.copy_term(term).map_err(|fault| self.fatal(fault))
    }

    fn check_poison(&self) -> Result<()> {
        match &self.poison {
            None => Ok(()),
            Some(cause) => Err(WalError::Poisoned { cause: cause.clone() }),
        }
    }

    fn check_entries(&self, entries: &[Entry]) -> Result<()> {
        let lowest = self.state.snapshot.index + 1;
        let mut next = self.state.next_index;
        for (position, entry) in entries.iter().enumerate() {
            let continues = match position {
                0 => lowest <= entry.index && entry.index <= next,
                _ => entry.index == next,
            };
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
        let (current, next) = (self.state.snapshot.index, self.state.next_index);
        WalError::BadCompaction { snapshot: snapshot.index, keep_from, current, next }
    }

    /// Poisons the log.
    fn fatal(&mut self, fault: DiskFault) -> WalError {
        let error = WalError::from(fault);
        self.poison = Some(error.to_string());
        error
    }

    /// For preallocation: a full disk does not poison the log, because no record was touched.
    fn fatal_unless_full(&mut self, fault: DiskFault) -> WalError {
        if fault.is_full() { fault.into() } else { self.fatal(fault) }
    }

    /// Preallocates `bytes` for records, in the active segment or a new one.
    fn preallocate(&mut self, bytes: usize) -> Result<()> {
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

    /// Buffers a record. Its space must be preallocated.
    fn push(&mut self, payload: &Payload) -> Result<()> {
        if self.buffer.bytes().is_empty() {
            let block = &self.active.block;
            self.buffer.append(block.len(), |out| out.extend_from_slice(block));
        }
        let (length, bytes) = (payload.length(), record_bytes(payload));
        let record = self.buffer.append(bytes, |out| {
            let start = out.len();
            out.resize(start + RECORD_HEADER_BYTES, 0);
            payload.encode(out);
            out.resize(start + bytes, 0);
        });
        let (header_place, body) = record.split_at_mut(RECORD_HEADER_BYTES);

        let active = &mut self.active;
        let header = RecordHeader {
            kind: payload.kind() as u8,
            length: u32::try_from(length).expect("no entry is larger than ENTRY_BYTES_MAX"),
            payload_crc: crc32c::crc32c(body),
            link: active.tail.link,
            synced_to: active.synced_to,
        };
        let (bytes, link) = header.encode(active.chain, active.tail.end);
        header_place.copy_from_slice(&bytes);
        let (start, end) = (active.tail, active.tail.end + header.record_bytes());
        active.tail = Tail { end, link };
        if let Payload::Entries(entries @ [Entry { index: first, .. }, ..]) = payload {
            let place = Place { sequence: active.sequence, chain: active.chain, start, end };
            self.buffered.push(Span {
                first: *first,
                last: first + entries.len() as u64 - 1,
                place,
            });
        }
        if self.buffer.bytes().len() >= BUFFER_BYTES { self.write_durably() } else { Ok(()) }
    }

    /// Writes the buffer. Durable when it returns.
    fn write_durably(&mut self) -> Result<()> {
        if self.buffer.bytes().is_empty() {
            return Ok(());
        }
        let written = self.store.write_records(&mut self.active, &mut self.buffer);
        written.map_err(|fault| self.fatal(fault))?;
        self.reader.update(|index| self.buffered.drain(..).for_each(|record| index.add(record)));
        Ok(())
    }

    /// Continues in a new segment, whose header holds `state`.
    fn roll(&mut self, state: LogState, restarts: bool) -> Result<()> {
        self.write_segment()?;
        let (sequence, previous) = (self.active.sequence + 1, self.active.tail);
        let draft = self.store.draft(sequence, previous, state, restarts);
        let draft = draft.map_err(|fault| self.fatal_unless_full(fault))?;
        // Fatal even on a full disk: if the rename succeeded, the old segment must not grow.
        let active = self.store.publish(draft).map_err(|fault| self.fatal(fault))?;
        self.closed.push_back(std::mem::replace(&mut self.active, active).close());
        self.state = state;
        if restarts {
            self.reader.update(|index| *index = EntryIndex::default());
            self.old_at_open = Outline::default();
        }
        Ok(())
    }

    /// Retires closed segments, oldest first, while `is_obsolete` holds.
    fn drop_closed(&mut self, is_obsolete: impl Fn(&ClosedSegment) -> bool) -> Result<()> {
        let mut dropped = false;
        while let Some(segment) = self.closed.take_front_if(&is_obsolete) {
            self.store.retire(&segment).map_err(|fault| self.fatal(fault))?;
            dropped = true;
        }
        if dropped && !planted(Bug::RecycledNameNotSynced) {
            // Otherwise a crash could leave a reused spare under its old name.
            self.store.sync_dir().map_err(|fault| self.fatal(fault))?;
        }
        Ok(())
    }
}

fn record_bytes(payload: &Payload) -> usize {
    RECORD_HEADER_BYTES + codec::padded(payload.length())
}

#[inline]
fn records_bytes(entries: &[Entry]) -> usize {
    codec::record_batches(entries).map(|batch| record_bytes(&Payload::Entries(batch))).sum()
}
