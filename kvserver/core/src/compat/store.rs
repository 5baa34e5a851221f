//! Released functions and traits of [`Store`] and [`Record`] that no node uses.

use alloc::sync::Arc;
use alloc::vec::{Drain, Vec};
use core::ops::Bound;
use core::panic::{RefUnwindSafe, UnwindSafe};

use bytes::Bytes;
use squall_api::features::LEVEL;

use crate::store::{Change, ChangeKind, Event, Record, ScanPage, Store, StringLayout};

// Only the source of cold values lacks these traits, and a program's own store has none.
impl UnwindSafe for Store {}
impl RefUnwindSafe for Store {}

impl Store {
    /// Creates an empty store. All replicas must use the same `hash_key`; keep it from clients.
    pub fn new(hash_key: u128) -> Self {
        let mut store = Self::at_level(hash_key, LEVEL);
        // `Record::value` cannot reach a packed string.
        store.string_layout = StringLayout::Shared;
        store
    }

    /// Whether no record is visible at `now_ms`.
    pub fn is_empty(&self, now_ms: u64) -> bool {
        self.len(now_ms) == 0
    }

    /// Prefetches several records, as [`Store::prefetch`] does.
    pub fn fetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.prefetch(keys);
    }

    /// Removes the record of `key`, whether visible at `now_ms` or not, and returns it.
    pub fn remove(&mut self, key: &[u8], now_ms: u64) -> Option<Arc<Record>> {
        let record = self.selected().stored(key).cloned();
        self.delete(key, now_ms, Event::DEL);
        record.map(Arc::new)
    }

    /// Takes the changes since the last call, in order.
    pub fn take_changes(&mut self) -> Drain<'_, Change> {
        let first_revision = self.revision() + 1 - self.changes.len() as u64;
        for (revision, change) in (first_revision..).zip(self.changes.iter()) {
            let kind = match change.database {
                0 => change.to_kind(),
                database => ChangeKind::InDatabase(database, change.to_kind().into()),
            };
            self.taken_changes.push(Change { revision, kind });
        }
        self.changes.clear();
        self.taken_changes.drain(..)
    }

    /// Inspects about `count` keys from `cursor` (0 at first), and returns those matching the glob.
    pub fn scan(&self, cursor: u64, count: usize, pattern: Option<&[u8]>, now_ms: u64) -> ScanPage {
        self.selected().scan(cursor, count, pattern, now_ms)
    }

    /// Returns the visible records within the bounds, in the byte order of their keys.
    pub fn range<'a>(
        &'a self,
        from: Bound<&'a [u8]>,
        to: Bound<&'a [u8]>,
        now_ms: u64,
    ) -> impl DoubleEndedIterator<Item = &'a Record> {
        self.selected().range((from, to), now_ms)
    }

    /// Returns all visible keys that match the glob `pattern`.
    pub fn keys(&self, pattern: &[u8], now_ms: u64) -> Vec<Bytes> {
        self.scan(0, usize::MAX, Some(pattern), now_ms).keys
    }

    /// Picks a visible key, determined by `seed` and the records.
    pub fn random_key(&self, seed: u64, now_ms: u64) -> Option<Bytes> {
        self.selected().random_key(seed, now_ms).map(Bytes::copy_from_slice)
    }
}

impl Record {
    /// Returns the string in a store from [`Store::new`]; empty for other types.
    pub fn value(&self) -> &Bytes {
        static NO_STRING: Bytes = Bytes::new();
        self.shared().unwrap_or(&NO_STRING)
    }
}
