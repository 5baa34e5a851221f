//! The writes to single keys of the selected database. Each gets a revision, enters the change log,
//! and can be rolled back while a script runs.

use bytes::Bytes;

use super::change_log::{ChangeRef, FIELDS_EXPIRED, Kind};
use super::database::{BEFORE_EXPIRIES_MS, Due};
use super::patch::Patch;
use super::record::{Edit, PACKED_STRING_BYTES_MAX, Value};
use super::types::{Collection, Hash, Typed};
use super::undo::Undo;
use super::{Event, Record, Store, WrongType};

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
        self.set_value(key, self.string_layout.copy(value), expires_at_ms, event);
    }

    /// Sets `key` to the value and the expiry of another record.
    pub(crate) fn set_copy(&mut self, key: &[u8], source: &Record, event: Event) {
        self.set_value(key, source.stored_value(), source.expires_at_ms(), event);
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
        if collection.removes_key() {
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
            Some(string) => ChangeRef {
                shared: value.shared(),
                expires_at_ms,
                ..ChangeRef::new(Kind::Set, key, string)
            },
            None => ChangeRef::modified(key, event.name),
        };
        // The change is logged first, because it borrows the value that the record takes.
        self.push_change(change);
        let old_type = self.overwritten_type(key, event);
        self.put_record(self.selected().order.position(key), key, value, expires_at_ms);
        self.revision += 1;
        if let Some(old_type) = old_type {
            self.notify_overwritten(key, old_type);
        }
        self.notify(key, event);
    }

    /// Appends to a string and keeps its expiry. Returns the new length, or `None` if it is absent.
    pub fn append(&mut self, key: &[u8], suffix: &[u8]) -> Option<usize> {
        let offset = self.selected().stored(key)?.value_slice().len();
        let length = offset + suffix.len();
        self.patch_record(key, Patch { offset, bytes: suffix, length }, self.next_revision());
        self.log_and_notify(ChangeRef::new(Kind::Appended, key, suffix), Event::string("append"));
        Some(length)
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
        let old_length = match self.get(key, now_ms) {
            Some(record) => record.value_slice().len(),
            None => {
                let position = self.selected().order.position(key);
                self.put_record(position, key, self.string_layout.copy(b""), None);
                0
            }
        };
        let length = old_length.max(offset + bytes.len());
        self.patch_record(key, Patch { offset, bytes, length }, self.next_revision());
        self.log_and_notify(ChangeRef::modified(key, event.name), event);
    }

    /// Changes the string of a stored record, and gives it `version`. Logs no change.
    pub(super) fn patch_record(&mut self, key: &[u8], patch: Patch, version: u64) {
        let Self { databases, selected, scratch, undo, string_layout, .. } = self;
        let database = &mut databases[*selected];
        let position = database.order.position(key);
        database.update(position, key, |record| {
            let old = record.to_value();
            let expires_at_ms = record.expires_at_ms();
            if let Some(log) = undo {
                log.push(*selected, Undo::of_patch(key, patch, &old, record.version()));
            }
            // The record gives up its share of the string, so that the patch need not copy it.
            *record = Record::new(position, key, Value::Shared(Bytes::new()), None, 0, scratch);
            let new = patch.apply(old);
            let value = if new.len() <= PACKED_STRING_BYTES_MAX {
                string_layout.copy(&new)
            } else {
                Value::Shared(new)
            };
            *record = Record::new(position, key, value, expires_at_ms, version, scratch);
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
        if self.selected().has_expired_fields(key, now_ms) {
            self.purge_fields(key, now_ms);
        }
        self.edit_stored(key, Event::of(T::TYPE, event), now_ms, change)
    }

    fn purge_fields(&mut self, key: &[u8], now_ms: u64) {
        let event = Event::of(Hash::TYPE, FIELDS_EXPIRED);
        // The hash must be found even if all of its fields have expired. Only hashes have such
        // fields, so the type is right.
        let _ = self.edit_stored(key, event, BEFORE_EXPIRIES_MS, |hash: &mut Hash| {
            hash.purge(now_ms);
        });
    }

    /// As [`Store::edit`], but `change` also sees the fields that have expired.
    fn edit_stored<T: Typed, R>(
        &mut self,
        key: &[u8],
        event: Event,
        now_ms: u64,
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<R, WrongType> {
        let version = self.next_revision();
        let Self { databases, selected, scratch, undo, .. } = self;
        let database = &mut databases[*selected];
        let position = database.order.position(key);
        let seed = database.order.seed;
        let record = database.stored_at(position, key).filter(|record| record.is_live(now_ms));
        let (result, edit) = match record {
            // A large collection changes in place.
            Some(record) if record.large().and_then(T::of).is_some() => {
                if let Some(log) = undo {
                    log.save_once(*selected, record);
                }
                let edit = |record: &mut Record| record.edit_large(version, scratch, change);
                database.update(position, key, edit).flatten().ok_or(WrongType)?
            }
            // A small one is unpacked, and gets a new record.
            _ => {
                let expires_at_ms = record.and_then(Record::expires_at_ms);
                let mut typed = match record {
                    Some(record) => record.collection::<T>(seed)?.into_owned(),
                    None => T::new(seed),
                };
                let (result, edit) = Edit::observe(&mut typed, change);
                if edit != Edit::Unchanged {
                    self.put_record(position, key, Value::Collection(&typed.into()), expires_at_ms);
                }
                (result, edit)
            }
        };
        if edit != Edit::Unchanged {
            self.log_and_notify(ChangeRef::modified(key, event.name), event);
        }
        if edit == Edit::Emptied {
            self.delete(key, BEFORE_EXPIRIES_MS, Event::DEL);
        }
        Ok(result)
    }

    /// Changes when the record of `key` expires; does nothing if there is none in memory.
    pub fn set_expiry(&mut self, key: &[u8], expires_at_ms: Option<u64>) {
        let Some(record) = self.selected().stored(key).cloned() else { return };
        if record.is_saved() {
            let changed = record.with_expiry(expires_at_ms, self.next_revision());
            self.databases[self.selected].put(key, changed);
            self.retire(record);
        } else {
            self.put_record(record.position(), key, record.stored_value(), expires_at_ms);
            if let Some(log) = &mut self.undo
                && record.shared().is_some()
            {
                log.keep_only_expiry();
            }
        }
        let change = ChangeRef { expires_at_ms, ..ChangeRef::of_key(Kind::Expiry, key) };
        let event = if expires_at_ms.is_some() { "expire" } else { "persist" };
        self.log_and_notify(change, Event::generic(event));
    }

    /// Changes the version of a record, which counts as no change.
    pub(crate) fn set_version(&mut self, database: usize, key: &[u8], version: u64) {
        let database = &mut self.databases[database];
        let Some(record) = database.stored(key).filter(|it| it.version() != version) else {
            return;
        };
        let (position, expiry_ms) = (record.position(), record.expires_at_ms());
        database.exchange(if record.is_saved() {
            record.with_expiry(expiry_ms, version)
        } else {
            Record::new(
                position,
                key,
                record.stored_value(),
                expiry_ms,
                version,
                &mut alloc::vec![],
            )
        });
    }

    /// Removes the record of `key`, and returns whether it was visible at `now_ms`.
    pub(crate) fn delete(&mut self, key: &[u8], now_ms: u64, event: Event) -> bool {
        let database = &mut self.databases[self.selected];
        let Some(record) = database.take(key) else { return false };
        let was_live = record.is_live(now_ms);
        if let Some(removed) = &mut database.removed {
            let group = database.order.removal_group(record.position());
            let previous = removed.insert(group, record.version());
            self.save_undo(|| Undo::RestoreRemovalGroup { group, previous });
        }
        self.retire(record);
        if was_live {
            self.log_and_notify(ChangeRef::of_key(Kind::Removed, key), event);
        } else {
            self.log_and_notify(ChangeRef::of_key(Kind::Expired, key), Event::EXPIRED);
            self.expired_keys += 1;
        }
        was_live
    }

    /// Removes up to `records_max` records that have expired at `now_ms`, the longest expired
    /// first. The expired fields of a hash count as one record.
    pub fn purge_expired(&mut self, now_ms: u64, records_max: usize) -> usize {
        let selected = self.selected;
        let mut purged = 0;
        for index in 0..self.used {
            self.selected = index;
            while purged < records_max
                && let Some(due) = self.next_due(now_ms)
            {
                match due {
                    Due::Key(key) => _ = self.delete(&key, now_ms, Event::EXPIRED),
                    Due::Fields(key) => self.purge_fields(&key, now_ms),
                }
                purged += 1;
            }
        }
        self.selected = selected;
        purged
    }

    fn next_revision(&self) -> u64 {
        self.revision + 1
    }

    /// Puts a record in place, with the version of the next change. Logs no change.
    fn put_record(
        &mut self,
        position: u64,
        key: &[u8],
        value: Value<'_>,
        expires_at_ms: Option<u64>,
    ) {
        let version = self.next_revision();
        let record = Record::new(position, key, value, expires_at_ms, version, &mut self.scratch);
        match self.databases[self.selected].put(key, record) {
            Some(replaced) => self.retire(replaced),
            None => {
                self.save_undo(|| Undo::RemoveKey(key.into()));
                self.notify(key, Event::NEW);
            }
        }
    }

    /// Frees a record that has left the database, unless a script may need it back.
    fn retire(&mut self, record: Record) {
        match &mut self.undo {
            Some(log) => log.push(self.selected, Undo::RestoreRecord(record)),
            None => record.free(),
        }
    }

    fn log_and_notify(&mut self, change: ChangeRef, event: Event) {
        self.log_change(change);
        self.notify(change.key, event);
    }

    /// Adds a change of the selected database to the change log, and increments the revision.
    pub(super) fn log_change(&mut self, change: ChangeRef) {
        self.push_change(change);
        self.revision += 1;
    }

    fn push_change(&mut self, change: ChangeRef) {
        debug_assert!(self.selected < self.used);
        let expires_at_ms = change.expires_at_ms.map(|at_ms| self.to_unix_ms(at_ms));
        self.changes.push(ChangeRef { database: self.selected as u8, expires_at_ms, ..change });
    }
}
