//! The stages of a write, and lock-free histograms of their durations.

mod histogram;

use std::time::{Duration, Instant};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::Moments;
pub use histogram::{Counted, Histogram};

/// The stages of a write, in order. Metrics, the slow log and traces all use this list.
///
/// [`Stage::Wal`] and [`Stage::Quorum`] begin together, and a write waits only for the latter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// From the arrival of the request until it is validated.
    Parse,
    /// Until it is encoded and proposed to the Raft group.
    Propose,
    /// Until the Raft loop appends it to the log.
    Queue,
    /// Until it is durable on this node.
    Wal,
    /// Until this node knows that it is committed.
    Quorum,
    /// Until it is applied.
    Apply,
    /// Until the fiber that waits for the reply wakes.
    Reply,
}

impl Stage {
    /// All stages, in order.
    pub const ALL: [Stage; 7] = [
        Stage::Parse,
        Stage::Propose,
        Stage::Queue,
        Stage::Wal,
        Stage::Quorum,
        Stage::Apply,
        Stage::Reply,
    ];

    /// Returns the name in metrics and in the slow log.
    pub fn name(self) -> &'static str {
        self.labels().name
    }

    /// Returns the name of the step in a trace that marks the stage's end; for `Parse`, its start.
    pub fn step(self) -> &'static str {
        self.labels().step
    }

    /// Returns how `kvctl trace` describes that step.
    pub fn description(self) -> &'static str {
        self.labels().description
    }

    fn labels(self) -> Labels {
        let (name, step, description) = match self {
            Stage::Parse => ("parse", "received", "has received it"),
            Stage::Propose => ("propose", "proposed", "leads, and hands it to the log"),
            Stage::Queue => ("queue", "appended", "has it in its log"),
            Stage::Wal => ("wal", "synced", "has it on disk"),
            Stage::Quorum => ("quorum", "committed", "knows that a majority has it on disk"),
            Stage::Apply => ("apply", "applied", "has applied it"),
            Stage::Reply => ("reply", "answered", "answers"),
        };
        Labels { name, step, description }
    }
}

struct Labels {
    name: &'static str,
    step: &'static str,
    description: &'static str,
}

/// When a write arrived at the leader, and when each [`Stage`] ended.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "one field per stage")]
pub struct StageTimestamps {
    pub received: Instant,
    pub parsed: Instant,
    pub proposed: Instant,
    pub appended: Instant,
    /// `None` if the entry was committed before the leader's own sync.
    pub synced: Option<Instant>,
    pub committed: Instant,
    pub applied: Instant,
    pub woken: Instant,
}

/// The duration of each stage of one write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StageTimes([Duration; Stage::ALL.len()]);

impl From<StageTimestamps> for StageTimes {
    #[inline]
    fn from(timestamps: StageTimestamps) -> Self {
        let StageTimestamps {
            received,
            parsed,
            proposed,
            appended,
            synced,
            committed,
            applied,
            woken,
        } = timestamps;
        let since = |from: Instant, to: Instant| to.saturating_duration_since(from);
        StageTimes([
            since(received, parsed),
            since(parsed, proposed),
            since(proposed, appended),
            // A sync that was still in progress at the commit took at least this long.
            since(appended, synced.unwrap_or(committed)),
            since(appended, committed),
            since(committed, applied),
            since(applied, woken),
        ])
    }
}

impl StageTimes {
    /// Encodes the durations as microseconds.
    #[doc(hidden)]
    pub fn to_wire(self) -> Vec<u32> {
        self.0.iter().map(|time| u32::try_from(time.as_micros()).unwrap_or(u32::MAX)).collect()
    }

    /// Returns `None` if the sender has a different number of stages.
    pub(crate) fn from_wire(us: &[u32]) -> Option<Self> {
        let us: [u32; Stage::ALL.len()] = us.try_into().ok()?;
        Some(Self(us.map(|us| Duration::from_micros(us.into()))))
    }

