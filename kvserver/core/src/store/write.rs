//! All writes to the selected database. Each gets a revision, enters the change log, and can be
//! rolled back while a script runs.

use alloc::boxed::Box;
use alloc::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::change_log::{Kind, Noted};
use super::database::{Database, due};
use super::record::{PACKED_BYTES_MAX, Value};
use super::types::{Collection, Hash, Typed};
use super::undo::Undo;
use super::{Event, Record, RemovedVersions, Store, WrongType};
use crate::host::offload_if;

/// Copying or freeing this much takes too long for a fiber.
const LONG_BYTES: usize = 8 << 20;

impl Store {
    /// Sets `key` to a copy of `value`. A slice would keep its whole log entry in memory.
    pub fn set(&mut self, key: &[u8], value: &[u8], expires_at_ms: Option<u64>) {
        self.set_string(key, value, expires_at_ms, Event::string("set"));
    }

    pub(crate) fn set_string(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
        event: Event,
    ) {
        let stored = Value::copy(value, self.packs);
        self.set_value(key, stored, expires_at_ms, event);
    }

    /// Sets `key` to the value and the expiry of another record.
    pub(crate) fn set_copy(&mut self, key: &[u8], of: &Record, event: Event) {
        self.set_value(key, of.stored_value(), of.expires_at_ms(), event);
    }

    /// Replaces `key` by a collection, or removes it if that is empty.
    pub(crate) fn set_collection<T: Typed>(
        &mut self,
        key: &[u8],
        collection: T,
        event: &'static str,
        now_ms: u64,
    ) {
        let collection: Collection = collection.into();
        if collection.is_void() {
            self.delete(key, now_ms, Event::DEL);
        } else {
            self.set_value(key, Value::Collection(&collection), None, Event::of(T::TYPE, event));
        }
    }

    pub(super) fn set_value(
        &mut self,
        key: &[u8],
        value: Value<'_>,
        expires_at_ms: Option<u64>,
        event: Event,
    ) {
        let change = match value.string() {
            Some(string) => Noted {
                shared: value.shared(),
                expires_at_ms,
                ..Noted::new(Kind::Set, key, string)
            },
            None => Noted::new(Kind::Modified, key, event.name.as_bytes()),
        };
        self.log(change);
        self.insert(key, value, expires_at_ms);
        self.revision += 1;
        self.notify(key, event);
    }

    /// Appends to a string and keeps its expiry. Returns the new length, or `None` if it is absent.
    pub fn append(&mut self, key: &[u8], suffix: &[u8]) -> Option<usize> {
        let offset = self.selected().stored(key)?.value_slice().len();
        self.write_at(key, offset, suffix, offset + suffix.len(), self.revision + 1);
        self.note(Noted::new(Kind::Appended, key, suffix), Event::string("append"));
        Some(offset + suffix.len())
    }

    /// Overwrites a part of a string, which is created or padded with zeros as needed.
    pub(crate) fn patch(
        &mut self,
        key: &[u8],
        offset: usize,
        bytes: &[u8],
        event: Event,
        now_ms: u64,
    ) {
        let length =
            self.get(key, now_ms).map(|record| record.value_slice().len()).unwrap_or_else(|| {
                self.insert(key, Value::copy(&[], self.packs), None);
                0
            });
        self.write_at(key, offset, bytes, length.max(offset + bytes.len()), self.revision + 1);
        self.note_modified(key, event);
    }

    /// Resizes a string and writes at `offset`: in place, unless a view or a reply shares it.
    pub(super) fn write_at(
        &mut self,
        key: &[u8],
        offset: usize,
        bytes: &[u8],
        length: usize,
        version: u64,
    ) {
        let Self { databases, selected, scratch, undo, packs, .. } = self;
        let position = databases[*selected].order.position(key);
        databases[*selected].update(position, key, |record| {
            let (old, expiry_ms) = (record.to_value(), record.expires_at_ms());
            if let Some(undo) = undo {
                let (length, version, offset) =
                    (old.len(), record.version(), offset.min(old.len()));
                let bytes = old[offset..length.min(offset + bytes.len())].to_vec();
                undo.push(
                    *selected,
                    Undo::Patch { key: key.into(), offset, bytes, length, version },
                );
            }
            *record = Record::new(position, key, Value::Shared(Bytes::new()), None, 0, scratch);
            let copied = if old.is_unique() { length.saturating_sub(old.len()) } else { length };
            let new = offload_if(copied >= LONG_BYTES, || {
                let mut new = BytesMut::from(old);
                new.resize(length, 0);
                new[offset..offset + bytes.len()].copy_from_slice(bytes);
                new.freeze()
            });
            let value = if length <= PACKED_BYTES_MAX {
                Value::copy(&new, *packs)
            } else {
                Value::Shared(new)
            };
            *record = Record::new(position, key, value, expiry_ms, version, scratch);
        });
    }

