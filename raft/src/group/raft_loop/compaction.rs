//! The Raft loop's part in snapshots: when one begins, and which entries stay in memory and on
//! disk.

use std::mem;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::RaftLoop;
use crate::bugs::{Bug, planted};
use crate::core::types::{Index, SnapshotMeta};
use crate::error::RaftError;
use crate::group::applier::ApplyJob;
use crate::group::log_writer::LogJob;
use crate::group::schedule::{Cause, SnapshotReply};
use crate::group::scrubber::Damage;
use crate::group::snapshot_worker::SnapshotJob;
use crate::group::{DiskPressure, GroupConfig, StateMachine, TakeSnapshotError};

/// After a discard, the time to wait for the leader's snapshot before taking a local one.
pub(super) const DISCARD_GRACE: Duration = Duration::from_secs(5);
/// The log on disk keeps up to this many times the state's size for a peer or a reader that lags.
const LAGGING_STATES_MAX: u64 = 2;
/// The log releases what they no longer need this often.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(2);
/// After a start, they have this long to show what they need.
const START_GRACE: Duration = Duration::from_secs(30);
/// The time for a compaction's sync, and for the removal of the old files. A snapshot that began
/// earlier would delay that removal, and so need space for a third copy.
const FREEING_TIME: Duration = Duration::from_millis(100);

/// The removal of the entries that a snapshot has replaced.
#[derive(Clone, Copy)]
pub(super) struct Compaction {
    snapshot: SnapshotMeta,
    cause: Cause,
    /// The first entry that stays even if no node needs it.
    goal: Index,
    /// The first entry that the log on disk was told to keep; `None` before the first step.
    kept_from: Option<Index>,
    next_step_at: Instant,
}

impl<M: StateMachine> RaftLoop<M> {
    /// Lets applied entries leave memory, and returns that to the system while it delays no client.
    pub(super) fn free_memory(&mut self, now: Instant) {
        let GroupConfig { log_keep_bytes, log_keep_lagging_bytes, .. } = self.config;
        let (before, written) =
            (self.core.first_in_memory(), self.shared.old_entries.last_readable());
        let readable = if planted(Bug::EntryLeavesEarly) { Index::MAX } else { written };
        self.core.unload(readable, log_keep_bytes, log_keep_lagging_bytes);
        if let Some(observer) = &self.config.observer
            && self.core.first_in_memory() > before
        {
            observer.unloads(self.core.id(), self.core.first_in_memory(), written);
        }
        self.has_compacted |= self.held.trim(now);
        if self.schedule.check_idle(now) && mem::take(&mut self.has_compacted) {
            let _ = self.channels.snapshot_jobs.send(SnapshotJob::ReleaseMemory);
        }
    }

    /// Publishes the schedule's figures, and begins a snapshot if one is due.
    pub(super) fn follow_schedule(&mut self, now: Instant) -> Result<(), RaftError> {
        if planted(Bug::SpillCompactsLog)
            && self.shared.sizes.spilled.get() > 0
            && self.schedule.is_settled()
        {
            let index = self.core.status().applied;
            if let Some(term) = self.core.entry_term(index).filter(|_| index > self.log_snapshot) {
                self.snapshot_taken(Ok(SnapshotMeta { index, term }))?;
            }
        }
        let sizes = &self.shared.sizes;
        self.schedule.set_state(sizes.state_size());
        sizes.growth.set(self.schedule.growth_bytes());
        sizes.due.set(self.schedule.peak_due_bytes());
        self.freeing_until.take_if(|until| *until <= now);
        let is_freeing = self.freeing_until.is_some();
        sizes.is_drafting.store(self.schedule.running().is_some() || is_freeing, Ordering::Relaxed);
        let is_urgent = self.schedule.is_overdue() || self.disk_pressure >= DiskPressure::Urgent;
        self.shared.are_snapshots_urgent.store(is_urgent, Ordering::Relaxed);
        let Some(cause) = self.schedule.due(now).filter(|_| !is_freeing) else {
            return Ok(());
        };
        if self.is_replaying()
            && (self.disk_pressure == DiskPressure::None
                || self.shared.applied.load(Ordering::Acquire) == 0)
        {
            return Ok(());
        }
        // A view that waits for its turn holds memory, and frees less of the log.
        let would_wait = self.snapshot_turns.as_ref().is_some_and(|it| it.available() == 0);
        match cause {
            Cause::Growth if would_wait && !self.schedule.is_overdue() => return Ok(()),
            Cause::Deletions => self.write(LogJob::CloseSegment)?,
            Cause::Growth | Cause::Demand => {}
        }
        self.schedule.begin(cause);
        sizes.is_drafting.store(true, Ordering::Relaxed);
        self.apply(ApplyJob::Snapshot)
    }

