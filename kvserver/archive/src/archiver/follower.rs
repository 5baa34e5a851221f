//! The task that reads committed entries from the cluster, and makes log objects of them.

use std::io::{self, Read, Write};
use std::mem;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use squall_raft_core::types::Index;

use super::{
    Archiver, LogPiece, LogRequest, Phase, RETRY_PAUSE, Source, State, Stored, Work, continues,
};
use crate::log_object::{Disks, Header};
use crate::name::LogName;
use crate::{ArchiveError, Utc, envelope};

/// An object ends once its records have this size.
const RECORDS_BYTES_MAX: usize = 4 << 20;
/// The pause between two requests, while entries arrive and otherwise.
const POLL_BUSY: Duration = Duration::from_millis(50);
const POLL_IDLE: Duration = Duration::from_millis(200);
/// Well below the time for which a node holds entries for a silent process.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

impl Archiver {
    /// Reads the log until the archiver stops. Failures that can pass are logged and repeated.
    ///
    /// # Errors
    /// Another cluster has replaced the one of the archive. The other tasks then end, too.
    ///
    /// # Blocking
    /// Until [`Archiver::stop`], or until the log of a partition has reached its split.
    pub fn follow_log(&self, source: &mut dyn Source) -> Result<(), ArchiveError> {
        let next = self.resumed.map(successor);
        let mut follower = Follower {
            archiver: self,
            source,
            next,
            records: Vec::new(),
            has_write: false,
            sealed_at: None,
        };
        let result = follower.run();
        self.update(|state| state.phase = Phase::Draining);
        result
    }
}

struct Follower<'a> {
    archiver: &'a Archiver,
    source: &'a mut dyn Source,
    /// The object that is being filled. `None` before the first one, and after a gap.
    next: Option<Header>,
    /// Invariant: these are the records of the entries that `next` names.
    records: Vec<u8>,
    /// Whether one of them is a write.
    has_write: bool,
    sealed_at: Option<Instant>,
}

/// What a request has shown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reached {
    /// More entries are waiting.
    Middle,
    /// The end of the log, with new entries.
    End,
    /// The end of the log, without any.
    SameEnd,
}

