//! Counts a node's requests across partitions, and the waits for locks at its leaders.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

#[derive(Default)]
pub(crate) struct CrossGauges {
    pub reads: Timed,
    pub writes: Timed,
    /// The requests that have waited for a lock at a leader on this node, or for their turn.
    pub lock_waits: Timed,
    /// The reads that needed locks.
    pub locking_reads: AtomicU64,
    /// The attempts that had to release their locks and begin again.
    pub repeats: AtomicU64,
    /// The overdue locks and outboxes that this node's leaders have ended.
    pub settled: AtomicU64,
}

/// How often something has happened, and how long that took in all.
#[derive(Default)]
pub(crate) struct Timed {
    pub count: AtomicU64,
    pub total_us: AtomicU64,
}

impl Timed {
    pub fn measure<R>(&self, work: impl FnOnce() -> R) -> R {
        let started = Instant::now();
        let result = work();
        self.count.fetch_add(1, Relaxed);
        self.total_us.fetch_add(started.elapsed().as_micros() as u64, Relaxed);
        result
    }
}
