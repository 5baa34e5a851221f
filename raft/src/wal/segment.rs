//! The life cycle of segment files: create, reopen, extend, close, recycle.
//!
//! Owns the crash-safe order of writes, syncs and renames. Does not interpret records. Only `Wal`
//! calls it, and decides which failures are fatal.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::codec::{
    Chain, HEADER_BYTES, Kind, LogState, RECORD_HEADER_BYTES, RecordHeader, SegmentHeader, Tail,
};
use super::disk::{Access, BLOCK_BYTES, Blocks, Disk, DiskFault, open_for_blocks};
use super::recovery::{End, FoundSegment};
use super::{Identity, WalOptions};
use crate::bugs::{Bug, planted};
use crate::core::types::Index;

type Result<T> = std::result::Result<T, DiskFault>;

/// The zeroes that mark the end of the records.
pub(super) const END_BYTES: usize = RECORD_HEADER_BYTES;
const BLOCK: u64 = BLOCK_BYTES as u64;

#[repr(align(4096))]
struct Zeroes([u8; 1 << 20]);
static ZEROES: Zeroes = Zeroes([0; 1 << 20]);

/// Records that extend a segment by this much get allocated blocks instead of zeroes. Writing
/// everything twice costs them more than the change of extents does.
const ALLOCATED_BYTES_MIN: u64 = 64 << 10;
/// So do all records while the average write has this size, and then in slices of the second size.
const LARGE_WRITE_BYTES: u64 = 16 << 10;
const ALLOCATED_SLICE_BYTES: u64 = 512 << 10;
/// That average is of about this many writes.
const AVERAGED_WRITES: u64 = 8;

const RESERVE_NAME: &str = "wal.reserve";
/// See [`SegmentStore::note`].
pub(super) const NOTE_NAME: &str = "wal.synced";
pub(super) const NOTE_COPIES: usize = 2;
/// The offset, and a seal for it.
pub(super) const NOTE_BYTES: usize = 8 + RECORD_HEADER_BYTES;

/// A complete, durable segment.
pub(super) struct ClosedSegment {
    path: PathBuf,
    /// Where its records end.
    pub(super) end: u64,
    file_bytes: u64,
    /// No entry above this one is live in this segment.
    pub(super) last_live: Index,
}

impl ClosedSegment {
    fn new(found: &FoundSegment, end: u64) -> ClosedSegment {
        let FoundSegment { path, file_bytes, last_live, .. } = found;
        ClosedSegment { path: path.clone(), end, file_bytes: *file_bytes, last_live: *last_live }
    }
}

/// The segment that receives appends.
///
/// Invariant: `synced_to <= tail.end`, and `tail.end + END_BYTES <= zeroed_to` while anything is
/// buffered.
pub(super) struct ActiveSegment {
    file: File,
    access: Access,
    path: PathBuf,
    pub(super) sequence: u64,
    pub(super) chain: Chain,
    /// Where the next record goes, and its link.
    pub(super) tail: Tail,
    /// Bytes before this offset are durable. The rest is in the log's buffer.
    pub(super) synced_to: u64,
    /// The partial block before `synced_to`, which the next write repeats.
    pub(super) block: Vec<u8>,
    /// The offset in the note.
    noted_to: u64,
    /// The file's length, in whole blocks: writes below it need no more space.
    zeroed_to: u64,
    /// A moving average of the new records in each write.
    write_bytes: u64,
    /// No entry above this one is live in this segment.
    pub(super) last_live: Index,
}

impl ActiveSegment {
    /// The segment must be synced.
    pub(super) fn close(self) -> ClosedSegment {
        let ActiveSegment { path, tail, zeroed_to, last_live, .. } = self;
        ClosedSegment { path, end: tail.end, file_bytes: zeroed_to, last_live }
    }
}

/// The segments' directory.
pub(super) struct SegmentStore {
    disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) identity: Identity,
    pub(super) incarnation: u64,
    pub(super) options: WalOptions,
    spares: Vec<PathBuf>,
    reserve: Option<PathBuf>,
    note: File,
    /// The segments that a repair has set aside.
    pub(super) damaged: Vec<PathBuf>,
}

