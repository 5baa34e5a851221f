//! Replays a log directory and classifies it: intact, torn tail, or corrupt.
//!
//! Read-only, so a refusal preserves the evidence. `Wal::open` acts on the result.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::codec::{
    self, ALIGN, BadHeader, BadPayload, Chain, Decoded, HEADER_BYTES, Kind, LogState,
    RECORD_HEADER_BYTES, RecordHeader, SegmentHeader, Tail,
};
use super::disk::{Access, BLOCK_BYTES, DiskFault, file_names};
use super::found_entries::{FoundEntries, Load};
use super::index::Place;
use super::journal::replay::{JournalSource, Remainder};
use super::reader::{Reader, is_unreadable};
use super::repair::segment_files;
use super::segment::{NOTE_BYTES, NOTE_COPIES, NOTE_NAME, sequence_note};
use super::{Identity, Result, TornTail, WalError};
use crate::bugs::{Bug, planted};
use crate::core::types::Index;

/// Size of the read buffer.
const WINDOW_BYTES: usize = 1 << 20;
const BLOCK: u64 = BLOCK_BYTES as u64;

/// The files of a log directory, by extension.
#[derive(Default)]
pub(super) struct Listing {
    /// In sequence order, with verified headers.
    pub(super) segments: Vec<FoundSegment>,
    pub(super) spares: Vec<PathBuf>,
    /// Left by a crash in the middle of creating a segment.
    pub(super) leftovers: Vec<PathBuf>,
    /// Segments that a repair has set aside.
    pub(super) damaged: Vec<PathBuf>,
}

pub(super) struct FoundSegment {
    pub(super) path: PathBuf,
    pub(super) header: SegmentHeader,
    pub(super) chain: Chain,
    pub(super) file_bytes: u64,
    /// Set while the log is replayed: no entry above this one is live in this segment.
    pub(super) last_live: Index,
}

impl FoundSegment {
    /// Returns the place of the record that has `header` at `start`.
    pub(super) fn place(&self, start: Tail, header: &RecordHeader) -> Place {
        let end = start.end + header.record_bytes();
        Place { sequence: self.header.sequence, chain: self.chain, start, end }
    }
}

pub(super) struct Recovery {
    /// The segments that make up the log, oldest first.
    pub(super) segments: Vec<FoundSegment>,
    /// Older segments that the log no longer needs: a crash interrupted their removal.
    pub(super) obsolete: Vec<FoundSegment>,
    pub(super) state: LogState,
    /// Exactly the entries from `state.first_index` up to `state.next_index`.
    pub(super) entries: FoundEntries,
    /// The end of the last segment; none when there is no segment yet.
    pub(super) end: Option<End>,
    /// What follows `entries`. It has no loss.
    pub(super) remainder: Remainder,
}

impl Recovery {
    /// Returns the state and the entries, including the remainder.
    pub(super) fn into_log(self) -> (LogState, FoundEntries) {
        let Recovery { mut state, mut entries, remainder, .. } = self;
        state.next_index += remainder.entries.len() as u64;
        state.hard_state.commit = state.hard_state.commit.max(remainder.commit);
        entries.extend(remainder.entries);
        (state, entries)
    }
}

/// Where a segment's records end.
pub(super) struct End {
    pub(super) tail: Tail,
    /// The records prove that the segment was durable up to here.
    pub(super) synced_to: u64,
    /// The verified records from the start of the block that contains `synced_to`.
    pub(super) last_blocks: Vec<u8>,
    pub(super) torn: Option<TornTail>,
}

/// Lists `dir` and reads every segment's header.
pub(super) fn list(dir: &Path, identity: &Identity) -> Result<Listing> {
    let mut listing = Listing::default();
    for name in file_names(dir)? {
        let path = dir.join(&name);
        let Some((sequence, kind)) = parse_name(&name) else { continue };
        match kind {
            "wal" => listing.segments.push(read_segment_header(path, sequence, identity)?),
            "spare" => listing.spares.push(path),
            "wal.tmp" => listing.leftovers.push(path),
            "damaged" => listing.damaged.push(path),
            _ => {}
        }
    }
    listing.segments.sort_unstable_by_key(|segment| segment.header.sequence);
    let foreign = listing
        .segments
        .windows(2)
        .find(|pair| pair[0].header.incarnation != pair[1].header.incarnation);
    if let Some(pair) = foreign {
        let reason =
            "the segment is of another life of this node's log than the one before it".into();
        let index = pair[1].header.state.next_index;
        return Err(WalError::Corrupt { file: pair[1].path.clone(), offset: 0, index, reason });
    }
    if listing.segments.is_empty() && !listing.spares.is_empty() {
        // A segment becomes a spare only when a newer one is in place.
        let reason = "there are spare segments, but the log's segments are missing".into();
        return Err(WalError::Corrupt { file: dir.to_path_buf(), offset: 0, index: 0, reason });
    }
    Ok(listing)
}

