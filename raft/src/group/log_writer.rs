//! The log writer: owns the log, and makes all queued writes durable with one sync.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use squall_fiber::sync as queue;

use super::handle::{Event, Shared};
use super::raft_loop::send_messages;
use super::snapshot_worker::SnapshotJob;
use super::timeline::{Stage, Timeline};
use super::traits::{LogStore, Observer, StateMachine, Transport};
use crate::bugs::{Bug, planted};
use crate::core::Message;
use crate::core::types::{Entry, HardState, Index, NodeId, SnapshotMeta};
use crate::error::RaftError;
use crate::snapshot::SnapshotStore;
use crate::wal::WalError;

/// Copying and summing this many bytes of entries would delay the heartbeats.
const OFFLOAD_BYTES_MIN: usize = 4 << 20;

/// Jobs per sync. Bounds the delay of the first job's acknowledgement.
const JOBS_MAX: usize = 1024;

pub(super) enum LogJob {
    /// The persistent part of a `Ready`.
    Write(Write),
    /// The entries before `keep_from` are no longer needed: `snapshot` is durable.
    Compact { snapshot: SnapshotMeta, keep_from: Index },
    /// The current segment may be damaged, and must become removable.
    CloseSegment,
    /// A snapshot did not fit.
    ReleaseSpace,
    /// This snapshot is durable, and can replace entries that wait for space.
    Received(SnapshotMeta),
    /// The disk lacks `bytes` for the leader's snapshot at `offered`.
    Discard { applied: SnapshotMeta, offered: Index, bytes: u64 },
}

#[derive(Default)]
pub(super) struct Write {
    pub seq: u64,
    pub hard_state: Option<HardState>,
    pub snapshot: Option<SnapshotMeta>,
    pub entries: Vec<Entry>,
    /// Sent when this and everything before is durable.
    pub messages: Vec<Message>,
}

impl Write {
    /// Adds the next write: the result leaves the same log as both.
    fn merge(&mut self, next: Write) {
        if next.snapshot.is_some() {
            self.snapshot = next.snapshot;
            self.entries.clear();
        }
        if let Some(first) = next.entries.first() {
            self.entries.truncate(self.entries.partition_point(|entry| entry.index < first.index));
        }
        self.seq = next.seq;
        self.hard_state = next.hard_state.or(self.hard_state);
        self.entries.extend(next.entries);
        self.messages.extend(next.messages);
    }

    /// Replaces the entries up to a snapshot by it, if this write has any of them.
    fn skip_to(&mut self, snapshot: SnapshotMeta) {
        if self.entries.first().is_some_and(|first| first.index <= snapshot.index) {
            self.snapshot = Some(snapshot);
            self.entries.retain(|entry| entry.index > snapshot.index);
        }
    }
}

/// What the log on disk covers.
pub(super) struct Extent {
    pub snapshot: Index,
    pub first: Index,
    pub last: Index,
}

/// Retry intervals on a full disk: for waiting jobs, and for the reserve.
const SPACE_RETRY_INTERVAL: Duration = Duration::from_millis(50);
const RESERVE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct LogWriter<M: StateMachine> {
    pub log: Box<dyn LogStore>,
    pub extent: Extent,
    pub snapshots: Arc<SnapshotStore>,
    pub hard_state: HardState,
    pub jobs: queue::Receiver<LogJob>,
    pub events: queue::Sender<Event<M>>,
    pub snapshot_jobs: Sender<SnapshotJob>,
    pub transport: Arc<dyn Transport>,
    pub shared: Arc<Shared>,
    pub timeline: Arc<Timeline>,
    pub observer: Option<(NodeId, Arc<dyn Observer>)>,
    pub batch: Batch,
    pub waiting: Waiting,
}

/// The work that the next sync completes.
#[derive(Default)]
pub(super) struct Batch {
    /// The last write; 0 for none.
    written: u64,
    last_index: Option<Index>,
    messages: Vec<Message>,
    compacted: bool,
}

/// The jobs that wait for free space.
#[derive(Default)]
pub(super) struct Waiting {
    /// Writes that did not fit, and those behind them.
    writes: VecDeque<Write>,
    /// A compaction that did not fit, or that waits for one of the writes.
    compaction: Option<(SnapshotMeta, Index)>,
    /// The last attempt to recreate the reserve.
    reserve_wanted: Option<Instant>,
}

impl Waiting {
    fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.compaction.is_none()
    }

    /// Merges all writes into one, so that a snapshot does not wait behind what it replaces.
    fn merge_writes(&mut self) -> Option<&mut Write> {
        let mut merged = self.writes.pop_front()?;
        self.writes.drain(..).for_each(|next| merged.merge(next));
        self.writes.push_back(merged);
        self.writes.back_mut()
    }
}

