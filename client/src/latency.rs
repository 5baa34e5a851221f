//! The stages of a write, and lock-free histograms of their durations.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::Moments;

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
        self.labels().0
    }

    /// Returns the name of the step in a trace that marks the stage's end; for `Parse`, its start.
    pub fn step(self) -> &'static str {
        self.labels().1
    }

    /// Returns how `kvctl trace` describes that step.
    pub fn description(self) -> &'static str {
        self.labels().2
    }

    fn labels(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Stage::Parse => ("parse", "received", "has received it"),
            Stage::Propose => ("propose", "proposed", "leads, and hands it to the log"),
            Stage::Queue => ("queue", "appended", "has it in its log"),
            Stage::Wal => ("wal", "synced", "has it on disk"),
            Stage::Quorum => ("quorum", "committed", "knows that a majority has it on disk"),
            Stage::Apply => ("apply", "applied", "has applied it"),
            Stage::Reply => ("reply", "answered", "answers"),
        }
    }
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
    fn from(moments: StageTimestamps) -> Self {
        let StageTimestamps {
            received,
            parsed,
            proposed,
            appended,
            synced,
            committed,
            applied,
            woken,
        } = moments;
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
    pub fn iter(&self) -> impl Iterator<Item = (Stage, Duration)> {
        Stage::ALL.into_iter().zip(self.0)
    }

    /// Returns the duration of one stage.
    pub fn of(&self, stage: Stage) -> Duration {
        self.0[stage as usize]
    }

    /// Returns the time from arrival to reply.
    pub fn total(&self) -> Duration {
        self.iter().filter(|(stage, _)| *stage != Stage::Wal).map(|(_, time)| time).sum()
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
    pub fn record(&self, times: &StageTimes) {
        self.stages.iter().zip(times.0).for_each(|(histogram, time)| histogram.record(time));
        self.total.record(times.total());
    }

    /// Returns each stage's histogram by name, then that of the total.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &Histogram)> {
        Stage::ALL.into_iter().map(Stage::name).zip(&self.stages).chain([("total", &self.total)])
    }
}

/// Durations are clamped to these powers of two of nanoseconds: about 1 µs to 1 min.
const FIRST_POWER: u32 = 10;
const LAST_POWER: u32 = 36;
/// Buckets per power of two.
const STEPS: usize = 8;
const BUCKETS: usize = (LAST_POWER - FIRST_POWER) as usize * STEPS;

/// A log-linear histogram of durations.
#[derive(Debug)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    sum_ns: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { buckets: [const { AtomicU64::new(0) }; BUCKETS], sum_ns: AtomicU64::new(0) }
    }
}

impl Histogram {
    /// Counts a duration.
    pub fn record(&self, time: Duration) {
        let ns = u64::try_from(time.as_nanos())
            .unwrap_or(u64::MAX)
            .clamp(1 << FIRST_POWER, (1 << LAST_POWER) - 1);
        let power = ns.ilog2();
        let step = (ns >> (power - STEPS.ilog2())) as usize % STEPS;
        let bucket = (power - FIRST_POWER) as usize * STEPS + step;
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_ns.fetch_add(ns, Ordering::Relaxed);
    }

    /// Returns a snapshot of the counts.
    pub fn counted(&self) -> Counted {
        let buckets: Vec<u64> =
            self.buckets.iter().map(|count| count.load(Ordering::Relaxed)).collect();
        Counted { buckets, sum: Duration::from_nanos(self.sum_ns.load(Ordering::Relaxed)) }
    }
}

/// A snapshot of a [`Histogram`].
#[derive(Clone, Debug)]
pub struct Counted {
    buckets: Vec<u64>,
    /// The sum of all samples.
    pub sum: Duration,
}

impl Counted {
    /// Returns the number of samples.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns the samples that an `earlier` snapshot of the same histogram lacks.
    pub fn since(&self, earlier: &Counted) -> Counted {
        let buckets = self.buckets.iter().zip(&earlier.buckets).map(|(a, b)| a.saturating_sub(*b));
        Counted { buckets: buckets.collect(), sum: self.sum.saturating_sub(earlier.sum) }
    }

    /// Returns the quantile `share`, at most 12.5 % too high; zero without samples.
    pub fn quantile(&self, share: f64) -> Duration {
        let wanted = (self.count() as f64 * share).ceil().max(1.0) as u64;
        let mut seen = 0;
        let reaches = |count: &u64| {
            seen += count;
            seen >= wanted
        };
        self.buckets.iter().position(reaches).map_or(Duration::ZERO, upper_bound)
    }

    /// Returns upper bound and count for each power of two. The last includes all longer samples.
    pub fn powers(&self) -> impl Iterator<Item = (Duration, u64)> {
        let powers = self.buckets.chunks(STEPS).enumerate();
        powers.map(|(power, counts)| (upper_bound(power * STEPS + STEPS - 1), counts.iter().sum()))
    }
}

fn upper_bound(bucket: usize) -> Duration {
    let power = FIRST_POWER + (bucket / STEPS) as u32;
    let step = (1_u64 << power) / STEPS as u64;
    Duration::from_nanos((1 << power) + (bucket % STEPS + 1) as u64 * step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_accurate_to_an_eighth() {
        for us in [2_u64, 3, 10, 77, 150, 1000, 1023, 1024, 55_555, 59_000_000] {
            let histogram = Histogram::default();
            let time = Duration::from_micros(us);
            histogram.record(time);
            let found = histogram.counted().quantile(0.5);
            assert!(found >= time && found <= time + time / 8, "{us} µs: {found:?}");
        }
    }

    #[test]
    fn quantiles_and_powers_count_everything() {
        let histogram = Histogram::default();
        assert_eq!(histogram.counted().quantile(0.99), Duration::ZERO);
        (0..99).for_each(|_| histogram.record(Duration::ZERO));
        histogram.record(Duration::from_secs(1000));
        let counted = histogram.counted();
        assert_eq!(counted.count(), 100);
        assert!(counted.quantile(0.99) < Duration::from_micros(2));
        assert!(counted.quantile(1.0) > Duration::from_secs(60));
        let powers: Vec<_> = counted.powers().collect();
        assert_eq!(powers.first().map(|(_, count)| *count), Some(99));
        assert_eq!(powers.last().map(|(_, count)| *count), Some(1));
        assert!(powers.windows(2).all(|pair| pair[0].0 < pair[1].0));
    }

    #[test]
    fn total_excludes_the_wal_stage() {
        let start = Instant::now();
        let after = |ms: u64| start + Duration::from_millis(ms);
        let times = StageTimes::from(StageTimestamps {
            received: start,
            parsed: after(1),
            proposed: after(3),
            appended: after(6),
            synced: Some(after(16)),
            committed: after(13),
            applied: after(14),
            woken: after(20),
        });
        let ms: Vec<u128> = times.iter().map(|(_, time)| time.as_millis()).collect();
        assert_eq!(ms, [1, 2, 3, 10, 7, 1, 6]);
        assert_eq!(times.total().as_millis(), 20);
    }
}
