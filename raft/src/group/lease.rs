//! What lets reads be answered without asking anybody: until when no other node can lead, and what is committed.
//!
//! The owner says both, for everybody to look at. Only this file knows the clock: one that goes on while the machine is suspended, since the
//! other members, who count the same time, may not have been.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::core::types::Index;
use crate::planted::{PlantedBug, planted};

/// Now, in nanoseconds, on the clock that leases run on.
pub(super) fn now() -> u64 {
    squall_hook::uptime().as_nanos() as u64
}

#[derive(Debug, Default)]
pub(super) struct Lease {
    /// 0: there is none.
    until: AtomicU64,
    committed: AtomicU64,
    used: AtomicBool,
}

impl Lease {
    /// To be called before any message leaves that follows from the same events. A follower that has learned of an entry may show it to a
    /// reader, who must then find it here, too; and a node that is told to take over may do so at once.
    pub fn publish(&self, until: u64, committed: Index) {
        let until =
            if planted(PlantedBug::LeaseByOldClock) && now() < until { u64::MAX } else { until };
        self.committed.store(committed, Ordering::Release);
        self.until.store(until, Ordering::Release);
    }

    /// Whether anybody wanted it since this was asked last.
    pub fn was_used(&self) -> bool {
        self.used.swap(false, Ordering::Relaxed)
    }

    /// Whether there is one, as far as can be said without a look at the clock.
    pub fn is_given(&self) -> bool {
        self.until.load(Ordering::Relaxed) != 0
    }

    /// The index that a read must see which came before this call, if this node may answer it; `None` if it has to ask.
    ///
    /// The clock must be read here, after the read came: between any earlier look and now this process may have been held up for long enough
    /// to be replaced.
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
