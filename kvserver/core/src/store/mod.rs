//! The keys and values of one node, in memory.
//!
//! **Order.** Iteration goes by position (slot and keyed hash, see `hash.rs`), then by key, alike
//! on every replica. A scan cursor is the next position, so a scan returns a key that exists
//! throughout exactly once, despite writes and restarts.
//!
//! **Views.** Buckets, records and the nodes of collections are copy-on-write. [`Store::view`]
//! clones one pointer for each slot, and a snapshot is written while changes continue.
//!
//! **Databases.** There are 16. The public functions act on database 0.
//!
//! **Ranges.** A second index holds the keys in byte order, for ranges and prefixes.
//!
//! **Versions.** Each change increments the revision, which becomes the record's version. The store
//! buffers changes for watchers until [`Store::take_changes`].
//!
//! **Time.** The store has no clock: callers pass the time. An expired record is invisible, and
//! stays in memory until [`Store::purge_expired`], so all replicas hold the same records.

mod bucket;
mod change;
mod change_log;
mod counter;
mod database;
mod events;
pub mod hash;
mod ids;
mod index;
mod quota;
pub mod rdb;
mod record;
mod removed;
mod restore;
mod returns;
mod settings;
mod snapshot;
mod tree;
pub(crate) mod types;
mod undo;
pub(crate) mod visits;
mod write;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Bound;

use bucket::Bucket;
use bytes::Bytes;
pub use change::{Change, ChangeKind};
pub(crate) use change_log::Mark;
pub use change_log::{ChangeLog, Noted};
pub use counter::Counter;
pub(crate) use database::Database;
pub use events::{Event, Message};
use hash::Order;
pub(crate) use ids::ID_RANGE_MAX;
use index::KeyIndex;
pub use record::Record;
use removed::RemovedVersions;
pub(crate) use returns::Fingerprint;
pub use settings::{Rank, Setting, Settings, parse_amount};
pub use snapshot::SnapshotError;
use squall_api::features;
pub use squall_api::prefix_end;
use squall_script::Catalog;

use crate::acl::Users;
use crate::command::Panics;

pub const DATABASES: usize = 16;

/// The key holds a value of another type.
#[derive(Clone, Copy, Debug)]
pub struct WrongType;

/// One page of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanPage {
    /// The start of the next page; 0 when the scan is complete.
    pub cursor: u64,
    /// May be empty before the scan is complete.
    pub keys: Vec<Bytes>,
}

/// Keys, values and expiry times.
#[derive(Debug)]
pub struct Store {
    databases: Box<[Database; DATABASES]>,
    /// The database that writes act on; 0 between entries.
    selected: usize,
    /// Databases from this one on have no records. Saves time only.
    used: usize,
    pub settings: Settings,
    pub scripts: Catalog,
    /// The cluster's [feature level](squall_api::features). Commands above it are unknown.
    pub level: u32,
    /// Whether the store is at [`USERS`](squall_api::features::USERS).
    pub has_users: bool,
    /// Whether the store is at [`SAFEGUARDS`](squall_api::features::SAFEGUARDS).
    pub(crate) has_safeguards: bool,
    pub users: Users,
    pub(crate) ids: ids::Ids,
    pub(crate) returns: returns::Returns,
    revision: u64,
    /// Log time minus Unix time, in milliseconds.
    skew_ms: i64,

    /// Output of applied entries that the node has not taken yet.
    pub changes: ChangeLog,
    pub(crate) expired_keys: u64,
    pub(crate) evicted_keys: u64,
    pub panics: Panics,
    /// The keys that a tracking client has read, each with the number of changes before.
    pub reads: Vec<(usize, Bytes)>,
    pub messages: Vec<Message>,
    check: Option<u64>,
    pub(crate) visits: visits::Visits,

