//! A log's side of the journal: when it attaches, what it passes on, and when it detaches.
//!
//! Each hard state record says whether the log is attached. A log starts only if it knows its last
//! hard state, so it then also knows whether it needs the journal.
//!
//! ```text
//!  segment:  ... | attached | entries, in the buffer and in the journal | detached | ...
//!                           ^ one write of the log                                 ^ the next
//! ```

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::piece::Piece;
use super::replay::Remainder;
use super::{Journal, Outcome, Syncs};
use crate::bugs::{Bug, planted};
use crate::core::types::{Entry, HardState};
use crate::wal::codec::{Attachment, Payload};
use crate::wal::{Result, Wal, record_bytes, records_bytes};

/// A log writes its own segment once it has buffered this much.
const BUFFERED_BYTES_MAX: usize = 64 << 10;
/// It also does so for an append of this size, which is then written only once.
const APPEND_BYTES_MAX: usize = 16 << 10;
/// An attachment ends after this time, which bounds what the journal keeps and what it can lose.
const LIFETIME: Duration = Duration::from_secs(1);
/// Each append preallocates this for the records that end one attachment, and begin and end the
/// next. So a full disk cannot keep a log attached.
pub(in crate::wal) const ATTACHMENT_SPACE_BYTES: usize = 256;

/// What a log that may use a journal keeps in memory.
pub(in crate::wal) struct Journaling {
    pub(super) journal: Arc<Journal>,
    /// The attachment that the log's files may have, and when it is due to end.
    pub(super) on_disk: Option<(Attachment, Instant)>,
    /// Present if anything was appended since the last sync. Has the entries only while attached.
    unsynced: Option<Vec<Entry>>,
}

impl Journaling {
    pub fn new(journal: Arc<Journal>) -> Journaling {
        Journaling { journal, on_disk: None, unsynced: None }
    }

    pub fn release_space(&self) {
        self.journal.close();
    }
}

impl Wal {
    /// Returns when [`Wal::flush`] is due, if the log depends on the journal.
    pub(crate) fn flush_due(&self) -> Option<Instant> {
        Some(self.journaling.as_ref()?.on_disk?.1)
    }

    /// Makes all appends durable in the log's own files.
    pub(crate) fn flush(&mut self) -> Result<()> {
        self.check_poison()?;
        self.write_with_attachment(None)
    }

    /// Precedes the records of an append. Detaches if the journal may not have them: a replay must
    /// never find replaced entries in the journal.
    #[inline]
    pub(in crate::wal) fn note_append(
        &mut self,
        hard_state: Option<&HardState>,
        entries: &[Entry],
        bytes: usize,
    ) -> Result<()> {
        let Some(journaling) = &mut self.journaling else { return Ok(()) };
        let unsynced = journaling.unsynced.get_or_insert_default();
        let HardState { term, vote, .. } = self.state.hard_state;
        let keeps_vote = hard_state.is_none_or(|new| (new.term, new.vote) == (term, vote))
            || planted(Bug::VoteInJournal);
        let extends = entries.first().is_none_or(|first| first.index == self.state.next_index);
        let is_small =
            bytes < APPEND_BYTES_MAX && self.buffer.bytes().len() + bytes < BUFFERED_BYTES_MAX;
        if self.state.attachment.is_some() && keeps_vote && extends && is_small {
            unsynced.extend_from_slice(entries);
            return Ok(());
        }
        self.set_attachment(None)
    }

    /// Makes all appends durable, through the journal if the log is attached.
    pub(in crate::wal) fn sync_appends(&mut self) -> Result<()> {
        let Some(Journaling { journal, on_disk, unsynced }) = &mut self.journaling else {
            return self.write_segment();
        };
        let lasting =
            self.state.attachment.filter(|_| on_disk.is_some_and(|(_, due)| Instant::now() < due));
        let Some(entries) = unsynced.take() else {
            return if lasting.is_some() { Ok(()) } else { self.flush() };
        };
        let (journal, commit) = (Arc::clone(journal), self.state.hard_state.commit);
        let write = |attachment| journal.write(Piece { attachment, commit, entries });
        let synced = if journal.begin_sync() == Syncs::Lone {
            // A write may block the worker, and would then hide that other logs are ready.
            squall_fiber::yield_now();
            self.write_with_attachment(None)
        } else if lasting.map(write) == Some(Outcome::Durable) {
            Ok(())
        } else {
            // On a full disk the journal would take the space that a snapshot needs.
            let next = if self.store.has_reserve() { journal.attach() } else { None };
            self.write_with_attachment(next)
        };
        journal.end_sync();
        synced
    }

    /// Appends what only the journal had, and detaches. After a crash the next start repeats this.
    pub(in crate::wal) fn append_remainder(&mut self, remainder: &Remainder) -> Result<()> {
        if self.state.attachment.is_none() {
            return Ok(());
        }
        let end_bytes = record_bytes(&Payload::HardState(&self.state.hard_state));
        self.preallocate(records_bytes(&remainder.entries) + end_bytes)?;
        self.push_entries(&remainder.entries)?;
        let commit = &mut self.state.hard_state.commit;
        *commit = remainder.commit.max(*commit);
        self.flush()
    }

    /// Writes the buffer to the segment, which ends the present attachment and begins `next`.
    fn write_with_attachment(&mut self, next: Option<Attachment>) -> Result<()> {
        self.set_attachment(next)?;
        self.write_segment()?;
        if let Some(Journaling { journal, on_disk, unsynced }) = &mut self.journaling {
            if let Some((ended, _)) = *on_disk {
                journal.release(ended);
            }
            (*on_disk, *unsynced) = (next.map(|next| (next, Instant::now() + LIFETIME)), None);
        }
        Ok(())
    }

    /// Buffers the record of a change. It takes effect with the next write of the segment.
    pub(in crate::wal) fn set_attachment(&mut self, attachment: Option<Attachment>) -> Result<()> {
        if self.state.attachment == attachment {
            return Ok(());
        }
        self.state.attachment = attachment;
        self.push_hard_state(self.state.hard_state)
    }
}
