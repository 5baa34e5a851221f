//! The keys and values of one node. Commands and the state machine call it.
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
//! **Ranges.** While ranges or prefixes are read, a second index holds the keys in byte order.
//!
//! **Versions.** Each change increments the revision, which becomes the record's version. The store
//! buffers changes for watchers until its owner takes them.
//!
//! **Tier.** With one, values leave memory once a snapshot or a spill has them; see `tier/`.
//!
//! **Time.** The store has no clock: callers pass the time. An expired record is invisible, and
//! stays in memory until [`Store::purge_expired`], so all replicas hold the same records.

mod account;
mod bucket;
mod change;
mod change_log;
mod clear;
mod counter;
mod database;
mod database_stats;
mod deadlines;
mod draft;
mod error;
mod event_classes;
mod events;
pub mod export;
pub mod hash;
mod held_expiries;
mod ids;
mod index;
mod levels;
mod locked;
mod pass;
mod patch;
mod placement;
mod put_backs;
mod quota;
mod range;
pub(crate) mod rdb;
mod record;
mod removed;
mod settings;
mod snapshot;
mod split;
#[cfg(test)]
mod tests;
mod tier;
mod tier_sizes;
mod travelling;
pub(crate) mod types;
mod undo;
mod unsaved;
pub mod users;
mod view;
mod work;
mod write;

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use squall_api::features::LEVEL_FIRST;
pub use squall_api::prefix_end;
use squall_script::Catalog;

pub use self::change::{Change, ChangeKind};
pub(crate) use self::change_log::Mark;
pub use self::change_log::{ChangeLog, ChangeRef};
pub(crate) use self::counter::Counter;
pub use self::database::{Database, ScanPage};
#[doc(hidden)]
pub use self::database_stats::DatabaseStats;
pub use self::error::{SnapshotError, WrongType};
pub(crate) use self::events::Event;
pub use self::events::Message;
use self::hash::Order;
pub(crate) use self::ids::ID_RANGE_MAX;
use self::ids::Ids;
pub(crate) use self::pass::Pass;
#[doc(hidden)]
pub use self::placement::Placement;
pub(crate) use self::put_backs::Fingerprint;
use self::put_backs::PutBacks;
pub use self::record::Record;
#[doc(hidden)]
pub use self::record::{ColdFile, ColdSource, ColdValue, Fetched, LostValue, Unreadable};
pub(crate) use self::record::{Digest, StringLayout};
use self::removed::RemovedVersions;
pub use self::settings::{
    AnySetting, DeliveryMode, Eviction, EvictionOrder, Setting, Settings, parse_amount,
};
pub(crate) use self::snapshot::{ColdLoad, SnapshotOutput};
use self::tier::Tier;
#[doc(hidden)]
pub use self::tier::{Manifest, SpillBatch, TierUses};
#[doc(hidden)]
pub use self::tier_sizes::{ColdRule, TierSizes};
use self::undo::UndoLog;
#[doc(hidden)]
pub use self::unsaved::{LARGE_VALUE_BYTES, ValueId};
use self::users::Users;
pub use self::view::StoreView;
pub(crate) use self::work::ELEMENT_BYTES;
use self::work::WorkCounter;
use crate::cross::Participant;

/// The number of databases, as in Redis.
pub const DATABASES: usize = 16;

/// A key that a client with `CLIENT TRACKING` has read within an entry.
#[derive(Debug)]
pub struct TrackedRead {
    /// The length of the store's change log at the read. Only later changes invalidate the key.
    pub changes_before: usize,
    pub key: Bytes,
}

/// Keys, values and expiry times.
#[derive(Debug)]
pub struct Store {
    // Replicated state: equal on all replicas after the same entries, and kept in snapshots.
    /// Invariant: all have the same order.
    databases: Box<[Database; DATABASES]>,
    /// The cluster's [feature level](squall_api::features). Invariant: never decreases.
    level: u32,
    /// Of the last change. Invariant: every record's version is within `1..=revision`.
    revision: u64,
    /// Log time minus Unix time, in milliseconds.
    skew_ms: i64,
    pub(crate) settings: Settings,
    pub(crate) scripts: Catalog,
    /// [`Store::update_accounts`] must follow each change.
    pub(crate) users: Users,
    pub(crate) ids: Ids,
    pub(crate) put_backs: PutBacks,
    pub(crate) placement: Placement,
    pub(crate) participant: Participant,