    /// `Some` while a script runs.
    undo: Option<undo::UndoLog>,
    /// Cleared databases, freed in steps: a million records take a second.
    cleared: Vec<Database>,
    /// Short values share their record's allocation, where [`Record::value`] cannot reach them.
    packs: bool,
    scratch: Vec<u8>,
    taken: Vec<Change>,
}

impl Store {
    /// Creates an empty store. All replicas must use the same `hash_key`; keep it from clients.
    pub fn new(hash_key: u128) -> Self {
        let mut store =
            Self { packs: false, level: features::LEVEL, ..Self::packed(hash_key, true) };
        store.enable_users();
        store.enable_safeguards();
        store
    }

    /// Makes an empty store that packs short values: that of the state machine.
    pub fn packed(hash_key: u128, has_types: bool) -> Self {
        let order = Order::new(hash_key, has_types);
        let database = |_| Database::new(order, has_types.then(|| RemovedVersions::new(0)));
        Self {
            databases: Box::new(core::array::from_fn(database)),
            selected: 0,
            used: 1,
            settings: Settings::default(),
            scripts: Catalog::default(),
            level: if has_types { features::TYPES } else { features::LEVEL_FIRST },
            has_users: false,
            has_safeguards: false,
            users: Users::default(),
            ids: ids::Ids::default(),
            returns: returns::Returns::default(),
            evicted_keys: 0,
            panics: Panics::default(),
            reads: Vec::new(),
            revision: 0,
            skew_ms: 0,
            changes: ChangeLog::default(),
            expired_keys: 0,
            taken: Vec::new(),
            messages: Vec::new(),
            check: None,
            visits: visits::Visits::default(),
            undo: None,
            cleared: Vec::new(),
            packs: true,
            scratch: Vec::new(),
        }
    }

    /// Whether the store is at [`TYPES`](squall_api::features::TYPES).
    pub(crate) fn has_types(&self) -> bool {
        self.databases[0].order.is_by_slot
    }

    /// Migrates to [`TYPES`](squall_api::features::TYPES), in time proportional to the number of keys.
    pub(crate) fn enable_types(&mut self) {
        for database in self.databases.iter_mut() {
            database.order_by_slot();
            database.removed = Some(RemovedVersions::new(self.revision));
        }
    }

    pub fn enable_users(&mut self) {
        self.has_users = true;
        self.ids.start_generation(self.databases[0].order.hash_key);
    }

    /// Migrates to [`SAFEGUARDS`](squall_api::features::SAFEGUARDS).
    pub fn enable_safeguards(&mut self) {
        self.has_safeguards = true;
        self.count_names();
    }

    /// Starts to remember the versions of removed keys, if it does not yet.
    pub(crate) fn track_removals(&mut self) {
        self.databases[0].removed.get_or_insert_with(|| RemovedVersions::new(self.revision));
    }

    /// Returns how many databases a snapshot has.
    fn stored_databases(&self) -> usize {
        if self.has_types() { DATABASES } else { 1 }
    }

    /// Returns a secret of the cluster, for the order of members and for random choices.
    pub(crate) fn seed(&self) -> u64 {
        self.databases[0].order.seed
    }

    /// Selects a database, and returns the one that was selected.
    pub fn select(&mut self, index: usize) -> usize {
        self.used = self.used.max(index + 1);
        core::mem::replace(&mut self.selected, index)
    }

    pub fn selected_index(&self) -> usize {
        self.selected
    }

    pub(crate) fn selected(&self) -> &Database {
        &self.databases[self.selected]
    }

    pub(crate) fn database(&self, index: usize) -> &Database {
        &self.databases[index]
    }

    /// Returns the first databases; all others are empty.
    pub fn used_databases(&self) -> &[Database] {
        &self.databases[..self.used]
    }

    /// Counts the visible records of all databases, in time linear in those that await a purge.
    pub fn len(&self, now_ms: u64) -> usize {
        self.used_databases().iter().map(|database| database.len(now_ms)).sum()
    }

