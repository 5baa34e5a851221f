//! The measurements of a run.

use std::time::Duration;

use hdrhistogram::Histogram;

use super::Operation;

/// Longer latencies are clamped to this.
const LATENCY_US_MAX: u64 = 600_000_000;
const SIGNIFICANT_DIGITS: u8 = 3;

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// The measured time, without the warm-up.
    pub elapsed: Duration,
    /// The latencies of each of [`OPERATIONS`](super::OPERATIONS).
    pub latency_us: [Histogram<u64>; 3],
    /// Error replies and failed connections.
    pub errors: u64,
    /// The text of the first error.
    pub first_error: Option<String>,
    /// Each whole second of the measurement.
    pub timeline: Vec<Second>,
}

/// One second of a measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Second {
    /// Successful requests.
    pub requests: u64,
    /// The highest latency among them.
    pub latency_us_max: u64,
}

impl Report {
    pub(super) fn empty() -> Self {
        Self {
            elapsed: Duration::ZERO,
            latency_us: std::array::from_fn(|_| new_histogram()),
            errors: 0,
            first_error: None,
            timeline: Vec::new(),
        }
    }

    /// Counts a request that ended `at` this time after the warm-up.
    pub(super) fn record(&mut self, operation: Operation, latency: Duration, at: Duration) {
        let latency_us = (latency.as_micros() as u64).clamp(1, LATENCY_US_MAX);
        self.latency_us[operation as usize].saturating_record(latency_us);
        let request = Second { requests: 1, latency_us_max: latency_us };
        self.add_to_timeline(at.as_secs() as usize, &request);
    }

    /// Adds the requests of another client.
    pub(super) fn add(&mut self, other: &Report) {
        for (sum, other) in self.latency_us.iter_mut().zip(&other.latency_us) {
            // Cannot fail: the bounds are equal.
            let _ = sum.add(other);
        }
        for (index, second) in other.timeline.iter().enumerate() {
            self.add_to_timeline(index, second);
        }
    }

    fn add_to_timeline(&mut self, index: usize, part: &Second) {
        if self.timeline.len() <= index {
            self.timeline.resize(index + 1, Second::default());
        }
        let second = &mut self.timeline[index];
        second.requests += part.requests;
        second.latency_us_max = second.latency_us_max.max(part.latency_us_max);
    }

    /// Returns the number of successful requests.
    pub fn requests(&self) -> u64 {
        self.latency_us.iter().map(Histogram::len).sum()
    }

    /// Returns the successful requests per second.
    pub fn rate(&self) -> f64 {
        self.requests() as f64 / self.elapsed.as_secs_f64()
    }

    /// Returns the latencies of all operations together.
    pub fn all_latency_us(&self) -> Histogram<u64> {
        let mut all = new_histogram();
        for latency_us in &self.latency_us {
            // Cannot fail: the bounds are equal.
            let _ = all.add(latency_us);
        }
        all
    }
}

fn new_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, SIGNIFICANT_DIGITS)
        .expect("the bounds are in order")
}
