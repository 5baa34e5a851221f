//! The records of one database, with their indexes. Commands read it; only the store changes it.

use alloc::borrow::Cow;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;
use core::panic::AssertUnwindSafe;

use bytes::Bytes;
use squall_resp::glob;

use super::bucket::{self, Bucket};
use super::hash::{HASH_BITS, Order, SLOTS, slot_of};
use super::quota::Account;
use super::types::{Collection, Hash, Typed};
use super::{KeyIndex, Record, RemovedVersions, ScanPage, WrongType};
use crate::host::{catch_unwind, resume_unwind};

/// The approximate number of records that one step frees of a cleared database.
const FREED_RECORDS_MAX: usize = 1024;

/// Keys by a time.
type Deadlines = BTreeSet<(u64, Arc<[u8]>)>;

#[derive(Debug)]
pub struct Database {
    pub(super) order: Order,
    /// One for each slot, or none before the first record.
    pub(super) buckets: Vec<Bucket>,
    pub(super) len: usize,
    /// Invariant: the sum of [`Database::bytes_of`].
    pub(super) bytes: u64,
    /// From [`SAFEGUARDS`](squall_api::features::SAFEGUARDS) on.
    pub(super) counts_names: bool,
    /// Invariant: exactly the records with an expiry.
    pub(super) expiries: Deadlines,
    /// Invariant: exactly the hashes with a field that expires, by the first such field.
    pub(super) field_expiries: Deadlines,
    /// Invariant: the keys of all records.
    pub(super) keys: KeyIndex,
    pub(super) accounts: Vec<Account>,
    /// `None` before the cluster's feature level has them.
    pub(super) removed: Option<RemovedVersions>,
}

/// The fields of a record that the indexes use.
#[derive(Clone, Copy, Default)]
struct Indexed {
    bytes: u64,
    expiry_ms: Option<u64>,
    field_expiry_ms: Option<u64>,
}

impl Indexed {
    fn of(record: &Record, counts_names: bool) -> Self {
        Self {
            bytes: record.bytes() + if counts_names { record.name_bytes() } else { 0 },
            expiry_ms: record.expires_at_ms(),
            field_expiry_ms: record.field_expiry_ms(),
        }
    }
}

pub(super) fn due(deadlines: &Deadlines, now_ms: u64) -> impl Iterator<Item = &Arc<[u8]>> {
    deadlines.iter().take_while(move |(at_ms, _)| *at_ms <= now_ms).map(|(_, key)| key)
}

impl Database {
    pub(super) fn new(order: Order, removed: Option<RemovedVersions>) -> Self {
        let (buckets, expiries, field_expiries, keys, accounts) = Default::default();
        Self {
            order,
            buckets,
            len: 0,
            bytes: 0,
            counts_names: false,
            expiries,
            field_expiries,
            keys,
            accounts,
            removed,
        }
    }

    /// Counts the visible records, in time proportional to those that wait to be purged.
    pub fn len(&self, now_ms: u64) -> usize {
        let is_emptied = |record: &Record| {
            !record.is_live(now_ms) && record.expires_at_ms().is_none_or(|at_ms| at_ms > now_ms)
        };
        let emptied = due(&self.field_expiries, now_ms)
            .filter(|key| self.stored(key).is_some_and(is_emptied));
        self.len - due(&self.expiries, now_ms).count() - emptied.count()
    }

    /// Counts the records in memory, and those of them with an expiry.
    pub fn counts(&self) -> (usize, usize) {
        (self.len, self.expiries.len())
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the memory accounted to a record.
    pub fn bytes_of(&self, record: &Record) -> u64 {
        Indexed::of(record, self.counts_names).bytes
    }

    /// Starts to count the names of groups and consumers. Takes one pass over all records.
    pub(super) fn count_names(&mut self) {
        if core::mem::replace(&mut self.counts_names, true) {
            return;
        }
        let streams = self.records_from(0).filter(|record| record.name_bytes() > 0);
        for record in Vec::from_iter(streams.cloned()) {
            self.reindex(record.key(), Indexed::of(&record, false), Indexed::of(&record, true));
        }
    }

    /// Returns when the first key or field in memory expires.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let firsts = self.expiries.first().into_iter().chain(self.field_expiries.first());
        firsts.map(|(at_ms, _)| *at_ms).min()
    }

    /// Whether a key or a field may expire after `from_ms` and no later than `to_ms`.
    pub fn has_expiry_between(&self, from_ms: u64, to_ms: u64) -> bool {
        let next = || self.expiries.range((from_ms.saturating_add(1), Arc::default())..).next();
        from_ms < to_ms
            && self.next_expiry_ms().is_some_and(|first_ms| first_ms <= to_ms)
            && (next().is_some_and(|(at_ms, _)| *at_ms <= to_ms)
                || due(&self.field_expiries, to_ms).next().is_some())
    }

