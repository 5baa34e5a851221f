//! Plans the repair of a corrupt log, so that the member can get the lost entries from its peers.
//!
//! Read-only. `Wal` and `inspect` call it when recovery finds damage that no crash explains.
//!
//! # Why a member may continue without acknowledged entries
//!
//! The group relies on this member's disk in three ways:
//!
//! 1. **Term and vote.** A forgotten vote could be cast twice, so the *last* hard state must be
//!    known: a later record or segment header has it, or the damaged record is provably of another
//!    kind. Otherwise the member must be replaced by a new incarnation.
//! 2. **Entries, as a voter.** A committed entry survives because every majority includes a voter
//!    that has it and rejects candidates without it. Voters compare only their last position. That
//!    position is kept as the *vote floor*, so the member votes as it would have.
//! 3. **Entries, as a candidate.** The member must not lead before it has all committed entries
//!    again. It has them once its log reaches the floor `P`, which is at or after its old last
//!    position. Let `e <= P` be a lost committed entry, and `L >= P` the new last position. If `L`
//!    has a later term than `e`, that term's leader had `e` by leader completeness, which 1 and 2
//!    preserve, and log matching puts `e` in this log. If the terms are equal, one leader created
//!    both, and `e` comes first.
//!
//! Entries before the damage are kept only if known to be committed, because a damaged record may
//! have replaced the others. The leader learns of the loss from the first response and resends.
//! Until then the lost entries have one replica less.

use std::path::{Path, PathBuf};

use super::codec::{self, Attachment, Decoded, HEADER_BYTES, Kind, LogState, RecordHeader, Tail};
use super::disk::file_names;
use super::found_entries::{FoundEntries, Load};
use super::index::Place;
use super::journal::replay::{JournalSource, Remainder};
use super::recovery::{
    Found, FoundSegment, READS, Window, noted_end, parse_name, read_segment_header,
};
use super::term_copy;
use super::{Identity, Result, WalError};
use crate::core::types::{Entry, HardState, Index, SnapshotMeta};

/// Minimum size of an entry. It bounds the number of entries in a damaged range.
const ENTRY_BYTES_MIN: u64 = 16;

/// The intact part of a damaged log.
pub(super) struct RepairPlan {
    /// The state before `entries` are appended after the snapshot.
    pub state: LogState,
    pub entries: FoundEntries,
    /// The old segments, to be set aside.
    pub files: Vec<PathBuf>,
    pub incarnation: u64,
    pub last_sequence: u64,
    /// The log's last position is unknown, so the others must elect a leader without this member.
    pub needs_quorum_of_peers: bool,
    /// Why the journal cannot complete the log.
    pub journal_error: Option<WalError>,
}

impl RepairPlan {
    /// Adds what the journal has, and raises the vote floor to what it has lost.
    fn add(&mut self, Remainder { entries, commit, loss }: Remainder) {
        let LogState { hard_state, vote_floor, .. } = &mut self.state;
        self.entries.extend(entries);
        hard_state.commit = hard_state.commit.max(commit);
        let Some(loss) = loss else { return };
        self.journal_error = Some(loss.error);
        match loss.last {
            Some(last) => *vote_floor = vote_floor.later(last),
            None => {
                *vote_floor = vote_floor.later(term_copy::leave_term(hard_state));
                self.needs_quorum_of_peers = true;
            }
        }
    }
}

/// All segments of a damaged log.
#[derive(PartialEq, Eq)]
struct Scanned {
    scan: Scan,
    files: Vec<PathBuf>,
    incarnation: u64,
    last_sequence: u64,
}

/// Returns `None` if the log cannot be repaired safely.
pub(super) fn plan_repair(
    dir: &Path,
    identity: &Identity,
    journal: JournalSource,
    load: Load,
) -> Result<Option<RepairPlan>> {
    let Some(scanned) = read_repeatedly(dir, identity, load)? else { return Ok(None) };
    let Scanned { scan, files, incarnation, last_sequence } = scanned;
    let attachment = scan.attachment;
    let Some((state, mut entries)) = scan.end() else { return Ok(None) };
    entries.load_last(dir)?;
    let remainder = journal.remainder(dir, attachment, state.next_index + entries.len())?;
    let mut plan = RepairPlan {
        state,
        entries,
        files,
        incarnation,
        last_sequence,
        needs_quorum_of_peers: false,
        journal_error: None,
    };
    plan.add(remainder);
    Ok(Some(plan))
}

