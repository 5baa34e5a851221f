//! Decides when a local snapshot is due, and tracks requests for one. The Raft loop calls it.

use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use super::GroupConfig;
use super::reply::TakeSnapshotError;
use crate::core::types::{Entry, Index, SnapshotMeta};

/// Log bytes charged per entry in addition to its command.
pub(super) const ENTRY_OVERHEAD_BYTES: u64 = 64;
/// Exponential backoff after a failed snapshot. Retries do not wait for the log to grow, because on
/// a full disk the snapshot frees the space of deleted keys.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(2);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// The group is idle after an interval in which the log grew by less than [`IDLE_BYTES_MAX`].
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_BYTES_MAX: u64 = 16 << 10;
/// An idle group takes a snapshot once the log has reached this fraction of both its limit and the
/// last snapshot. That frees the log's memory, and bounds the additional writes.
const IDLE_FRACTION: u64 = 8;

pub(super) type SnapshotReply = Sender<Result<SnapshotMeta, TakeSnapshotError>>;

/// Invariant: at most one snapshot is taken at a time.
#[derive(Default)]
pub(super) struct SnapshotSchedule {
    log_bytes_max: u64,
    log_entries_max: u64,
    /// What a compaction may keep.
    log_keep_bytes: u64,
    /// Committed since the last snapshot started.
    bytes: u64,
    entries: u64,
    /// Committed before that start, until a snapshot has succeeded.
    earlier_bytes: u64,
    /// The start of the current idle interval, and the bytes committed since.
    interval_start: Option<Instant>,
    interval_bytes: u64,
    running: bool,
    /// A snapshot is due, however short the log is.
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
            log_keep_bytes: config.log_keep_bytes,
            ..SnapshotSchedule::default()
        }
    }

    pub fn is_running(&self) -> bool {
        self.running
    }

    /// Returns the size of the committed entries that no snapshot includes.
    pub fn unsaved_bytes(&self) -> u64 {
        self.earlier_bytes + self.bytes
    }

    /// Counts committed entries.
    pub fn count(&mut self, entries: &[Entry]) {
        let bytes: u64 = entries.iter().map(|e| e.data.len() as u64 + ENTRY_OVERHEAD_BYTES).sum();
        self.entries += entries.len() as u64;
        self.bytes += bytes;
        self.interval_bytes += bytes;
    }

    /// Returns whether an idle interval has just ended, and makes a snapshot due if it is worth its
    /// cost then. `snapshot_bytes` is the size of the last one.
    pub fn check_idle(&mut self, now: Instant, snapshot_bytes: u64) -> bool {
        if now < *self.interval_start.get_or_insert(now) + IDLE_INTERVAL {
            return false;
        }
        self.interval_start = Some(now);
        let is_idle = std::mem::take(&mut self.interval_bytes) < IDLE_BYTES_MAX;
        let worthwhile_bytes = self.log_bytes_max.max(snapshot_bytes) / IDLE_FRACTION;
        self.forced |= is_idle
            && !self.running
            && self.bytes > worthwhile_bytes.max(self.log_keep_bytes.saturating_mul(2));
        is_idle
    }

    /// Records that the leader's snapshot has replaced the log.
    pub fn installed(&mut self) {
        (self.earlier_bytes, self.bytes, self.entries) = (0, 0, 0);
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
    pub fn is_settled(&self) -> bool {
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
        (self.earlier_bytes, self.bytes, self.entries) = (self.unsaved_bytes(), 0, 0);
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
        } else {
            self.earlier_bytes = 0;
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
    fn idle_group_takes_a_snapshot_of_a_log_that_is_long_enough() {
        const MIB: u64 = 1 << 20;
        let config =
            GroupConfig { snapshot_log_bytes: 512 * MIB, ..GroupConfig::new(core::Config::new(1)) };
        let large = Entry { data: vec![0; MIB as usize].into(), ..entry() };
        for (log_mib, snapshot_mib, is_due) in
            [(60, 0, false), (70, 0, true), (70, 800, false), (110, 800, true)]
        {
            let (mut schedule, mut now) = (SnapshotSchedule::new(&config), Instant::now());
            assert!(!schedule.check_idle(now, 0));
            for _ in 0..log_mib {
                schedule.count(std::slice::from_ref(&large));
                now += IDLE_INTERVAL;
                assert!(!schedule.check_idle(now, 0) && !schedule.begin(now), "under load");
            }
            schedule.count(&[entry()]);
            assert!(schedule.check_idle(now + IDLE_INTERVAL, snapshot_mib * MIB));
            assert_eq!(schedule.begin(now), is_due, "{log_mib} MiB after {snapshot_mib} MiB");
        }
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