    /// Runs `change` on the collection of `key`, or on an empty one. If that changes anything, the
    /// key gets a new version, and ceases to exist if nothing is left.
    pub(crate) fn edit<T: Typed, R>(
        &mut self,
        key: &[u8],
        event: &'static str,
        now_ms: u64,
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<R, WrongType> {
        let has_expired =
            |record: &Record| record.field_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms);
        if !self.selected().field_expiries.is_empty()
            && self.selected().stored(key).is_some_and(has_expired)
        {
            self.purge_fields(key, now_ms);
        }
        self.edit_stored(key, Event::of(T::TYPE, event), now_ms, change)
    }

    fn purge_fields(&mut self, key: &[u8], now_ms: u64) {
        // At time 0 the hash is visible, though all of its fields may have expired.
        let _ = self.edit_stored(key, Event::of(Hash::TYPE, "hexpired"), 0, |hash: &mut Hash| {
            hash.purge(now_ms)
        });
    }

    fn edit_stored<T: Typed, R>(
        &mut self,
        key: &[u8],
        event: Event,
        now_ms: u64,
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<R, WrongType> {
        let Self { databases, selected, scratch, undo, revision, .. } = self;
        let database = &mut databases[*selected];
        let (position, seed) = (database.order.position(key), database.order.seed);
        let record = database.stored_at(position, key).filter(|record| record.is_live(now_ms));
        let expiry_ms = record.and_then(Record::expires_at_ms);
        let tracked = |typed: &mut T| {
            let edits = typed.edits();
            (change(typed), typed.edits() != edits)
        };
        // `is_void` is `None` if nothing has changed.
        let (result, is_void) = match record {
            Some(record) if record.large().and_then(T::of).is_some() => {
                if let Some(undo) = undo {
                    undo.save_once(*selected, record);
                }
                let edited = database.update(position, key, |record| {
                    record.edit_large(*revision + 1, scratch, tracked)
                });
                edited.flatten().ok_or(WrongType)?
            }
            _ => {
                let mut typed = match record {
                    Some(record) => record.collection::<T>(seed)?.into_owned(),
                    None => T::new(seed),
                };
                let (result, is_changed) = tracked(&mut typed);
                let collection: Collection = typed.into();
                if is_changed {
                    self.insert_at(position, key, Value::Collection(&collection), expiry_ms);
                }
                (result, is_changed.then(|| collection.is_void()))
            }
        };
        if let Some(is_void) = is_void {
            self.note_modified(key, event);
            if is_void {
                self.delete(key, 0, Event::DEL);
            }
        }
        Ok(result)
    }

    /// Changes when the record of `key` expires; does nothing if there is none in memory.
    pub fn set_expiry(&mut self, key: &[u8], expires_at_ms: Option<u64>) {
        let Some(record) = self.selected().stored(key).cloned() else { return };
        self.insert_at(record.position(), key, record.stored_value(), expires_at_ms);
        let event = Event::generic(if expires_at_ms.is_some() { "expire" } else { "persist" });
        self.note(Noted { expires_at_ms, ..Noted::new(Kind::Expiry, key, &[]) }, event);
    }

    /// Removes the record of `key`, whether visible at `now_ms` or not, and returns it.
    pub fn remove(&mut self, key: &[u8], now_ms: u64) -> Option<Arc<Record>> {
        let record = self.selected().stored(key).cloned();
        self.delete(key, now_ms, Event::DEL);
        record.map(Arc::new)
    }

    /// Removes the record of `key`, and returns whether it was visible at `now_ms`.
    pub(crate) fn delete(&mut self, key: &[u8], now_ms: u64, event: Event) -> bool {
        let database = &mut self.databases[self.selected];
        let Some(record) = database.take(key) else { return false };
        let group = database.order.removal_group(record.position());
        let was_live = record.is_live(now_ms);
        let highest =
            database.removed.as_mut().and_then(|removed| removed.note(group, record.version()));
        self.save(|| Undo::Removal { group, highest });
        self.retire(record);
        match was_live {
            true => self.note(Noted::new(Kind::Removed, key, &[]), event),
            false => self.note(Noted::new(Kind::Expired, key, &[]), Event::EXPIRED),
        }
        self.expired_keys += u64::from(!was_live);
        was_live
    }

    /// Removes all records. Their memory is freed by later calls of [`Store::free_cleared`].
    pub fn clear(&mut self) {
        let (selected, revision) = (self.selected, self.revision);
        for index in 0..self.used {
            if index == 0 || self.databases[index].len > 0 {
                self.select(index);
                self.clear_up_to(revision);
            }
        }
        self.select(selected);
    }

    pub(crate) fn clear_selected(&mut self) {
        self.clear_up_to(self.revision);
    }

    /// Empties the selected database, whose versions are at most `revision`.
    fn clear_up_to(&mut self, revision: u64) {
        let database = &mut self.databases[self.selected];
        let removed = database.removed.as_ref().map(|_| RemovedVersions::new(revision));
        let old = core::mem::replace(database, Database::new(database.order, removed));
        database.counts_names = old.counts_names;
        database.accounts.clone_from(&old.accounts);
        database.accounts.iter_mut().for_each(|account| account.bytes = 0);
        match &mut self.undo {
            Some(undo) => undo.push(self.selected, Undo::Clear(Box::new(old))),
            None => self.free_later(old),
        }
        self.note(Noted::new(Kind::Cleared, &[], &[]), Event::NONE);
    }

    pub(super) fn free_later(&mut self, database: Database) {
        if database.len > 0 {
            self.cleared.push(database);
        }
    }

    /// Whether there is memory for [`Store::free_cleared`] to free.
    pub fn has_cleared(&self) -> bool {
        !self.cleared.is_empty()
    }

    /// Frees the memory of about a thousand records that were cleared.
    pub fn free_cleared(&mut self) {
        self.cleared.pop_if(Database::free_some);
    }

    /// Exchanges the contents of two databases.
    pub(crate) fn swap(&mut self, first: usize, second: usize) {
        let (selected, revision) = (self.selected, self.revision);
        // The keys that leave count as removed.
        let removed = [first, second].map(|index| {
            let database = &self.databases[index];
            let unchanged = database.removed.clone().filter(|_| database.len == 0);
            let mut removed = unchanged.unwrap_or(RemovedVersions::new(revision));
            removed.arrival = revision + 1;
            (index, removed)
        });
        self.databases.swap(first, second);
        self.save(|| Undo::Swap(first, second));
        for (index, removed) in removed {
            self.select(index);
            let old = self.databases[index].removed.replace(removed);
            self.save(|| Undo::Removals(old));
            self.note(Noted::new(Kind::Swapped, &[], &[]), Event::NONE);
        }
        self.select(selected);
    }

    /// Removes up to `records_max` records that have expired at `now_ms`, the longest expired
    /// first. The expired fields of a hash count as one record.
    pub fn purge_expired(&mut self, now_ms: u64, records_max: usize) -> usize {
        let (selected, mut purged) = (self.selected, 0);
        for index in 0..self.used {
            self.selected = index;
            while purged < records_max
                && self.selected().next_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms)
            {
                let first = |deadlines| due(deadlines, now_ms).next().cloned();
                match (first(&self.selected().expiries), first(&self.selected().field_expiries)) {
                    (Some(key), _) => _ = self.delete(&key, now_ms, Event::EXPIRED),
                    (None, key) => self.purge_fields(&key.unwrap_or_default(), now_ms),
                }
                purged += 1;
            }
        }
        self.selected = selected;
        purged
    }

