//! Decides when a local snapshot is due, and tracks requests for one. The Raft loop calls it.

use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use super::GroupConfig;
use super::reply::TakeSnapshotError;
use crate::core::types::{Entry, Index, SnapshotMeta};

/// Log bytes charged per entry in addition to its command.
const ENTRY_OVERHEAD_BYTES: u64 = 64;
/// Exponential backoff after a failed snapshot. Retries do not wait for the log to grow, because on
/// a full disk the snapshot frees the space of deleted keys.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(2);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

pub(super) type SnapshotReply = Sender<Result<SnapshotMeta, TakeSnapshotError>>;

/// Invariant: at most one snapshot is taken at a time.
#[derive(Default)]
pub(super) struct SnapshotSchedule {
    log_bytes_max: u64,
    log_entries_max: u64,
    /// Committed since the last snapshot started.
    bytes: u64,
    entries: u64,
    running: bool,
    /// A file must be replaced, however short the log is.
    forced: bool,
    /// Requests, with the index that their snapshot must include.
    waiting: Vec<(Index, SnapshotReply)>,
    /// After a failure: the time of the next attempt, and the current backoff.
    retry: Option<(Instant, Duration)>,
}

impl SnapshotSchedule {
    pub fn new(config: &GroupConfig) -> SnapshotSchedule {
        SnapshotSchedule {
            log_bytes_max: config.snapshot_log_bytes,
            log_entries_max: config.snapshot_log_entries,
            ..SnapshotSchedule::default()
        }
    }

    pub fn is_running(&self) -> bool {
        self.running
    }

    /// Counts committed entries.
    pub fn count(&mut self, entries: &[Entry]) {
        self.entries += entries.len() as u64;
        self.bytes +=
            entries.iter().map(|e| e.data.len() as u64 + ENTRY_OVERHEAD_BYTES).sum::<u64>();
    }

    /// Records that the leader's snapshot has replaced the log.
    pub fn installed(&mut self) {
        (self.bytes, self.entries) = (0, 0);
    }

    /// Makes a snapshot due. After a failure it still waits for the next retry.
    pub fn force(&mut self) {
        self.forced = true;
    }

    /// Sets when the next snapshot is due, in place of any earlier plan.
    pub fn retry_at(&mut self, at: Instant) {
        self.retry = Some((at, Duration::ZERO));
    }

    /// Whether no snapshot is in progress, forced or to be retried.
    pub fn is_idle(&self) -> bool {
        !self.running && !self.forced && self.retry.is_none()
    }

    /// Requests a snapshot that includes `index`.
    pub fn ask(&mut self, index: Index, reply: SnapshotReply) {
        self.waiting.push((index, reply));
    }

    /// Returns whether a snapshot is due, and if so marks it as running.
    pub fn begin(&mut self, now: Instant) -> bool {
        let is_long = self.bytes >= self.log_bytes_max || self.entries >= self.log_entries_max;
        let is_due = match self.retry {
            Some((at, _)) => now >= at,
            None => is_long || self.forced,
        };
        let is_wanted = is_due || !self.waiting.is_empty();
        if self.running || !is_wanted {
            return false;
        }
        (self.bytes, self.entries) = (0, 0);
        (self.running, self.forced) = (true, false);
        true
    }

    pub fn ended(&mut self, result: &Result<SnapshotMeta, TakeSnapshotError>, now: Instant) {
        self.running = false;
        let waited = self.retry.take().map(|(_, waited)| waited);
        if result.is_err() {
            let wait = waited.map_or(RETRY_AFTER_MIN, |waited| {
                (waited * 2).clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX)
            });
            self.retry = Some((now + wait, wait));
        }
        // A request that came after the start may need another snapshot.
        let reached = result.as_ref().map_or(Index::MAX, |snapshot| snapshot.index);
        for (_, reply) in self.waiting.extract_if(.., |(index, _)| *index <= reached) {
            let _ = reply.send(result.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use bytes::Bytes;

    use super::*;
    use crate::core;
    use crate::core::types::EntryKind;

    fn schedule() -> SnapshotSchedule {
        SnapshotSchedule::new(&GroupConfig {
            snapshot_log_bytes: 200,
            ..GroupConfig::new(core::Config::new(1))
        })
    }

    fn entry() -> Entry {
        Entry { index: 1, term: 1, kind: EntryKind::Command, data: Bytes::from(vec![0; 100]) }
    }

    fn failure() -> TakeSnapshotError {
        TakeSnapshotError::Failed { reason: "it is full".into(), disk_full: true }
    }

    #[test]
    fn snapshots_follow_log_growth_and_back_off_after_failures() {
        let (mut schedule, now) = (schedule(), Instant::now());
        schedule.count(&[entry()]);
        assert!(!schedule.begin(now));
        schedule.count(&[entry()]);
        assert!(schedule.begin(now));
        assert!(!schedule.begin(now), "one at a time");
        let mut at = now;
        for wait in [2, 4, 8, 16, 32, 60, 60] {
            schedule.ended(&Err(failure()), at);
            assert!(!schedule.begin(at + Duration::from_secs(wait - 1)));
            at += Duration::from_secs(wait);
            assert!(schedule.begin(at), "{wait}");
        }
        schedule.ended(&Ok(SnapshotMeta { index: 9, term: 1 }), at);
        assert!(!schedule.begin(at + RETRY_AFTER_MAX));
    }

    #[test]
    fn requested_snapshot_includes_current_state() {
        let (mut schedule, now) = (schedule(), Instant::now());
        let (early, first) = mpsc::channel();
        let (late, second) = mpsc::channel();
        schedule.ask(5, early);
        assert!(schedule.begin(now));
        schedule.ask(7, late);
        let snapshot = SnapshotMeta { index: 6, term: 1 };
        schedule.ended(&Ok(snapshot), now);
        assert_eq!((first.try_recv(), second.try_recv().is_err()), (Ok(Ok(snapshot)), true));
        assert!(schedule.begin(now), "another one for who came too late");
        schedule.ended(&Err(failure()), now);
        assert_eq!(second.try_recv(), Ok(Err(failure())));
    }
}
