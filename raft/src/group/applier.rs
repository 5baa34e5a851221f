//! The applier: owns the state machine, applies entries, and completes proposals and reads.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use squall_fiber::sync as queue;

use super::handle::{Event, Shared};
use super::raft_loop::{PendingProposal, PendingRead};
use super::recovery;
use super::replay_time::ReplayTime;
use super::reply::{ProposeError, TakeSnapshotError};
use super::schedule::log_bytes;
use super::snapshot_worker::SnapshotJob;
use super::traits::{FileBacked, Observer, StateMachine};
use crate::bugs::{Bug, planted};
use crate::core::Membership;
use crate::core::deque::TakeFront;
use crate::core::types::{Entry, EntryKind, Index, NodeId, SnapshotMeta};
use crate::error::RaftError;
use crate::snapshot::{SnapshotStore, StateFile};

/// Commands per prefetch: enough to overlap cache misses, few enough to stay in the cache.
const EXPECTED_MAX: usize = 16;
/// The interval of log lines during a replay.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// A replay that lacks disk space tries again this often.
const SPACE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(super) enum ApplyJob<M: StateMachine> {
    /// Committed entries and the local proposals among them, both in log order.
    Apply {
        entries: Vec<Entry>,
        proposals: VecDeque<PendingProposal<M>>,
    },
    /// The first job: applies the log on disk up to this entry.
    Replay(Index),
    /// Reads to serve once `index` is applied.
    Read {
        index: Index,
        reads: Vec<PendingRead<M>>,
    },
    /// A read to serve if the lease holds.
    LeaseRead(PendingRead<M>),
    Restore(SnapshotMeta),
    Snapshot,
    /// See [`FileBacked::saved`].
    Saved(Option<Box<StateFile>>),
    End,
}

pub(super) struct Applier<M: StateMachine> {
    pub machine: M,
    /// The last entry applied.
    pub applied: SnapshotMeta,
    /// The group's members as of that entry.
    pub members: Membership,
    /// Reads that wait for their index, roughly in ascending order.
    pub reads: VecDeque<(Index, Vec<PendingRead<M>>)>,
    pub replay_time: ReplayTime,
    /// A snapshot waits for [`FileBacked::is_adopting`].
    pub is_snapshot_deferred: bool,
    /// The jobs that have arrived during the replay.
    pub after_replay: VecDeque<ApplyJob<M>>,
    pub jobs: queue::Receiver<ApplyJob<M>>,
    pub events: queue::Sender<Event<M>>,
    pub snapshot_jobs: Sender<SnapshotJob>,
    pub snapshots: Arc<SnapshotStore>,
    pub shared: Arc<Shared>,
    pub observer: Option<(NodeId, Arc<dyn Observer>)>,
}

impl<M: StateMachine> Applier<M> {
    pub fn run(mut self) -> Result<(), RaftError> {
        if let Some((node, observer)) = &self.observer {
            observer.restored(*node, self.applied);
        }
        self.show_state();
        self.note_snapshot_size();
        while let Some(job) = self.next_job() {
            match job {
                ApplyJob::Apply { entries, proposals } => {
                    let bytes = log_bytes(&entries);
                    self.apply(entries, proposals)?;
                    let applied = &self.shared.sizes.applied;
                    applied.set(applied.get() + bytes);
                }
                ApplyJob::Replay(last) => {
                    self.replay(last)?;
                    if self.applied.index < last {
                        return Ok(());
                    }
                }
                // The reads in the queue may wait for entries that never arrive.
                ApplyJob::Read { index, reads } if index <= self.applied.index => {
                    self.reads.push_front((index, reads));
                }
                ApplyJob::Read { index, reads } => self.reads.push_back((index, reads)),
                ApplyJob::LeaseRead(read) => self.read_by_lease(read),
                ApplyJob::Restore(snapshot) => self.restore(snapshot)?,
                ApplyJob::Snapshot => self.begin_snapshot(),
                ApplyJob::Saved(file) => self.saved(file),
                ApplyJob::End => return Ok(()),
            }
            let applied = self.applied.index;
            let may_answer = |index: Index| index <= applied || planted(Bug::ReadBeforeApplied);
            while let Some((_, reads)) = self.reads.take_front_if(|(index, _)| may_answer(*index)) {
                let mut reads = reads.into_iter();
                while !reads.as_slice().is_empty() {
                    let next = reads.as_slice().iter().take(EXPECTED_MAX);
                    self.machine.expect_queries(next.map(|read| &read.query));
                    reads.by_ref().take(EXPECTED_MAX).for_each(|read| self.answer(read));
                }
            }
        }
        Ok(())
    }