    /// Returns how many records are in memory, expired ones included.
    pub fn stored_len(&self) -> usize {
        self.used_databases().iter().map(|database| database.len).sum()
    }

    /// Whether no record is visible at `now_ms`.
    pub fn is_empty(&self, now_ms: u64) -> bool {
        self.len(now_ms) == 0
    }

    /// Returns the memory accounted to keys, values and indexes.
    pub fn bytes(&self) -> u64 {
        self.used_databases().iter().map(Database::bytes).sum()
    }

    /// Counts the records with an expiry.
    pub fn expiring_len(&self) -> usize {
        self.used_databases().iter().map(|database| database.expiries.len()).sum()
    }

    /// Returns the earliest expiry in memory, which may be in the past.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        self.used_databases().iter().filter_map(Database::next_expiry_ms).min()
    }

    /// Converts log time to Unix time. They differ only after the clocks of most nodes were set.
    pub fn to_unix_ms(&self, log_time_ms: u64) -> u64 {
        log_time_ms.saturating_add_signed(self.skew_ms.saturating_neg())
    }

    pub(crate) fn skew_ms(&self) -> i64 {
        self.skew_ms
    }

    pub(crate) fn set_skew_ms(&mut self, skew_ms: i64) {
        self.skew_ms = skew_ms;
    }

    /// Prefetches several records, so that their cache misses overlap.
    pub fn fetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.selected().fetch(keys);
    }

    /// Returns the record of `key` if it is visible at `now_ms`.
    pub fn get(&self, key: &[u8], now_ms: u64) -> Option<&Record> {
        self.selected().get(key, now_ms)
    }

    /// Returns the revision of the last change; 0 before the first.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Advances the revision by `count` without a change, and starts a generation of unique
    /// numbers.
    pub fn skip_revisions(&mut self, count: u64) {
        // The buckets may have been those of another hash key.
        for removed in self.databases.iter_mut().filter_map(|database| database.removed.as_mut()) {
            *removed = RemovedVersions::new(self.revision);
        }
        self.revision = self.revision.saturating_add(count);
        if self.has_users {
            self.ids.start_generation(self.databases[0].order.hash_key);
        }
    }

    /// Takes the changes since the last call, in order.
    pub fn take_changes(&mut self) -> alloc::vec::Drain<'_, Change> {
        let revisions = self.revision + 1 - self.changes.len() as u64..;
        for (revision, change) in revisions.zip(self.changes.iter()) {
            let kind = match change.database {
                0 => change.to_kind(),
                database => ChangeKind::InDatabase(database, change.to_kind().into()),
            };
            self.taken.push(Change { revision, kind });
        }
        self.changes.truncate(Mark::default());
        self.taken.drain(..)
    }

    /// Requests a checksum of the state from the applier, identified by `number`.
    pub fn request_check(&mut self, number: u64) {
        self.check = Some(number);
    }

    /// Takes the number of the pending checksum request.
    pub fn take_check(&mut self) -> Option<u64> {
        self.check.take()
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
        self.selected().range(from, to, now_ms)
    }

    /// Returns all visible keys that match the glob `pattern`.
    pub fn keys(&self, pattern: &[u8], now_ms: u64) -> Vec<Bytes> {
        self.scan(0, usize::MAX, Some(pattern), now_ms).keys
    }

    /// Picks a visible key, determined by `seed` and the records.
    pub fn random_key(&self, seed: u64, now_ms: u64) -> Option<Bytes> {
        self.selected().random_key(seed, now_ms).map(Bytes::copy_from_slice)
    }

    /// Returns a point-in-time view for another task. Copies one pointer per bucket.
    pub fn view(&self) -> StoreView {
        let databases = self.databases[..self.stored_databases()].iter();
        StoreView {
            databases: databases.map(|database| (database.len, database.buckets.clone())).collect(),
            revision: self.revision,
            trailer: self.encode_trailer(),
            scripts: self.has_types().then(|| self.scripts.clone()),
        }
    }
}