    /// Returns each stage with its duration.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (Stage, Duration)> {
        Stage::ALL.into_iter().zip(self.0)
    }

    /// Returns the duration of one stage.
    pub fn of(&self, stage: Stage) -> Duration {
        self.0[stage as usize]
    }

    /// Returns the time from arrival to reply.
    #[inline]
    pub fn total(&self) -> Duration {
        let mut times = self.0;
        times[Stage::Wal as usize] = Duration::ZERO;
        times.into_iter().fold(Duration::ZERO, Duration::saturating_add)
    }
}

/// The histograms of one node.
#[derive(Debug, Default)]
pub struct Latencies {
    stages: [Histogram; Stage::ALL.len()],
    total: Histogram,
}

impl Latencies {
    /// Counts a write.
    #[inline]
    pub fn record(&self, times: &StageTimes) {
        for (histogram, time) in self.stages.iter().zip(times.0) {
            histogram.record(time);
        }
        self.total.record(times.total());
    }

    /// Begins to count the writes of a log entry. Each brings its own `received` and `parsed`.
    #[doc(hidden)]
    #[inline]
    pub fn of_entry(&self, timestamps: StageTimestamps) -> EntryLatencies<'_> {
        let proposed = timestamps.proposed;
        let shared = StageTimestamps { received: proposed, parsed: proposed, ..timestamps };
        let shared = StageTimes::from(shared);
        EntryLatencies { node: self, proposed, shared, shared_total: shared.total(), writes: 0 }
    }

    /// Returns each stage's histogram by name, then that of the total.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &Histogram)> {
        Stage::ALL.into_iter().map(Stage::name).zip(&self.stages).chain([("total", &self.total)])
    }
}

/// Counts the writes of one log entry. They share the stages from [`Stage::Queue`] on, which the
/// drop counts for all of them.
#[doc(hidden)]
#[derive(Debug)]
pub struct EntryLatencies<'a> {
    node: &'a Latencies,
    proposed: Instant,
    /// Zero for the earlier stages.
    shared: StageTimes,
    shared_total: Duration,
    writes: u64,
}

impl EntryLatencies<'_> {
    /// Counts a write, and returns the durations of all its stages.
    #[inline]
    pub fn record(&mut self, received: Instant, parsed: Instant) -> StageTimes {
        let parse = parsed.saturating_duration_since(received);
        let propose = self.proposed.saturating_duration_since(parsed);
        let mut times = self.shared;
        for (stage, time) in [(Stage::Parse, parse), (Stage::Propose, propose)] {
            times.0[stage as usize] = time;
            self.node.stages[stage as usize].record(time);
        }
        self.node.total.record(parse + propose + self.shared_total);
        self.writes += 1;
        times
    }
}

impl Drop for EntryLatencies<'_> {
    #[inline]
    fn drop(&mut self) {
        for (stage, time) in self.shared.iter().skip(Stage::Queue as usize) {
            self.node.stages[stage as usize].record_many(time, self.writes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stages take 1, 2, 3, 10, 7, 1 and 6 ms.
    fn timestamps(start: Instant) -> StageTimestamps {
        let after = |ms: u64| start + Duration::from_millis(ms);
        StageTimestamps {
            received: start,
            parsed: after(1),
            proposed: after(3),
            appended: after(6),
            synced: Some(after(16)),
            committed: after(13),
            applied: after(14),
            woken: after(20),
        }
    }

    #[test]
    fn writes_of_an_entry_count_as_single_ones_do() {
        let first = timestamps(Instant::now());
        let second = StageTimestamps { received: first.parsed, parsed: first.proposed, ..first };
        let (single, together) = (Latencies::default(), Latencies::default());
        let mut entry = together.of_entry(first);
        for write in [first, second] {
            single.record(&write.into());
            assert_eq!(entry.record(write.received, write.parsed), write.into());
        }
        drop(entry);
        assert_eq!(format!("{together:?}"), format!("{single:?}"));
    }

    #[test]
    fn total_excludes_the_wal_stage() {
        let times = StageTimes::from(timestamps(Instant::now()));
        let ms: Vec<u128> = times.iter().map(|(_, time)| time.as_millis()).collect();
        assert_eq!(ms, [1, 2, 3, 10, 7, 1, 6]);
        assert_eq!(times.total().as_millis(), 20);
    }
}
