//! The records of one database, with their indexes. Commands read it; only the store changes it.

mod division;

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hint::black_box;
use core::panic::AssertUnwindSafe;

use bytes::Bytes;
use squall_resp::glob;

use self::division::Division;
use super::account::Account;
use super::bucket::{self, Bucket};
use super::deadlines::Deadlines;
use super::hash::{HASH_BITS, Order, SLOTS, position_in_slot, slot_of};
use super::index::{KeyChange, LazyIndex};
use super::record::Temperature;
use super::removed::RemovedVersions;
use super::tier_sizes::{ColdRule, TierSizes};
use super::types::{Collection, Hash, Typed};
use super::unsaved::{Unsaved, ValueId};
use super::{Record, WrongType};
use crate::host::{catch_unwind, resume_unwind};

/// The approximate number of records that one step frees of a cleared database.
const FREED_RECORDS_MAX: usize = 1024;
/// Fewer records stay in the caches without a prefetch.
const PREFETCHED_RECORDS_MIN: usize = 2048;
/// The keys whose cache misses overlap.
const PREFETCHED_KEYS: usize = 32;

/// A log time before that of any entry. It makes the expired records in memory visible.
pub(super) const BEFORE_EXPIRIES_MS: u64 = 0;

/// One page of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanPage {
    /// The start of the next page; 0 when the scan is complete.
    pub cursor: u64,
    /// May be empty before the scan is complete.
    pub keys: Vec<Bytes>,
}

/// The records of a database at one time.
#[derive(Clone, Debug)]
pub(super) struct DatabaseView {
    /// The number of records in `buckets`.
    pub len: usize,
    pub buckets: Vec<Bucket>,
    order: Order,
}

impl DatabaseView {
    /// As [`Database::stored`].
    pub fn stored(&self, key: &[u8]) -> Option<&Record> {
        let position = self.order.position(key);
        self.buckets.get(slot_of(position))?.get(position, key)
    }
}

/// A key with something to purge.
pub(super) enum Due {
    Key(Arc<[u8]>),
    /// Some fields of this hash.
    Fields(Arc<[u8]>),
}

/// One of the store's numbered databases.
#[derive(Debug)]
pub struct Database {
    pub(super) order: Order,
    /// One for each slot, or none before the first record. Invariant: a record's position is that
    /// which `order` gives its key, and it lies in the bucket of that position.
    buckets: Vec<Bucket>,
    /// Invariant: the number of records in `buckets`.
    len: usize,
    /// Invariant: the sum of [`Database::bytes_of`] over all records.
    bytes: u64,
    /// Whether the names of groups and consumers count as memory: from
    /// [`SAFEGUARDS`](squall_api::features::SAFEGUARDS) on.
    pub(super) counts_names: bool,
    /// Invariant: exactly the records with an expiry.
    pub(super) expiries: Deadlines,
    /// Invariant: exactly the hashes with a field that expires, by the first such field.
    pub(super) field_expiries: Deadlines,
    pub(super) index: LazyIndex,
    /// One for each user with a limit on memory.
    pub(super) accounts: Vec<Account>,
    /// `None` below [`REMOVED_VERSIONS`](squall_api::features::REMOVED_VERSIONS).
    pub(super) removed: Option<RemovedVersions>,
    /// `Some` while a split is prepared.
    division: Option<Box<Division>>,
    /// Invariant: the same for all databases of a store.
    pub(super) cold_rule: ColdRule,
    /// Invariant: those of the records that are saved, or that the rule admits.
    tier_sizes: TierSizes,
    /// Invariant: exactly the records of [`TierSizes::unsaved_bytes`].
    pub(super) unsaved: Unsaved,
}

/// How a database counts its records.
#[derive(Clone, Copy)]
struct Counting {
    with_names: bool,
    has_tier: bool,
}

/// What the totals and the indexes hold for one record. The default is that of an absent one.
#[derive(Clone, Copy, Default)]
struct Indexed {
    bytes: u64,
    expiry_ms: Option<u64>,
    field_expiry_ms: Option<u64>,
    temperature: Temperature,
    /// Set only with a tier.
    id: ValueId,
}