    /// Whether an absent key may have existed after `revision`. False unless removals are tracked.
    pub fn may_have_existed_after(&self, key: &[u8], revision: u64) -> bool {
        let Some(removed) = &self.removed else { return false };
        let expired = self.stored(key).map_or(0, Record::version);
        removed.highest(self.order.removal_group(self.order.position(key))).max(expired) > revision
    }

    /// Returns the record of `key`, also if it has expired.
    pub fn stored(&self, key: &[u8]) -> Option<&Record> {
        self.stored_at(self.order.position(key), key)
    }

    pub(super) fn stored_at(&self, position: u64, key: &[u8]) -> Option<&Record> {
        self.buckets.get(slot_of(position))?.get(position, key)
    }

    pub fn get(&self, key: &[u8], now_ms: u64) -> Option<&Record> {
        self.stored(key).filter(|record| record.is_live(now_ms))
    }

    /// Returns the collection of `key` without the fields that have expired.
    pub(crate) fn collection<T: Typed>(
        &self,
        key: &[u8],
        now_ms: u64,
    ) -> Result<Option<Cow<'_, T>>, WrongType> {
        let Some(record) = self.get(key, now_ms) else { return Ok(None) };
        if record.field_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            let mut hash = record.collection::<Hash>(self.order.seed)?.into_owned();
            hash.purge(now_ms);
            return Ok(Some(Cow::Owned(T::of(&Collection::Hash(hash)).ok_or(WrongType)?.clone())));
        }
        record.collection(self.order.seed).map(Some)
    }

    /// Prefetches several records, so that their cache misses overlap.
    pub fn fetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        /// Fewer records stay in the caches by themselves.
        const RECORDS_MIN: usize = 2048;
        if self.len < RECORDS_MIN {
            return;
        }
        let positions: Vec<u64> = keys.map(|key| self.order.position(key)).collect();
        let places: Vec<_> = positions
            .iter()
            .map(|position| self.buckets[slot_of(*position)].around(*position))
            .collect();
        for (records, guess) in &places {
            core::hint::black_box(records.get(*guess).map(Record::position));
        }
        for ((records, guess), position) in places.into_iter().zip(positions) {
            let record = records.get(bucket::lower_bound(records, guess, position));
            core::hint::black_box(record.and_then(|record| record.encoded().last().copied()));
        }
    }

    /// Returns the records in memory from position `start` on, in order.
    pub fn records_from(&self, start: u64) -> impl Iterator<Item = &Record> {
        let buckets = self.buckets.get(slot_of(start)..).unwrap_or_default();
        bucket::records_from(buckets, start, HASH_BITS)
    }

    pub fn scan(&self, cursor: u64, count: usize, pattern: Option<&[u8]>, now_ms: u64) -> ScanPage {
        let (mut keys, mut last_position) = (Vec::new(), None);
        for (seen, record) in self.records_from(cursor).enumerate() {
            // Keys of one position stay on one page: a cursor cannot point between them.
            if last_position.replace(record.position()) != Some(record.position()) && seen >= count
            {
                return ScanPage { cursor: record.position(), keys };
            }
            if record.is_live(now_ms)
                && pattern.is_none_or(|pattern| glob::matches(pattern, record.key()))
            {
                keys.push(Bytes::copy_from_slice(record.key()));
            }
        }
        ScanPage { cursor: 0, keys }
    }

    pub fn range<'a>(
        &'a self,
        from: Bound<&'a [u8]>,
        to: Bound<&'a [u8]>,
        now_ms: u64,
    ) -> impl DoubleEndedIterator<Item = &'a Record> {
        use Bound::{Excluded, Included};
        // The index would panic at bounds that contradict each other.
        let is_empty = match (from, to) {
            (Included(from), Included(to)) => from > to,
            (Included(from) | Excluded(from), Included(to) | Excluded(to)) => from >= to,
            _ => false,
        };
        let keys = (!is_empty).then(|| self.keys.range(from, to));
        keys.into_iter().flatten().filter_map(move |key| self.get(key, now_ms))
    }

    pub fn random_key(&self, seed: u64, now_ms: u64) -> Option<&[u8]> {
        let is_live = |record: &&Record| record.is_live(now_ms);
        let next = |start| self.records_from(start).chain(self.records_from(0)).find(is_live);
        let start = self.order.hash(&seed.to_le_bytes());
        let mut record = next(start)?;
        if self.order.is_by_slot {
            // Else a slot after empty ones would always yield its first key.
            record =
                next(record.position() >> HASH_BITS << HASH_BITS | (start % (1 << HASH_BITS)))?;
        }
        Some(record.key())
    }

    /// Returns all records in memory, starting at a random one.
    pub fn random_run(&self, seed: u64) -> impl Iterator<Item = &Record> {
        let start = self.random_key(seed, 0).map_or(0, |key| self.order.position(key));
        self.records_from(start).chain(self.records_from(0)).take(self.len)
    }

    /// Returns the records with an expiry, the earliest first.
    pub fn by_expiry(&self) -> impl Iterator<Item = &Record> {
        self.expiries.iter().filter_map(|(_, key)| self.stored(key))
    }

    /// Puts a record in place, and returns the one that it replaces.
    pub(super) fn put(&mut self, key: &[u8], record: Record) -> Option<Record> {
        if self.buckets.is_empty() {
            self.buckets.resize(SLOTS, Bucket::Empty);
        }
        let (position, new) = (record.position(), Indexed::of(&record, self.counts_names));
        let replaced = match self.buckets[slot_of(position)].entry(position, key, HASH_BITS) {
            (records, Ok(index)) => Some(core::mem::replace(&mut records[index], record)),
            (records, Err(index)) => {
                if records.len() == records.capacity() {
                    // All buckets fill alike, so doubling would waste up to half of their memory.
                    records.reserve_exact(records.len() / 8 + 2);
                }
                records.insert(index, record);
                self.keys.insert(key);
                self.len += 1;
                None
            }
        };
        let old = replaced.as_ref().map(|old| Indexed::of(old, self.counts_names));
        self.reindex(key, old.unwrap_or_default(), new);
        replaced
    }

    /// Changes a record in place; `None` if there is none.
    pub(super) fn update<R>(
        &mut self,
        position: u64,
        key: &[u8],
        change: impl FnOnce(&mut Record) -> R,
    ) -> Option<R> {
        let (records, found) =
            self.buckets.get_mut(slot_of(position))?.entry(position, key, HASH_BITS);
        let record = &mut records[found.ok()?];
        let old = Indexed::of(record, self.counts_names);
        // The node survives a command's panic, so the totals must match what it has left.
        let result = catch_unwind(AssertUnwindSafe(|| change(record)));
        let new = Indexed::of(record, self.counts_names);
        self.reindex(key, old, new);
        Some(result.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    pub(super) fn take(&mut self, key: &[u8]) -> Option<Record> {
        let position = self.stored(key)?.position();
        let (records, found) = self.buckets[slot_of(position)].entry(position, key, HASH_BITS);
        let record = records.remove(found.ok()?);
        // Its small allocations lie between values, and each would keep a page from the system.
        let bucket = &mut self.buckets[slot_of(position)];
        if matches!(bucket, Bucket::Whole(records) if records.is_empty()) {
            *bucket = Bucket::Empty;
        }
        self.len -= 1;
        self.keys.remove(key);
        self.reindex(key, Indexed::of(&record, self.counts_names), Indexed::default());
        Some(record)
    }

    fn reindex(&mut self, key: &[u8], old: Indexed, new: Indexed) {
        self.bytes = self.bytes + new.bytes - old.bytes;
        for account in self.accounts.iter_mut().filter(|account| account.covers(key)) {
            account.bytes = account.bytes + new.bytes - old.bytes;
        }
        let change = |deadlines: &mut Deadlines, old: Option<u64>, new: Option<u64>| {
            if old != new {
                old.map(|at_ms| deadlines.remove(&(at_ms, key.into())));
                deadlines.extend(new.map(|at_ms| (at_ms, key.into())));
            }
        };
        change(&mut self.expiries, old.expiry_ms, new.expiry_ms);
        change(&mut self.field_expiries, old.field_expiry_ms, new.field_expiry_ms);
    }

    /// Replaces the buckets by those of sorted records.
    pub(super) fn fill_buckets(&mut self, records: Vec<Record>) {
        self.buckets = vec![Bucket::Empty; if records.is_empty() { 0 } else { SLOTS }];
        let mut records = records.into_iter().peekable();
        while let Some(slot) = records.peek().map(|first| slot_of(first.position())) {
            let own =
                core::iter::from_fn(|| records.next_if(|next| slot_of(next.position()) == slot));
            self.buckets[slot] = Bucket::new(own.collect(), HASH_BITS);
        }
    }

    /// Sorts the records by slot. No key or value is copied.
    pub(super) fn order_by_slot(&mut self) {
        self.order.is_by_slot = true;
        let moved = |record: &Record| record.clone().at(self.order.position(record.key()));
        let mut records: Vec<Record> = self.records_from(0).map(moved).collect();
        records.sort_unstable_by(Record::order);
        self.fill_buckets(records);
    }

    /// Frees a part of a database that is no longer used. Returns whether nothing is left.
    pub(super) fn free_some(&mut self) -> bool {
        let mut freed = 0;
        while freed < FREED_RECORDS_MAX
            && let Some(bucket) = self.buckets.pop()
        {
            match bucket {
                Bucket::Empty => {}
                Bucket::Whole(records) => freed += records.len(),
                Bucket::Divided(pieces) => self.buckets.extend_from_slice(&*pieces),
            }
        }
        let pop = |_| self.expiries.pop_first().or_else(|| self.field_expiries.pop_first());
        let deadlines = (0..FREED_RECORDS_MAX).map_while(pop).count();
        self.keys.free_leaves(FREED_RECORDS_MAX);
        self.buckets.is_empty() && deadlines < FREED_RECORDS_MAX && self.keys.is_empty()
    }
}
