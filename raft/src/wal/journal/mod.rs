//! The journal: one synced write for the small appends of all logs of a node.
//!
//! The journal is itself a [`Wal`], whose entries hold the entries of other logs (`piece.rs`). A
//! busy log keeps its records in its buffer, and has the journal make them durable. Within a second
//! it writes them to its own segment, so only a start after a crash reads the journal
//! (`replay.rs`). The journal starts no task: the first log of each batch writes for all.
//!
//! # Invariants
//!
//! 1. A log uses the journal only during an *attachment*, which is durable in the log's own files
//!    first (`attachment.rs`). So a log notices that it lacks a journal.
//! 2. The journal has only entries that extend a log, and commit indexes. The log's own files thus
//!    have its term, its vote, and a prefix of its entries.
//! 3. The journal keeps its entries from the start of the oldest attachment on.
//!
//! A failure of the journal is no error of a log, which still has the records and writes them
//! itself. The journal then closes, and starts again with new files once no log is attached.

pub(super) mod attachment;
mod piece;
pub(super) mod replay;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use squall_fiber::sync as fiber;

use self::piece::Piece;
use self::replay::Contents;
use super::codec::Attachment;
use super::disk::{Disk, DiskFault, OsDisk, file_names};
use super::open::Repairs;
use super::{Identity, LOCK_NAME, Result, Wal, WalError, WalOptions};
use crate::bugs::{Bug, planted};
use crate::core::types::{Entry, EntryKind, Index, SnapshotMeta};

const DIR_NAME: &str = "journal";
/// With more segments than this, the logs sync themselves until the oldest attachment has ended.
const SEGMENTS_MAX: usize = 4;
/// All logs wait for each preallocation, so it is rarer than that of one log.
const ZEROED_SLICE_BYTES: u64 = 512 << 10;
/// After this many syncs in a row that overlap no other, the journal would only add work.
const LONE_SYNCS_MAX: u32 = 32;
/// How long the journal stays closed after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The files go after this time without an attachment.
const IDLE_AFTER: Duration = Duration::from_secs(10);

/// Lets the logs of several groups on one disk share their synced writes.
///
/// Open each group with [`Storage::open_journaled`](crate::group::Storage::open_journaled), and
/// then call [`Journal::enable`].
pub struct Journal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    identity: Identity,
    options: WalOptions,
    /// Held across disk calls. Its lock precedes that of `state`.
    files: fiber::Mutex<Files>,
    state: Mutex<State>,
}

#[derive(Default)]
struct Files {
    /// Invariant: present exactly in [`Phase::Open`].
    log: Option<Wal>,
    /// What the previous process has left. Kept until the journal is enabled.
    found: Option<Arc<Contents>>,
}

#[derive(Default)]
struct State {
    phase: Phase,
    /// The last entry of each attachment's log that the journal has; zero before the first.
    attached: BTreeMap<Attachment, SnapshotMeta>,
    attachment_count: u64,
    last_attachment: Option<Instant>,
    /// The pieces of the next write. A sender that is dropped reports a failure.
    batch: Vec<(Piece, fiber::OneshotSender<()>)>,
    running_syncs: usize,
    /// How many more syncs may use the journal without an overlap.
    lone_syncs_left: u32,
    write_count: u64,
}

#[derive(Clone, Copy, Default)]
enum Phase {
    /// Logs that are not open yet may need the files.
    #[default]
    Disabled,
    Closed {
        until: Instant,
    },
    /// All entries before `next_index` are durable.
    Open {
        incarnation: u64,
        next_index: Index,
    },
}

/// Whether the logs' recent syncs have run at the same time.
#[derive(PartialEq, Eq)]
enum Syncs {
    Lone,
    Overlapping,
}

/// What became of a write.
#[derive(PartialEq, Eq)]
enum Outcome {
    Durable,
    /// The journal is closed or at its limit, or has failed.
    Refused,
}

