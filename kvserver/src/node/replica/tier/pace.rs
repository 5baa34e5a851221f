//! Admits writes in the order of their arrival, no faster than spills and snapshots make room.
//!
//! A rate limiter: writes reserve bytes in the order of their arrival. A write may pass once the
//! total of allowed bytes exceeds the total that earlier writes have reserved.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

#[derive(Default)]
pub(crate) struct WritePace {
    /// The total of the bytes that writes have reserved.
    taken_bytes: AtomicU64,
    /// A write whose reservation begins below this total may pass.
    allowed_bytes: AtomicU64,
    /// The size of the writes that have passed, and that no replica counts yet.
    admitted_bytes: AtomicU64,
}

/// The bytes that a write has reserved.
#[derive(Clone, Copy)]
pub(crate) struct Turn {
    start: u64,
    bytes: u64,
}

/// Counts a write from its turn until it is applied.
pub(crate) struct Admitted<'a> {
    pace: &'a WritePace,
    bytes: u64,
}

impl WritePace {
    pub fn take_turn(&self, bytes: u64) -> Turn {
        Turn { start: self.taken_bytes.fetch_add(bytes, Relaxed), bytes }
    }

    /// Returns `None` until the turn has come.
    pub fn try_pass(&self, Turn { start, bytes }: Turn) -> Option<Admitted<'_>> {
        (start < self.allowed_bytes.load(Relaxed)).then(|| {
            self.admitted_bytes.fetch_add(bytes, Relaxed);
            Admitted { pace: self, bytes }
        })
    }

    pub fn admitted_bytes(&self) -> u64 {
        self.admitted_bytes.load(Relaxed)
    }

    /// Lets `bytes` more pass. What no write has used is not saved up. One task calls this.
    pub fn allow(&self, bytes: u64) {
        let used = self.allowed_bytes.load(Relaxed).min(self.taken_bytes.load(Relaxed));
        self.allowed_bytes.store(used + bytes, Relaxed);
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.pace.admitted_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_pass_in_order_at_the_rate_and_count_until_they_end() {
        let pace = WritePace::default();
        (0..5).for_each(|_| pace.allow(100));
        let [first, second, third] = [150, 100, 100].map(|bytes| pace.take_turn(bytes));
        let passed = pace.try_pass(first);
        assert!(passed.is_some() && pace.try_pass(second).is_none());
        pace.allow(100);
        assert!(pace.try_pass(second).is_some() && pace.try_pass(third).is_none());
        assert_eq!(pace.admitted_bytes(), 150);
    }
}