    fn insert(&mut self, key: &[u8], value: Value<'_>, expires_at_ms: Option<u64>) {
        self.insert_at(self.selected().order.position(key), key, value, expires_at_ms);
    }

    /// Puts a record in place, with the version of the next change.
    fn insert_at(
        &mut self,
        position: u64,
        key: &[u8],
        value: Value<'_>,
        expires_at_ms: Option<u64>,
    ) {
        let record =
            Record::new(position, key, value, expires_at_ms, self.revision + 1, &mut self.scratch);
        match self.databases[self.selected].put(key, record) {
            Some(replaced) => self.retire(replaced),
            None => {
                self.save(|| Undo::Creation(key.into()));
                self.notify(key, Event::NEW);
            }
        }
    }

    /// Frees a record that has left the database, unless a script may need it back.
    fn retire(&mut self, record: Record) {
        match &mut self.undo {
            Some(undo) => undo.push(self.selected, Undo::Record(record)),
            None => {
                offload_if(record.large().is_some_and(|large| large.bytes() >= LONG_BYTES), || {
                    drop(record)
                })
            }
        }
    }

    fn save(&mut self, step: impl FnOnce() -> Undo) {
        if let Some(undo) = &mut self.undo {
            undo.push(self.selected, step());
        }
    }

    fn note_modified(&mut self, key: &[u8], event: Event) {
        self.note(Noted::new(Kind::Modified, key, event.name.as_bytes()), event);
    }

    fn note(&mut self, change: Noted, event: Event) {
        self.log(change);
        self.revision += 1;
        self.notify(change.key, event);
    }

    fn log(&mut self, change: Noted) {
        let expires_at_ms = change.expires_at_ms.map(|at_ms| self.to_unix_ms(at_ms));
        self.changes.push(Noted { database: self.selected as u8, expires_at_ms, ..change });
    }
}