/// Returns whether an action of the log found space. Without space it had no effect.
fn fits(result: Result<(), WalError>) -> Result<bool, RaftError> {
    match result {
        Err(WalError::NoSpace { .. }) => Ok(planted(Bug::FullDiskIgnored)),
        result => Ok(result.map(|()| true)?),
    }
}

impl<M: StateMachine> LogWriter<M> {
    /// Runs until the Raft loop closes the queue.
    pub fn run(mut self) -> Result<(), RaftError> {
        self.shared.disk_space.set_log(!self.log.has_reserve());
        loop {
            let first = if !self.waiting.is_empty() {
                self.jobs.recv_timeout(SPACE_RETRY_INTERVAL)
            } else if self.shared.disk_space.log_is_short() {
                self.jobs.recv_timeout(RESERVE_INTERVAL)
            } else if let Some(due) = self.log.sync_due() {
                self.jobs.recv_timeout(due.saturating_duration_since(Instant::now()))
            } else {
                self.jobs.recv().map_err(|_| queue::RecvTimeoutError::Disconnected)
            };
            let mut next = match first {
                Ok(job) => Some(job),
                Err(queue::RecvTimeoutError::TimedOut) => None,
                Err(_) => return Ok(self.log.leave_journal()?),
            };
            let mut jobs = 0;
            while let Some(job) = next {
                self.run_job(job)?;
                jobs += 1;
                next = if jobs < JOBS_MAX { self.jobs.try_recv().ok() } else { None };
            }
            self.retry()?;
            self.end_batch()?;
        }
    }

    /// Runs a job, or queues it until there is space. A full disk thus acts like a slow one: the
    /// member acknowledges nothing, and a leader transfers leadership.
    fn run_job(&mut self, job: LogJob) -> Result<(), RaftError> {
        match job {
            LogJob::Write(mut write) => {
                if !self.waiting.writes.is_empty() || !self.write(&mut write)? {
                    let has_snapshot = write.snapshot.is_some();
                    self.waiting.writes.push_back(write);
                    if has_snapshot {
                        self.waiting.merge_writes();
                    }
                }
            }
            // It frees space, so it overtakes the writes that wait.
            LogJob::Compact { snapshot, keep_from } => self.compact(snapshot, keep_from)?,
            LogJob::ReleaseSpace => self.log.release_space()?,
            LogJob::CloseSegment => drop(fits(self.log.close_segment())?),
            LogJob::Received(snapshot) => {
                if let Some(write) = self.waiting.merge_writes() {
                    write.skip_to(snapshot);
                }
            }
            LogJob::Discard { applied, offered, bytes } => self.discard(applied, offered, bytes)?,
        }
        Ok(())
    }

    fn retry(&mut self) -> Result<(), RaftError> {
        if let Some((snapshot, keep_from)) = self.waiting.compaction {
            self.compact(snapshot, keep_from)?;
        }
        while let Some(mut write) = self.waiting.writes.pop_front() {
            if !self.write(&mut write)? {
                self.waiting.writes.push_front(write);
                break;
            }
        }
        Ok(())
    }