impl Indexed {
    fn of(record: &Record, counting: Counting) -> Self {
        let name_bytes = if counting.with_names { record.name_bytes() } else { 0 };
        let (bytes, expiry_ms) = record.bytes_and_expiry();
        Self {
            bytes: bytes + name_bytes,
            expiry_ms,
            field_expiry_ms: record.field_expiry_ms(),
            temperature: record.temperature(),
            id: if counting.has_tier { ValueId::of(record) } else { ValueId::default() },
        }
    }

    fn counts_in_tier(self, rule: ColdRule) -> bool {
        self.temperature != Temperature::Unsaved || rule.admits(self.bytes, self.field_expiry_ms)
    }
}

/// Reads.
impl Database {
    /// Counts the visible records, in time proportional to those that wait to be purged.
    pub(crate) fn len(&self, now_ms: u64) -> usize {
        // A hash that has itself expired counts among the expired keys.
        let has_only_expired_fields = |record: &Record| {
            !record.is_live(now_ms) && record.expires_at_ms().is_none_or(|at_ms| at_ms > now_ms)
        };
        let hashes = self.field_expiries.due(now_ms).filter_map(|key| self.stored(key));
        let emptied_hashes = hashes.filter(|hash| has_only_expired_fields(hash)).count();
        self.len - self.expiries.due(now_ms).count() - emptied_hashes
    }

    /// Counts the records in memory, expired ones included.
    #[inline]
    pub fn stored_len(&self) -> usize {
        self.len
    }

    /// Counts the records in memory that have an expiry.
    #[inline]
    pub fn expiring_len(&self) -> usize {
        self.expiries.len()
    }