/// A point-in-time view of all records; see [`Store::view`].
#[derive(Clone, Debug)]
pub struct StoreView {
    /// The number of records and the buckets of each.
    databases: Vec<(usize, Vec<Bucket>)>,
    revision: u64,
    /// What follows the records in a snapshot.
    trailer: Vec<u8>,
    /// `None` before the feature level that has types.
    scripts: Option<Catalog>,
}

impl StoreView {
    /// Counts the records, including expired ones that await a purge.
    pub fn len(&self) -> usize {
        self.databases.iter().map(|(len, _)| len).sum()
    }

    /// Whether there is no record.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the records, ordered by database, position and key.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.databases
            .iter()
            .flat_map(|(_, buckets)| bucket::records_from(buckets, 0, hash::HASH_BITS))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;

    /// Checks everything that can be recomputed from the records.
    pub(super) fn check_invariants(store: &Store) {
        let (revision, store) = (store.revision, store.selected());
        let records: Vec<&Record> = store.records_from(0).collect();
        assert!(records.is_sorted_by(|a, b| (a.position(), a.key()) < (b.position(), b.key())));
        assert!(records.iter().all(|record| store.stored(record.key()).is_some()));
        assert_eq!(store.len, records.len());
        assert_eq!(store.bytes, records.iter().map(|record| record.bytes()).sum::<u64>());
        let expiries = records
            .iter()
            .filter_map(|record| Some((record.expires_at_ms()?, Arc::from(record.key()))));
        assert_eq!(store.expiries, expiries.collect());
        let keys: BTreeSet<_> = records.iter().map(|record| record.key()).collect();
        assert!(store.keys.range(Bound::Unbounded, Bound::Unbounded).eq(keys));
        assert!(records.iter().all(|record| (1..=revision).contains(&record.version())));
    }

    fn scan_all(store: &Store, count: usize, now_ms: u64) -> Vec<Bytes> {
        let mut keys = Vec::new();
        let mut cursor = 0;
        loop {
            let page = store.scan(cursor, count, None, now_ms);
            keys.extend(page.keys);
            cursor = page.cursor;
            if cursor == 0 {
                return keys;
            }
        }
    }

    fn filled(keys: u32) -> Store {
        let mut store = Store::new(7);
        for key in 0..keys {
            store.set(format!("key:{key}").as_bytes(), b"value", None);
        }
        store
    }

    #[test]
    fn expired_records_are_invisible_and_purged_in_order() {
        let mut store = Store::new(0);
        for (key, expires_at_ms) in [("c", 30), ("a", 10), ("b", 20), ("b2", 20)] {
            store.set(key.as_bytes(), b"1", Some(expires_at_ms));
        }
        store.set(b"stays", b"1", None);
        assert!(store.get(b"a", 9).is_some());
        assert!(store.get(b"a", 10).is_none());
        assert_eq!((store.len(9), store.len(20), store.len(30)), (5, 2, 1));
        assert_eq!(store.keys(b"*", 29).len(), 2);
        assert_eq!(store.next_expiry_ms(), Some(10));
        assert_eq!(store.purge_expired(9, 100), 0);
        assert_eq!(store.purge_expired(25, 2), 2);
        assert_eq!(
            store.next_expiry_ms(),
            Some(20),
            "the earlier of the two keys of the same time went"
        );
        assert!(store.get(b"b2", 15).is_some() && store.get(b"b", 15).is_none());
        assert_eq!(store.purge_expired(100, 100), 2);
        assert_eq!(store.len(0), 1);
        check_invariants(&store);
    }

