//! The cached values, their lease and the counters. Does no I/O and reads no clock: all times are
//! values of `runtime::uptime`, which advances while the machine is suspended.

use std::time::Duration;

use bytes::Bytes;
use lru::LruCache;

use super::CacheStats;
use crate::runtime::{Bug, planted};

/// An estimate for the list node, the hash table's slot and the allocator's headers.
const ENTRY_OVERHEAD_BYTES: usize = 128;

#[derive(Debug, PartialEq)]
pub(super) enum Lookup {
    /// `None` for a key that is known to be absent.
    Hit(Option<Bytes>),
    Miss,
}

struct Entry {
    value: Option<Bytes>,
    expires_at: Duration,
    /// What it adds to `CacheStats::bytes`.
    bytes: usize,
}

pub(super) struct Table {
    /// No entry is served from this time on.
    pub lease_end: Duration,
    entries: LruCache<Box<[u8]>, Entry>,
    bytes_max: usize,
    /// Its `bytes` are those of all entries, and at most `bytes_max`. Its `entries` are not kept.
    stats: CacheStats,
}

impl Table {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            lease_end: Duration::ZERO,
            entries: LruCache::unbounded(),
            bytes_max,
            stats: CacheStats::default(),
        }
    }

    pub fn stats(&self) -> CacheStats {
        CacheStats { entries: self.entries.len(), ..self.stats }
    }

    pub fn get(&mut self, key: &[u8], now: Duration) -> Lookup {
        let has_lease = now < self.lease_end || planted(Bug::CacheIgnoresLease);
        match self.entries.get(key) {
            Some(entry) if has_lease && now < entry.expires_at => {
                self.stats.hits += 1;
                Lookup::Hit(entry.value.clone())
            }
            _ => {
                self.stats.misses += 1;
                Lookup::Miss
            }
        }
    }

    /// Evicts entries to make space. An entry that is too large only removes the key's old one.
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
        debug_assert!(self.stats.bytes <= self.bytes_max);
    }

    /// Returns whether the key had an entry.
    fn remove(&mut self, key: &[u8]) -> bool {
        let Some(entry) = self.entries.pop(key) else { return false };
        self.stats.bytes -= entry.bytes;
        true
    }

    pub fn invalidate(&mut self, key: &[u8]) {
        if self.remove(key) {
            self.stats.invalidations += 1;
        }
    }

    pub fn invalidate_all(&mut self) {
        self.stats.invalidations += self.entries.len() as u64;
        self.stats.bytes = 0;
        // Unlike `clear`, this also frees the hash table.
        self.entries = LruCache::unbounded();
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
        let kept = b"abcd".map(|key| table.get(&[key], SECOND) != Lookup::Miss);
        assert_eq!(kept, [true, false, true, false]);
        assert_eq!((table.stats.bytes, table.stats.evictions), (260, 1));
        table.invalidate_all();
        assert_eq!((table.stats.bytes, table.stats.invalidations), (0, 2));
    }

    #[test]
    fn hit_needs_the_lease_and_an_unexpired_entry() {
        let mut table = Table { lease_end: SECOND, ..Table::new(300) };
        table.insert([0].into(), None, 2 * SECOND);
        assert_eq!(table.get(&[0], SECOND), Lookup::Miss);
        table.lease_end = 3 * SECOND;
        assert_eq!(table.get(&[0], SECOND), Lookup::Hit(None));
        assert_eq!(table.get(&[0], 2 * SECOND), Lookup::Miss);
    }
}
