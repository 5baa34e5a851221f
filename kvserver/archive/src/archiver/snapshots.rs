//! The task that stores a snapshot when one is due, and then checks the archive and applies the
//! retention.

use std::io::{self, Read};
use std::time::{Duration, Instant};

use squall_raft_core::types::Index;

use super::retention::Pass;
use super::{Archiver, RETRY_PAUSE, Snapshot, Source, State, Work, lock};
use crate::ArchiveError;
use crate::name::SnapshotName;

/// A snapshot is due once the log after the last one is larger than both that one and this. That
/// bounds the time of a restore, and snapshots take at most as much space as the log.
const LOG_BYTES_MIN: u64 = 64 << 20;
/// The longest time between two passes of the retention.
const RETENTION_INTERVAL: Duration = Duration::from_secs(3600);
const RETENTION_RETRY: Duration = Duration::from_secs(10);
/// The limit of the backoff after failures. Each attempt makes a node write its whole state.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

impl Archiver {
    /// Stores snapshots and deletes old objects. Failures are logged and repeated.
    ///
    /// # Blocking
    /// Until [`Archiver::stop`], and until a node has finished the snapshot that it is taking.
    pub fn keep_snapshots(&self, source: &mut dyn Source) {
        self.keep_snapshots_under(self, source);
    }

    /// As [`Self::keep_snapshots`], for any group. `root` knows how far the other groups are.
    pub(super) fn keep_snapshots_under(&self, root: &Archiver, source: &mut dyn Source) {
        // The earliest times of the next attempts.
        let (mut snapshot_at, mut retention_at) = (Instant::now(), Instant::now());
        let mut checked_at = Instant::now();
        let mut backoff = RETRY_PAUSE;
        // Grows while another group holds the retention back, because each pass lists the log.
        let mut held_pause = RETRY_PAUSE;
        while self.is_running() {
            let now = Instant::now();
            let due = self.snapshot_due(&self.state());
            let has_failed = self.state().failures.contains_key(&Work::Check);
            let interval = self.check_interval();
            let check_at =
                checked_at + if has_failed { interval.min(RETENTION_RETRY) } else { interval };
            if let Some(index_min) = due.filter(|_| now >= snapshot_at) {
                let result = self.store_snapshot(source, index_min);
                self.record(Work::Snapshot, &result);
                // However often gaps or failures come, snapshots take at most half of the time.
                let (pause, next_backoff) = match result {
                    Ok(()) => (now.elapsed(), RETRY_PAUSE),
                    Err(_) => (backoff + 3 * now.elapsed(), (2 * backoff).min(RETRY_PAUSE_MAX)),
                };
                (snapshot_at, backoff) = (Instant::now() + pause, next_backoff);
                // Also after a failure, which may be for lack of space.
                (retention_at, held_pause) = (now, RETRY_PAUSE);
            } else if now >= retention_at {
                checked_at = now;
                let result = self.list_and_check().and_then(|()| self.apply_retention(root));
                self.record(Work::Retention, &result);
                let pause = match result {
                    Ok(Pass::HeldBack) => {
                        held_pause = (2 * held_pause).min(RETENTION_INTERVAL);
                        held_pause
                    }
                    Err(error) if error.is_transient() => RETENTION_RETRY,
                    Ok(Pass::Complete) | Err(_) => RETENTION_INTERVAL,
                };
                retention_at = now + pause;
            } else if now >= check_at {
                checked_at = now;
                let listed = self.list_and_check();
                if listed.is_err() {
                    self.record(Work::Check, &listed);
                }
            } else if due.is_some() {
                self.pause(snapshot_at.min(retention_at) - now, |_| false);
            } else {
                self.pause(retention_at.min(check_at) - now, |state| {
                    self.snapshot_due(state).is_some()
                });
            }
        }
    }

    /// Fails only if the listing does.
    fn list_and_check(&self) -> Result<(), ArchiveError> {
        self.reload_catalog()?;
        self.record(Work::Check, &self.check());
        Ok(())
    }

    /// If a snapshot is due, returns the entry that it must include.
    pub(super) fn snapshot_due(&self, state: &State) -> Option<Index> {
        let catalog = &state.catalog;
        let (index_min, now_ms) = (catalog.snapshot_index_min()?, catalog.tip?.until_ms);
        let is_due = catalog.snapshots().last().is_none_or(|newest| {
            // A snapshot from the future shows a clock that was corrected since.
            let age = Duration::from_millis(newest.name.time_ms.abs_diff(now_ms));
            let is_passed = catalog.tip.is_some_and(|tip| tip.last >= newest.name.index);
            newest.name.index < index_min
                || state.unusable_snapshot == Some(newest.name)
                || (is_passed && age >= self.schedule.snapshot_every)
                || catalog.log_bytes_after_snapshot > newest.bytes.max(LOG_BYTES_MIN)
        });
        // While the bucket fails, a node would take the snapshot in vain.
        let can_store = !state.failures.contains_key(&Work::Upload);
        (is_due && can_store && self.end().is_none()).then_some(index_min)
    }

    fn store_snapshot(
        &self,
        source: &mut dyn Source,
        index_min: Index,
    ) -> Result<(), ArchiveError> {
        let _turn = lock(&self.snapshot_turn);
        if !self.is_running() || self.end().is_some() {
            return Err(ArchiveError::Stopped);
        }
        let Snapshot { index, time_ms, bytes, content } = source.snapshot(index_min)?;
        // The log then reaches the snapshot's time before the snapshot appears.
        self.update(|state| state.wants_log = true);
        let (cluster_id, group) = (self.cluster_id, self.archive.group);
        let name = SnapshotName { cluster_id, group, index, time_ms };
        let mut content = UntilStop { archiver: self, content };
        let stored_bytes = self.archive.upload(&name, bytes, &mut content)?;
        let prefix = self.prefix();
        log::info!(
            "{prefix}stored the snapshot at entry {index}: {stored_bytes} bytes, from {bytes}"
        );
        self.update(|state| {
            state.catalog.add_snapshot(name, stored_bytes);
            state.has_had_snapshot = true;
        });
        // A lifecycle rule counts an object's age from its last upload.
        if group.is_root() {
            self.splits.keep_stored(&[]);
        }
        Ok(())
    }
}

/// Fails once the archiver stops, which discards the upload.
struct UntilStop<'a, R> {
    archiver: &'a Archiver,
    content: R,
}

impl<R: Read> Read for UntilStop<'_, R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.archiver.check_running()?;
        self.content.read(out)
    }
}