    // The output of applied entries, until the node takes it.
    /// Invariant: one change for each revision, up to the current one.
    pub(crate) changes: ChangeLog,
    pub(crate) messages: Vec<Message>,
    /// Of the last entry. Invariant: sorted by `changes_before`.
    pub(crate) tracked_reads: Vec<TrackedRead>,
    /// Whether an entry has skipped revisions since the node last asked.
    pub(crate) has_skipped: bool,
    pub(crate) expired_keys: u64,
    pub(crate) evicted_keys: u64,
    /// The commands that have panicked on this node.
    pub(crate) panics: Counter,
    /// The number of a `CHECK` whose checksum the applier has yet to compute.
    requested_check: Option<u64>,

    // Working state, which no snapshot has.
    /// The database that writes act on; 0 between entries. Invariant: `selected < used`.
    selected: usize,
    /// Invariant: the databases from this one on have no records. Saves time only.
    used: usize,
    pub(crate) work: WorkCounter,
    /// `Some` while a script runs.
    undo: Option<UndoLog>,
    /// Cleared databases, freed in steps: a million records take a second.
    cleared: Vec<Database>,
    /// Saves an allocation for each new record. Its content does not matter.
    scratch: Vec<u8>,
    /// `None` if all values stay in memory.
    tier: Option<Box<Tier>>,

    // For the released functions in `compat/store.rs`.
    pub(crate) string_layout: StringLayout,
    pub(crate) taken_changes: Vec<Change>,
}

impl Store {
    /// Creates an empty store that follows the rules of a feature level. All replicas must use the
    /// same `hash_key`; keep it from clients.
    #[doc(hidden)]
    pub fn at_level(hash_key: u128, level: u32) -> Self {
        let order = Order::new(hash_key);
        let mut store = Self {
            databases: Box::new(core::array::from_fn(|_| Database::new(order))),
            level: LEVEL_FIRST,
            revision: 0,
            skew_ms: 0,
            settings: Settings::default(),
            scripts: Catalog::default(),
            users: Users::default(),
            ids: Ids::default(),
            put_backs: PutBacks::default(),
            placement: Placement::default(),
            participant: Participant::default(),
            changes: ChangeLog::default(),
            messages: Vec::new(),
            tracked_reads: Vec::new(),
            has_skipped: false,
            expired_keys: 0,
            evicted_keys: 0,
            panics: Counter::default(),
            requested_check: None,
            selected: 0,
            used: 1,
            work: WorkCounter::default(),
            undo: None,
            cleared: Vec::new(),
            scratch: Vec::new(),
            tier: None,
            string_layout: StringLayout::PackedIfShort,
            taken_changes: Vec::new(),
        };
        store.raise_level(level);
        store
    }

    fn hash_key(&self) -> u128 {
        self.databases[0].order.hash_key
    }

    /// Returns a secret of the cluster, for the order of members and for random choices.
    pub(crate) fn seed(&self) -> u64 {
        self.databases[0].order.seed
    }

    /// Selects a database, and returns the one that was selected.
    #[doc(hidden)]
    pub fn select(&mut self, index: usize) -> usize {
        debug_assert!(index < DATABASES);
        self.used = self.used.max(index + 1);
        core::mem::replace(&mut self.selected, index)
    }

    #[doc(hidden)]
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
    #[doc(hidden)]
    #[inline]
    pub fn used_databases(&self) -> &[Database] {
        &self.databases[..self.used]
    }

    /// Returns the record of `key` if it is visible at `now_ms`.
    pub fn get(&self, key: &[u8], now_ms: u64) -> Option<&Record> {
        self.selected().get(key, now_ms)
    }