/// Returns the entries from the last damage to the log's end; none if that end is unknown.
pub(super) fn entries_after_damage(dir: &Path, identity: &Identity) -> Result<Vec<Entry>> {
    let scanned = read_repeatedly(dir, identity, Load::All)?;
    Ok(scanned.map(|scanned| scanned.scan.entries.recent.into()).unwrap_or_default())
}

fn read_repeatedly(dir: &Path, identity: &Identity, load: Load) -> Result<Option<Scanned>> {
    let first = read(dir, identity, load)?;
    for _ in 1..READS {
        // A wrong read could hide the last vote.
        if read(dir, identity, load)? != first {
            return Ok(None);
        }
    }
    Ok(first)
}

/// The segments' files with their sequence numbers, oldest first.
pub(super) fn segment_files(dir: &Path) -> Result<Vec<(u64, PathBuf)>> {
    let mut files: Vec<(u64, PathBuf)> = Vec::new();
    for name in file_names(dir)? {
        if let Some((sequence, "wal")) = parse_name(&name) {
            files.push((sequence, dir.join(&name)));
        }
    }
    files.sort_unstable();
    Ok(files)
}

fn read(dir: &Path, identity: &Identity, load: Load) -> Result<Option<Scanned>> {
    let files = segment_files(dir)?;
    let mut segments = Vec::new();
    for (sequence, path) in &files {
        match read_segment_header(path.clone(), *sequence, identity) {
            Ok(segment) => segments.push(Some(segment)),
            Err(error) if error.is_damage() => segments.push(None),
            Err(error) => return Err(error),
        }
    }
    // Without the last segment's header, its votes and entries are unknown.
    let Some(Some(last)) = segments.last() else { return Ok(None) };
    let (incarnation, last_sequence) = (last.header.incarnation, last.header.sequence);
    let mut scan = Scan { entries: FoundEntries::new(load), ..Scan::default() };
    for (at, segment) in segments.iter().enumerate() {
        if at > 0 && files[at - 1].0 + 1 != files[at].0 {
            scan.lose(0, true);
        }
        match segment {
            Some(segment) if segment.header.incarnation != incarnation => return Ok(None),
            Some(segment) => {
                let end = |next: &Option<FoundSegment>| Some(next.as_ref()?.header.previous);
                match scan.segment(segment, segments.get(at + 1).map(end)) {
                    Err(error) if error.is_unreadable() => scan.lose(0, true),
                    scanned => scanned?,
                }
            }
            // The next header restores the state.
            None => scan.lose(0, true),
        }
    }
    let files = files.into_iter().map(|(_, path)| path).collect();
    Ok(Some(Scanned { scan, files, incarnation, last_sequence }))
}

#[derive(Default, PartialEq, Eq)]
struct Scan {
    /// `None` while a damaged range may hide a later one.
    hard_state: Option<HardState>,
    /// Known whenever `hard_state` is.
    attachment: Option<Attachment>,
    snapshot: SnapshotMeta,
    vote_floor: SnapshotMeta,
    /// The consecutive entries since the last damage.
    entries: FoundEntries,
    /// No entry of the log has a higher index.
    last_index_max: Index,
    /// `entries` ends where the log does.
    is_exact: bool,
    /// The committed entries before the first damage.
    intact: Option<FoundEntries>,
}