    /// Syncs the log. This is where entries become durable and are acknowledged.
    fn end_batch(&mut self) -> Result<(), RaftError> {
        self.log.sync()?;
        let Batch { written, last_index, messages, compacted } = mem::take(&mut self.batch);
        if let Some(last) = last_index {
            self.timeline.reached(Stage::Synced, last);
        }
        self.shared.log_disk_bytes.store(self.log.size_bytes(), Ordering::Relaxed);
        if written != 0 {
            let syncs = &self.shared.log_syncs;
            syncs.store(syncs.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
            if let Some((node, observer)) = &self.observer {
                observer.synced(*node, written);
            }
            // Acknowledgements first, because the leader waits. It recovers dropped ones by
            // heartbeat.
            let observer = self.observer.as_ref().map(|(_, observer)| &**observer);
            send_messages(&*self.transport, observer, messages, |_| ());
            let _ = self.events.send(Event::Persisted(written));
        }
        if compacted {
            // Until this sync, the log on disk still needed an older snapshot.
            let _ = self.snapshot_jobs.send(SnapshotJob::Purge(self.extent.snapshot));
            if !self.waiting.writes.is_empty() {
                // A snapshot may fit while the entries after it do not. `discard` can remove it
                // only after its entries are applied.
                let _ = self.events.send(Event::PersistedBySnapshot(self.extent.snapshot));
            }
        }
        if !self.log.has_reserve() || !self.waiting.is_empty() {
            self.shared.disk_space.set_log(true);
        }
        if self.shared.disk_space.log_is_short() {
            if compacted {
                self.log.release_space()?;
            }
            let wanted = self.waiting.reserve_wanted;
            if compacted || wanted.is_none_or(|wanted| wanted.elapsed() >= RESERVE_INTERVAL) {
                self.retry_reserve()?;
            }
        }
        Ok(())
    }

    /// Returns false if the write, or what is left of it, has to wait.
    fn write(&mut self, write: &mut Write) -> Result<bool, RaftError> {
        self.hard_state = write.hard_state.unwrap_or(self.hard_state);
        if let Some(snapshot) = write.snapshot {
            // A crash may lose the entries that a higher commit index refers to.
            let index = snapshot.index;
            if !fits(self.log.reset(snapshot, HardState { commit: index, ..self.hard_state }))? {
                return Ok(false);
            }
            self.extent = Extent { snapshot: index, first: index + 1, last: index };
            self.shared.lacks_snapshot.store(false, Ordering::Relaxed);
            self.batch.compacted = true;
            (write.snapshot, write.hard_state) = (None, None);
        }
        if let (Some(hard_state), Some(first)) = (&mut write.hard_state, write.entries.first()) {
            hard_state.commit = hard_state.commit.min(first.index - 1);
        }
        let is_large =
            write.entries.iter().map(|entry| entry.data.len()).sum::<usize>() >= OFFLOAD_BYTES_MIN;
        let append = || self.log.append(write.hard_state.as_ref(), &write.entries);
        if self.shared.lacks_snapshot.load(Ordering::Relaxed)
            || !fits(squall_fiber::offload_if(is_large, append))?
        {
            return Ok(false);
        }
        if let Some(last) = write.entries.last() {
            self.extent.last = last.index;
            self.batch.last_index = Some(last.index);
        }
        self.batch.written = write.seq;
        self.batch.messages.append(&mut write.messages);
        Ok(true)
    }

    fn compact(&mut self, snapshot: SnapshotMeta, keep_from: Index) -> Result<(), RaftError> {
        self.waiting.compaction = None;
        let lacks_snapshot = self.shared.lacks_snapshot.load(Ordering::Relaxed);
        if snapshot.index < self.extent.snapshot
            || (lacks_snapshot && !self.snapshots.list()?.contains(&snapshot))
        {
            return Ok(());
        }
        let first = keep_from.max(self.extent.first);
        if self.waits_for_reset() || !fits(self.log.compact(snapshot, first))? {
            self.waiting.compaction = Some((snapshot, keep_from));
            return Ok(());
        }
        (self.extent.snapshot, self.extent.first) = (snapshot.index, first);
        self.shared.lacks_snapshot.store(false, Ordering::Relaxed);
        self.batch.compacted = true;
        Ok(())
    }

    /// Whether the state in memory is ahead of the log on disk, by an installed snapshot.
    fn waits_for_reset(&self) -> bool {
        self.waiting.writes.front().is_some_and(|write| write.snapshot.is_some())
    }

    /// Removes the member's snapshots and applied entries, if the leader's snapshot fits then.
    ///
    /// Entry `offered` is committed and was never on this disk, so a quorum of other members has
    /// the removed data. The member acknowledges nothing until it has a snapshot again. After a
    /// crash it starts empty, with its last position as the vote floor (`recovery.rs`).
    fn discard(
        &mut self,
        applied: SnapshotMeta,
        offered: Index,
        bytes: u64,
    ) -> Result<(), RaftError> {
        self.log.release_space()?;
        let own_bytes = self.log.size_bytes() + self.snapshots.size_bytes()?;
        let Extent { snapshot, last, .. } = self.extent;
        let is_redundant = last < offered && (snapshot..=last).contains(&applied.index);
        if !is_redundant || own_bytes < bytes || self.waits_for_reset() {
            return Ok(());
        }
        self.end_batch()?;
        if let Some((node, observer)) = &self.observer {
            observer.discards(*node, offered);
        }
        log::warn!(
            "the disk is full: discarding the data up to entry {} for the leader's snapshot at \
             {offered}",
            applied.index
        );
        self.shared.lacks_snapshot.store(true, Ordering::Relaxed);
        if let Err(error) = self.snapshots.remove_before(applied.index + 1) {
            log::warn!("cannot remove old snapshots: {error}");
        }
        fits(self.log.close_segment())?;
        if fits(self.log.compact(applied, applied.index + 1))? {
            (self.extent.snapshot, self.extent.first) = (applied.index, applied.index + 1);
        }
        let _ = self.events.send(Event::Discarded);
        Ok(self.log.release_space()?)
    }

    fn retry_reserve(&mut self) -> Result<(), RaftError> {
        self.waiting.reserve_wanted = Some(Instant::now());
        // Leave the space that a discard has freed to the snapshot.
        let has_reserve =
            !self.shared.lacks_snapshot.load(Ordering::Relaxed) && self.log.make_reserve()?;
        self.shared.disk_space.set_log(!has_reserve || !self.waiting.is_empty());
        Ok(())
    }
}