    fn begin_snapshot(&mut self) {
        self.is_snapshot_deferred = self.is_adopting();
        if self.is_snapshot_deferred {
            return;
        }
        if !self.machine.may_snapshot() {
            let reason = "the state still needs the log; try again".into();
            let failure = TakeSnapshotError::Failed { reason, disk_full: false };
            let _ = self.events.send(Event::SnapshotTaken(Err(failure)));
            return;
        }
        self.replay_time = ReplayTime::default();
        let kept = self.machine.file_backed().map(FileBacked::view_to_save);
        let is_kept = kept.is_some();
        let view = kept.unwrap_or_else(|| self.machine.snapshot());
        let view = self.machine.before_save(view);
        let mut snapshot = self.applied;
        if planted(Bug::SnapshotIndexOffByOne) {
            snapshot.index += 1;
        }
        let members = self.members.clone();
        let job = SnapshotJob::Write { snapshot, members, view, is_kept };
        let _ = self.snapshot_jobs.send(job);
    }

    fn saved(&mut self, file: Option<Box<StateFile>>) {
        if let Some(machine) = self.machine.file_backed() {
            machine.saved(file.map(|file| *file));
        }
    }

    /// Applies the old entries up to `last`, unless the group stops. Only snapshots overtake them:
    /// the spills of a replay may need more space than the disk has.
    fn replay(&mut self, last: Index) -> Result<(), RaftError> {
        let (shared, first) = (Arc::clone(&self.shared), self.applied.index + 1);
        let mut pieces = shared.old_entries.pieces(first, last);
        let mut logged_at = Instant::now();
        while self.applied.index < last && !shared.stopping.load(Ordering::Relaxed) {
            while self.machine.file_backed().is_some_and(FileBacked::tidy) {
                std::thread::yield_now();
            }
            if let Ok(job) = self.jobs.try_recv() {
                match job {
                    ApplyJob::Snapshot => self.begin_snapshot(),
                    ApplyJob::Saved(file) => self.saved(file),
                    job => self.after_replay.push_back(job),
                }
                continue;
            }
            let is_full = shared.is_disk_exhausted.load(Ordering::Relaxed)
                || self.machine.file_backed().is_some_and(|machine| machine.is_full());
            if is_full {
                std::thread::sleep(SPACE_RETRY_INTERVAL);
            } else {
                let mut entries = pieces.next().expect("a log with old entries has a reader")?;
                if planted(Bug::ReplaySkipsEntry)
                    && self.applied.index >= first
                    && entries.len() > 1
                {
                    entries.remove(0);
                }
                shared.sizes.replayed.set(shared.sizes.replayed.get() + log_bytes(&entries));
                self.apply(entries, VecDeque::new())?;
            }
            if logged_at.elapsed() >= PROGRESS_INTERVAL {
                logged_at = Instant::now();
                let name = shared.name;
                let percent = (self.applied.index + 1 - first) * 100 / (last + 1 - first);
                match is_full {
                    true => log::warn!("{name} waits for disk space to replay its log"),
                    false => log::info!("{name} replays its log: {percent} % so far"),
                }
            }
        }
        Ok(())
    }

    /// Alternates between jobs and the steps of the state machine's own work.
    fn next_job(&mut self) -> Option<ApplyJob<M>> {
        loop {
            let has_work = self.machine.file_backed().is_some_and(FileBacked::tidy);
            if self.is_snapshot_deferred && !self.is_adopting() {
                self.is_snapshot_deferred = false;
                return Some(ApplyJob::Snapshot);
            }
            if let Some(job) = self.after_replay.pop_front() {
                return Some(job);
            }
            if !has_work {
                return self.jobs.recv().ok();
            }
            std::thread::yield_now();
            if let Ok(job) = self.jobs.try_recv() {
                return Some(job);
            }
        }
    }