    pub(super) fn take_snapshot(&mut self, reply: SnapshotReply) {
        let (applied, latest) = (self.shared.applied.load(Ordering::Acquire), self.core.snapshot());
        if applied == 0 {
            let _ = reply.send(Err(TakeSnapshotError::Nothing));
        } else if applied == latest.index
            && self.log_snapshot == applied
            && self.schedule.is_settled()
        {
            let _ = reply.send(Ok(latest));
        } else {
            self.schedule.ask(applied, reply);
        }
    }

    pub(super) fn snapshot_taken(
        &mut self,
        result: Result<SnapshotMeta, TakeSnapshotError>,
    ) -> Result<(), RaftError> {
        let now = Instant::now();
        if let Ok(snapshot) = result {
            self.core.applied(self.shared.applied.load(Ordering::Acquire));
            let cause = self.schedule.running().unwrap_or(Cause::Demand);
            // After deletions the snapshot is cheaper than the entries.
            let count = if cause == Cause::Deletions { 0 } else { self.config.log_keep_entries };
            let goal = self.core.keep_from(snapshot.index, count, self.config.log_keep_bytes, 0);
            self.compact(Compaction { snapshot, cause, goal, kept_from: None, next_step_at: now })?;
            self.has_compacted = true;
            self.freeing_until =
                (self.disk_pressure != DiskPressure::None).then_some(now + FREEING_TIME);
        }
        match &result {
            Ok(_) => self.shared.disk_space.set_snapshots(false),
            Err(TakeSnapshotError::Failed { disk_full: true, .. }) => {
                self.shared.disk_space.set_snapshots(true);
                self.write(LogJob::ReleaseSpace)?;
            }
            Err(_) => {}
        }
        self.schedule.ended(&result, now);
        // Also after a success: the discard may have removed that very file.
        if self.lacks_snapshot() {
            self.schedule.retry_at(now + DISCARD_GRACE);
        }
        Ok(())
    }

    /// Plans to release what the log has kept for others before the start.
    pub(super) fn resume_compaction(&mut self) {
        let (snapshot, first) = (self.core.snapshot(), self.core.status().first_index);
        let GroupConfig { log_keep_entries, log_keep_bytes, .. } = self.config;
        let goal = self.core.keep_from(snapshot.index, log_keep_entries, log_keep_bytes, 0);
        let (kept_from, next_step_at) = (Some(first), Instant::now() + START_GRACE);
        let compaction =
            Compaction { snapshot, cause: Cause::Demand, goal, kept_from, next_step_at };
        self.unfinished_compaction = (first < goal).then_some(compaction);
    }

    pub(super) fn continue_compaction(&mut self, now: Instant) -> Result<(), RaftError> {
        match self.unfinished_compaction.take_if(|it| it.next_step_at <= now) {
            Some(compaction) => self.compact(Compaction { next_step_at: now, ..compaction }),
            None => Ok(()),
        }
    }

    /// Drops the entries before the goal that no peer and no reader needs.
    fn compact(&mut self, compaction: Compaction) -> Result<(), RaftError> {
        let Compaction { snapshot, cause, goal, kept_from, next_step_at } = compaction;
        self.unfinished_compaction = None;
        // For a full disk the snapshot may be smaller than the entries.
        let is_full = |id| self.transport.is_disk_full(id);
        let mut peers = self.core.status().peers;
        let has_full_peer = peers.extract_if(.., |peer| is_full(peer.id)).count() > 0;
        let goal = if has_full_peer || self.shared.disk_space.is_short() {
            snapshot.index + 1
        } else {
            goal
        };
        let earliest = self.core.keep_from(snapshot.index, u64::MAX, self.lagging_bytes_max(), 0);
        let needs = self.core.needs_of_peers().filter(|(id, first)| {
            *first >= earliest && !is_full(*id) && !planted(Bug::CompactionIgnoresMember)
        });
        let keep_from = needs.map(|(_, first)| first).fold(goal, Index::min);
        if let Some(observer) = &self.config.observer {
            observer.compacts(self.core.id(), earliest..keep_from, &peers);
        }
        let on_disk_from = match self.damaged_to {
            Some(_) => snapshot.index + 1,
            None => self
                .kept_for_readers(earliest, kept_from)
                .map_or(keep_from, |first| first.min(keep_from)),
        };
        // Only the core knows sizes, so it keeps what the disk does, unless a peer is full.
        let keep_from = if has_full_peer { keep_from } else { keep_from.min(on_disk_from) };
        self.hold_entries_before(keep_from);
        self.core.compacted(snapshot, keep_from);
        for peer in self.core.status().peers {
            // The peer may have all entries in memory, and would never be offered the snapshot.
            if peer.matched + 1 < keep_from && self.transport.is_disk_full(peer.id) {
                self.core.report_unreachable(peer.id);
            }
        }
        // A snapshot from the leader may have overtaken this one.
        if self.core.snapshot() != snapshot || snapshot.index < self.log_snapshot {
            return Ok(());
        }
        self.damaged_to.take_if(|last| *last <= snapshot.index);
        self.log_snapshot = snapshot.index;
        if kept_from < Some(on_disk_from) {
            self.write(LogJob::Compact { snapshot, keep_from: on_disk_from })?;
            if cause == Cause::Deletions {
                self.write(LogJob::ReleaseSpace)?;
            }
        }
        let (kept_from, next_step_at) = (Some(on_disk_from), next_step_at + COMPACTION_INTERVAL);
        self.unfinished_compaction =
            (on_disk_from < goal).then_some(Compaction { kept_from, next_step_at, ..compaction });
        Ok(())
    }

