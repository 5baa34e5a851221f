//! A lock-free histogram of durations, with buckets whose width grows with the duration.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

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
    #[inline]
    pub fn record(&self, time: Duration) {
        self.record_many(time, 1);
    }

    #[inline]
    pub(super) fn record_many(&self, time: Duration, count: u64) {
        let ns = u64::try_from(time.as_nanos())
            .unwrap_or(u64::MAX)
            .clamp(1 << FIRST_POWER, (1 << LAST_POWER) - 1);
        let power = ns.ilog2();
        // The bits after the leading one select the bucket within the power.
        let step = (ns >> (power - STEPS.ilog2())) as usize % STEPS;
        let bucket = (power - FIRST_POWER) as usize * STEPS + step;
        self.buckets[bucket].fetch_add(count, Ordering::Relaxed);
        self.sum_ns.fetch_add(ns * count, Ordering::Relaxed);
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

    /// Returns the samples of both.
    #[doc(hidden)]
    pub fn plus(&self, other: &Counted) -> Counted {
        let buckets = self.buckets.iter().zip(&other.buckets).map(|(a, b)| a + b);
        Counted { buckets: buckets.collect(), sum: self.sum + other.sum }
    }

    /// Returns the quantile `share`, at most 12.5 % too high; zero without samples.
    pub fn quantile(&self, share: f64) -> Duration {
        let wanted = (self.count() as f64 * share).ceil().max(1.0) as u64;
        let mut seen = 0;
        for (bucket, count) in self.buckets.iter().enumerate() {
            seen += count;
            if seen >= wanted {
                return upper_bound(bucket);
            }
        }
        Duration::ZERO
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
        for _ in 0..99 {
            histogram.record(Duration::ZERO);
        }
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
}