    /// Returns the memory accounted to the records.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    fn counting(&self) -> Counting {
        Counting { with_names: self.counts_names, has_tier: self.cold_rule != ColdRule::NEVER }
    }

    pub(super) fn tier_sizes(&self) -> TierSizes {
        self.tier_sizes
    }

    /// Returns the memory accounted to a record.
    pub(crate) fn bytes_of(&self, record: &Record) -> u64 {
        Indexed::of(record, self.counting()).bytes
    }

    /// Returns when the first key or field in memory expires.
    pub(crate) fn next_expiry_ms(&self) -> Option<u64> {
        match (self.expiries.first_ms(), self.field_expiries.first_ms()) {
            (Some(key_ms), Some(field_ms)) => Some(key_ms.min(field_ms)),
            (key_ms, field_ms) => key_ms.or(field_ms),
        }
    }

    /// Returns what to purge next at `now_ms`. Expired keys precede expired fields.
    #[inline]
    pub(super) fn next_due(&self, now_ms: u64) -> Option<Due> {
        if self.next_expiry_ms()? > now_ms {
            return None;
        }
        match self.expiries.due(now_ms).next() {
            Some(key) => Some(Due::Key(key.clone())),
            None => self.field_expiries.due(now_ms).next().cloned().map(Due::Fields),
        }
    }

    /// Whether a key or a field may expire after `from_ms` and no later than `to_ms`.
    pub(crate) fn has_expiry_between(&self, from_ms: u64, to_ms: u64) -> bool {
        if from_ms >= to_ms || self.next_expiry_ms().is_none_or(|first_ms| first_ms > to_ms) {
            return false;
        }
        // The index has only the first field of a hash, so any due hash may have a later one.
        self.expiries.first_from(from_ms + 1).is_some_and(|(at_ms, _)| *at_ms <= to_ms)
            || self.field_expiries.due(to_ms).next().is_some()
    }

    /// Whether `key` is a hash with fields that await a purge.
    #[inline]
    pub(super) fn has_expired_fields(&self, key: &[u8], now_ms: u64) -> bool {
        !self.field_expiries.is_empty()
            && self.stored(key).is_some_and(|record| record.has_expired_fields(now_ms))
    }

    /// Whether an absent key may have existed after `revision`. False unless removals are tracked.
    pub(crate) fn may_have_existed_after(&self, key: &[u8], revision: u64) -> bool {
        let Some(removed) = &self.removed else { return false };
        let position = self.order.position(key);
        let expired = self.stored_at(position, key);
        removed.highest(self.order.removal_group(position)) > revision
            || expired.is_some_and(|record| record.version() > revision)
    }

    /// Returns the record of `key`, also if it has expired.
    pub(crate) fn stored(&self, key: &[u8]) -> Option<&Record> {
        self.stored_at(self.order.position(key), key)
    }

    pub(super) fn stored_at(&self, position: u64, key: &[u8]) -> Option<&Record> {
        self.buckets.get(slot_of(position))?.get(position, key)
    }

    /// Returns the records with exactly this position: rarely more than one.
    pub(super) fn records_at(&self, position: u64) -> impl Iterator<Item = &Record> {
        let bucket = self.buckets.get(slot_of(position));
        let (records, guess) = bucket.map_or((&[][..], 0), |bucket| bucket.around(position));
        let from = &records[bucket::lower_bound(records, guess, position)..];
        from.iter().take_while(move |record| record.position() == position)
    }

    /// Returns the record of `key` if it is visible at `now_ms`.
    pub fn get(&self, key: &[u8], now_ms: u64) -> Option<&Record> {
        self.stored(key).filter(|record| record.is_live(now_ms))
    }

    /// Returns the collection of `key` without the fields that have expired.
    pub(crate) fn collection<T: Typed>(
        &self,
        key: &[u8],
        now_ms: u64,
    ) -> Result<Option<Cow<'_, T>>, WrongType> {
        self.get(key, now_ms).map(|record| self.open(record, now_ms)).transpose()
    }

    /// As [`Database::collection`], for one of its records.
    #[inline]
    pub(crate) fn open<'a, T: Typed>(
        &self,
        record: &'a Record,
        now_ms: u64,
    ) -> Result<Cow<'a, T>, WrongType> {
        if !record.has_expired_fields(now_ms) {
            return record.collection(self.order.seed);
        }
        // A read may not change the store, so it purges a copy.
        let mut hash = record.collection::<Hash>(self.order.seed)?.into_owned();
        hash.purge(now_ms);
        let purged = T::of(&Collection::Hash(hash)).ok_or(WrongType)?.clone();
        Ok(Cow::Owned(purged))
    }

    /// Prefetches several records, so that their cache misses overlap. `partitions` of this size
    /// share the processor's caches.
    pub(crate) fn prefetch<'a>(&self, partitions: usize, keys: impl Iterator<Item = &'a [u8]>) {
        if self.len * partitions < PREFETCHED_RECORDS_MIN {
            return;
        }
        let mut keys = keys.peekable();
        while keys.peek().is_some() {
            let mut positions = [0; PREFETCHED_KEYS];
            let mut count = 0;
            for (position, key) in positions.iter_mut().zip(&mut keys) {
                *position = self.order.position(key);
                count += 1;
            }
            self.prefetch_positions(&positions[..count]);
        }
    }

    /// Each pass loads one link of the chain for all positions: the bucket, the record's place in
    /// it, and the record's bytes.
    fn prefetch_positions(&self, positions: &[u64]) {
        let mut places: [(&[Record], usize); PREFETCHED_KEYS] = [(&[], 0); PREFETCHED_KEYS];
        let places = &mut places[..positions.len()];
        for (place, position) in places.iter_mut().zip(positions) {
            *place = self.buckets[slot_of(*position)].around(*position);
        }
        for (records, guess) in &*places {
            // The estimate is off by a few records, which may be in the adjacent lines.
            for index in [guess.saturating_sub(4), *guess, guess + 4] {
                black_box(records.get(index).map(Record::position));
            }
        }
        for ((records, guess), position) in places.iter_mut().zip(positions) {
            *guess = bucket::lower_bound(records, *guess, *position);
        }
        for ((records, index), position) in places.iter().zip(positions) {
            let found = records.get(*index).filter(|record| record.position() == *position);
            found.inspect(|record| record.prefetch());
        }
    }

    pub(super) fn buckets(&self) -> &[Bucket] {
        &self.buckets
    }

    /// Returns the records in memory from position `start` on, in order.
    pub fn records_from(&self, start: u64) -> impl Iterator<Item = &Record> {
        let buckets = self.buckets.get(slot_of(start)..).unwrap_or_default();
        bucket::records_from(buckets, start, HASH_BITS)
    }

    /// Returns the records in memory whose keys have this slot, from feature level 4 on.
    pub(crate) fn records_in_slot(&self, slot: usize) -> impl Iterator<Item = &Record> {
        let buckets = self.buckets.get(slot..=slot).unwrap_or_default();
        bucket::records_from(buckets, position_in_slot(slot, 0), HASH_BITS)
    }

    /// Returns the records from position `start` on, and then all from the beginning.
    fn records_wrapping_from(&self, start: u64) -> impl Iterator<Item = &Record> {
        self.records_from(start).chain(self.records_from(0))
    }

    /// Inspects about `count` keys from `cursor` (0 at first), and returns those matching the glob.
    pub(crate) fn scan(
        &self,
        cursor: u64,
        count: usize,
        pattern: Option<&[u8]>,
        now_ms: u64,
    ) -> ScanPage {
        self.scan_coarsely(cursor, 0, count, pattern, now_ms)
    }

    /// As [`Database::scan`], but the lowest `zero_bits` of the next cursor are 0.
    pub(crate) fn scan_coarsely(
        &self,
        cursor: u64,
        zero_bits: u32,
        count: usize,
        pattern: Option<&[u8]>,
        now_ms: u64,
    ) -> ScanPage {
        let mut keys = Vec::new();
        let mut last_position = None;
        for (inspected, record) in self.records_from(cursor).enumerate() {
            let position = record.position() >> zero_bits << zero_bits;
            // Keys of one position stay on one page: a cursor cannot point between them.
            if inspected >= count && last_position != Some(position) {
                return ScanPage { cursor: position, keys };
            }
            last_position = Some(position);
            if record.is_live(now_ms)
                && pattern.is_none_or(|pattern| glob::matches(pattern, record.key()))
            {
                keys.push(Bytes::copy_from_slice(record.key()));
            }
        }
        ScanPage { cursor: 0, keys }
    }

    /// Picks a visible key, determined by `seed` and the records.
    pub(crate) fn random_key(&self, seed: u64, now_ms: u64) -> Option<&[u8]> {
        let next_live =
            |start| self.records_wrapping_from(start).find(|record| record.is_live(now_ms));
        let start = self.order.hash(&seed.to_le_bytes());
        let mut record = next_live(start)?;
        if self.order.is_by_slot {
            // Else a slot after empty ones would always yield its first key.
            record = next_live(position_in_slot(slot_of(record.position()), start))?;
        }
        Some(record.key())
    }

    /// Returns all records in memory, starting at a random one.
    pub(crate) fn random_run(&self, seed: u64) -> impl Iterator<Item = &Record> {
        let first = self.random_key(seed, BEFORE_EXPIRIES_MS);
        let start = first.map_or(0, |key| self.order.position(key));
        self.records_wrapping_from(start).take(self.len)
    }

    /// Returns the records with an expiry, the earliest first.
    pub(crate) fn by_expiry(&self) -> impl Iterator<Item = &Record> {
        self.expiries.keys().filter_map(|key| self.stored(key))
    }

    pub(super) fn view(&self) -> DatabaseView {
        DatabaseView { len: self.len, buckets: self.buckets.clone(), order: self.order }
    }
}

