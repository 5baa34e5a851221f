//! Lets a request through for a caller that answers each interrupted one with another.
//!
//! A pool checks a connection before it lends it. If an interruption fails the check, the pool
//! closes the connection and tries the next, until its own timeout. So after 2, 4, 8, … interrupted
//! requests a fiber may wait for replies again, for a time that grows with their number. A caller
//! that returns its first error never gets there.

use crate::fiber::Current;
use crate::interrupt::{Limits, shield, with_deadline};
use std::time::{Duration, Instant};

const MS_PER_REQUEST: u16 = 10;

/// Part of a fiber's [`Limits`], so it ends with the deadline or region. Packed into their padding.
#[derive(Debug, Clone, Copy, Default)]
#[repr(Rust, packed)]
pub(crate) struct Grace {
    /// Wraps, so a single grace lasts at most 1.28 s.
    requests: u8,
    left_ms: u16,
}

impl Grace {
    fn after_request(self) -> Self {
        let requests = self.requests.wrapping_add(1);
        let is_granted = requests > 1 && requests.is_power_of_two();
        Self {
            requests,
            left_ms: if is_granted { MS_PER_REQUEST * u16::from(requests) } else { 0 },
        }
    }

    /// Rounds up, so that a peer which keeps sending uses it up too.
    fn after_wait(self, wait: Duration) -> Self {
        let spent_ms = u16::try_from(wait.as_millis() + 1).unwrap_or(u16::MAX);
        Self { left_ms: self.left_ms.saturating_sub(spent_ms), ..self }
    }
}

impl Current<'_> {
    /// Records that an interruption has ended the wait for a reply.
    #[doc(hidden)]
    pub fn note_interrupted_request(self) {
        self.change_grace(Grace::after_request);
    }

    /// Calls `wait` with the rest of the grace as its only limit. Returns `None` if none is left.
    #[doc(hidden)]
    pub fn with_grace<T>(self, wait: impl FnOnce() -> T) -> Option<T> {
        let (left_ms, start) = (self.inner().limits.get().grace.left_ms, Instant::now());
        (left_ms > 0).then(|| {
            let result = shield(|| with_deadline(Duration::from_millis(left_ms.into()), wait));
            self.change_grace(|grace| grace.after_wait(start.elapsed()));
            result
        })
    }

    fn change_grace(self, change: impl FnOnce(Grace) -> Grace) {
        let limits = self.inner().limits.get();
        self.inner().limits.set(Limits { grace: change(limits.grace), ..limits });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grace_doubles_with_the_interrupted_requests() {
        let graces = core::iter::successors(Some(Grace::default()), |it| Some(it.after_request()));
        let left_ms: Vec<_> = graces.take(9).map(|grace| grace.left_ms).collect();
        assert_eq!(left_ms, [0, 0, 20, 0, 40, 0, 0, 0, 80]);
    }
}
