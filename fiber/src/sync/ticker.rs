//! A periodic timer. It is a schedule only: no fiber or timer runs between two waits.

use super::awaiting::{Awaiting, Source};
use crate::handle::try_sleep;
use crate::interrupt::{Interrupt, check_interrupt};
use std::time::{Duration, Instant};

/// Ticks at fixed times, one period apart. The time that the caller takes does not shift them.
///
/// A caller that has missed ticks gets the latest of them at once, and never a burst.
///
/// ```
/// use std::time::Duration;
///
/// let period = Duration::from_millis(2);
/// let mut ticker = squall_fiber::sync::Ticker::new(period);
/// let (first, second) = (ticker.tick()?, ticker.tick()?);
/// assert_eq!((second - first).as_nanos() % period.as_nanos(), 0);
/// # Ok::<(), squall_fiber::Interrupt>(())
/// ```
#[derive(Debug, Clone)]
pub struct Ticker {
    /// `None` past the end of the clock.
    next: Option<Instant>,
    period: Duration,
}

impl Ticker {
    /// Creates a ticker whose first tick is one period from now.
    ///
    /// # Panics
    /// If `period` is zero.
    #[track_caller]
    pub fn new(period: Duration) -> Self {
        let now = Instant::now();
        Self { next: now.checked_add(period), ..Self::starting_at(now, period) }
    }

    /// Creates a ticker whose first tick is at `first`.
    ///
    /// # Panics
    /// If `period` is zero.
    #[track_caller]
    pub fn starting_at(first: Instant, period: Duration) -> Self {
        assert!(!period.is_zero(), "a ticker needs a period above zero");
        Self { next: Some(first), period }
    }

    /// Waits for the next tick, and returns the time at which it was due.
    ///
    /// # Errors
    /// What interrupts the caller, also if a tick is due: a loop that is always late must end too.
    ///
    /// # Blocking
    /// Suspends the fiber or blocks the thread.
    pub fn tick(&mut self) -> Result<Instant, Interrupt> {
        check_interrupt()?;
        loop {
            let now = Instant::now();
            if let Some(tick) = self.take_due(now) {
                return Ok(tick);
            }
            try_sleep(self.next.map_or(Duration::MAX, |next| next - now))?;
        }
    }

    /// Prepares a tick for [`select`](super::select()).
    pub fn ticking(&mut self) -> Awaiting<'_, Instant> {
        Awaiting::new(self)
    }

    fn take_due(&mut self, now: Instant) -> Option<Instant> {
        let late = now.checked_duration_since(self.next?)?;
        let since_latest = late.as_nanos() % self.period.as_nanos();
        let latest = now - u64::try_from(since_latest).map_or(late, Duration::from_nanos);
        self.next = latest.checked_add(self.period);
        Some(latest)
    }
}

impl Source for &mut Ticker {
    type Output = Instant;

    fn attempt(&mut self) -> Option<Instant> {
        check_interrupt().ok().and_then(|()| self.take_due(Instant::now()))
    }

    fn prepare(&mut self) -> Option<Instant> {
        // An interrupted wait must report that, and not a time that has passed.
        check_interrupt().ok().and(self.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_caller_gets_the_latest_tick_and_keeps_the_schedule() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut ticker = Ticker::starting_at(at(10), Duration::from_millis(10));
        let ticks = [9, 10, 19, 23, 57, 58, 60].map(|now| ticker.take_due(at(now)));
        assert_eq!(
            ticks,
            [None, Some(10), None, Some(20), Some(50), None, Some(60)].map(|ms| ms.map(at))
        );
    }
}
