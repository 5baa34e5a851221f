//! A private store that shares records with that of a partition; see `state_machine/drafts.rs`.

use super::{Record, Store, Unreadable};
use crate::host::paced;

impl Store {
    /// Only the log gives a write its version. Those in a draft begin here, far above real ones.
    pub(crate) const DRAFT_REVISION: u64 = i64::MAX as u64 - u32::MAX as u64;

    /// Returns an empty store in which commands have the results that they have in this one.
    pub(crate) fn draft(&self, emptied: Option<Store>) -> Store {
        let mut draft = emptied.unwrap_or_else(|| Store::at_level(self.hash_key(), self.level));
        draft.raise_level(self.level);
        (draft.revision, draft.skew_ms, draft.settings) =
            (Self::DRAFT_REVISION, self.skew_ms, self.settings);
        (draft.users, draft.scripts) = (self.users.clone(), self.scripts.clone());
        draft.placement = self.placement.clone();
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

    /// Takes the records of a database whose keys are `wanted`. Cold values stay cold.
    pub(crate) fn share_all(
        &mut self,
        original: &Store,
        database: u8,
        wanted: impl Fn(&[u8]) -> bool,
    ) {
        self.select(database.into());
        let records = paced(original.database(database.into()).records_from(0));
        for record in records.filter(|record| wanted(record.key())) {
            self.databases[self.selected].put(record.key(), record.clone());
        }
    }

    /// Removes a record without a change, and keeps the memory of its database.
    pub(crate) fn unshare(&mut self, database: u8, key: &[u8]) {
        self.databases[usize::from(database)].take(key).into_iter().for_each(Record::free);
    }
}
