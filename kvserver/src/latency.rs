//! Where the time of writes goes: how long each stage took, in histograms that cost a write some additions and no lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A stage of a write, in the order in which it passes them. [`Stage::Wal`] and [`Stage::Quorum`] begin together: the leader's disk works while the
/// followers' do, and only the latter is waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// From the arrival of its bytes until it is known to make sense.
    Parse,
    /// It is encoded and handed to the Raft group.
    Propose,
    /// It waits until the group's owner appends it to the log.
    Queue,
    /// The leader has it on its disk.
    Wal,
    /// The leader knows that a majority has it on disk.
    Quorum,
    /// It waits for its turn, and is applied.
    Apply,
    /// Whoever waits for the reply wakes up.
    Reply,
}

impl Stage {
    /// All, in order.
    pub const ALL: [Stage; 7] = [
        Stage::Parse,
        Stage::Propose,
        Stage::Queue,
        Stage::Wal,
        Stage::Quorum,
        Stage::Apply,
        Stage::Reply,
    ];

    /// Its name in metrics, in the slow log and on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Stage::Parse => "parse",
            Stage::Propose => "propose",
            Stage::Queue => "queue",
            Stage::Wal => "wal",
            Stage::Quorum => "quorum",
            Stage::Apply => "apply",
            Stage::Reply => "reply",
        }
    }
}

/// The moments at which a write passed from stage to stage on the leader.
#[derive(Clone, Copy, Debug)]
pub struct StageTimestamps {
    /// Its bytes arrived.
    pub received: Instant,
    /// It was found to make sense.
    pub parsed: Instant,
    /// The Raft group has it.
    pub proposed: Instant,
    /// It is in the leader's log.
    pub appended: Instant,
    /// It is on the leader's disk. `None` if others were faster.
    pub synced: Option<Instant>,
    /// It is committed.
    pub committed: Instant,
    /// It is applied.
    pub applied: Instant,
    /// Who waited for it goes on.
    pub woken: Instant,
}

/// How long the stages took.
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
            // Still under way when the write was committed: it took at least so long.
            since(appended, synced.unwrap_or(committed)),
            since(appended, committed),
            since(committed, applied),
            since(applied, woken),
        ])
    }
}

impl StageTimes {
    /// As they are sent to the node that the client asked.
    pub(crate) fn to_wire(self) -> Vec<u32> {
        self.0.iter().map(|time| u32::try_from(time.as_micros()).unwrap_or(u32::MAX)).collect()
    }

    /// What another node sent; `None` if it counts other stages, or none.
    pub(crate) fn from_wire(us: &[u32]) -> Option<Self> {
        let us: [u32; Stage::ALL.len()] = us.try_into().ok()?;
        Some(Self(us.map(|us| Duration::from_micros(us.into()))))
    }

    /// Each stage with its time.
    pub fn iter(&self) -> impl Iterator<Item = (Stage, Duration)> {
        Stage::ALL.into_iter().zip(self.0)
    }

    /// From the first stage to the last.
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

    /// The stages' histograms by name, and that of the whole.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &Histogram)> {
        Stage::ALL.into_iter().map(Stage::name).zip(&self.stages).chain([("total", &self.total)])
    }
}

/// Times up to this power of two of nanoseconds, about a microsecond, are counted as one.
const FIRST_POWER: u32 = 10;
/// And from this one on, about a minute.
const LAST_POWER: u32 = 36;
/// Each power of two is divided into so many buckets: a time is known to an eighth.
const STEPS: usize = 8;
const BUCKETS: usize = (LAST_POWER - FIRST_POWER) as usize * STEPS;

/// How many times lasted how long.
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
    /// Counts a time.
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

    /// What has been counted until now.
    pub fn counted(&self) -> Counted {
        let buckets: Vec<u64> =
            self.buckets.iter().map(|count| count.load(Ordering::Relaxed)).collect();
        Counted { buckets, sum: Duration::from_nanos(self.sum_ns.load(Ordering::Relaxed)) }
    }
}

/// What a histogram held at one moment.
#[derive(Clone, Debug)]
pub struct Counted {
    buckets: Vec<u64>,
    /// Of all times.
    pub sum: Duration,
}

impl Counted {
    /// How many times there are.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Which time `share` of them do not exceed, to an eighth; zero if there are none.
    pub fn quantile(&self, share: f64) -> Duration {
        let wanted = (self.count() as f64 * share).ceil().max(1.0) as u64;
        let mut seen = 0;
        let reaches = |count: &u64| {
            seen += count;
            seen >= wanted
        };
        self.buckets.iter().position(reaches).map_or(Duration::ZERO, upper_bound)
    }

    /// How many there are between one power of two of time, in nanoseconds, and the next, which is told. What was longer than the last is
    /// counted there.
    pub fn powers(&self) -> impl Iterator<Item = (Duration, u64)> {
        let powers = self.buckets.chunks(STEPS).enumerate();
        powers.map(|(power, counts)| (upper_bound(power * STEPS + STEPS - 1), counts.iter().sum()))
    }
}

/// Where a bucket ends.
fn upper_bound(bucket: usize) -> Duration {
    let power = FIRST_POWER + (bucket / STEPS) as u32;
    let step = (1_u64 << power) / STEPS as u64;
    Duration::from_nanos((1 << power) + (bucket % STEPS + 1) as u64 * step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_found_again_to_an_eighth() {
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
    fn the_leaders_disk_counts_only_as_one_of_the_majority() {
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
