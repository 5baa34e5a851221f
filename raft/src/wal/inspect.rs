//! Read-only inspection of a log: its files, its records, and the outcome of a recovery.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::codec::{self, BadPayload, Decoded, HEADER_BYTES, Kind, LogState, RecordHeader, Tail};
use super::disk::{DirLock, DiskFault};
use super::found_entries::{FoundEntries, Load};
use super::journal::replay::JournalSource;
use super::recovery::{self, Found, FoundSegment, Window, read_segment_header};
use super::{EntryReader, Identity, LOCK_NAME, Recovered, Result, TornTail, WalError, repair};
use crate::core::Outline;
use crate::core::types::{HardState, Index, SnapshotMeta, Term};

/// The result of [`inspect`].
#[derive(Debug)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Inspection {
    pub identity: Identity,
    pub incarnation: u64,
    /// Oldest first, including obsolete segments.
    pub segments: Vec<SegmentInfo>,
    /// The state after recovery or repair.
    pub state: Option<StateInfo>,
    pub verdict: Verdict,
}

/// The state that a log holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct StateInfo {
    pub hard_state: HardState,
    /// The snapshot of the last compaction; index 0 when there was none.
    pub snapshot: SnapshotMeta,
    pub first_index: Index,
    /// `first_index - 1` if the log is empty.
    pub last_index: Index,
}

/// The outcome of a node's start on this log.
#[derive(Debug)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Verdict {
    /// The node continues, after truncating any torn tail.
    Sound { torn_tail: Option<TornTail> },
    /// The node repairs the log and gets the lost entries from its peers.
    Mendable { damage: WalError, vote_floor: SnapshotMeta },
    /// The last term or vote may be lost. The member must be replaced.
    Lost { damage: WalError },
}

/// One segment file.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct SegmentInfo {
    pub file: PathBuf,
    pub file_bytes: u64,
    /// The offset at which the records end.
    pub used_bytes: u64,
    /// Number of valid records.
    pub records: u64,
    /// Lowest and highest index, including replaced entries.
    pub entries: Option<(Index, Index)>,
    /// Number of damaged ranges, including the header.
    pub damaged: u64,
}

/// A record or a damaged range.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct RecordInfo {
    pub offset: u64,
    pub bytes: u64,
    pub content: RecordContent,
}

/// A summary of a record's payload.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum RecordContent {
    HardState(HardState),
    /// `term` is that of the last entry.
    Entries {
        first: Index,
        last: Index,
        term: Term,
    },
    Compaction {
        snapshot: SnapshotMeta,
        keep_from: Index,
    },
    /// A kind that a newer release has written.
    Unknown(String),
    Damaged(&'static str),
}

/// Reads the log in `dir` and calls `each` for every record. `running` skips the lock; the log of a
/// running node may appear to have a torn tail, and to lack the entries of the last second. Of a
/// stopped node, the state includes the entries that only its journal has.
///
/// # Blocking
/// Reads the whole log, more than once.
///
/// # Errors
/// [`WalError::Locked`] unless `running`; [`WalError::Corrupt`] when there is no log;
/// [`WalError::Io`].
pub fn inspect(
    dir: &Path,
    running: bool,
    each: &mut dyn FnMut(&Path, RecordInfo),
) -> Result<Inspection> {
    let _lock = if running { None } else { lock(dir)? };
    let files = repair::segment_files(dir)?;
    let (identity, incarnation) = owner(dir)?;
    let mut headers = Vec::new();
    for (sequence, path) in &files {
        headers.push(match read_segment_header(path.clone(), *sequence, &identity) {
            Ok(segment) => Some(segment),
            Err(WalError::Corrupt { .. }) => None,
            Err(error) => return Err(error),
        });
    }
    let mut segments = Vec::new();
    for (at, (_, path)) in files.iter().enumerate() {
        let end = headers.get(at + 1).and_then(Option::as_ref).map(|next| next.header.previous.end);
        segments.push(match &headers[at] {
            Some(segment) => read_segment(segment, end.filter(|end| *end != 0), each)?,
            None => {
                let content = RecordContent::Damaged("the segment's header is damaged");
                each(path, RecordInfo { offset: 0, bytes: HEADER_BYTES as u64, content });
                let file_bytes = path.metadata().map_err(DiskFault::of("look at", path))?.len();
                let (file, used_bytes) = (path.clone(), 0);
                SegmentInfo { file, file_bytes, used_bytes, records: 0, entries: None, damaged: 1 }
            }
        });
    }
    let info = |LogState { hard_state, snapshot, first_index, .. }, last_index| StateInfo {
        hard_state,
        snapshot,
        first_index,
        last_index,
    };
    let journal = if running { JournalSource::Ignored } else { JournalSource::OnDisk };
    let load = Load::Tail { bytes: 0 };
    let (state, verdict) = match recovery::read(dir, &identity, journal, load) {
        Ok((_, mut found)) => {
            let torn_tail = found.end.take().and_then(|end| end.torn);
            let (state, entries) = found.into_log();
            let verdict = match earlier_loss(dir, &state, &entries) {
                Some(damage) => Verdict::Mendable { damage, vote_floor: state.vote_floor },
                None => Verdict::Sound { torn_tail },
            };
            (Some(info(state, state.next_index - 1)), verdict)
        }
        Err(damage) if damage.is_damage() => {
            match repair::plan_repair(dir, &identity, journal, load)? {
                Some(left) => {
                    let state = info(left.state, left.state.snapshot.index + left.entries.len());
                    (Some(state), Verdict::Mendable { damage, vote_floor: left.state.vote_floor })
                }
                None => (None, Verdict::Lost { damage }),
            }
        }
        Err(error) => return Err(error),
    };
    Ok(Inspection { identity, incarnation, segments, state, verdict })
}

