//! Decides when a local snapshot is due, and tracks requests for one. The Raft loop calls it.
//!
//! A snapshot writes the whole state, so it is due only when the writes have paid for it: once log
//! and spills have grown in proportion to the state, or once more than half of the state is
//! deleted.

use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use super::GroupConfig;
use super::reply::TakeSnapshotError;
use super::sizes::StateSize;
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
/// Deletions cause a snapshot only if they free this fraction of `snapshot_log_bytes`.
const DELETED_FRACTION: u64 = 16;
/// A snapshot is urgent once the growth has passed the due size by this fraction.
const OVERDUE_FRACTION: u64 = 4;

/// Returns the size that entries count as.
pub(super) fn log_bytes(entries: &[Entry]) -> u64 {
    entries.iter().map(|entry| entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES).sum()
}

/// Why a snapshot begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Growth,
    /// Most of the files' content is deleted.
    Deletions,
    /// A request, a repair, a slow replay or a retry.
    Demand,
}

pub(super) type SnapshotReply = Sender<Result<SnapshotMeta, TakeSnapshotError>>;

/// Invariant: at most one snapshot is taken at a time.
#[derive(Default)]
pub(super) struct SnapshotSchedule {
    floor_bytes: u64,
    percent: u64,
    log_entries_max: u64,
    state: StateSize,
    /// The largest state since the last snapshot started.
    peak_state_bytes: u64,
    /// The growth of log and spills since that start.
    bytes: u64,
    entries: u64,
    /// The growth before that start, until a snapshot has succeeded.
    earlier_bytes: u64,
    earlier_peak_bytes: u64,
    /// The start of the current idle interval, and the bytes committed since.
    interval_start: Option<Instant>,
    interval_bytes: u64,
    running: Option<Cause>,
    /// A snapshot is due, however short the log is.
    forced: bool,
    /// Requests, with the index that their snapshot must include.
    waiting: Vec<(Index, SnapshotReply)>,
    /// After a failure: the time of the next attempt, and the current backoff.
    retry: Option<(Instant, Duration)>,
}

impl SnapshotSchedule {
    pub fn new(config: &GroupConfig, percent: u64) -> SnapshotSchedule {
        SnapshotSchedule {
            floor_bytes: config.snapshot_log_bytes,
            percent,
            log_entries_max: config.snapshot_log_entries,
            ..SnapshotSchedule::default()
        }
    }

    pub fn running(&self) -> Option<Cause> {
        self.running
    }

    /// Returns the size of the committed entries and the spills that no snapshot includes.
    pub fn growth_bytes(&self) -> u64 {
        self.earlier_bytes + self.bytes
    }

    /// Returns the highest due size since the state of the last snapshot.
    pub fn peak_due_bytes(&self) -> u64 {
        self.due_bytes_at(self.peak_state_bytes.max(self.earlier_peak_bytes))
    }

    fn due_bytes(&self) -> u64 {
        self.due_bytes_at(self.state.bytes)
    }

    fn due_bytes_at(&self, state_bytes: u64) -> u64 {
        self.floor_bytes.max((state_bytes / 100).saturating_mul(self.percent))
    }

    /// Whether the writes outrun the snapshots.
    pub fn is_overdue(&self) -> bool {
        self.growth_bytes().saturating_sub(self.due_bytes()) > self.due_bytes() / OVERDUE_FRACTION
    }

    /// Counts committed entries, which have these [`log_bytes`].
    pub fn count(&mut self, entries: u64, bytes: u64) {
        self.entries += entries;
        self.bytes += bytes;
        self.interval_bytes += bytes;
    }

    pub fn set_state(&mut self, state: StateSize) {
        self.bytes += state.spilled_bytes.saturating_sub(self.state.spilled_bytes);
        self.peak_state_bytes = self.peak_state_bytes.max(state.bytes);
        self.state = state;
    }

    /// Returns whether an idle interval has just ended.
    pub fn check_idle(&mut self, now: Instant) -> bool {
        if now < *self.interval_start.get_or_insert(now) + IDLE_INTERVAL {
            return false;
        }
        self.interval_start = Some(now);
        std::mem::take(&mut self.interval_bytes) < IDLE_BYTES_MAX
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
        self.running.is_none() && !self.forced && self.retry.is_none()
    }

    /// Requests a snapshot that includes `index`.
    pub fn ask(&mut self, index: Index, reply: SnapshotReply) {
        self.waiting.push((index, reply));
    }

    /// Returns why a snapshot should begin now, if it should.
    pub fn due(&self, now: Instant) -> Option<Cause> {
        let deleted_bytes = self.peak_state_bytes - self.state.bytes;
        let is_deleted = deleted_bytes > self.state.bytes.max(self.floor_bytes / DELETED_FRACTION);
        let is_long = self.bytes >= self.due_bytes() || self.entries >= self.log_entries_max;
        let is_requested = !self.waiting.is_empty();
        match self.retry {
            _ if self.running.is_some() => None,
            Some((at, _)) if now < at && !is_requested => None,
            _ if is_deleted => Some(Cause::Deletions),
            None if !self.forced && !is_requested => is_long.then_some(Cause::Growth),
            _ => Some(Cause::Demand),
        }
    }