impl Follower<'_> {
    fn run(&mut self) -> Result<(), ArchiveError> {
        let archiver = self.archiver;
        let mut due_at = Instant::now();
        loop {
            if self.has_reached_split() {
                return self.finish();
            }
            let is_last = !archiver.is_running();
            if mem::take(&mut archiver.state().wants_log) {
                (due_at, self.sealed_at) = (Instant::now(), None);
            }
            let started = Instant::now();
            let is_due = is_last || started >= due_at;
            let result = self.fetch(is_due);
            if matches!(result, Err(ArchiveError::Retired)) && archiver.end().is_some() {
                return self.finish();
            }
            archiver.record(Work::Follow, &result);
            let pause = match result {
                Ok(Reached::Middle) => {
                    if self.records.len() >= RECORDS_BYTES_MAX {
                        self.seal()?;
                    }
                    continue;
                }
                Ok(reached) => {
                    if is_due || self.records.len() >= RECORDS_BYTES_MAX {
                        if is_last || !self.postpone() {
                            self.seal()?;
                        }
                        due_at = started + archiver.schedule.log_every;
                    }
                    let poll = if reached == Reached::End { POLL_BUSY } else { POLL_IDLE };
                    poll.min(due_at.saturating_duration_since(Instant::now()))
                }
                Err(error) => {
                    // These entries may be all that is left of the cluster.
                    if !self.records.is_empty() || archiver.state().postponed.is_some() {
                        self.seal()?;
                    }
                    let is_replaced = matches!(
                        error,
                        ArchiveError::OtherCluster { .. } | ArchiveError::OtherHistory { .. }
                    );
                    if is_replaced || is_last {
                        return Err(error);
                    }
                    POLL_IDLE
                }
            };
            if is_last {
                return Ok(());
            }
            archiver.pause(pause, |state| state.wants_log);
        }
    }

    /// Returns whether the object that is due can wait, because the cluster is idle.
    fn postpone(&mut self) -> bool {
        let archiver = self.archiver;
        let pause = archiver.idleness.pause(archiver.schedule.log_every);
        let can_wait = self.sealed_at.zip(pause).is_some_and(|(at, pause)| at.elapsed() < pause)
            && !self.has_write
            && self.records.len() < RECORDS_BYTES_MAX;
        archiver.state().postponed = self.next.map(|next| next.name).filter(|_| can_wait);
        can_wait
    }

    fn has_reached_split(&self) -> bool {
        self.next.zip(self.archiver.end()).is_some_and(|(next, end)| next.name.last >= end.index)
    }

    /// Queues the last object of a partition that has split.
    fn finish(&mut self) -> Result<(), ArchiveError> {
        self.archiver.record(Work::Follow, &Ok(()));
        let (Some(next), Some(end)) = (&mut self.next, self.archiver.end()) else { return Ok(()) };
        let name = &mut next.name;
        if name.last < end.index {
            log::warn!(
                "the nodes have deleted group {} before entry {} was archived: there is a gap from \
                 {} to the first snapshots of the partitions that it was split into",
                name.group,
                name.last + 1,
                Utc(name.until_ms)
            );
        } else if name.until_ms < end.unix_ms {
            // The group has acknowledged no later write.
            name.until_ms = end.unix_ms;
            return self.seal();
        }
        if self.records.is_empty() { Ok(()) } else { self.seal() }
    }

    fn read_log(&mut self, request: LogRequest) -> Result<LogPiece, ArchiveError> {
        let piece = self.source.read_log(request)?;
        self.check_cluster(&piece)?;
        Ok(piece)
    }

    fn fetch(&mut self, confirm: bool) -> Result<Reached, ArchiveError> {
        let Some(mut next) = self.next else { return self.begin().map(|()| Reached::Middle) };
        let after = next.name.last;
        let stored = Some(self.stored());
        let piece = self.read_log(LogRequest { after: Some(after), offset: 0, confirm, stored })?;
        if !continues(&next, &piece) {
            return Err(ArchiveError::OtherHistory(self.archiver.archive.to_string()));
        }
        self.archiver.splits.learn(&piece.seals);
        if piece.committed < after {
            return Ok(Reached::SameEnd);
        }
        if piece.is_compacted {
            log::warn!(
                "{}the nodes have compacted entry {} before it was archived, or a recovery has \
                 dropped it: there is a gap from {} to the next snapshot",
                self.archiver.prefix(),
                after + 1,
                Utc(next.name.until_ms)
            );
            if !self.records.is_empty() {
                self.seal()?;
            }
            self.next = None;
            return Ok(Reached::Middle);
        }
        // Entries that arrive during the request can wait for the next one.
        let reached = match piece.last {
            last if last < piece.confirmed.unwrap_or(piece.committed) => Reached::Middle,
            last if last > after => Reached::End,
            _ => Reached::SameEnd,
        };
        let is_large = piece.total_bytes > piece.records.len() as u64;
        if (is_large || piece.skew_ms != next.skew_ms) && !self.records.is_empty() {
            self.seal()?;
            next = successor(next);
        }
        let has_write = self.archiver.idleness.observe(after, &piece.records);
        if is_large {
            self.store_large(next, piece)?;
        } else {
            self.records.extend_from_slice(&piece.records);
            self.has_write |= has_write;
            self.next = Some(extended(next, &piece));
        }
        Ok(reached)
    }

    /// Begins with a mark. Once that is stored, a snapshot is due.
    fn begin(&mut self) -> Result<(), ArchiveError> {
        let start = match self.read_origin()? {
            Some(origin) => origin,
            // No snapshot could follow.
            None if self.archiver.end().is_some() => return Err(ArchiveError::Retired),
            None => self.read_log(LogRequest::END)?,
        };
        self.archiver.splits.learn(&start.seals);
        let LogPiece { cluster_id, last, until_ms, skew_ms, fingerprint, .. } = start;
        let group = self.archiver.archive.group;
        let name = LogName { cluster_id, group, after: last, last, until_ms, is_first: true };
        self.next =
            Some(Header { name, skew_ms, fingerprint, disks: Disks::of(&start.incarnations) });
        self.seal()
    }

    /// Returns the position of the parent's seal, if the archive lacks this partition, and the
    /// nodes still have its first entry. Its log then continues the parent's without a gap.
    fn read_origin(&mut self) -> Result<Option<LogPiece>, ArchiveError> {
        let origin = self.archiver.splits.origin_of(self.archiver.archive.group);
        let is_new = self.archiver.state().catalog.cluster_id().is_none();
        let Some(seal) = origin.filter(|_| is_new) else { return Ok(None) };
        let request = LogRequest { after: Some(seal.index), confirm: false, ..LogRequest::END };
        let first = self.read_log(request)?;
        let (last, until_ms) = (seal.index, seal.unix_ms.saturating_sub(1));
        let has_start = !first.is_compacted && first.committed >= last;
        Ok(has_start.then_some(LogPiece { last, until_ms, fingerprint: None, ..first }))
    }

    fn check_cluster(&self, piece: &LogPiece) -> Result<(), ArchiveError> {
        let (found, own) = (self.archiver.cluster_id, piece.cluster_id);
        if found == own {
            return Ok(());
        }
        Err(ArchiveError::OtherCluster { url: self.archiver.archive.to_string(), found, own })
    }

    /// Queues the object that is being filled. Blocks while the queue is full.
    fn seal(&mut self) -> Result<(), ArchiveError> {
        let Some(header) = self.next else { return Ok(()) };
        let key = self.archiver.archive.key.as_ref();
        let mut out = envelope::Writer::new(Vec::new(), &header.name.to_string(), key)?;
        out.write_all(&header.encode())?;
        out.write_all(&self.records)?;
        let content = out.finish()?.into_boxed_slice();
        self.wait_for_uploads(|state| state.has_room_for(header.name.group, content.len()));
        self.archiver.update(|state| state.enqueue(header.name, content));
        self.archiver.state().postponed = None;
        // Otherwise each partition would keep the memory of its largest object.
        self.records = Vec::new();
        (self.has_write, self.sealed_at) = (false, Some(Instant::now()));
        self.next = Some(successor(header));
        Ok(())
    }

    /// Keeps the leader holding its entries during the wait.
    fn wait_for_uploads(&mut self, is_ready: impl Fn(&State) -> bool) {
        while !self.archiver.wait_for(RENEWAL_INTERVAL, &is_ready) {
            let request =
                LogRequest { confirm: false, stored: Some(self.stored()), ..LogRequest::END };
            let _ = self.source.read_log(request);
        }
    }

    fn stored(&self) -> Stored {
        let in_catalog = self.archiver.state().catalog.tip.map_or(0, |tip| tip.last);
        // Another process may be further than this one.
        let index = self.next.map_or(in_catalog, |next| next.name.last.min(in_catalog));
        let archive = crc32c::crc32c(self.archiver.archive.to_string().as_bytes()).into();
        Stored { archive, index }
    }

    /// Streams an entry that comes in several parts to an object of its own, past the queue.
    fn store_large(&mut self, next: Header, first: LogPiece) -> Result<(), ArchiveError> {
        let archiver = self.archiver;
        // Objects are stored in order, so that a kill leaves no hole.
        self.wait_for_uploads(|state| state.queued_bytes == 0);
        archiver.splits.store(&archiver.archive, archiver.cluster_id)?;
        let header = extended(next, &first);
        let LogPiece { records: part, total_bytes, .. } = first;
        let after = header.name.after;
        let parts = Parts { source: self.source, after, part, offset: 0, total_bytes };
        let mut content = Read::chain(io::Cursor::new(header.encode()), parts);
        let stored = archiver.archive.upload(&header.name, total_bytes, &mut content);
        if stored.is_err() {
            archiver.pause(RETRY_PAUSE, |_| false);
        }
        let bytes = stored?;
        archiver.update(|state| state.add_log(header.name, bytes));
        self.next = Some(successor(header));
        Ok(())
    }
}