impl SegmentStore {
    /// `incarnation` is that of the existing log. `None` draws a new one.
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        dir: &Path,
        identity: Identity,
        incarnation: Option<u64>,
        options: WalOptions,
        spares: Vec<PathBuf>,
    ) -> Result<SegmentStore> {
        let dir = dir.to_path_buf();
        let incarnation = match incarnation {
            Some(incarnation) => incarnation,
            None => getrandom::u64()
                .map_err(|error| io::Error::other(error.to_string()))
                .map_err(DiskFault::of("draw a random incarnation for the log in", &dir))?
                .max(1),
        };
        let note = dir.join(NOTE_NAME);
        let note = match note.exists() {
            true => OpenOptions::new().read(true).write(true).open(&note),
            false => disk.create(&note),
        };
        let note = note.map_err(DiskFault::of("open the note in", &dir))?;
        let mut store = Self {
            disk,
            dir,
            identity,
            incarnation,
            options,
            spares,
            reserve: None,
            note,
            damaged: Vec::new(),
        };
        while store.spares.len() > options.spare_segments_max
            && let Some(surplus) = store.spares.pop()
        {
            store.remove(&surplus)?;
        }
        Ok(store)
    }

    /// Reopens the recovered segments, or creates the first. A new segment truncates a torn `end`,
    /// which stays in its file as evidence.
    pub(super) fn resume(
        &mut self,
        found: &[FoundSegment],
        state: LogState,
        end: Option<&End>,
    ) -> Result<(VecDeque<ClosedSegment>, ActiveSegment)> {
        let (Some((last, older)), Some(end)) = (found.split_last(), end) else {
            let draft = self.draft(1, Tail { end: 0, link: 0 }, state, false)?;
            return Ok((VecDeque::new(), self.publish(draft)?));
        };
        let mut closed: VecDeque<ClosedSegment> = older
            .iter()
            .zip(&found[1..])
            .map(|(segment, next)| ClosedSegment::new(segment, next.header.previous.end))
            .collect();
        let mut active = self.reopen(last, end)?;
        if end.torn.is_some() {
            closed.push_back(ClosedSegment::new(last, end.tail.end));
            let draft = self.draft(active.sequence + 1, end.tail, state, false)?;
            active = self.publish(draft)?;
        }
        Ok((closed, active))
    }

    /// Opens the last segment and rewrites the records that are not proven durable. They may be
    /// only in the page cache, even marked clean after a failed sync.
    fn reopen(&mut self, found: &FoundSegment, end: &End) -> Result<ActiveSegment> {
        let path = &found.path;
        let opened = open_for_blocks(path, Access::Direct);
        let (file, access) = opened.map_err(DiskFault::of("open", path))?;
        let mut active = ActiveSegment {
            file,
            access,
            path: path.clone(),
            sequence: found.header.sequence,
            chain: found.chain,
            tail: end.tail,
            synced_to: end.tail.end,
            block: Vec::new(),
            noted_to: 0,
            zeroed_to: found.file_bytes / BLOCK * BLOCK,
            write_bytes: 0,
            last_live: found.last_live,
        };
        if end.synced_to < end.tail.end {
            // Write the verified bytes. Another read could be misdirected and destroy the log.
            active.synced_to = end.synced_to / BLOCK * BLOCK;
            self.write_records(&mut active, &mut Blocks::of(&end.last_blocks))?;
        } else {
            active.block.clone_from(&end.last_blocks);
        }
        self.record_synced_offset(&mut active)?;
        Ok(active)
    }

    pub(super) fn has_reserve(&self) -> bool {
        self.reserve.is_some() || self.options.reserve_bytes == 0
    }

    /// Creates the reserve if it is missing. Returns false if the disk is full. Only its blocks
    /// matter, so it is not synced; the next open recreates it.
    pub(super) fn fill_reserve(&mut self) -> Result<bool> {
        if self.has_reserve() {
            return Ok(true);
        }
        let (path, bytes) = (self.dir.join(RESERVE_NAME), self.options.reserve_bytes);
        // After a failed roll, the reserve may still be listed as a spare.
        self.spares.retain(|spare| *spare != path);
        let is_there = fs::metadata(&path).is_ok_and(|found| found.len() == bytes);
        if !is_there && let Err(fault) = self.write_reserve(&path, bytes) {
            // Best effort: a partial reserve only wastes space.
            let _ = self.remove(&path);
            return if fault.is_full() { Ok(false) } else { Err(fault) };
        }
        self.reserve = Some(path);
        Ok(true)
    }

    fn write_reserve(&self, path: &Path, bytes: u64) -> Result<()> {
        let file = self.disk.create(path).map_err(DiskFault::of("create", path))?;
        let mut written = 0;
        while written < bytes {
            let count = (bytes - written).min(ZEROES.0.len() as u64);
            let piece = &ZEROES.0[..count as usize];
            self.disk.write_at(&file, piece, written).map_err(DiskFault::of("write", path))?;
            written += count;
        }
        Ok(())
    }

    /// Whether a spare or the reserve can hold `bytes` of records. May turn the reserve into a
    /// spare, so call it only on a full disk, just before creating a segment.
    pub(super) fn has_blocks_for(&mut self, bytes: u64) -> bool {
        let next =
            self.spares.last().or(self.reserve.as_ref()).and_then(|path| fs::metadata(path).ok());
        let has = next
            .is_some_and(|file| file.len() >= HEADER_BYTES as u64 + bytes.next_multiple_of(BLOCK));
        if has && self.spares.is_empty() {
            self.spares.extend(self.reserve.take());
        }
        has
    }

    /// Creates a durable segment under a temporary name, from a spare if there is one.
    pub(super) fn draft(
        &mut self,
        sequence: u64,
        previous: Tail,
        state: LogState,
        restarts: bool,
    ) -> Result<ActiveSegment> {
        let draft = self.draft_once(sequence, previous, state, restarts);
        if draft.as_ref().is_err_and(DiskFault::is_full) && self.has_blocks_for(END_BYTES as u64) {
            return self.draft_once(sequence, previous, state, restarts);
        }
        draft
    }

    fn draft_once(
        &mut self,
        sequence: u64,
        previous: Tail,
        state: LogState,
        restarts: bool,
    ) -> Result<ActiveSegment> {
        let salt = getrandom::u32()
            .map_err(|error| io::Error::other(error.to_string()))
            .map_err(DiskFault::of("draw a random salt for a segment in", &self.dir))?
            .max(1);
        let SegmentStore { identity, incarnation, .. } = *self;
        let (header, chain) =
            SegmentHeader { identity, incarnation, sequence, salt, restarts, previous, state }
                .encode();
        let path = match self.spares.pop() {
            Some(spare) => spare,
            None => {
                let fresh = segment_path(&self.dir, sequence).with_extension("wal.tmp");
                self.disk.create(&fresh).map_err(DiskFault::of("create", &fresh))?;
                fresh
            }
        };
        let (file, access) =
            open_for_blocks(&path, Access::Direct).map_err(DiskFault::of("open", &path))?;
        let file_bytes = file.metadata().map_err(DiskFault::of("look at", &path))?.len();
        let start = HEADER_BYTES as u64;
        let mut draft = ActiveSegment {
            file,
            access,
            path,
            sequence,
            chain,
            tail: Tail { end: start, link: chain.seed },
            synced_to: start,
            block: Vec::new(),
            noted_to: start,
            zeroed_to: file_bytes / BLOCK * BLOCK,
            write_bytes: 0,
            last_live: 0,
        };
        // The end marker overwrites a spare's first stale record.
        let mut beginning = Blocks::of(&header[..]);
        let filled = write(&*self.disk, &mut draft, beginning.pad(END_BYTES), 0)
            .and_then(|()| self.zero(&mut draft, start + END_BYTES as u64));
        if let Err(fault) = filled {
            self.discard(draft);
            return Err(fault);
        }
        Ok(draft)
    }

    /// Gives a drafted segment its name, durably.
    pub(super) fn publish(&self, draft: ActiveSegment) -> Result<ActiveSegment> {
        let path = segment_path(&self.dir, draft.sequence);
        self.rename(&draft.path, &path)?;
        if !planted(Bug::NameNotSynced) {
            self.sync_dir()?;
        }
        Ok(ActiveSegment { path, ..draft })
    }

    /// Durably writes the records that end at the segment's tail, and the end marker. `records`
    /// begins with the segment's partial block, and is empty afterwards.
    pub(super) fn write_records(
        &self,
        segment: &mut ActiveSegment,
        records: &mut Blocks,
    ) -> Result<()> {
        let start = segment.synced_to - segment.block.len() as u64;
        let length = records.bytes().len();
        debug_assert_eq!(start + length as u64, segment.tail.end);
        write(&*self.disk, segment, records.pad(END_BYTES), start)?;
        segment.block.clear();
        segment.block.extend_from_slice(&records.bytes()[length - length % BLOCK_BYTES..length]);
        let new_bytes = segment.tail.end - segment.synced_to;
        segment.write_bytes =
            (segment.write_bytes * (AVERAGED_WRITES - 1) + new_bytes) / AVERAGED_WRITES;
        segment.synced_to = segment.tail.end;
        records.clear();
        Ok(())
    }

    /// Preallocates up to `end`, rounded up to a slice within the segment's size limit.
    pub(super) fn zero(&self, segment: &mut ActiveSegment, end: u64) -> Result<()> {
        if end <= segment.zeroed_to {
            return Ok(());
        }
        let end_of_slice = |bytes: u64| {
            end.next_multiple_of(bytes.max(1))
                .min(self.options.segment_bytes)
                .max(end)
                .next_multiple_of(BLOCK)
        };
        let has_large_writes =
            segment.write_bytes >= LARGE_WRITE_BYTES && self.options.zeroed_slice_bytes > 0;
        let missing = end_of_slice(if has_large_writes { ALLOCATED_SLICE_BYTES } else { BLOCK })
            - segment.zeroed_to;
        if (has_large_writes || missing >= ALLOCATED_BYTES_MIN)
            && self.disk.allocate(&segment.file, segment.zeroed_to, missing).is_ok()
        {
            segment.zeroed_to += missing;
            return Ok(());
        }
        let slice_end = end_of_slice(self.options.zeroed_slice_bytes);
        while segment.zeroed_to < slice_end {
            let count = (slice_end - segment.zeroed_to).min(ZEROES.0.len() as u64);
            match write(&*self.disk, segment, &ZEROES.0[..count as usize], segment.zeroed_to) {
                Ok(()) => {}
                Err(fault) if fault.is_full() && segment.zeroed_to >= end => break,
                Err(fault) => return Err(fault),
            }
        }
        Ok(())
    }

    /// Records how far the segment is synced, so that damage to the last records is not taken for a
    /// torn tail. The note need only outlive the process. Two copies protect it against bit rot.
    pub(super) fn record_synced_offset(&self, segment: &mut ActiveSegment) -> Result<()> {
        let Tail { end, link } = segment.tail;
        if segment.noted_to == end {
            return Ok(());
        }
        let kind = Kind::Seal as u8;
        let header = RecordHeader { kind, length: 0, payload_crc: 0, link, synced_to: end };
        let (seal, _) = header.encode(segment.chain, end);
        let (offset, sequence) =
            (end.to_le_bytes(), sequence_note(self.incarnation, segment.sequence));
        let note = [&offset[..], &seal, &offset, &seal, &sequence].concat();
        let written = self.disk.write_at(&self.note, &note, 0);
        match written.map_err(DiskFault::of("write the note in", &self.dir)) {
            // A log created on a full disk works without a note.
            Err(fault) if !fault.is_full() => return Err(fault),
            _ => segment.noted_to = end,
        }
        Ok(())
    }

    /// Recycles or removes a segment. Not durable before [`SegmentStore::sync_dir`].
    pub(super) fn retire(&mut self, segment: &ClosedSegment) -> Result<()> {
        // The smallest file has a header and one block of records.
        let has_usual_size =
            segment.file_bytes <= self.options.segment_bytes.next_multiple_of(BLOCK).max(2 * BLOCK);
        if has_usual_size && self.spares.len() < self.options.spare_segments_max {
            let spare = segment.path.with_extension("spare");
            self.rename(&segment.path, &spare)?;
            self.spares.push(spare);
            Ok(())
        } else {
            self.remove(&segment.path)
        }
    }

    /// Gives large spares and the far end of the active segment back, for a snapshot to use. The
    /// log keeps enough for votes and deletions, in case another program takes the space.
    pub(super) fn release_space(&mut self, active: &mut ActiveSegment) -> Result<()> {
        const KEPT_BYTES: u64 = 1 << 20;
        let is_large =
            |spare: &mut PathBuf| fs::metadata(spare).is_ok_and(|file| file.len() > KEPT_BYTES);
        for spare in self.spares.extract_if(.., is_large).collect::<Vec<_>>() {
            self.remove(&spare)?;
        }
        let length = (active.tail.end + KEPT_BYTES).next_multiple_of(BLOCK);
        if active.zeroed_to > length {
            active.file.set_len(length).map_err(DiskFault::of("shorten", &active.path))?;
            active.zeroed_to = length;
        }
        Ok(())
    }

    pub(super) fn copy_term(&self, term: u64) -> Result<()> {
        super::term_copy::write(&*self.disk, &self.dir, self.identity, self.incarnation, term)
    }

    /// Takes a damaged segment out of the log without removing it. Not durable before
    /// [`SegmentStore::sync_dir`].
    pub(super) fn set_aside(&mut self, path: &Path) -> Result<()> {
        let aside = path.with_extension("damaged");
        self.rename(path, &aside).map(|()| self.damaged.push(aside))
    }

    /// Best effort: an operator may have removed them, and the next open tries again.
    pub(super) fn remove_damaged(&mut self) {
        std::mem::take(&mut self.damaged).iter().for_each(|path| drop(self.remove(path)));
    }

    /// Best effort: frees a draft's space now instead of at the next open.
    pub(super) fn discard(&self, draft: ActiveSegment) {
        let _ = self.remove(&draft.path);
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.disk.rename(from, to).map_err(DiskFault::of("rename", from))
    }

    pub(super) fn remove(&self, path: &Path) -> Result<()> {
        self.disk.remove(path).map_err(DiskFault::of("remove", path))
    }

    pub(super) fn sync_dir(&self) -> Result<()> {
        self.disk.sync_dir(&self.dir).map_err(DiskFault::of("sync the directory", &self.dir))
    }
}

