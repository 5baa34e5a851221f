//! Makes writes wait, in the order of their arrival, while snapshots lag.
//!
//! Each write takes the next bytes of an endless line, and may pass once the rate has reached them.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

#[derive(Default)]
pub(crate) struct WritePace {
    is_on: AtomicBool,
    /// The end of the line.
    taken_bytes: AtomicU64,
    /// A write that begins before this may pass.
    allowed_bytes: AtomicU64,
}

/// A write's place in the line.
#[derive(Clone, Copy)]
pub(crate) struct Turn(u64);

impl WritePace {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    pub fn take_turn(&self, bytes: u64) -> Turn {
        Turn(self.taken_bytes.fetch_add(bytes, Relaxed))
    }

    pub fn has_come(&self, turn: Turn) -> bool {
        turn.0 < self.allowed_bytes.load(Relaxed)
    }

    /// Lets `bytes` more pass, or all that wait and all later ones. One task calls this.
    pub fn allow(&self, bytes: Option<u64>) {
        self.is_on.store(bytes.is_some(), Relaxed);
        let (taken, allowed) = (self.taken_bytes.load(Relaxed), self.allowed_bytes.load(Relaxed));
        // What no write has used is not saved up for a burst.
        let allowed = bytes.map_or(taken, |bytes| allowed.min(taken) + bytes);
        self.allowed_bytes.store(allowed, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_pass_in_order_at_the_rate() {
        let pace = WritePace::default();
        (0..5).for_each(|_| pace.allow(Some(100)));
        let turns = [150, 100, 100].map(|bytes| pace.take_turn(bytes));
        let passed = || turns.iter().filter(|turn| pace.has_come(**turn)).count();
        assert_eq!(passed(), 1);
        pace.allow(Some(100));
        assert_eq!(passed(), 2);
        pace.allow(None);
        assert_eq!((passed(), pace.is_on()), (3, false));
    }
}
