//! The scheduling delay: the time from a fiber's spawn or wake-up to its turn.
//!
//! Two clock reads would double the cost of a wake-up, so one fiber in 61 is a sample. A sample
//! looks like a fiber from another thread, so the switch to any other fiber checks nothing.

use crate::clock::Moment;
use crate::fiber::{Inner, Runnable};
use crate::foreign;
use crate::worker::Tenure;
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// A prime, so that the samples do not follow a pattern of the program.
const PERIOD: u32 = 61;
const BOUNDS_MICROSECONDS: [u64; 11] =
    [10, 30, 100, 300, 1_000, 3_000, 10_000, 30_000, 100_000, 300_000, 1_000_000];
/// The last has no bound.
const BUCKETS: usize = BOUNDS_MICROSECONDS.len() + 1;

/// Chooses the samples among the fibers that enter one queue. A race only shifts the choice.
#[derive(Debug, Default)]
pub(crate) struct Sampler {
    until_next: AtomicU32,
}

impl Sampler {
    /// Called with a fiber that has become ready, before it is queued.
    #[inline(always)]
    pub(crate) fn offer(&self, fiber: &Runnable) {
        match self.until_next.load(Ordering::Relaxed) {
            0 => self.choose(fiber),
            left => self.until_next.store(left - 1, Ordering::Relaxed),
        }
    }

    #[cold]
    fn choose(&self, fiber: &Runnable) {
        self.until_next.store(PERIOD - 1, Ordering::Relaxed);
        // SAFETY: the fiber has not ended.
        let scheduler = unsafe { fiber.scheduler() };
        // Both hook the clock.
        if !scheduler.is_simulated() && !foreign::is_enabled() {
            fiber.ready_since.set(Moment::now());
            fiber.is_sampled.set(true);
            fiber.switch.tenure.set(Tenure::NONE);
        }
    }
}

/// One worker's samples. Only its thread writes them.
#[derive(Debug, Default)]
pub(super) struct Delays {
    counts: [AtomicU64; BUCKETS],
    sum_ns: AtomicU64,
}

impl Delays {
    /// Called with exclusive access, when a sample's turn begins.
    pub(super) fn end_sample(&self, fiber: &Inner) {
        fiber.is_sampled.set(false);
        self.record(Moment::now().since(fiber.ready_since.get()));
    }

    fn record(&self, delay: Duration) {
        let nanoseconds = delay.as_nanos() as u64;
        let is_below = |bound: &u64| bound * 1000 < nanoseconds;
        super::add(&self.counts[BOUNDS_MICROSECONDS.partition_point(is_below)], 1);
        super::add(&self.sum_ns, nanoseconds);
    }

    pub(super) fn snapshot(&self) -> Histogram {
        Histogram {
            counts: self.counts.each_ref().map(|count| count.load(Ordering::Relaxed)),
            sum: Duration::from_nanos(self.sum_ns.load(Ordering::Relaxed)),
        }
    }
}

/// Counts durations in buckets from 10 µs to 1 s, as a histogram of Prometheus does.
///
/// ```
/// squall_fiber::spawn(|| ()).join().unwrap();
/// let delay = &squall_fiber::metrics().schedulers[0].scheduling_delay;
/// assert!(delay.buckets().all(|(_, count)| count <= delay.count()));
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram {
    counts: [u64; BUCKETS],
    sum: Duration,
}

impl Histogram {
    /// Yields each bound in rising order, with the number of durations up to it.
    pub fn buckets(&self) -> impl Iterator<Item = (Duration, u64)> {
        BOUNDS_MICROSECONDS.into_iter().zip(self.counts).scan(0, |total, (bound, count)| {
            *total += count;
            Some((Duration::from_micros(bound), *total))
        })
    }

    /// Counts all durations, also those above the last bound.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Adds up all durations.
    pub fn sum(&self) -> Duration {
        self.sum
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.counts.iter_mut().zip(other.counts).for_each(|(own, other)| *own += other);
        self.sum += other.sum;
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_and_include_their_bound() {
        let delays = Delays::default();
        [10, 11, 2_000_000].into_iter().for_each(|us| delays.record(Duration::from_micros(us)));
        let histogram = delays.snapshot();
        let counts: Vec<u64> = histogram.buckets().map(|(_, count)| count).collect();
        assert_eq!(counts, [1, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2]);
        assert_eq!((histogram.count(), histogram.sum().as_micros()), (3, 2_000_021));
    }
}