    pub fn begin(&mut self, cause: Cause) {
        (self.earlier_bytes, self.bytes, self.entries) = (self.growth_bytes(), 0, 0);
        self.earlier_peak_bytes = self.earlier_peak_bytes.max(self.peak_state_bytes);
        self.peak_state_bytes = self.state.bytes;
        (self.running, self.forced) = (Some(cause), false);
    }

    pub fn ended(&mut self, result: &Result<SnapshotMeta, TakeSnapshotError>, now: Instant) {
        self.running = None;
        let waited = self.retry.take().map(|(_, waited)| waited);
        if result.is_err() {
            let wait = waited.map_or(RETRY_AFTER_MIN, |waited| {
                (waited * 2).clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX)
            });
            self.retry = Some((now + wait, wait));
        } else {
            (self.earlier_bytes, self.earlier_peak_bytes) = (0, 0);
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

    use super::*;
    use crate::core;

    fn schedule() -> SnapshotSchedule {
        let defaults = GroupConfig::new(core::Config::new(1));
        SnapshotSchedule::new(&GroupConfig { snapshot_log_bytes: 200, ..defaults }, 100)
    }

    impl SnapshotSchedule {
        fn begins(&mut self, now: Instant) -> bool {
            self.due(now).map(|cause| self.begin(cause)).is_some()
        }
    }

    fn failure() -> TakeSnapshotError {
        TakeSnapshotError::Failed { reason: "it is full".into(), disk_full: true }
    }

    #[test]
    fn snapshots_follow_log_growth_and_back_off_after_failures() {
        let (mut schedule, now) = (schedule(), Instant::now());
        schedule.count(1, 164);
        assert!(!schedule.begins(now));
        schedule.count(1, 164);
        assert!(schedule.begins(now));
        assert!(!schedule.begins(now), "one at a time");
        let mut at = now;
        for wait in [2, 4, 8, 16, 32, 60, 60] {
            schedule.ended(&Err(failure()), at);
            assert!(!schedule.begins(at + Duration::from_secs(wait - 1)));
            at += Duration::from_secs(wait);
            assert!(schedule.begins(at), "{wait}");
        }
        schedule.ended(&Ok(SnapshotMeta { index: 9, term: 1 }), at);
        assert!(!schedule.begins(at + RETRY_AFTER_MAX));
    }

    #[test]
    fn large_state_waits_until_log_and_spills_match_it() {
        let (mut schedule, now) = (schedule(), Instant::now());
        schedule.count(1, 5000);
        schedule.set_state(StateSize { bytes: 10_000, spilled_bytes: 4999 });
        assert_eq!(schedule.due(now), None);
        schedule.set_state(StateSize { bytes: 10_000, spilled_bytes: 5000 });
        assert!(schedule.begins(now) && !schedule.is_overdue());
        schedule.count(1, 2501);
        assert!(schedule.is_overdue());
        schedule.ended(&Ok(SnapshotMeta::default()), now);
        assert_eq!((schedule.growth_bytes(), schedule.due(now)), (2501, None));
    }

    #[test]
    fn deletion_of_most_of_the_state_causes_one_snapshot() {
        let (mut schedule, now) = (schedule(), Instant::now());
        for (bytes, cause) in [(10_000, None), (5000, None), (4999, Some(Cause::Deletions))] {
            schedule.set_state(StateSize { bytes, spilled_bytes: 0 });
            assert_eq!(schedule.due(now), cause);
        }
        assert!(schedule.begins(now));
        assert_eq!(schedule.peak_due_bytes(), 10_000);
        schedule.ended(&Ok(SnapshotMeta::default()), now);
        assert_eq!((schedule.due(now), schedule.peak_due_bytes()), (None, 4900));
    }

    #[test]
    fn requested_snapshot_includes_current_state() {
        let (mut schedule, now) = (schedule(), Instant::now());
        let (early, first) = mpsc::channel();
        let (late, second) = mpsc::channel();
        schedule.ask(5, early);
        assert!(schedule.begins(now));
        schedule.ask(7, late);
        let snapshot = SnapshotMeta { index: 6, term: 1 };
        schedule.ended(&Ok(snapshot), now);
        assert_eq!((first.try_recv(), second.try_recv().is_err()), (Ok(Ok(snapshot)), true));
        assert!(schedule.begins(now), "another one for who came too late");
        schedule.ended(&Err(failure()), now);
        assert_eq!(second.try_recv(), Ok(Err(failure())));
    }
}