/// Changes. Each keeps the totals and the indexes in step with the records.
impl Database {
    pub(super) fn new(order: Order) -> Self {
        Self {
            order,
            buckets: Vec::new(),
            len: 0,
            bytes: 0,
            counts_names: false,
            expiries: Deadlines::default(),
            field_expiries: Deadlines::default(),
            index: LazyIndex::default(),
            accounts: Vec::new(),
            removed: None,
            division: None,
            cold_rule: ColdRule::NEVER,
            tier_sizes: TierSizes::default(),
            unsaved: Unsaved::default(),
        }
    }

    /// Puts the record of `key` in place, and returns the one that it replaces.
    pub(super) fn put(&mut self, key: &[u8], record: Record) -> Option<Record> {
        debug_assert_eq!(key, record.key());
        if self.buckets.is_empty() {
            self.buckets.resize(SLOTS, Bucket::Empty);
        }
        let position = record.position();
        let new = Indexed::of(&record, self.counting());
        let (records, found) = self.buckets[slot_of(position)].entry(position, key, HASH_BITS);
        let replaced = match found {
            Ok(index) => Some(core::mem::replace(&mut records[index], record)),
            Err(index) => {
                if records.len() == records.capacity() {
                    // All buckets fill alike, so doubling would waste up to half of their memory.
                    records.reserve_exact(records.len() / 8 + 2);
                }
                records.insert(index, record);
                self.index.update(key, KeyChange::Added);
                self.len += 1;
                None
            }
        };
        let old = replaced.as_ref().map(|old| Indexed::of(old, self.counting()));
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
        let counting = self.counting();
        let bucket = self.buckets.get_mut(slot_of(position))?;
        let (records, found) = bucket.entry(position, key, HASH_BITS);
        let record = &mut records[found.ok()?];
        let old = Indexed::of(record, counting);
        // The node survives a command's panic, so the totals must match what it has left.
        let result = catch_unwind(AssertUnwindSafe(|| change(record)));
        let new = Indexed::of(record, counting);
        self.reindex(key, old, new);
        Some(result.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// Replaces a record by another form of itself.
    pub(super) fn exchange(&mut self, record: Record) {
        let replaced = self.put(record.clone().key(), record);
        debug_assert!(replaced.is_some());
    }

    /// Gives a database without a tier its rule, and counts the records that this admits.
    pub(super) fn set_cold_rule(&mut self, rule: ColdRule) {
        self.cold_rule = rule;
        (self.tier_sizes, self.unsaved) = self.count_tier();
        // Its parts were counted by the earlier rule.
        self.division = None;
    }

    fn count_tier(&self) -> (TierSizes, Unsaved) {
        let mut totals = Database { cold_rule: self.cold_rule, ..Database::new(self.order) };
        for record in self.records_from(0) {
            totals.recount_tier(Indexed::default(), Indexed::of(record, self.counting()));
        }
        (totals.tier_sizes, totals.unsaved)
    }

    /// Makes all warm records cold, for when the tier loses track of them.
    pub(super) fn cool_all(&mut self) {
        if self.tier_sizes.warm_len > 0 {
            let warm = self.records_from(0).filter(|one| one.temperature() == Temperature::Warm);
            Vec::from_iter(warm.map(Record::cooled))
                .into_iter()
                .for_each(|cold| self.exchange(cold));
        }
    }

    /// Removes the record of `key`, and returns it.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Record> {
        let position = self.stored(key)?.position();
        let bucket = &mut self.buckets[slot_of(position)];
        let (records, found) = bucket.entry(position, key, HASH_BITS);
        let record = records.remove(found.ok()?);
        // Its small allocations lie between values, and each would keep a page from the system.
        if matches!(bucket, Bucket::Whole(records) if records.is_empty()) {
            *bucket = Bucket::Empty;
        }
        self.len -= 1;
        self.index.update(key, KeyChange::Removed);
        self.reindex(key, Indexed::of(&record, self.counting()), Indexed::default());
        Some(record)
    }

    /// Empties the database, whose versions are at most `revision`. Returns what it was.
    pub(super) fn take_all(&mut self, revision: u64) -> Database {
        let emptied = |account: &Account| Account { bytes: 0, ..account.clone() };
        let empty = Database {
            counts_names: self.counts_names,
            cold_rule: self.cold_rule,
            accounts: self.accounts.iter().map(emptied).collect(),
            removed: self.removed.as_ref().map(|_| RemovedVersions::new(revision)),
            ..Database::new(self.order)
        };
        core::mem::replace(self, empty)
    }

    fn reindex(&mut self, key: &[u8], old: Indexed, new: Indexed) {
        self.bytes = self.bytes + new.bytes - old.bytes;
        for account in self.accounts.iter_mut().filter(|account| account.covers(key)) {
            account.bytes = account.bytes + new.bytes - old.bytes;
            debug_assert!(account.bytes <= self.bytes);
        }
        self.expiries.reschedule(key, old.expiry_ms, new.expiry_ms);
        self.field_expiries.reschedule(key, old.field_expiry_ms, new.field_expiry_ms);
        if self.cold_rule != ColdRule::NEVER {
            self.recount_tier(old, new);
        }
        if let Some(division) = &mut self.division {
            division.follow(self.order.position(key), key, old, new);
        }

        debug_assert_eq!(self.len == 0, self.bytes == 0);
        debug_assert!(self.expiries.len() <= self.len && self.field_expiries.len() <= self.len);
    }

    #[inline(never)]
    fn recount_tier(&mut self, old: Indexed, new: Indexed) {
        if old.counts_in_tier(self.cold_rule) {
            self.tier_sizes.remove(old.temperature, old.bytes);
            if old.temperature == Temperature::Unsaved {
                self.unsaved.of_size(old.bytes).remove(&old.id);
            }
        }
        if new.counts_in_tier(self.cold_rule) {
            self.tier_sizes.add(new.temperature, new.bytes);
            if new.temperature == Temperature::Unsaved {
                self.unsaved.of_size(new.bytes).insert(new.id, new.bytes);
            }
        }
    }

    /// Fills an empty database with records in the store's order.
    pub(super) fn fill(&mut self, records: impl Iterator<Item = Record>) {
        debug_assert!(self.len == 0 && self.accounts.is_empty());
        let mut expiries = Vec::new();
        self.buckets = bucket::of_slots(records.inspect(|record| {
            let indexed = Indexed::of(record, self.counting());
            self.len += 1;
            self.bytes += indexed.bytes;
            if indexed.counts_in_tier(self.cold_rule) {
                self.recount_tier(Indexed::default(), indexed);
            }
            if let Some(at_ms) = indexed.expiry_ms {
                expiries.push((at_ms, Arc::from(record.key())));
            }
            self.field_expiries.reschedule(record.key(), None, indexed.field_expiry_ms);
        }));
        // Bulk construction takes a fraction of the time of a million insertions.
        self.expiries = expiries.into_iter().collect();
        self.index = LazyIndex::default();
    }

    /// Sorts the records by slot. No key or value is copied.
    pub(super) fn order_by_slot(&mut self) {
        self.cool_all();
        self.order.is_by_slot = true;
        let moved = |record: &Record| record.clone().at(self.order.position(record.key()));
        let mut records: Vec<Record> = self.records_from(0).map(moved).collect();
        records.sort_unstable_by(Record::order);
        self.buckets = bucket::of_slots(records.into_iter());
        if self.cold_rule != ColdRule::NEVER {
            (self.tier_sizes, self.unsaved) = self.count_tier();
        }
    }

    /// Starts to count the names of groups and consumers. Takes one pass over all records.
    pub(super) fn count_names(&mut self) {
        debug_assert!(!self.counts_names);
        self.counts_names = true;
        let streams = self.records_from(0).filter(|record| record.name_bytes() > 0);
        for stream in Vec::from_iter(streams.cloned()) {
            let with_names = Indexed::of(&stream, self.counting());
            let without_names = Indexed { bytes: stream.bytes(), ..with_names };
            self.reindex(stream.key(), without_names, with_names);
        }
    }

    /// Frees a part of a database that is no longer used, and whose invariants end here. Returns
    /// whether nothing is left.
    pub(super) fn free_some(&mut self) -> bool {
        let mut freed_records = 0;
        while freed_records < FREED_RECORDS_MAX
            && let Some(bucket) = self.buckets.pop()
        {
            match bucket {
                Bucket::Empty => {}
                Bucket::Whole(records) => freed_records += records.len(),
                Bucket::Divided(pieces) => self.buckets.extend_from_slice(&*pieces),
            }
        }
        let mut freed_deadlines = self.expiries.free_some(FREED_RECORDS_MAX);
        freed_deadlines += self.field_expiries.free_some(FREED_RECORDS_MAX - freed_deadlines);
        let is_index_freed = self.index.free_some(FREED_RECORDS_MAX);
        self.buckets.is_empty() && freed_deadlines < FREED_RECORDS_MAX && is_index_freed
    }
}

#[cfg(test)]
impl Database {
    /// Checks everything that can be recomputed from the records.
    pub(super) fn assert_invariants(&self) {
        let records: Vec<&Record> = self.records_from(0).collect();
        assert!(records.is_sorted_by(|a, b| a.order(b).is_lt()));
        assert!(records.iter().all(|record| self.stored(record.key()).is_some()));
        assert_eq!(self.len, records.len());
        assert_eq!(self.bytes, records.iter().map(|record| self.bytes_of(record)).sum::<u64>());
        let (tier_sizes, unsaved) = self.count_tier();
        assert_eq!((self.tier_sizes, &self.unsaved), (tier_sizes, &unsaved));
        let deadlines = |time_of: fn(&Record) -> Option<u64>| {
            let deadline = |record: &&Record| Some((time_of(record)?, Arc::from(record.key())));
            Deadlines::from_iter(records.iter().filter_map(deadline))
        };
        assert_eq!(self.expiries, deadlines(Record::expires_at_ms));
        assert_eq!(self.field_expiries, deadlines(Record::field_expiry_ms));
        let keys: alloc::collections::BTreeSet<_> =
            records.iter().map(|record| record.key()).collect();
        // From here on the index follows the changes, which the next call checks.
        let unbounded = core::ops::Bound::Unbounded;
        assert!(self.index.wait(&self.buckets, self.len).range(unbounded, unbounded).eq(keys));
    }
}
