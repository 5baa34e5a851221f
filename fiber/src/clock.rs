//! The monotonic clock, for the workers' own bookkeeping.
//!
//! The difference of two `Instant`s takes 55 instructions, and a worker needs several for each
//! wait. Deadlines remain `Instant`s, which a driver may simulate.

use core::ops::Add;
use std::time::Duration;

/// A reading of `CLOCK_MONOTONIC`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment {
    nanoseconds: u64,
}

impl Moment {
    #[inline]
    pub(crate) fn now() -> Self {
        Self::read(libc::CLOCK_MONOTONIC)
    }

    /// Costs a few nanoseconds, and is exact to a few milliseconds.
    #[inline]
    pub(crate) fn coarse_now() -> Self {
        Self::read(libc::CLOCK_MONOTONIC_COARSE)
    }

    #[inline(always)]
    fn read(clock: libc::clockid_t) -> Self {
        let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: fills the struct that it is given.
        unsafe { libc::clock_gettime(clock, &mut now) };
        Self { nanoseconds: now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64 }
    }

    /// Counts from the clock's origin, which is about the start of the host.
    #[inline(always)]
    pub(crate) fn as_nanos(self) -> u64 {
        self.nanoseconds
    }

    /// Zero if the other moment is later.
    #[inline(always)]
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.nanoseconds.saturating_sub(earlier.nanoseconds))
    }
}

impl Add<Duration> for Moment {
    type Output = Self;

    #[inline(always)]
    fn add(self, duration: Duration) -> Self {
        Self { nanoseconds: self.nanoseconds + duration.as_nanos() as u64 }
    }
}