impl Journal {
    /// Describes the journal in `node_dir/journal`, for groups whose directories are in `node_dir`.
    /// It takes at most five times `segment_bytes`, and has no files before its first use.
    #[must_use]
    pub fn new(node_dir: &Path, identity: Identity, segment_bytes: u64) -> Journal {
        let options = WalOptions {
            segment_bytes,
            zeroed_slice_bytes: ZEROED_SLICE_BYTES,
            spare_segments_max: 2,
            reserve_bytes: 0,
        };
        let (files, state) = Default::default();
        let (disk, dir) = (Arc::new(OsDisk), node_dir.join(DIR_NAME));
        Journal { disk, dir, identity, options, files, state }
    }

    /// Lets the logs use the journal, whose earlier content is then dropped. Call it only after all
    /// existing logs were opened: a log that needs that content would count as damaged.
    ///
    /// # Blocking
    /// The first call removes files.
    pub fn enable(&self) {
        if !self.is_disabled() {
            return;
        }
        let mut files = self.files.lock();
        if self.is_disabled() {
            files.found = None;
            self.close_for(Duration::ZERO, &mut files);
        }
    }

    /// Removes the files if no log has used them for 10 s. Call it periodically.
    ///
    /// # Blocking
    /// For that removal.
    pub fn close_if_idle(&self) {
        if self.state().is_idle() {
            self.close_for(Duration::ZERO, &mut self.files.lock());
        }
    }

    /// Takes no writes for 10 s, and removes the files once no log needs them.
    ///
    /// # Blocking
    /// For a write in progress, and for that removal.
    pub fn close(&self) {
        if !self.is_disabled() {
            self.close_for(RETRY_AFTER, &mut self.files.lock());
        }
    }

    /// Returns the number of synced writes so far.
    #[must_use]
    pub fn write_count(&self) -> u64 {
        self.state().write_count
    }

