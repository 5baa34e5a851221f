//! The time that a worker has spent outside its waits for work, including the present period.

use crate::clock::Moment;
use core::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Marks a worker that is busy. The other bits then hold the present time minus the busy time.
const IS_BUSY: u64 = 1 << 63;

#[derive(Debug, Default)]
pub(crate) struct BusyTime {
    /// One word, so that a reader sees a consistent state. Only the worker's thread writes it.
    nanoseconds: AtomicU64,
    /// The highest result so far. A reader's clock may be ahead of the end that the worker is about
    /// to store, and Prometheus takes a counter that falls for a restart.
    reported: AtomicU64,
}

impl BusyTime {
    fn at(&self, now: Moment) -> u64 {
        match self.nanoseconds.load(Ordering::Relaxed) {
            idle @ ..IS_BUSY => idle,
            busy => now.as_nanos().saturating_sub(busy & !IS_BUSY),
        }
    }

    /// Has no effect on a worker that is busy.
    pub(crate) fn begin(&self, now: Moment) {
        let offset = now.as_nanos().saturating_sub(self.at(now));
        self.nanoseconds.store(IS_BUSY | offset, Ordering::Relaxed);
    }

    pub(crate) fn end(&self, now: Moment) {
        self.nanoseconds.store(self.at(now), Ordering::Relaxed);
    }

    pub(super) fn total(&self, now: Moment) -> Duration {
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
        let at = |seconds| Moment::default() + Duration::from_secs(seconds);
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
