//! The snapshot worker: writes, sends and removes snapshots, and releases the log's free memory.

use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use squall_fiber::sync as queue;
use squall_fiber::sync::{Semaphore, SemaphorePermit};

use super::applier::ApplyJob;
use super::handle::{Event, Shared};
use super::incoming::SnapshotHeader;
use super::reply::TakeSnapshotError;
use super::scrubber::Damage;
use super::traits::{SnapshotTransfer, SnapshotView, StateMachine, Transport};
use crate::bugs::{Bug, planted};
use crate::core::Membership;
use crate::core::types::{Index, NodeId, SnapshotMeta, Term};
use crate::error::RaftError;
use crate::snapshot::{SnapshotError, SnapshotFileWriter, SnapshotStore};

/// How often a write that waits for its turn checks whether the group stops.
const STOP_POLL: Duration = Duration::from_millis(100);

pub(super) enum SnapshotJob {
    Write {
        snapshot: SnapshotMeta,
        members: Membership,
        view: Box<dyn SnapshotView>,
        /// The applier waits for the file; see [`FileBacked`](super::FileBacked).
        is_kept: bool,
    },
    /// Send `snapshot`, or a newer one, as the leader `from` of `term`.
    Send { from: NodeId, to: NodeId, term: Term, snapshot: SnapshotMeta },
    /// Remove the snapshots before this index.
    Purge(Index),
    /// Return the memory of compacted entries to the system.
    ReleaseMemory,
}

pub(super) struct SnapshotWorker<M: StateMachine> {
    pub snapshots: Arc<SnapshotStore>,
    pub turns: Option<Arc<Semaphore>>,
    pub jobs: Receiver<SnapshotJob>,
    pub events: queue::Sender<Event<M>>,
    pub apply_jobs: queue::Sender<ApplyJob<M>>,
    pub transport: Arc<dyn Transport>,
    pub shared: Arc<Shared>,
}

impl<M: StateMachine> SnapshotWorker<M> {
    /// Runs until the queue closes. Failures are not fatal, because the log still has the entries.
    pub fn run(self) -> Result<(), RaftError> {
        while let Ok(job) = self.jobs.recv() {
            match job {
                SnapshotJob::Write { snapshot, members, view, is_kept } => {
                    if planted(Bug::CutBeforeSnapshot) {
                        let _ = self.events.send(Event::SnapshotTaken(Ok(snapshot)));
                        let _ = self.write(snapshot, &members, view);
                        continue;
                    }
                    let written = self.write(snapshot, &members, view);
                    self.shared.sizes.draft.set(0);
                    if is_kept {
                        self.pass_to_applier(written.is_ok().then_some(snapshot));
                    }
                    let taken = written.map(|()| snapshot).map_err(|e| self.failure(snapshot, &e));
                    let _ = self.events.send(Event::SnapshotTaken(taken));
                }
                SnapshotJob::Send { from, to, term, snapshot } => {
                    self.send(from, to, term, snapshot)
                }
                SnapshotJob::ReleaseMemory => squall_hook::release_free_memory(),
                SnapshotJob::Purge(index) => {
                    // The applier may still have to restore one that it has not reached.
                    let unapplied = self.shared.applied.load(Ordering::Acquire) + 1;
                    if let Err(error) = self.snapshots.remove_before(index.min(unapplied)) {
                        log::warn!("cannot remove old snapshots: {error}");
                    }
                }
            }
        }
        Ok(())
    }

    /// Precedes the report to the Raft loop, and so the applier's next snapshot.
    fn pass_to_applier(&self, written: Option<SnapshotMeta>) {
        let file = written.and_then(|snapshot| match self.snapshots.open_uncached(snapshot) {
            Ok(reader) => Some(Box::new(reader.state_file())),
            Err(error) => {
                log::warn!("cannot open the new snapshot at {}: {error}", snapshot.index);
                None
            }
        });
        let _ = self.apply_jobs.send(ApplyJob::Saved(file));
    }

    fn failure(&self, snapshot: SnapshotMeta, error: &io::Error) -> TakeSnapshotError {
        if self.shared.stopping.load(Ordering::Relaxed) {
            return TakeSnapshotError::Stopped;
        }
        log::error!("cannot write the snapshot at {}: {error}", snapshot.index);
        let disk_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        TakeSnapshotError::Failed { reason: error.to_string(), disk_full }
    }

    fn write(
        &self,
        snapshot: SnapshotMeta,
        members: &Membership,
        view: Box<dyn SnapshotView>,
    ) -> io::Result<()> {
        let _turn = self.turns.as_deref().map(|turns| self.wait_for_turn(turns)).transpose()?;
        let file = self.snapshots.create(snapshot, members)?;
        let mut out = Stoppable { out: file, bytes: 0, shared: &self.shared };
        view.write_to(&mut out)?;
        out.out.finish()?;
        let sizes = &self.shared.sizes;
        sizes.snapshot.set(out.bytes);
        sizes.snapshots.set(sizes.snapshots.get() + 1);
        Ok(())
    }

    fn wait_for_turn<'a>(&self, turns: &'a Semaphore) -> io::Result<SemaphorePermit<'a>> {
        loop {
            check_running(&self.shared)?;
            if let Ok(turn) = turns.try_acquire_for(1, STOP_POLL) {
                return Ok(turn);
            }
        }
    }

    fn send(&self, from: NodeId, to: NodeId, term: Term, snapshot: SnapshotMeta) {
        let events = self.events.clone();
        let report = move |ok| {
            let _ = events.send(Event::SnapshotSent { to, ok });
        };
        // Every snapshot is of committed state, so a newer one than requested works too.
        let newest = self.snapshots.list().map(|metas| metas.first().copied().unwrap_or(snapshot));
        let verified = newest.and_then(|newest| self.snapshots.verify(newest).map(|()| newest));
        match verified.and_then(|newest| Ok((newest, self.snapshots.raw_reader(newest)?))) {
            Ok((snapshot, (file, total_bytes))) => {
                let header = SnapshotHeader { from, to, term, snapshot, total_bytes };
                let transfer = SnapshotTransfer { header, file, report: Some(Box::new(report)) };
                self.transport.send_snapshot(to, transfer);
            }
            Err(error) => {
                let index = snapshot.index;
                let is_lost = match &error {
                    SnapshotError::Io { source, .. } => source.kind() == ErrorKind::NotFound,
                    error => matches!(error, SnapshotError::Corrupt { .. }),
                };
                if is_lost {
                    log::error!(
                        "the snapshot at {index} is corrupt or missing; node {to} gets a new one"
                    );
                    let _ = self.events.send(Event::Damaged(Damage::Snapshot));
                } else {
                    log::warn!("cannot send the snapshot at {index} to node {to}: {error}");
                }
                // The core retries.
                report(false);
            }
        }
    }
}

fn check_running(shared: &Shared) -> io::Result<()> {
    if shared.stopping.load(Ordering::Relaxed) {
        return Err(io::Error::other("the raft group stops"));
    }
    Ok(())
}

/// Counts the bytes of a long write, throttles it unless it is urgent, and ends it when the group
/// stops.
struct Stoppable<'a> {
    out: SnapshotFileWriter,
    bytes: u64,
    shared: &'a Shared,
}

impl Write for Stoppable<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        check_running(self.shared)?;
        let is_urgent = self.shared.are_snapshots_urgent.load(Ordering::Relaxed)
            || self.shared.are_snapshots_hurried.load(Ordering::Relaxed);
        self.out.set_throttled(!is_urgent);
        let written = self.out.write(bytes)?;
        self.bytes += written as u64;
        self.shared.sizes.draft.set(self.bytes);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