    /// Returns how much of the log before the snapshot may stay for a peer or a reader.
    fn lagging_bytes_max(&self) -> u64 {
        let GroupConfig { log_keep_lagging_bytes, snapshot_log_bytes, .. } = self.config;
        let is_short =
            self.disk_pressure >= DiskPressure::Short || self.shared.disk_space.is_short();
        if is_short || self.shared.old_entries.0.is_none() {
            return log_keep_lagging_bytes;
        }
        let by_state = self.shared.sizes.state.get().saturating_mul(LAGGING_STATES_MAX);
        by_state.max(snapshot_log_bytes).max(log_keep_lagging_bytes)
    }

    /// Saves what a reader of committed entries needs from the compaction that follows.
    fn hold_entries_before(&mut self, keep_from: Index) {
        let Some(needed) = self.held.first_needed() else { return };
        let (count, bytes_max) = (keep_from.saturating_sub(needed), self.config.snapshot_log_bytes);
        let first = self.core.keep_from(keep_from - 1, count, bytes_max, 0);
        let first = first.max(self.core.first_in_memory());
        let core = &self.core;
        self.held.hold((first..keep_from).filter_map(|index| core.entry(index).cloned()));
    }

    /// Returns the first entry that stays on disk for the readers, if any does. The log has room
    /// from `earliest` on.
    fn kept_for_readers(&self, earliest: Index, kept_from: Option<Index>) -> Option<Index> {
        let needed = self.held.first_needed()?;
        // The last step may have kept more than the core knows of, and within the limit.
        let is_within_limit = kept_from.is_some() && earliest <= self.core.status().first_index;
        // A full disk waits only for a reader that advances.
        let may_wait = !self.shared.disk_space.is_short() || kept_from < Some(needed);
        may_wait.then_some(if is_within_limit { needed } else { needed.max(earliest) })
    }

    pub(super) fn lacks_snapshot(&self) -> bool {
        self.shared.lacks_snapshot.load(Ordering::Relaxed)
    }

    /// Schedules a snapshot of the in-memory state to replace a damaged file.
    pub(super) fn repair(&mut self, damage: Damage) -> Result<(), RaftError> {
        self.shared.damaged_files.fetch_add(1, Ordering::Relaxed);
        if damage == Damage::Log {
            self.damaged_to = Some(self.core.status().last_index);
            self.write(LogJob::CloseSegment)?;
        }
        if self.shared.applied.load(Ordering::Acquire) > 0 {
            self.schedule.force();
        }
        Ok(())
    }

    /// Requests a discard of local data for the leader's snapshot. The log writer decides.
    pub(super) fn make_space(&mut self, offered: Index, bytes: u64) -> Result<(), RaftError> {
        if offered > self.core.committed() {
            // The leader takes a smaller snapshot only for a member that reports a full disk.
            self.refused_snapshot = Some(offered);
            self.shared.disk_space.set_snapshots(true);
        }
        let index = self.shared.applied.load(Ordering::Acquire);
        let Some(term) = self.core.entry_term(index) else { return Ok(()) };
        // There is one discard, and it frees only applied entries. The leader repeats its offer.
        let is_applying = index < self.core.committed_on_disk();
        if index == 0 || is_applying || self.schedule.running().is_some() || self.lacks_snapshot() {
            return Ok(());
        }
        self.write(LogJob::Discard { applied: SnapshotMeta { index, term }, offered, bytes })
    }

    /// Reports a snapshot that the core did not install because it has the entries in memory. The
    /// log writer uses it if those entries do not fit on the disk.
    pub(super) fn report_received(&mut self) -> Result<(), RaftError> {
        let Some(snapshot) = self.received.take() else { return Ok(()) };
        let is_in_log =
            (self.core.snapshot().index + 1..=self.core.committed()).contains(&snapshot.index);
        if is_in_log { self.write(LogJob::Received(snapshot)) } else { Ok(()) }
    }
}
