//! The cached values, their lease and the counters. Does no I/O and reads no clock: all times are
//! values of `squall_hook::uptime`, which advances while the machine is suspended.

use std::time::Duration;

use bytes::Bytes;
use lru::LruCache;
use squall_raft::planted::{PlantedBug, planted};

use super::CacheStats;

/// An estimate for the list node, the hash table's slot and the allocator's headers.
const ENTRY_OVERHEAD_BYTES: usize = 128;

struct Entry {
    value: Option<Bytes>,
    expires_at: Duration,
    bytes: usize,
}

pub(super) struct Table {
    /// No entry is served from this time on.
    pub lease_end: Duration,
    entries: LruCache<Box<[u8]>, Entry>,
    bytes_max: usize,
    stats: CacheStats,
}

impl Table {
    pub fn new(bytes_max: usize) -> Self {
        let (lease_end, stats) = Default::default();
        Self { lease_end, entries: LruCache::unbounded(), bytes_max, stats }
    }

    pub fn stats(&self) -> CacheStats {
        CacheStats { entries: self.entries.len(), ..self.stats }
    }

    /// Returns `None` for a miss, and `Some(None)` for a key that is known to be absent.
    pub fn get(&mut self, key: &[u8], now: Duration) -> Option<Option<Bytes>> {
        let has_lease = now < self.lease_end || planted(PlantedBug::CacheIgnoresLease);
        let entry = self.entries.get(key).filter(|entry| has_lease && now < entry.expires_at);
        self.stats.hits += u64::from(entry.is_some());
        self.stats.misses += u64::from(entry.is_none());
        entry.map(|entry| entry.value.clone())
    }

    pub fn insert(&mut self, key: Box<[u8]>, value: Option<Bytes>, expires_at: Duration) {
        self.remove(&key);
        let bytes = key.len() + value.as_ref().map_or(0, Bytes::len) + ENTRY_OVERHEAD_BYTES;
        let Some(others_bytes_max) = self.bytes_max.checked_sub(bytes) else { return };
        while self.stats.bytes > others_bytes_max
            && let Some((_, evicted)) = self.entries.pop_lru()
        {
            self.stats.bytes -= evicted.bytes;
            self.stats.evictions += 1;
        }
        self.stats.bytes += bytes;
        self.entries.put(key, Entry { value, expires_at, bytes });
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        self.entries.pop(key).map(|entry| self.stats.bytes -= entry.bytes).is_some()
    }

    /// Drops one key, or all for `None`.
    pub fn invalidate(&mut self, key: Option<&[u8]>) {
        if let Some(key) = key {
            self.stats.invalidations += u64::from(self.remove(key));
        } else {
            self.stats.invalidations += self.entries.len() as u64;
            (self.entries, self.stats.bytes) = (LruCache::unbounded(), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn full_table_evicts_the_least_recently_used() {
        let mut table = Table { lease_end: Duration::MAX, ..Table::new(300) };
        for (key, bytes) in [(b'a', 5), (b'a', 1), (b'b', 1), (b'c', 1), (b'd', 300)] {
            table.insert([key].into(), Some(vec![0; bytes].into()), Duration::MAX);
            table.get(b"a", SECOND);
        }
        let kept = b"abcd".map(|key| table.get(&[key], SECOND).is_some());
        assert_eq!(kept, [true, false, true, false]);
        assert_eq!((table.stats.bytes, table.stats.evictions), (260, 1));
        table.invalidate(None);
        assert_eq!((table.stats.bytes, table.stats.invalidations), (0, 2));
    }

    #[test]
    fn hit_needs_the_lease_and_an_unexpired_entry() {
        let mut table = Table { lease_end: SECOND, ..Table::new(300) };
        table.insert([0].into(), None, 2 * SECOND);
        assert_eq!(table.get(&[0], SECOND), None);
        table.lease_end = 3 * SECOND;
        assert_eq!([1, 2].map(|now| table.get(&[0], now * SECOND)), [Some(None), None]);
    }
}