/// Direct reads that must agree on the end of a log. A disk can misdirect a read twice in a row.
pub(super) const READS: usize = 3;

/// Returns sequence number and extension, or `None` for a foreign file.
pub(super) fn parse_name(name: &str) -> Option<(u64, &str)> {
    let (number, kind) = name.split_once('.')?;
    let sequence = number.parse().ok()?;
    (format!("{sequence:020}") == number).then_some((sequence, kind))
}

pub(super) fn read_segment_header(
    path: PathBuf,
    sequence: u64,
    identity: &Identity,
) -> Result<FoundSegment> {
    let segment = read_any_header(path)?;
    let FoundSegment { path, header, .. } = &segment;
    if header.identity != *identity {
        let (expected, found) = (*identity, header.identity);
        return Err(WalError::WrongIdentity { file: path.clone(), expected, found });
    }
    if header.sequence != sequence {
        let reason = format!("the file is segment {} under another name", header.sequence);
        return Err(WalError::corrupt(path, 0, header.state.next_index, reason));
    }
    Ok(segment)
}

pub(super) fn read_any_header(path: PathBuf) -> Result<FoundSegment> {
    let mut file = Reader::open(&path, Access::Direct).map_err(DiskFault::of("open", &path))?;
    let file_bytes = file.len().map_err(DiskFault::of("look at", &path))?;
    let mut block = [0; HEADER_BYTES];
    let decoded = match file.read_exact_at(&mut block, 0) {
        Ok(()) => SegmentHeader::decode(&block),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(BadHeader::Damaged("the file is shorter than its header"))
        }
        Err(error) => return Err(DiskFault::of("read", &path)(error).into()),
    };
    let (header, chain) = match decoded {
        Ok(decoded) => decoded,
        Err(BadHeader::Version(version)) => {
            let what = format!("format version {version}");
            return Err(WalError::Unsupported { file: path, what });
        }
        // A header is synced before its file gets its name, so no crash leaves a bad one.
        Err(BadHeader::Damaged(reason)) => {
            return Err(WalError::corrupt(&path, 0, 0, reason));
        }
    };
    Ok(FoundSegment { path, header, chain, file_bytes, last_live: 0 })
}

