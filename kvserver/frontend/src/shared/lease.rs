//! Flags that expire: `CLIENT PAUSE`, and the presence of a monitor.
//!
//! Another node may set them, and may fail before it resets them. Every command checks them, which
//! costs one load each while they are unset.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

const UNSET: u64 = 0;

/// A flag with a deadline.
pub struct Lease {
    /// In milliseconds since `epoch`, or [`UNSET`].
    until_ms: AtomicU64,
    epoch: Instant,
}

impl Lease {
    pub fn new(epoch: Instant) -> Self {
        Self { until_ms: AtomicU64::new(UNSET), epoch }
    }

    fn now_ms(&self) -> u64 {
        self.epoch.elapsed().as_millis() as u64
    }

    #[inline]
    pub fn is_held(&self) -> bool {
        self.left_ms() > 0
    }

    /// Returns for how many more milliseconds it holds.
    #[inline]
    pub fn left_ms(&self) -> u64 {
        let until_ms = self.until_ms.load(Relaxed);
        if until_ms == UNSET {
            return 0;
        }
        let left_ms = until_ms.saturating_sub(self.now_ms());
        if left_ms == 0 {
            // Saves later calls the clock. Fails if the lease was extended meanwhile.
            _ = self.until_ms.compare_exchange(until_ms, UNSET, Relaxed, Relaxed);
        }
        left_ms
    }

    /// Makes it hold for at least `duration_ms` from now.
    pub fn extend(&self, duration_ms: u64) {
        self.until_ms.fetch_max(self.now_ms().saturating_add(duration_ms), Relaxed);
    }

    fn cancel(&self) {
        self.until_ms.store(UNSET, Relaxed);
    }
}

/// The commands that `CLIENT PAUSE` delays. Nodes send each other these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseMode {
    Write = 0,
    All = 1,
}

/// The state of `CLIENT PAUSE`. Each mode has its own deadline.
pub struct Pauses {
    pub write: Lease,
    pub all: Lease,
}

impl Pauses {
    pub fn new(epoch: Instant) -> Self {
        Self { write: Lease::new(epoch), all: Lease::new(epoch) }
    }

    #[inline]
    pub fn is_any_held(&self) -> bool {
        self.write.is_held() || self.all.is_held()
    }

    pub fn extend(&self, mode: PauseMode, duration_ms: u64) {
        match mode {
            PauseMode::Write => self.write.extend(duration_ms),
            PauseMode::All => self.all.extend(duration_ms),
        }
    }

    pub fn cancel(&self) {
        self.write.cancel();
        self.all.cancel();
    }
}
