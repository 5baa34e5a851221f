//! A count that is no part of the replicated state, and that reads may raise.

use core::sync::atomic::AtomicUsize;
use core::sync::atomic::Ordering::Relaxed;

/// Only the owner of the store uses it. It is atomic because a long read borrows the store on a
/// thread of the blocking pool, while the owner waits.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicUsize);

impl Counter {
    #[inline]
    pub fn add(&self, count: usize) {
        self.0.store(self.0.load(Relaxed).saturating_add(count), Relaxed);
    }

    pub fn is_zero(&self) -> bool {
        self.0.load(Relaxed) == 0
    }

    /// Returns the count since the last call.
    #[inline]
    pub fn take(&self) -> usize {
        let count = self.0.load(Relaxed);
        self.0.store(0, Relaxed);
        count
    }
}