/// Returns the header of the still empty object that follows.
fn successor(header: Header) -> Header {
    Header { name: LogName { after: header.name.last, is_first: false, ..header.name }, ..header }
}

fn extended(header: Header, piece: &LogPiece) -> Header {
    // The cluster's time goes back when a wrong clock is corrected. Only a confirmed time shows
    // that: an entry has the time of its proposal, which may precede the last confirmation.
    let is_confirmed = piece.confirmed.is_some_and(|index| index <= piece.last);
    let until_ms = match piece.until_ms {
        until_ms @ 1.. if is_confirmed => until_ms,
        until_ms => until_ms.max(header.name.until_ms),
    };
    Header {
        name: LogName { last: piece.last, until_ms, ..header.name },
        skew_ms: piece.skew_ms,
        fingerprint: piece.fingerprint.or(header.fingerprint),
        disks: Disks::of(&piece.incarnations),
    }
}

/// Reads the record of the entry that follows `after`.
struct Parts<'a> {
    source: &'a mut dyn Source,
    after: Index,
    /// What is received, and not read yet.
    part: Bytes,
    /// The bytes that were read.
    offset: u64,
    total_bytes: u64,
}

impl Read for Parts<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.part.is_empty() && self.offset < self.total_bytes {
            let request = LogRequest {
                after: Some(self.after),
                offset: self.offset,
                confirm: false,
                stored: None,
            };
            let piece = self.source.read_log(request).map_err(io::Error::other)?;
            if piece.total_bytes != self.total_bytes || piece.records.is_empty() {
                let reason = format!("no node has the rest of entry {}", self.after + 1);
                return Err(io::Error::other(ArchiveError::Source(reason)));
            }
            self.part = piece.records;
        }
        let count = (&mut self.part).reader().read(out)?;
        self.offset += count as u64;
        Ok(count)
    }
}