/// Returns the identity and incarnation in the newest intact header.
pub(super) fn owner(dir: &Path) -> Result<Option<(Identity, u64)>> {
    for (_, path) in segment_files(dir)?.into_iter().rev() {
        match read_any_header(path) {
            Ok(FoundSegment { header, .. }) => {
                return Ok(Some((header.identity, header.incarnation)));
            }
            Err(error) if error.is_damage() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Lists `dir` and replays the log. The segments move to the `Recovery`.
pub(super) fn read(
    dir: &Path,
    identity: &Identity,
    journal: JournalSource,
    load: Load,
) -> Result<(Listing, Recovery)> {
    let mut listing = list(dir, identity)?;
    let recovery = recover(dir, std::mem::take(&mut listing.segments), load)?;
    let LogState { attachment, next_index, .. } = recovery.state;
    match journal.remainder(dir, attachment, next_index)? {
        Remainder { loss: Some(loss), .. } => Err(loss.error),
        remainder => Ok((listing, Recovery { remainder, ..recovery })),
    }
}

pub(super) fn recover(dir: &Path, mut listed: Vec<FoundSegment>, load: Load) -> Result<Recovery> {
    // Removals may become durable out of order, so the log is the newest unbroken run of segments.
    // A restart also ends a run: a crash during a repair leaves the damaged segments before it.
    let is_break = |pair: &[FoundSegment]| {
        pair[0].header.sequence + 1 != pair[1].header.sequence || pair[1].header.restarts
    };
    let gap = listed.windows(2).rposition(is_break);
    let run = listed.split_off(gap.map_or(0, |before| before + 1));

    let mut replay =
        Replay { segments: run, state: LogState::EMPTY, entries: FoundEntries::new(load) };
    let mut end = None;
    for at in 0..replay.segments.len() {
        end = Some(replay.segment(at)?);
    }
    let Replay { segments, state, entries } = replay;
    if entries.len() != state.next_index - state.first_index {
        let (first, last, count) = (state.first_index, state.next_index - 1, entries.len());
        let reason = format!(
            "the log needs entries {first} to {last}, but has only {count} of them: its older \
             segments are missing"
        );
        return Err(WalError::corrupt(dir, 0, first, reason));
    }
    Ok(Recovery {
        segments,
        obsolete: listed,
        state,
        entries,
        end,
        remainder: Remainder::default(),
    })
}

/// The log as far as it was replayed.
struct Replay {
    segments: Vec<FoundSegment>,
    state: LogState,
    entries: FoundEntries,
}

impl Replay {
    /// Replays the segment at position `at` of the run.
    fn segment(&mut self, at: usize) -> Result<End> {
        let segment = &self.segments[at];
        let (path, header, chain) = (segment.path.clone(), segment.header, segment.chain);
        // The successor's header records the synced end. Later bytes are a torn tail or stale.
        let known_end = self.segments.get(at + 1).map(|next| next.header.previous);
        let limit = known_end.map_or(segment.file_bytes, |tail| tail.end.min(segment.file_bytes));

        if at == 0 || header.restarts {
            self.restart(header.state);
        } else if self.state != header.state {
            let reason = format!(
                "its header continues the state {}, but the log has {}",
                header.state, self.state
            );
            return Err(self.corrupt(&path, 0, reason));
        }

        let mut window = Window::open(path.clone(), limit)?;
        let mut tail = Tail { end: HEADER_BYTES as u64, link: chain.seed };
        let mut synced_to = tail.end;
        let stop = loop {
            match window.record(chain, tail)? {
                Found::Record { header, crc, payload } => {
                    let place = self.segments[at].place(tail, &header);
                    self.apply(at, &path, place, header.kind, payload)?;
                    synced_to = synced_to.max(header.synced_to);
                    tail = Tail { end: tail.end + header.record_bytes(), link: crc };
                }
                Found::Seal => {
                    synced_to = tail.end;
                    break None;
                }
                Found::Nothing => break None,
                Found::Damage(reason) => break Some(reason),
            }
        };

        if let Some(known) = known_end {
            if tail != known {
                let reason = stop.unwrap_or("records are missing");
                let reason = format!(
                    "{reason}, but a later segment proves that this one was synced up to byte {}",
                    known.end
                );
                return Err(self.corrupt(&path, tail.end, reason));
            }
            return Ok(End { tail, synced_to: tail.end, last_blocks: Vec::new(), torn: None });
        }

        // A misdirected read can make acknowledged records look torn. It can hide the proof of a
        // sync but not invent one, so the evidence of all reads is combined.
        let mut found = window.later_headers(chain, tail.end)?;
        let noted = noted_end(&path, chain)?;
        found.synced_to = found.synced_to.max(noted);
        synced_to = synced_to.max(noted.min(tail.end));
        let mut last_blocks = Vec::new();
        for _ in 1..READS {
            let again = read_again(&path, chain, limit, synced_to / BLOCK * BLOCK)?;
            if again.tail != tail {
                let reason = "the disk returned other bytes when it was read again".into();
                return Err(self.corrupt(&path, tail.end, reason));
            }
            found.after = found.after.max(again.later.after);
            found.synced_to = found.synced_to.max(again.later.synced_to);
            last_blocks = again.last_blocks;
        }
        if found.synced_to > tail.end && !planted(Bug::CutCorruptMiddle) {
            let reason = format!(
                "{}, but a later record proves that the log was synced up to byte {}",
                stop.unwrap_or("a record is missing"),
                found.synced_to
            );
            return Err(self.corrupt(&path, tail.end, reason));
        }
        let torn = (stop.is_some() || found.after > 0).then_some(TornTail {
            file: path,
            offset: tail.end,
            later_records: found.after,
        });
        Ok(End { tail, synced_to, last_blocks, torn })
    }

    fn restart(&mut self, state: LogState) {
        self.state = state;
        self.entries.take();
        for segment in &mut self.segments {
            segment.last_live = 0;
        }
    }

    fn apply(
        &mut self,
        at: usize,
        path: &Path,
        place: Place,
        kind: u8,
        payload: Bytes,
    ) -> Result<()> {
        let offset = place.start.end;
        match codec::decode_payload(kind, &payload) {
            Ok(Decoded::HardState(hard_state, attachment)) => {
                (self.state.hard_state, self.state.attachment) = (hard_state, attachment);
            }
            Ok(Decoded::Entries(entries)) => {
                let (first, last) = (entries[0].index, entries[0].index + entries.len() as u64 - 1);
                if first <= self.state.snapshot.index || first > self.state.next_index {
                    let reason =
                        format!("entry {first} does not continue the state {}", self.state);
                    return Err(self.corrupt(path, offset, reason));
                }
                self.entries.add(entries, place, self.state.hard_state.commit);
                self.state.next_index = last + 1;
                for segment in &mut self.segments[..at] {
                    segment.last_live = segment.last_live.min(first - 1);
                }
                self.segments[at].last_live = last;
            }
            Ok(Decoded::Compaction(snapshot, first_index)) => {
                let state = LogState { snapshot, first_index, ..self.state };
                if !state.is_sound() {
                    let reason =
                        format!("a compaction to {state} contradicts the state {}", self.state);
                    return Err(self.corrupt(path, offset, reason));
                }
                self.state = state;
                self.entries.drop_before(first_index);
            }
            Err(BadPayload::Unknown(what)) => {
                return Err(WalError::Unsupported { file: path.to_path_buf(), what });
            }
            Err(BadPayload::Malformed) => {
                let reason = "a record with a right checksum contradicts itself".into();
                return Err(self.corrupt(path, offset, reason));
            }
        }
        Ok(())
    }

    fn corrupt(&self, path: &Path, offset: u64, reason: String) -> WalError {
        WalError::corrupt(path, offset, self.state.next_index, reason)
    }
}

/// The result of rereading a segment.
struct Again {
    tail: Tail,
    /// The records' bytes from the requested offset.
    last_blocks: Vec<u8>,
    later: Later,
}

fn read_again(path: &Path, chain: Chain, limit: u64, from: u64) -> Result<Again> {
    let mut window = Window::open(path.to_path_buf(), limit)?;
    let mut tail = Tail { end: HEADER_BYTES as u64, link: chain.seed };
    let mut last_blocks = Vec::new();
    while let Found::Record { header, crc, payload } = window.record(chain, tail)? {
        let end = tail.end + header.record_bytes();
        if end > from {
            let begun = last_blocks.len();
            last_blocks.extend_from_slice(&header.encode(chain, tail.end).0);
            last_blocks.extend_from_slice(&payload);
            last_blocks.resize(begun + header.record_bytes() as usize, 0);
            // The first record may start in the previous block.
            last_blocks.drain(..from.saturating_sub(tail.end) as usize);
        }
        tail = Tail { end, link: crc };
    }
    Ok(Again { tail, last_blocks, later: window.later_headers(chain, tail.end)? })
}

/// The synced offset in the note; 0 if the note is damaged or belongs to another segment.
pub(super) fn noted_end(segment: &Path, chain: Chain) -> Result<u64> {
    let path = segment.with_file_name(NOTE_NAME);
    for _ in 0..READS {
        let mut note = [0; BLOCK_BYTES];
        let read = Reader::open(&path, Access::Direct)
            .and_then(|mut file| io::Read::read(&mut file, &mut note));
        let note = match read {
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_unreadable(&error) => {
                return Ok(0);
            }
            count => &note[..count.map_err(DiskFault::of("read", &path))?],
        };
        let genuine = note.chunks_exact(NOTE_BYTES).find_map(|copy| {
            let (end, seal) = copy.split_at(8);
            let end = u64::from_le_bytes(end.try_into().ok()?);
            RecordHeader::decode(seal, chain, end).map(|_| end)
        });
        if let Some(end) = genuine {
            return Ok(end);
        }
    }
    Ok(0)
}

/// The segment of the last sync, if the note has it.
pub(super) fn noted_sequence(dir: &Path, incarnation: u64) -> Option<u64> {
    let mut bytes = [0; 12];
    let mut note = Reader::open(&dir.join(NOTE_NAME), Access::Direct).ok()?;
    note.read_exact_at(&mut bytes, (NOTE_COPIES * NOTE_BYTES) as u64).ok()?;
    let sequence = u64::from_le_bytes(*bytes.first_chunk()?);
    (sequence_note(incarnation, sequence) == bytes).then_some(sequence)
}

/// The contents at the offset of the next record.
pub(super) enum Found {
    Record {
        header: RecordHeader,
        crc: u32,
        payload: Bytes,
    },
    Seal,
    /// Zeroes, or the end of the file.
    Nothing,
    Damage(&'static str),
}

/// The valid headers from some offset on.
pub(super) struct Later {
    /// Their number, not counting a seal at the offset itself.
    after: usize,
    /// How far the segment was durable according to them.
    pub(super) synced_to: u64,
}

/// A sliding read buffer over a file.
pub(super) struct Window {
    file: Reader,
    path: PathBuf,
    /// Nothing is read at or after this offset.
    limit: u64,
    start: u64,
    bytes: Vec<u8>,
}

impl Window {
    pub(super) fn open(path: PathBuf, limit: u64) -> Result<Window> {
        let file = Reader::open(&path, Access::Direct).map_err(DiskFault::of("open", &path))?;
        Ok(Window { file, path, limit, start: 0, bytes: Vec::new() })
    }

    /// Returns `length` bytes at `offset`, fewer only at the limit.
    pub(super) fn get(&mut self, offset: u64, length: usize) -> Result<&[u8]> {
        let left = self.limit.saturating_sub(offset);
        let length = length.min(usize::try_from(left).unwrap_or(usize::MAX));
        let inside = offset >= self.start
            && offset - self.start <= self.bytes.len() as u64
            && self.bytes.len() - (offset - self.start) as usize >= length;
        if !inside {
            let ahead = length.max(WINDOW_BYTES).min(usize::try_from(left).unwrap_or(usize::MAX));
            self.bytes.resize(ahead, 0);
            self.bytes.shrink_to(WINDOW_BYTES);
            self.start = offset;
            self.file
                .read_exact_at(&mut self.bytes, offset)
                .map_err(DiskFault::of("read", &self.path))?;
        }
        let from = (offset - self.start) as usize;
        Ok(&self.bytes[from..from + length])
    }

    pub(super) fn record(&mut self, chain: Chain, tail: Tail) -> Result<Found> {
        let offset = tail.end;
        let limit = self.limit;
        let bytes = self.get(offset, RECORD_HEADER_BYTES)?;
        if bytes.iter().all(|byte| *byte == 0) {
            return Ok(Found::Nothing);
        }
        let Some((header, crc)) = RecordHeader::decode(bytes, chain, offset) else {
            return Ok(Found::Damage("the header of a record is damaged"));
        };
        if header.link != tail.link {
            return Ok(Found::Damage("a record does not continue the one before it"));
        }
        if header.kind == Kind::Seal as u8 {
            return Ok(Found::Seal);
        }
        if header.record_bytes() > limit - offset {
            return Ok(Found::Damage("a record reaches beyond the end of the file"));
        }
        let length = header.length as usize;
        // The header is verified and the record fits in the file, which bounds the allocation.
        let payload = self.get(offset + RECORD_HEADER_BYTES as u64, codec::padded(length))?;
        if crc32c::crc32c(payload) != header.payload_crc {
            return Ok(Found::Damage("a record's content does not match its checksum"));
        }
        Ok(Found::Record { header, crc, payload: Bytes::copy_from_slice(&payload[..length]) })
    }

    /// The offset and link of the first valid header at or after `from`.
    pub(super) fn next_header(&mut self, chain: Chain, from: u64) -> Result<Option<Tail>> {
        self.find_header(chain, from, |_, _| true)
    }

    fn find_header(
        &mut self,
        chain: Chain,
        mut offset: u64,
        mut stops: impl FnMut(u64, RecordHeader) -> bool,
    ) -> Result<Option<Tail>> {
        while offset + RECORD_HEADER_BYTES as u64 <= self.limit {
            let bytes = self.get(offset, WINDOW_BYTES)?;
            let last = bytes.len() - RECORD_HEADER_BYTES;
            for at in (0..=last).step_by(ALIGN) {
                let end = offset + at as u64;
                if let Some((header, _)) =
                    RecordHeader::decode(&bytes[at..at + RECORD_HEADER_BYTES], chain, end)
                    && stops(end, header)
                {
                    return Ok(Some(Tail { end, link: header.link }));
                }
            }
            offset += (last / ALIGN * ALIGN + ALIGN) as u64;
        }
        Ok(None)
    }

    /// How far the note and the headers from `from` on prove the segment synced.
    pub(super) fn synced_to(&mut self, chain: Chain, from: u64) -> Result<u64> {
        Ok(self.later_headers(chain, from)?.synced_to.max(noted_end(&self.path, chain)?))
    }

    /// Searches the rest of the file, from the end of the last good record on.
    pub(super) fn later_headers(&mut self, chain: Chain, from: u64) -> Result<Later> {
        let mut later = Later { after: 0, synced_to: 0 };
        self.find_header(chain, from, |offset, header| {
            later.synced_to = later.synced_to.max(header.synced_to);
            later.after += usize::from(offset != from || header.kind != Kind::Seal as u8);
            false
        })?;
        Ok(later)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::types::{HardState, SnapshotMeta};

    const IDENTITY: Identity = Identity { cluster_id: [1; 16], node_id: 1 };

    /// Recovers a segment made of records, given as (kind, payload, change of the link).
    fn recover_records(records: &[(u8, &[u8], u32)]) -> Result<Recovery> {
        let previous = Tail { end: 0, link: 0 };
        let (identity, state) = (IDENTITY, LogState::EMPTY);
        let header = SegmentHeader {
            identity,
            incarnation: 6,
            sequence: 1,
            salt: 8,
            restarts: false,
            previous,
            state,
        };
        let (block, chain) = header.encode();
        let mut file = block.to_vec();
        let mut link = chain.seed;
        for (kind, payload, change) in records {
            let header = RecordHeader {
                kind: *kind,
                length: payload.len() as u32,
                payload_crc: crc32c::crc32c(payload),
                link: link ^ change,
                synced_to: HEADER_BYTES as u64,
            };
            let (bytes, crc) = header.encode(chain, file.len() as u64);
            file.extend_from_slice(&bytes);
            file.extend_from_slice(payload);
            link = crc;
        }
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(format!("{:020}.wal", 1)), file).unwrap();
        recover(dir.path(), list(dir.path(), &IDENTITY)?.segments, Load::All)
    }

    fn payload(payload: codec::Payload) -> Vec<u8> {
        let mut bytes = Vec::new();
        payload.encode(&mut bytes);
        bytes
    }

    #[test]
    fn a_record_that_does_not_continue_the_one_before_ends_the_log() {
        let terms = [1, 2, 3].map(|term| HardState { term, vote: None, commit: 0 });
        let payloads =
            terms.each_ref().map(|hard_state| payload(codec::Payload::HardState(hard_state)));
        let recovery =
            recover_records(&[(1, &payloads[0], 0), (1, &payloads[1], 0), (1, &payloads[2], 0)]);
        assert_eq!(recovery.unwrap().state.hard_state, terms[2]);
        let recovery =
            recover_records(&[(1, &payloads[0], 0), (1, &payloads[1], 1), (1, &payloads[2], 0)]);
        let recovery = recovery.unwrap();
        assert_eq!(recovery.state.hard_state, terms[0]);
        assert_eq!(recovery.end.unwrap().torn.unwrap().later_records, 2);
    }

    #[test]
    fn records_that_contradict_the_log_or_themselves_are_corrupt_despite_their_checksums() {
        let beyond = payload(codec::Payload::Compaction(SnapshotMeta { index: 1, term: 1 }, 1));
        let malformed = [0; 8];
        let gap = [2u64.to_le_bytes(), 1u64.to_le_bytes(), [0; 8], [0; 8]].concat();
        for (kind, payload) in [(3, &beyond[..]), (1, &malformed), (2, &gap), (2, &malformed)] {
            let error = recover_records(&[(kind, payload, 0)]).map(drop).unwrap_err();
            assert!(matches!(error, WalError::Corrupt { offset: 4096, index: 1, .. }), "{error}");
        }
    }

    #[test]
    fn a_seal_behind_the_last_record_proves_that_it_was_synced() {
        let vote =
            payload(codec::Payload::HardState(&HardState { term: 1, vote: Some(2), commit: 0 }));
        for (records, is_proven) in
            [(&[(1, &vote[..], 0), (4, &[], 0)][..], true), (&[(1, &vote, 0)], false)]
        {
            let end = recover_records(records).unwrap().end.unwrap();
            assert!(end.torn.is_none());
            assert_eq!(end.synced_to == end.tail.end, is_proven);
            assert_eq!(end.last_blocks.len() as u64, end.tail.end - HEADER_BYTES as u64);
        }
    }

    #[test]
    fn a_record_of_a_newer_release_is_not_dropped_but_refused() {
        let error = recover_records(&[(77, &[0; 8], 0)]).map(drop).unwrap_err();
        assert!(
            matches!(&error, WalError::Unsupported { what, .. } if what.contains("77")),
            "{error}"
        );
    }
}
