//! What a private store needs to run commands on the keys of others: records that it shares with a
//! partition's store, and records that travel between nodes.
//!
//! Such a record travels as its type (u8), its expiry in log time (an optional varint), and its
//! value as in a snapshot. Log entries store that form.

use alloc::vec::Vec;

use super::record::Value;
use super::types::{Collection, Type};
use super::{Event, Record, Store, Unreadable};
use crate::codec;

impl Record {
    pub(crate) fn to_travelling(&self) -> Vec<u8> {
        let mut out = vec![self.value_type() as u8];
        codec::put_optional(&mut out, self.expires_at_ms());
        self.encode_value(&mut |bytes| out.extend_from_slice(bytes));
        out
    }
}

impl Store {
    /// An empty string, for a key whose existence alone matters.
    pub(crate) const TRAVELLING_STUB: &[u8] = &[Type::String as u8, 0];

    /// Sets `key` to a travelling record. Returns `None`, without effect, if that is malformed.
    pub(crate) fn set_travelling(&mut self, key: &[u8], record: &[u8], event: Event) -> Option<()> {
        let (&type_number, mut encoded) = record.split_first()?;
        let expiry_ms = codec::take_optional(&mut encoded)?;
        if type_number == Type::String as u8 {
            self.set_string(key, encoded, expiry_ms, event);
        } else {
            let collection = Collection::decode(type_number, encoded, self.seed())?;
            self.set_value(key, Value::Collection(&collection), expiry_ms, event);
        }
        Some(())
    }

    /// Returns an empty store in which commands have the results that they have in this one.
    pub(crate) fn draft(&self, emptied: Option<Store>) -> Store {
        let mut draft = emptied.unwrap_or_else(|| Store::at_level(self.hash_key(), self.level));
        draft.raise_level(self.level);
        (draft.revision, draft.skew_ms, draft.settings) =
            (self.revision, self.skew_ms, self.settings);
        draft
    }

    /// Takes a record of `original`, whose value stays shared until either store changes it.
    pub(crate) fn share(
        &mut self,
        original: &Store,
        database: u8,
        key: &[u8],
    ) -> Result<(), Unreadable> {
        let Some(record) = original.database(database.into()).stored(key) else { return Ok(()) };
        // A new record, because this store has no tier.
        let (position, expiry_ms) = (record.position(), record.expires_at_ms());
        let (version, loaded) = (record.version(), original.load(record)?);
        let own = Record::new(
            position,
            key,
            loaded.stored_value(),
            expiry_ms,
            version,
            &mut self.scratch,
        );
        self.select(database.into());
        self.databases[self.selected].put(key, own);
        Ok(())
    }

    /// Removes a record without a change, and keeps the memory of its database.
    pub(crate) fn unshare(&mut self, database: u8, key: &[u8]) {
        self.databases[usize::from(database)].take(key).into_iter().for_each(Record::free);
    }
}