    /// Prefetches several records, so that their cache misses overlap.
    pub fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.selected().prefetch(self.placement.partitions_per_database(), keys);
    }

    /// Counts the visible records of all databases, in time linear in those that await a purge.
    pub fn len(&self, now_ms: u64) -> usize {
        self.used_databases().iter().map(|database| database.len(now_ms)).sum()
    }

    /// Returns how many records are in memory, expired ones included.
    #[doc(hidden)]
    #[inline]
    pub fn stored_len(&self) -> usize {
        self.used_databases().iter().map(Database::stored_len).sum()
    }

    /// Counts the records with an expiry.
    pub fn expiring_len(&self) -> usize {
        self.used_databases().iter().map(Database::expiring_len).sum()
    }

    /// Returns the memory accounted to keys, values and indexes.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.used_databases().iter().map(Database::bytes).sum()
    }

    /// Returns the memory that the limits on the whole store count.
    #[doc(hidden)]
    #[inline]
    pub fn counted_bytes(&self) -> u64 {
        self.bytes() + self.scripts.retained_bytes()
    }

    /// Returns the earliest expiry in memory, which may be in the past.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        self.used_databases().iter().filter_map(Database::next_expiry_ms).min()
    }

    /// Converts log time to Unix time. They differ only after the clocks of most nodes were set.
    pub fn to_unix_ms(&self, log_time_ms: u64) -> u64 {
        log_time_ms.saturating_add_signed(self.skew_ms.saturating_neg())
    }

    /// Returns log time minus Unix time, in milliseconds.
    #[doc(hidden)]
    pub fn skew_ms(&self) -> i64 {
        self.skew_ms
    }

    pub(crate) fn set_skew_ms(&mut self, skew_ms: i64) {
        self.skew_ms = skew_ms;
    }

    /// Returns the revision of the last change; 0 before the first.
    #[inline]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Advances the revision by `count` without a change, and starts a generation of unique
    /// numbers.
    pub fn skip_revisions(&mut self, count: u64) {
        // The groups may have been those of another hash key.
        for removed in self.databases.iter_mut().filter_map(|database| database.removed.as_mut()) {
            *removed = RemovedVersions::new(self.revision);
        }
        self.revision = self.revision.saturating_add(count);
        if self.has_users() {
            self.ids.start_generation(self.hash_key());
        }
    }

    /// Requests a checksum of the state from the applier, identified by `number`.
    pub fn request_check(&mut self, number: u64) {
        self.requested_check = Some(number);
    }

    /// Takes the number of the pending checksum request.
    pub fn take_check(&mut self) -> Option<u64> {
        self.requested_check.take()
    }

    /// Checks the invariants that take constant time.
    fn debug_assert_invariants(&self) {
        debug_assert!(self.selected < self.used);
        debug_assert!(self.databases[self.used..].iter().all(|unused| unused.stored_len() == 0));
        debug_assert!(self.changes.len() as u64 <= self.revision);
        for database in self.databases.iter() {
            debug_assert_eq!(database.order.is_by_slot, self.has_types());
            debug_assert_eq!(database.counts_names, self.has_safeguards());
        }
    }
}

/// What the node reads after an entry.
#[doc(hidden)]
impl Store {
    #[inline]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    #[inline]
    pub fn scripts(&self) -> &Catalog {
        &self.scripts
    }

    #[inline]
    pub fn users(&self) -> &Users {
        &self.users
    }

    #[inline]
    pub fn changes(&self) -> &ChangeLog {
        &self.changes
    }

    #[inline]
    pub fn tracked_reads(&self) -> &[TrackedRead] {
        &self.tracked_reads
    }

    /// Returns how many commands have panicked since the last call.
    #[inline]
    pub fn take_panics(&self) -> u64 {
        self.panics.take() as u64
    }

    /// Drops the changes and the messages, for an owner without watchers and subscribers.
    pub fn discard_output(&mut self) {
        self.changes.clear();
        self.messages.clear();
    }
}
