//! The time that a worker has spent outside its waits for work, including the present period.

use core::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Marks a worker that is busy. The other bits then hold the present time minus the busy time.
const IS_BUSY: u64 = 1 << 63;

#[derive(Debug)]
pub(crate) struct BusyTime {
    origin: Instant,
    /// One word, so that a reader sees a consistent state. Only the worker's thread writes it.
    nanoseconds: AtomicU64,
    /// The highest result so far. A reader's clock may be ahead of the end that the worker is about
    /// to store, and Prometheus takes a counter that falls for a restart.
    reported: AtomicU64,
}

impl Default for BusyTime {
    fn default() -> Self {
        Self { origin: Instant::now(), nanoseconds: AtomicU64::new(0), reported: AtomicU64::new(0) }
    }
}

impl BusyTime {
    fn since_origin(&self, now: Instant) -> u64 {
        (now - self.origin).as_nanos() as u64
    }

    fn at(&self, now: Instant) -> u64 {
        match self.nanoseconds.load(Ordering::Relaxed) {
            idle @ ..IS_BUSY => idle,
            busy => self.since_origin(now).saturating_sub(busy & !IS_BUSY),
        }
    }

    /// Has no effect on a worker that is busy.
    pub(crate) fn begin(&self, now: Instant) {
        let offset = self.since_origin(now).saturating_sub(self.at(now));
        self.nanoseconds.store(IS_BUSY | offset, Ordering::Relaxed);
    }

    pub(crate) fn end(&self, now: Instant) {
        self.nanoseconds.store(self.at(now), Ordering::Relaxed);
    }

    pub(super) fn total(&self, now: Instant) -> Duration {
        let total = self.at(now);
        Duration::from_nanos(self.reported.fetch_max(total, Ordering::Relaxed).max(total))
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn total_includes_the_present_period_and_never_falls() {
        let busy = BusyTime::default();
        let at = |seconds| busy.origin + Duration::from_secs(seconds);
        busy.begin(at(1));
        busy.end(at(3));
        assert_eq!(busy.total(at(9)).as_secs(), 2);
        busy.begin(at(10));
        busy.begin(at(11));
        assert_eq!(busy.total(at(15)).as_secs(), 7);
        busy.end(at(14));
        assert_eq!(busy.total(at(20)).as_secs(), 7);
    }
}