pub(super) fn segment_path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{sequence:020}.wal"))
}

/// The end of the note, which shows that a segment has existed.
pub(super) fn sequence_note(incarnation: u64, sequence: u64) -> [u8; 12] {
    let crc = crc32c::crc32c([incarnation, sequence].map(u64::to_le_bytes).as_flattened());
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&sequence.to_le_bytes());
    bytes[8..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Writes whole blocks, durably.
fn write(disk: &dyn Disk, segment: &mut ActiveSegment, blocks: &[u8], offset: u64) -> Result<()> {
    let mut written = disk.write_blocks(&segment.file, blocks, offset);
    let is_refused =
        written.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidInput);
    if is_refused && segment.access == Access::Direct {
        // Some file systems accept O_DIRECT in `open` and reject the write.
        let opened = open_for_blocks(&segment.path, Access::Cached);
        (segment.file, segment.access) = opened.map_err(DiskFault::of("open", &segment.path))?;
        written = disk.write_blocks(&segment.file, blocks, offset);
    }
    if written.is_err() && planted(Bug::SyncRetried) && disk.sync_data(&segment.file).is_ok() {
        written = Ok(());
    }
    written.map_err(DiskFault::of("write", &segment.path))?;
    segment.zeroed_to = segment.zeroed_to.max(offset + blocks.len() as u64);
    Ok(())
}