/// The content of a log that no node can open meanwhile.
pub(crate) struct ReadOnlyLog {
    pub identity: Identity,
    pub recovered: Recovered,
    /// The entries before those of `recovered`.
    pub old: Outline,
    pub reader: Arc<EntryReader>,
    /// What a node would repair at its start.
    pub damage: Option<WalError>,
    _lock: Option<DirLock>,
}

/// Returns what [`Wal::open_or_repair`](super::Wal::open_or_repair) would, but changes nothing.
pub(crate) fn read_only(dir: &Path, load: Load) -> Result<ReadOnlyLog> {
    let _lock = lock(dir)?;
    let (identity, incarnation) = owner(dir)?;
    let journal = JournalSource::OnDisk;
    let ((state, entries), damage) = match recovery::read(dir, &identity, journal, load) {
        Ok((_, found)) => (found.into_log(), None),
        Err(damage) if damage.is_damage() => {
            match repair::plan_repair(dir, &identity, journal, load)? {
                Some(left) => ((left.state, left.entries), Some(damage)),
                None => return Err(damage),
            }
        }
        Err(error) => return Err(error),
    };
    let damage = damage.or_else(|| earlier_loss(dir, &state, &entries));
    let LogState { hard_state, snapshot, vote_floor, .. } = state;
    let (reader, old, entries) = (entries.reader(dir), entries.old, entries.recent.into());
    let recovered =
        Recovered { hard_state, snapshot, entries, vote_floor, incarnation, torn_tail: None };
    Ok(ReadOnlyLog { identity, recovered, old, reader, damage, _lock })
}

/// A start that repairs a log must not hide the loss from a later recovery.
fn earlier_loss(dir: &Path, state: &LogState, entries: &FoundEntries) -> Option<WalError> {
    let last = entries.last().unwrap_or(state.snapshot);
    (last.later(state.vote_floor) != last)
        .then(|| WalError::BelowVoteFloor { log: dir.into(), index: state.next_index })
}

/// A copied directory may have no lock file, and gets none.
fn lock(dir: &Path) -> Result<Option<DirLock>> {
    let path = dir.join(LOCK_NAME);
    if !path.exists() {
        return Ok(None);
    }
    DirLock::acquire_existing(&path)?.map(Some).ok_or(WalError::Locked { path })
}

fn owner(dir: &Path) -> Result<(Identity, u64)> {
    recovery::owner(dir)?.ok_or_else(|| {
        let reason = "there is no segment with a whole header; is it a node's log?".into();
        WalError::Corrupt { file: dir.to_path_buf(), offset: 0, index: 0, reason }
    })
}

/// `end` comes from the successor's header.
fn read_segment(
    segment: &FoundSegment,
    end: Option<u64>,
    each: &mut dyn FnMut(&Path, RecordInfo),
) -> Result<SegmentInfo> {
    let FoundSegment { path, chain, file_bytes, .. } = segment;
    let limit = end.unwrap_or(*file_bytes).min(*file_bytes);
    let mut window = Window::open(path.clone(), limit)?;
    let mut tail = Tail { end: HEADER_BYTES as u64, link: chain.seed };
    let (mut records, mut damaged, mut entries) = (0, 0, None::<(Index, Index)>);
    while tail.end < limit {
        let offset = tail.end;
        let reason = match window.record(*chain, tail)? {
            Found::Record { header, crc, payload } => {
                let content = content(header.kind, &payload);
                if let RecordContent::Entries { first, last, .. } = content {
                    let (low, high) = entries.unwrap_or((first, last));
                    entries = Some((low.min(first), high.max(last)));
                }
                records += 1;
                each(path, RecordInfo { offset, bytes: header.record_bytes(), content });
                tail = Tail { end: offset + header.record_bytes(), link: crc };
                continue;
            }
            Found::Seal => break,
            Found::Nothing => "there are zeroes where a record should be",
            Found::Damage(reason) => reason,
        };
        if end.is_none() && window.synced_to(*chain, offset)? <= offset {
            // The end of the log, or a torn tail.
            break;
        }
        let bytes = window.get(offset, codec::RECORD_HEADER_BYTES)?;
        let genuine = RecordHeader::decode(bytes, *chain, offset).filter(|(header, _)| {
            header.kind != Kind::Seal as u8 && header.record_bytes() <= limit - offset
        });
        let next = match genuine {
            Some((header, link)) => Some(Tail { end: offset + header.record_bytes(), link }),
            None => window.next_header(*chain, offset + codec::ALIGN as u64)?,
        };
        let next = next.unwrap_or(Tail { end: limit, link: 0 });
        damaged += 1;
        let content = RecordContent::Damaged(reason);
        each(path, RecordInfo { offset, bytes: next.end - offset, content });
        tail = next;
    }
    let (file, file_bytes, used_bytes) = (path.clone(), *file_bytes, tail.end);
    Ok(SegmentInfo { file, file_bytes, used_bytes, records, entries, damaged })
}

fn content(kind: u8, payload: &bytes::Bytes) -> RecordContent {
    match codec::decode_payload(kind, payload) {
        Ok(Decoded::HardState(hard_state, _)) => RecordContent::HardState(hard_state),
        Ok(Decoded::Compaction(snapshot, keep_from)) => {
            RecordContent::Compaction { snapshot, keep_from }
        }
        Ok(Decoded::Entries(entries)) => {
            let (first, last) = (&entries[0], &entries[entries.len() - 1]);
            RecordContent::Entries { first: first.index, last: last.index, term: last.term }
        }
        Err(BadPayload::Unknown(what)) => RecordContent::Unknown(what),
        Err(BadPayload::Malformed) => {
            RecordContent::Damaged("a record with a right checksum contradicts itself")
        }
    }
}
