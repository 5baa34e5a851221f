//! An index of keys by the time at which they, or their fields, expire. Owned by a database.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use core::ops::Range;

/// Keys, ordered by a log time.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Deadlines {
    keys: BTreeSet<(u64, Arc<[u8]>)>,
    /// Invariant while the index is used: the sum of the times.
    sum_ms: u128,
}

impl FromIterator<(u64, Arc<[u8]>)> for Deadlines {
    fn from_iter<I: IntoIterator<Item = (u64, Arc<[u8]>)>>(deadlines: I) -> Self {
        let keys: BTreeSet<_> = deadlines.into_iter().collect();
        Self { sum_ms: keys.iter().map(|(at_ms, _)| u128::from(*at_ms)).sum(), keys }
    }
}

impl Deadlines {
    #[inline]
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    #[inline]
    pub fn sum_ms(&self) -> u128 {
        self.sum_ms
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn keys(&self) -> impl Iterator<Item = &Arc<[u8]>> {
        self.keys.iter().map(|(_, key)| key)
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.keys.iter().map(|(at_ms, key)| (*at_ms, &key[..]))
    }

    pub fn first_ms(&self) -> Option<u64> {
        self.keys.first().map(|(at_ms, _)| *at_ms)
    }

    /// Returns the keys whose time has come at `now_ms`.
    pub fn due(&self, now_ms: u64) -> impl Iterator<Item = &Arc<[u8]>> {
        self.keys.iter().take_while(move |(at_ms, _)| *at_ms <= now_ms).map(|(_, key)| key)
    }

    /// Returns the first time from `from_ms` on, with its key.
    pub fn first_from(&self, from_ms: u64) -> Option<&(u64, Arc<[u8]>)> {
        self.keys.range((from_ms, Arc::default())..).next()
    }

    /// Returns the first time within a range, with its key.
    pub fn first_in(&self, times_ms: Range<u64>) -> Option<&(u64, Arc<[u8]>)> {
        self.first_from(times_ms.start).filter(|(at_ms, _)| *at_ms < times_ms.end)
    }

    /// Moves a key from one time to another. `None` is outside the index.
    #[inline]
    pub fn reschedule(&mut self, key: &[u8], old_ms: Option<u64>, new_ms: Option<u64>) {
        if old_ms == new_ms {
            return;
        }
        if let Some(at_ms) = old_ms {
            let was_indexed = self.keys.remove(&(at_ms, key.into()));
            debug_assert!(was_indexed);
            self.sum_ms -= u128::from(at_ms);
        }
        if let Some(at_ms) = new_ms {
            self.keys.insert((at_ms, key.into()));
            self.sum_ms += u128::from(at_ms);
        }
    }

    /// Frees up to `count` entries of an index that is no longer used, and counts them.
    pub fn free_some(&mut self, count: usize) -> usize {
        let count = count.min(self.len());
        for _ in 0..count {
            self.keys.pop_first();
        }
        count
    }
}