    #[test]
    fn view_ignores_later_writes() {
        let mut store = filled(1000);
        let view = store.view();
        let before: Vec<Record> = view.records().cloned().collect();
        store.set(b"key:1", b"changed", Some(5));
        store.append(b"key:2", b"more");
        store.set_expiry(b"key:3", Some(9));
        store.remove(b"key:4", 0);
        store.set(b"new", b"1", None);
        assert!(view.records().eq(&before));
        store.clear();
        assert!(view.records().eq(&before));
        assert_eq!((view.len(), store.len(0), store.bytes()), (1000, 0, 0));
        check_invariants(&store);
    }

    #[test]
    fn appending_shares_nothing_with_a_reply_that_holds_the_value() {
        let mut store = Store::new(0);
        store.set(b"a", b"x", None);
        let held = store.get(b"a", 0).unwrap().value().clone();
        assert_eq!(store.append(b"a", b"yz"), Some(3));
        assert_eq!(held, "x");
        assert_eq!(store.get(b"a", 0).unwrap().value(), "xyz");
        assert_eq!(store.append(b"b", b"z"), None);
        check_invariants(&store);
    }

    #[test]
    fn a_scan_returns_each_lasting_key_once_whatever_happens_meanwhile() {
        let mut store = filled(2000);
        let mut seen = BTreeMap::new();
        let mut cursor = 0;
        for round in 0.. {
            let page = store.scan(cursor, 50, None, 0);
            assert!(page.keys.len() <= 51, "a page is about as long as asked for");
            for key in page.keys {
                *seen.entry(key).or_insert(0) += 1;
            }
            cursor = page.cursor;
            if cursor == 0 {
                break;
            }
            store.set(format!("added:{round}").as_bytes(), b"", None);
            store.remove(format!("key:{}", 1000 + round * 7 % 1000).as_bytes(), 0);
        }
        assert!(seen.values().all(|times| *times == 1));
        assert!((0..1000).all(|key| seen.contains_key(format!("key:{key}").as_bytes())));
    }

    #[test]
    fn a_cursor_out_of_range_ends_the_scan() {
        let store = filled(10);
        for cursor in [1 << hash::POSITION_BITS, u64::MAX] {
            assert_eq!(store.scan(cursor, 10, None, 0), ScanPage { cursor: 0, keys: vec![] });
        }
        assert_eq!(store.scan((1 << hash::POSITION_BITS) - 1, 10, None, 0).cursor, 0);
    }

    #[test]
    fn random_keys_are_visible_keys_and_cover_all() {
        let mut store = filled(20);
        store.set(b"expired", b"", Some(1));
        let chosen: std::collections::BTreeSet<_> =
            (0..2000).filter_map(|seed| store.random_key(seed, 1)).collect();
        assert_eq!(chosen.len(), 20);
        assert!(!chosen.contains(b"expired".as_slice()));
        assert_eq!(Store::new(0).random_key(1, 0), None);
    }

    #[test]
    fn cleared_records_are_freed_in_steps() {
        let mut store = Store::new(0);
        for key in 0..10_000_u32 {
            store.set(&key.to_le_bytes(), b"", Some(u64::from(key)));
        }
        store.set(b"held", b"value", None);
        let value = store.get(b"held", 0).unwrap().value().clone();
        store.clear();
        store.set(b"new", b"", Some(1));
        let mut calls = 0;
        while store.has_cleared() {
            store.free_cleared();
            calls += 1;
        }
        assert!((8..=12).contains(&calls), "{calls}");
        assert!(value.is_unique());
        check_invariants(&store);
        assert_eq!(store.len(0), 1);
    }

    #[derive(Clone, Debug)]
    enum Action {
        Set(u8, Vec<u8>, Option<u64>),
        Append(u8, Vec<u8>),
        Expiry(u8, Option<u64>),
        Remove(u8),
        Purge(u64, usize),
        View,
        Clear,
    }

