//! Finds in the journal what an attached log lacks after a crash. Read-only; recovery and repair
//! call it.
//!
//! | the journal | the log |
//! |---|---|
//! | is intact from the attachment's start on | gets its last entries back |
//! | is damaged there, but has its last entry | keeps what it has; that entry has its floor |
//! | lacks its last entry | keeps what it has, with the floor of `term_copy.rs` |
//! | has no directory | does not open |

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{DIR_NAME, Journal, piece};
use crate::bugs::{Bug, planted};
use crate::core::types::{Entry, Index, SnapshotMeta};
use crate::wal::codec::Attachment;
use crate::wal::disk::DiskFault;
use crate::wal::{Load, Result, WalError, recovery, repair};

/// Where the reader of a log finds the journal.
#[derive(Clone, Copy)]
pub(in crate::wal) enum JournalSource<'a> {
    Open(&'a Journal),
    /// Beside the directory of the log's group.
    OnDisk,
    /// The node runs, so the journal may have moved on since the log was read.
    Ignored,
}

/// The end of a log that only the journal has.
#[derive(Default)]
pub(in crate::wal) struct Remainder {
    /// They continue the log's own entries.
    pub entries: Vec<Entry>,
    pub commit: Index,
    pub loss: Option<Loss>,
}

/// Entries after a [`Remainder`] that may have been acknowledged.
pub(in crate::wal) struct Loss {
    /// The last of them, if it is known.
    pub last: Option<SnapshotMeta>,
    pub error: WalError,
}

impl JournalSource<'_> {
    /// Returns what the journal has of the log in `dir`, from `next_index` on.
    pub fn remainder(
        self,
        dir: &Path,
        attachment: Option<Attachment>,
        next_index: Index,
    ) -> Result<Remainder> {
        let Some(attachment) = attachment else { return Ok(Remainder::default()) };
        let contents = match self {
            JournalSource::Open(journal) => journal.contents()?,
            JournalSource::OnDisk => Arc::new(Contents::read(&journal_dir(dir)?)?),
            JournalSource::Ignored => return Ok(Remainder::default()),
        };
        let mut remainder = contents.remainder(dir, attachment, next_index);
        remainder.loss.take_if(|_| planted(Bug::JournalLossUnnoticed));
        Ok(remainder)
    }
}

/// Goes up by name where that finds a journal, because a group's directory may be a link.
fn journal_dir(log_dir: &Path) -> Result<PathBuf> {
    let beside_group = |dir: &Path| dir.ancestors().nth(2).unwrap_or(dir).join(DIR_NAME);
    let by_name = beside_group(log_dir);
    if by_name.is_dir() {
        return Ok(by_name);
    }
    Ok(beside_group(&log_dir.canonicalize().map_err(DiskFault::of("look at", log_dir))?))
}

/// What the files of a journal hold.
pub(super) struct Contents {
    dir: PathBuf,
    /// `None` if the journal is missing, or its last entry may be.
    end: Option<IntactEnd>,
}

/// The journal's entries after the last damage.
struct IntactEnd {
    incarnation: u64,
    indexes: Range<Index>,
    /// By the id of the attachment.
    logs: BTreeMap<u64, LogEnd>,
}

/// The sum of an attachment's pieces.
#[derive(Default)]
struct LogEnd {
    last: SnapshotMeta,
    commit: Index,
    entries: Vec<Entry>,
}

impl Contents {
    pub fn read(dir: &Path) -> Result<Contents> {
        // One wrong read must not cost all logs their last entries.
        let mut reads = (0..recovery::READS).map(|_| IntactEnd::read(dir));
        Ok(Contents { dir: dir.into(), end: reads.find_map(Result::transpose).transpose()? })
    }

    fn remainder(&self, log_dir: &Path, attachment: Attachment, next_index: Index) -> Remainder {
        let loss = |last, index| {
            let (journal, log) = (self.dir.clone(), log_dir.into());
            let error = match self.end {
                None if !journal.exists() => WalError::JournalMissing { journal, log, index },
                _ => WalError::JournalLost { journal, log, index },
            };
            Some(Loss { last, error })
        };
        let is_same = |end: &&IntactEnd| {
            end.incarnation == attachment.journal && attachment.first_index <= end.indexes.end
        };
        let unknown = Remainder { loss: loss(None, next_index), ..Remainder::default() };
        let Some(end) = self.end.as_ref().filter(is_same) else { return unknown };
        let Some(log) = end.logs.get(&attachment.id) else {
            let has_all = end.indexes.start <= attachment.first_index;
            return if has_all { Remainder::default() } else { unknown };
        };
        let missing = log.entries.iter().skip_while(|entry| entry.index < next_index);
        let consecutive = missing.zip(next_index..).take_while(|(entry, at)| entry.index == *at);
        let entries = Vec::from_iter(consecutive.map(|(entry, _)| entry.clone()));
        let next_index = next_index + entries.len() as u64;
        Remainder {
            entries,
            commit: log.commit.min(next_index - 1),
            loss: loss(Some(log.last), next_index).filter(|_| log.last.index >= next_index),
        }
    }
}

impl IntactEnd {
    fn read(dir: &Path) -> Result<Option<IntactEnd>> {
        let Some((identity, incarnation)) = recovery::owner(dir)? else { return Ok(None) };
        let last_sequence = repair::segment_files(dir)?.pop().map(|(sequence, _)| sequence);
        if recovery::noted_sequence(dir, incarnation) > last_sequence {
            return Ok(None);
        }
        let (entries, next_index) =
            match recovery::read(dir, &identity, JournalSource::Ignored, Load::All) {
                Ok((_, found)) => (found.entries.recent.into(), found.state.next_index),
                Err(error) if error.is_damage() => {
                    let entries = repair::entries_after_damage(dir, &identity)?;
                    let Some(last) = entries.last().map(|last| last.index) else { return Ok(None) };
                    (entries, last + 1)
                }
                Err(error) => return Err(error),
            };
        let indexes = next_index - entries.len() as u64..next_index;
        let mut logs = BTreeMap::<u64, LogEnd>::new();
        for entry in entries {
            let Some(pieces) = piece::decode(&entry.data) else { return Ok(None) };
            for piece in pieces {
                let log = logs.entry(piece.attachment_id).or_default();
                (log.last, log.commit) = (piece.last, log.commit.max(piece.commit));
                log.entries.extend(piece.entries);
            }
        }
        Ok(Some(IntactEnd { incarnation, indexes, logs }))
    }
}