    fn is_disabled(&self) -> bool {
        matches!(self.state().phase, Phase::Disabled)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the files, once for all logs of a start.
    fn contents(&self) -> Result<Arc<Contents>> {
        let mut files = self.files.lock();
        if let Some(found) = &files.found {
            return Ok(Arc::clone(found));
        }
        let contents = Arc::new(Contents::read(&self.dir)?);
        if self.is_disabled() {
            files.found = Some(Arc::clone(&contents));
        }
        Ok(contents)
    }

    /// Counts a log's sync until [`Self::end_sync`].
    fn begin_sync(&self) -> Syncs {
        let mut state = self.state();
        state.lone_syncs_left = match state.running_syncs {
            0 => state.lone_syncs_left.saturating_sub(1),
            _ => LONE_SYNCS_MAX,
        };
        state.running_syncs += 1;
        if state.lone_syncs_left > 0 { Syncs::Overlapping } else { Syncs::Lone }
    }

    fn end_sync(&self) {
        self.state().running_syncs -= 1;
    }

    /// Begins an attachment, unless the journal cannot take writes.
    fn attach(&self) -> Option<Attachment> {
        if self.state().may_open() {
            self.open();
        }
        let mut state = self.state();
        let Phase::Open { incarnation, next_index } = state.phase else { return None };
        state.attachment_count += 1;
        state.last_attachment = Some(Instant::now());
        let attachment = Attachment {
            journal: incarnation,
            first_index: next_index,
            id: state.attachment_count,
        };
        state.attached.insert(attachment, SnapshotMeta::default());
        Some(attachment)
    }

    /// Ends an attachment whose end is durable in its log.
    fn release(&self, attachment: Attachment) {
        self.state().attached.remove(&attachment);
        if self.state().is_abandoned() {
            self.remove_if_abandoned(&self.files.lock());
        }
    }

    /// Makes a piece durable together with those of other logs.
    fn write(&self, piece: Piece) -> Outcome {
        let (sender, written) = fiber::oneshot();
        let is_first = {
            let mut state = self.state();
            state.batch.push((piece, sender));
            state.batch.len() == 1
        };
        if is_first {
            // Other logs join now, and while the previous batch holds the files.
            squall_fiber::yield_now();
            let mut files = self.files.lock();
            let (pieces, senders): (_, Vec<_>) =
                mem::take(&mut self.state().batch).into_iter().unzip();
            match files.log.as_mut().map(|log| self.write_batch(log, pieces)) {
                Some(Ok(Outcome::Durable)) => {
                    senders.into_iter().for_each(|sender| _ = sender.send(()))
                }
                Some(Ok(Outcome::Refused)) | None => {}
                Some(Err(error)) => self.fail(&mut files, &error),
            }
        } else if planted(Bug::AckBeforeJournal) {
            return Outcome::Durable;
        }
        written.recv().map_or(Outcome::Refused, |()| Outcome::Durable)
    }

    fn write_batch(&self, log: &mut Wal, pieces: Vec<Piece>) -> Result<Outcome> {
        self.compact(log)?;
        if log.segments() > SEGMENTS_MAX {
            return Ok(Outcome::Refused);
        }
        let data = piece::encode(&pieces, &mut self.state().attached);
        let index = log.state.next_index;
        log.append(None, &[Entry { index, term: 0, kind: EntryKind::Command, data }])?;
        log.sync()?;
        let mut state = self.state();
        state.phase = Phase::open(log);
        state.write_count += 1;
        Ok(Outcome::Durable)
    }

    /// Recycles the segments that no attachment needs.
    fn compact(&self, log: &mut Wal) -> Result<()> {
        let Some(oldest_segment) = log.closed.front() else { return Ok(()) };
        let keep_from = match self.state().attached.first_key_value() {
            Some((oldest, _)) if !planted(Bug::JournalReusedEarly) => oldest.first_index,
            _ => log.state.next_index,
        };
        if oldest_segment.last_live >= keep_from {
            return Ok(());
        }
        log.compact(SnapshotMeta { index: keep_from - 1, term: 0 }, keep_from)
    }

    /// Starts with new files, and so with a new incarnation.
    fn open(&self) {
        // Only one log waits for that.
        let Some(mut files) = self.files.try_lock() else { return };
        if !self.state().may_open() {
            return;
        }
        let Journal { identity, options, .. } = *self;
        let create =
            |()| Wal::open_on(self.disk.clone(), &self.dir, identity, options, Repairs::None);
        match self.remove_files().and_then(create) {
            Ok((log, _)) => self.state().phase = Phase::open(files.log.insert(log)),
            Err(error) => self.fail(&mut files, &error),
        }
    }

    fn fail(&self, files: &mut Files, error: &WalError) {
        let seconds = RETRY_AFTER.as_secs();
        log::warn!("the journal pauses for {seconds} s, and each log syncs itself: {error}");
        self.close_for(RETRY_AFTER, files);
    }

    fn close_for(&self, time: Duration, files: &mut Files) {
        files.log = None;
        self.state().phase = Phase::Closed { until: Instant::now() + time };
        self.remove_if_abandoned(files);
    }

    /// The lock of the files keeps the journal from opening meanwhile.
    fn remove_if_abandoned(&self, _locked: &Files) {
        let is_abandoned = self.state().is_abandoned();
        if is_abandoned && let Err(error) = self.remove_files() {
            log::debug!("the journal's files stay until its next use: {error}");
        }
    }

    fn remove_files(&self) -> Result<()> {
        let mut names = file_names(&self.dir)?;
        names.retain(|name| name != LOCK_NAME);
        for path in names.iter().map(|it| self.dir.join(it)) {
            self.disk.remove(&path).map_err(DiskFault::of("remove", &path))?;
        }
        if !names.is_empty() {
            // Otherwise a crash could mix these files with the next ones.
            self.disk
                .sync_dir(&self.dir)
                .map_err(DiskFault::of("sync the directory", &self.dir))?;
        }
        Ok(())
    }
}

impl State {
    /// Whether no log needs the files, now or later.
    fn is_abandoned(&self) -> bool {
        matches!(self.phase, Phase::Closed { .. }) && self.attached.is_empty()
    }

    fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Open { .. })
            && self.last_attachment.is_some_and(|at| at.elapsed() >= IDLE_AFTER)
            && self.attached.is_empty()
    }

    fn may_open(&self) -> bool {
        self.attached.is_empty()
            && matches!(self.phase, Phase::Closed { until } if Instant::now() >= until)
    }
}

impl Phase {
    fn open(log: &Wal) -> Phase {
        Phase::Open { incarnation: log.store.incarnation, next_index: log.state.next_index }
    }
}