    fn is_adopting(&mut self) -> bool {
        self.machine.file_backed().is_some_and(|machine| machine.is_adopting())
    }

    fn answer(&mut self, PendingRead { query, reply, read_check }: PendingRead<M>) {
        read_check.saw(self.applied.index);
        reply.answer(Ok(self.machine.query(query)));
    }

    fn read_by_lease(&mut self, read: PendingRead<M>) {
        match self.shared.index_by_lease() {
            Some(index) if index <= self.applied.index => self.answer(read),
            Some(index) => self.reads.push_back((index, vec![read])),
            // Fall back to a heartbeat round, which also renews the lease.
            None => {
                let _ = self.events.send(Event::Read(read));
            }
        }
    }

    fn apply(
        &mut self,
        entries: Vec<Entry>,
        mut proposals: VecDeque<PendingProposal<M>>,
    ) -> Result<(), RaftError> {
        let started = Instant::now();
        for (number, entry) in entries.iter().enumerate() {
            if number.is_multiple_of(EXPECTED_MAX) {
                let next = entries[number..].iter().take(EXPECTED_MAX);
                let commands = next.filter(|entry| entry.kind == EntryKind::Command);
                self.machine.expect(commands.map(|entry| &entry.data));
            }
            if let Some((node, observer)) = &self.observer {
                observer.applies(*node, entry);
            }
            let Entry { index, term, kind, ref data } = *entry;
            while let Some(proposal) = proposals.take_front_if(|p| p.index < index) {
                proposal.reply.answer(Err(ProposeError::Indefinite));
            }
            let mut proposal = proposals.take_front_if(|p| p.index == index && p.term == term);
            let output = match kind {
                EntryKind::Command => {
                    let applied = match proposal.as_mut().and_then(|p| p.reply.parsed.take()) {
                        Some(parsed) => self.machine.apply_parsed(index, term, data, parsed),
                        None => self.machine.apply(index, term, data),
                    };
                    Some(applied.map_err(|source| RaftError::Apply { index, source })?)
                }
                EntryKind::Noop => None,
                EntryKind::Members => {
                    self.members = Membership::decode(data).expect("the core has read it before");
                    None
                }
            };
            self.applied = SnapshotMeta { index, term };
            self.show_state();
            if let (Some(proposal), Some(output)) = (proposal, output) {
                proposal.reply.answer(Ok(output));
            }
        }
        self.publish();
        if self.replay_time.add(started.elapsed(), self.shared.sizes.snapshot.get()) {
            let _ = self.events.send(Event::SnapshotIsDue);
        }
        Ok(())
    }

    fn restore(&mut self, snapshot: SnapshotMeta) -> Result<(), RaftError> {
        if let Some(machine) = self.machine.file_backed() {
            squall_fiber::offload_if(true, || machine.discard());
        }
        let members = recovery::load(&self.snapshots, &mut self.machine, snapshot)?;
        if !planted(Bug::SnapshotOfOldMembers) {
            self.members = members;
        }
        self.applied = snapshot;
        self.replay_time = ReplayTime::default();
        if let Some((node, observer)) = &self.observer {
            observer.restored(*node, snapshot);
        }
        self.show_state();
        self.note_snapshot_size();
        self.publish();
        Ok(())
    }

    fn show_state(&mut self) {
        let Some((node, observer)) = &self.observer else { return };
        if observer.wants_state(*node, self.applied.index) {
            let mut content = Vec::new();
            // The snapshot worker reports a view that fails.
            if self.machine.snapshot().write_to(&mut content).is_ok() {
                observer.state(*node, self.applied.index, &content);
            }
        }
    }

    /// Follows the load of a snapshot.
    fn note_snapshot_size(&self) {
        self.shared.sizes.snapshot.set(self.snapshots.size_of(self.applied));
    }

    fn publish(&self) {
        let (size, sizes) = (self.machine.size(), &self.shared.sizes);
        sizes.state.set(size.bytes);
        sizes.spilled.set(size.spilled_bytes);
        self.shared.applied.store(self.applied.index, Ordering::Release);
    }
}