    fn actions() -> impl Strategy<Value = Vec<Action>> {
        let bytes = || prop::collection::vec(any::<u8>(), 0..300);
        let time = || prop::option::of(0_u64..20);
        let action = prop_oneof![
            8 => (0_u8..12, bytes(), time())
                .prop_map(|(key, value, expiry)| Action::Set(key, value, expiry)),
            3 => (0_u8..12, bytes()).prop_map(|(key, suffix)| Action::Append(key, suffix)),
            3 => (0_u8..12, time()).prop_map(|(key, expiry)| Action::Expiry(key, expiry)),
            3 => (0_u8..12).prop_map(Action::Remove),
            2 => (0_u64..20, 0_usize..4).prop_map(|(now_ms, max)| Action::Purge(now_ms, max)),
            1 => Just(Action::View),
            1 => Just(Action::Clear),
        ];
        prop::collection::vec(action, 0..60)
    }

    proptest! {
        #[test]
        fn agrees_with_a_naive_map(actions in actions(), hash_key in 0_u128..2) {
            let mut store = Store::packed(hash_key, true);
            let mut model: BTreeMap<u8, (Vec<u8>, Option<u64>)> = BTreeMap::new();
            let mut views = Vec::new();
            for action in actions {
                match action {
                    Action::Set(key, value, expiry) => {
                        store.set(&[key], &value, expiry);
                        model.insert(key, (value, expiry));
                    }
                    Action::Append(key, suffix) => {
                        let expected = model.get_mut(&key).map(|(value, _)| {
                            value.extend(&suffix);
                            value.len()
                        });
                        prop_assert_eq!(store.append(&[key], &suffix), expected);
                    }
                    Action::Expiry(key, expiry) => {
                        store.set_expiry(&[key], expiry);
                        if let Some((_, old)) = model.get_mut(&key) {
                            *old = expiry;
                        }
                    }
                    Action::Remove(key) => {
                        prop_assert_eq!(
                            store.remove(&[key], 0).is_some(),
                            model.remove(&key).is_some()
                        );
                    }
                    Action::Purge(now_ms, max) => {
                        let mut due: Vec<(u64, u8)> = model
                            .iter()
                            .filter_map(|(key, (_, expiry))| Some(((*expiry)?, *key)))
                            .collect();
                        due.retain(|(expiry, _)| *expiry <= now_ms);
                        due.sort_unstable();
                        due.truncate(max);
                        prop_assert_eq!(store.purge_expired(now_ms, max), due.len());
                        due.iter().for_each(|(_, key)| drop(model.remove(key)));
                    }
                    Action::View => views.push((store.view(), model.clone())),
                    Action::Clear => {
                        store.clear();
                        model.clear();
                    }
                }
            }
            check_invariants(&store);
            for now_ms in [0, 10, 20] {
                let live = |expiry: Option<u64>| expiry.is_none_or(|expiry| now_ms < expiry);
                let expected: Vec<u8> = model
                    .iter()
                    .filter(|(_, (_, expiry))| live(*expiry))
                    .map(|(key, _)| *key)
                    .collect();
                prop_assert_eq!(store.len(now_ms), expected.len());
                for count in [1, 3, 100] {
                    let mut keys: Vec<u8> =
                        scan_all(&store, count, now_ms).iter().map(|key| key[0]).collect();
                    keys.sort_unstable();
                    prop_assert_eq!(&keys, &expected);
                }
                for (key, (value, expiry)) in &model {
                    let found = store
                        .get(&[*key], now_ms)
                        .map(|record| (record.value_slice().to_vec(), record.expires_at_ms()));
                    prop_assert_eq!(found, live(*expiry).then(|| (value.clone(), *expiry)));
                }
            }
            for (view, model) in views {
                let records: BTreeMap<u8, (Vec<u8>, Option<u64>)> = view
                    .records()
                    .map(|record| {
                        (record.key()[0], (record.value_slice().to_vec(), record.expires_at_ms()))
                    })
                    .collect();
                prop_assert_eq!(records, model);
            }
        }
    }
}
