//! The leader's lease and commit index, published by the Raft loop for local reads.
//!
//! The lease clock advances while the host is suspended, because the other members' clocks do.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::bugs::{Bug, planted};
use crate::core::types::Index;

/// The lease clock, in nanoseconds.
pub(super) fn now() -> u64 {
    squall_hook::uptime().as_nanos() as u64
}

#[derive(Debug, Default)]
pub(super) struct Lease {
    /// 0 without a lease.
    until: AtomicU64,
    committed: AtomicU64,
    used: AtomicBool,
}

impl Lease {
    /// Must precede the messages of the same batch. A follower may show a new commit to a reader,
    /// which must then see it here too, and the target of a transfer may win immediately.
    pub fn publish(&self, until: u64, committed: Index) {
        let until = if planted(Bug::LeaseByOldClock) && now() < until { u64::MAX } else { until };
        self.committed.store(committed, Ordering::Release);
        self.until.store(until, Ordering::Release);
    }

    /// Whether a read has checked the lease since the last call.
    pub fn was_used(&self) -> bool {
        self.used.swap(false, Ordering::Relaxed)
    }

    /// Whether a lease is published. It may have expired.
    pub fn is_given(&self) -> bool {
        self.until.load(Ordering::Relaxed) != 0
    }

    /// The read index for reads that started before this call, if the lease holds.
    ///
    /// A cached time would be unsafe: the process may since have been paused and deposed.
    pub fn read_index(&self) -> Option<Index> {
        let until = self.until.load(Ordering::Acquire);
        if until != 0 && !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
        }
        (now() < until).then(|| self.committed.load(Ordering::Acquire))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_that_is_over_or_taken_back_answers_nothing() {
        let lease = Lease::default();
        assert_eq!(lease.read_index(), None);
        lease.publish(now() + 3_600_000_000_000, 7);
        assert_eq!(lease.read_index(), Some(7));
        lease.publish(now() - 1, 8);
        assert_eq!(lease.read_index(), None);
        lease.publish(0, 8);
        assert!(!lease.is_given());
    }
}