impl Scan {
    /// `end` is `None` for the last segment, `Some(None)` if the successor's header is damaged.
    fn segment(&mut self, segment: &FoundSegment, end: Option<Option<Tail>>) -> Result<()> {
        let LogState { hard_state, snapshot, next_index, vote_floor, .. } = segment.header.state;
        if segment.header.restarts {
            self.entries.take();
            *self = Scan { entries: std::mem::take(&mut self.entries), ..Scan::default() };
        }
        if self.last_index_max != next_index - 1 && self.entries.last().is_some() {
            self.lose(0, true);
        }
        (self.hard_state, self.attachment) = (Some(hard_state), segment.header.state.attachment);
        (self.snapshot, self.vote_floor) = (snapshot, vote_floor);
        self.last_index_max = next_index - 1;

        let is_last = end.is_none();
        let limit =
            end.flatten().map_or(segment.file_bytes, |tail| tail.end.min(segment.file_bytes));
        let chain = segment.chain;
        let mut window = Window::open(segment.path.clone(), limit)?;
        let mut tail = Tail { end: HEADER_BYTES as u64, link: chain.seed };
        while tail.end < limit {
            match window.record(chain, tail)? {
                Found::Record { header, crc, payload } => {
                    match codec::decode_payload(header.kind, &payload) {
                        Ok(decoded) => self.apply(decoded, segment.place(tail, &header)),
                        Err(codec::BadPayload::Unknown(what)) => {
                            return Err(WalError::Unsupported { file: segment.path.clone(), what });
                        }
                        Err(codec::BadPayload::Malformed) => self.lose(header.record_bytes(), true),
                    }
                    tail = Tail { end: tail.end + header.record_bytes(), link: crc };
                    continue;
                }
                Found::Seal => return Ok(()),
                Found::Nothing | Found::Damage(_) => {}
            }
            let synced_to = if is_last { window.synced_to(chain, tail.end)? } else { limit };
            if synced_to <= tail.end {
                // A crash's torn tail.
                return Ok(());
            }
            // An intact header still gives the record's kind and length.
            let bytes = window.get(tail.end, codec::RECORD_HEADER_BYTES)?;
            let genuine = RecordHeader::decode(bytes, chain, tail.end);
            if let Some((header, crc)) =
                genuine.filter(|(header, _)| header.record_bytes() <= limit - tail.end)
            {
                self.lose(header.record_bytes(), header.kind != Kind::Entries as u8);
                tail = Tail { end: tail.end + header.record_bytes(), link: crc };
                continue;
            }
            let next = window.next_header(chain, tail.end + codec::ALIGN as u64)?;
            self.lose(next.map_or(limit, |next| next.end) - tail.end, true);
            match next {
                Some(next) => tail = next,
                None => return Ok(()),
            }
        }
        // A file that was cut between two records has no damaged one.
        let noted = if is_last { noted_end(&segment.path, chain)? } else { 0 };
        if noted > tail.end {
            self.lose(noted - tail.end, true);
        }
        Ok(())
    }

    fn apply(&mut self, decoded: Decoded, place: Place) {
        match decoded {
            Decoded::HardState(hard_state, attachment) => {
                (self.hard_state, self.attachment) = (Some(hard_state), attachment);
            }
            Decoded::Compaction(snapshot, _) => self.snapshot = snapshot,
            Decoded::Entries(entries) => {
                self.last_index_max = entries[entries.len() - 1].index;
                // After damage, entries may start at any index.
                self.entries.add(entries, place, self.commit());
                self.is_exact = true;
            }
        }
    }

    fn commit(&self) -> Index {
        self.hard_state.map_or(0, |hard_state| hard_state.commit)
    }

    /// Accounts for a damaged range of `bytes`.
    fn lose(&mut self, bytes: u64, may_be_hard_state: bool) {
        let mut before = self.entries.take();
        if self.intact.is_none() {
            before.drop_after(self.commit());
            self.intact = Some(before);
        }
        self.is_exact = false;
        self.last_index_max += bytes / ENTRY_BYTES_MIN;
        if may_be_hard_state {
            self.hard_state = None;
        }
    }

    fn end(self) -> Option<(LogState, FoundEntries)> {
        let Scan { snapshot, mut vote_floor, mut entries, last_index_max, is_exact, .. } = self;
        let mut hard_state = self.hard_state?;
        let is_whole = last_index_max <= snapshot.index
            || (is_exact && entries.first_index().is_some_and(|first| first <= snapshot.index + 1));
        if !is_whole {
            let last = entries.last().filter(|_| is_exact);
            let bound = SnapshotMeta { term: hard_state.term, index: last_index_max };
            vote_floor = vote_floor.later(last.unwrap_or(bound));
            entries = self.intact.unwrap_or_default();
        }
        entries.drop_before(snapshot.index + 1);
        if entries.first_index().is_some_and(|first| first != snapshot.index + 1) {
            entries.take();
        }
        let last_index = snapshot.index + entries.len();
        hard_state.commit = match is_whole {
            true => hard_state.commit.clamp(snapshot.index, last_index),
            // A higher commit index would refer to lost entries.
            false => last_index,
        };
        Some((LogState::after(snapshot, hard_state, vote_floor), entries))
    }
}
