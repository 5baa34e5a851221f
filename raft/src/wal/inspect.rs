//! Looks at a log without opening it: what is in which file, and what a node would make of it. Changes nothing.

use std::path::{Path, PathBuf};

use super::codec::{
    self, BadPayload, Decoded, HEADER_BYTES, Kind, RecordHeader, SegmentHeader, Tail,
};
use super::disk::{DirLock, DiskFault, file_names};
use super::recovery::{
    self, Found, FoundSegment, Window, noted_end, parse_name, read_segment_header,
};
use super::{Identity, LOCK_NAME, TornTail, WalError, repair};
use crate::core::types::{HardState, Index, SnapshotMeta, Term};

/// What is in a log's directory.
#[derive(Debug)]
pub struct Inspection {
    /// Whose log it is.
    pub identity: Identity,
    /// Which disk the member has; see [`Recovered::incarnation`](super::Recovered::incarnation).
    pub incarnation: u64,
    /// The segments, oldest first, also those that the log no longer needs.
    pub segments: Vec<SegmentInfo>,
    /// What a node would find; what is left of a damaged log.
    pub state: Option<StateInfo>,
    /// What a node would make of it.
    pub verdict: Verdict,
}

/// What a log says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateInfo {
    /// Term, vote and commit index.
    pub hard_state: HardState,
    /// The snapshot of the last compaction; index 0 when there was none.
    pub snapshot: SnapshotMeta,
    /// The first entry in the log.
    pub first_index: Index,
    /// The last entry in the log; the one before the first if there is none.
    pub last_index: Index,
}

/// What a node would make of a log.
#[derive(Debug)]
pub enum Verdict {
    /// It goes on from where it is; a crash's torn tail is cut.
    Sound {
        /// Where, if there is one.
        torn_tail: Option<TornTail>,
    },
    /// It goes on from the last entry before the damage, and gets the rest from the other members.
    Mendable {
        /// What is wrong.
        damage: WalError,
        /// Up to where the log went.
        vote_floor: SnapshotMeta,
    },
    /// It refuses: the last term or vote may be lost, so the member must be replaced.
    Lost {
        /// What is wrong.
        damage: WalError,
    },
}

/// One segment file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The file.
    pub file: PathBuf,
    /// Its length, in bytes.
    pub file_bytes: u64,
    /// Up to where it holds records, in bytes.
    pub used_bytes: u64,
    /// How many records are whole.
    pub records: u64,
    /// The lowest and the highest index in them, whether or not a later record replaced them.
    pub entries: Option<(Index, Index)>,
    /// How many places are damaged, the header among them.
    pub damaged: u64,
}

/// One record, or a damaged place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordInfo {
    /// Where it begins in its file, in bytes.
    pub offset: u64,
    /// What it takes.
    pub bytes: u64,
    /// What it says.
    pub content: RecordContent,
}

/// What a record says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordContent {
    /// The last term, vote and commit index.
    HardState(HardState),
    /// Entries, which replace those from the first on.
    Entries {
        /// The first one's index.
        first: Index,
        /// The last one's index.
        last: Index,
        /// The last one's term.
        term: Term,
    },
    /// A snapshot stands for everything up to its index.
    Compaction {
        /// The snapshot.
        snapshot: SnapshotMeta,
        /// The first entry that is kept.
        keep_from: Index,
    },
    /// A kind that a newer release has written.
    Unknown(String),
    /// Not what was written.
    Damaged(&'static str),
}

/// Reads the log in `dir` and tells what is in it; `each` is told of every record. With `running` it may be a running node's: then the
/// end may look unfinished.
///
/// # Blocking
/// Reads the whole log, more than once.
///
/// # Errors
/// [`WalError::Locked`] unless `running`; [`WalError::Corrupt`] when there is no log; [`WalError::Io`].
pub fn inspect(
    dir: &Path,
    running: bool,
    each: &mut dyn FnMut(&Path, RecordInfo),
) -> Result<Inspection, WalError> {
    let lock_path = dir.join(LOCK_NAME);
    let _lock = match lock_path.exists() && !running {
        true => Some(DirLock::acquire(&lock_path)?.ok_or(WalError::Locked { path: lock_path })?),
        false => None,
    };
    let mut files = Vec::new();
    for name in file_names(dir)? {
        if let Some((sequence, "wal")) = parse_name(&name) {
            files.push((sequence, dir.join(&name)));
        }
    }
    files.sort_unstable();
    let Some((identity, incarnation)) = files.iter().rev().find_map(|(_, path)| identity_of(path))
    else {
        let reason = "there is no segment with a whole header; is it a node's log?".into();
        return Err(WalError::Corrupt { file: dir.to_path_buf(), offset: 0, index: 0, reason });
    };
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
                let (used_bytes, records, entries, damaged) = (0, 0, None, 1);
                SegmentInfo {
                    file: path.clone(),
                    file_bytes,
                    used_bytes,
                    records,
                    entries,
                    damaged,
                }
            }
        });
    }
    let (state, verdict) = match recovery::read(dir, &identity) {
        Ok((_, found)) => {
            let state = StateInfo {
                hard_state: found.state.hard_state,
                snapshot: found.state.snapshot,
                first_index: found.state.first_index,
                last_index: found.state.next_index - 1,
            };
            (Some(state), Verdict::Sound { torn_tail: found.end.and_then(|end| end.torn) })
        }
        Err(damage @ WalError::Corrupt { .. }) => match repair::plan_repair(dir, &identity)? {
            Some(left) => {
                let state = StateInfo {
                    hard_state: left.state.hard_state,
                    snapshot: left.state.snapshot,
                    first_index: left.state.first_index,
                    last_index: left.state.snapshot.index + left.entries.len() as u64,
                };
                (Some(state), Verdict::Mendable { damage, vote_floor: left.state.vote_floor })
            }
            None => (None, Verdict::Lost { damage }),
        },
        Err(error) => return Err(error),
    };
    Ok(Inspection { identity, incarnation, segments, state, verdict })
}

fn identity_of(path: &Path) -> Option<(Identity, u64)> {
    let mut window = Window::open(path.to_path_buf(), HEADER_BYTES as u64).ok()?;
    let (header, _) =
        SegmentHeader::decode(window.get(0, HEADER_BYTES).ok()?.try_into().ok()?).ok()?;
    Some((header.identity, header.incarnation))
}

/// `end`: where the segment after it says that this one ends.
fn read_segment(
    segment: &FoundSegment,
    end: Option<u64>,
    each: &mut dyn FnMut(&Path, RecordInfo),
) -> Result<SegmentInfo, WalError> {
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
                    entries = Some(
                        entries
                            .map_or((first, last), |(low, high)| (low.min(first), high.max(last))),
                    );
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
        if end.is_none()
            && window.later_headers(*chain, offset)?.synced_to.max(noted_end(path, *chain)?)
                <= offset
        {
            // The end of the log, or a tail that was never finished: the verdict tells.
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
        each(
            path,
            RecordInfo {
                offset,
                bytes: next.end - offset,
                content: RecordContent::Damaged(reason),
            },
        );
        tail = next;
    }
    let (file, file_bytes, used_bytes) = (path.clone(), *file_bytes, tail.end);
    Ok(SegmentInfo { file, file_bytes, used_bytes, records, entries, damaged })
}

fn content(kind: u8, payload: &bytes::Bytes) -> RecordContent {
    match codec::decode_payload(kind, payload) {
        Ok(Decoded::HardState(hard_state)) => RecordContent::HardState(hard_state),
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
