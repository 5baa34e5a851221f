//! A point-in-time view of the store, which another task writes as a snapshot (`snapshot/`).

use alloc::vec::Vec;

use squall_script::Catalog;

use super::database::DatabaseView;
use super::hash::HASH_BITS;
use super::{ColdRule, Database, Record, Store, bucket};

/// A point-in-time view of all records; see [`Store::view`].
#[derive(Clone, Debug)]
pub struct StoreView {
    /// Those that a snapshot of this level has.
    pub(super) databases: Vec<DatabaseView>,
    pub(super) level: u32,
    pub(super) revision: u64,
    /// What lies between the records and the scripts in a snapshot.
    pub(super) trailer: Vec<u8>,
    pub(super) scripts: Catalog,
    pub(super) cold_rule: ColdRule,
    /// A command has lacked a cold value, so no snapshot may have this state.
    pub(super) is_broken: bool,
}

impl Store {
    /// Returns a point-in-time view for another task. Copies one pointer per bucket.
    pub fn view(&self) -> StoreView {
        self.debug_assert_invariants();
        let databases = self.databases[..self.snapshot_databases()].iter();
        StoreView {
            databases: databases.map(Database::view).collect(),
            level: self.level,
            revision: self.revision,
            trailer: self.encode_trailer(),
            scripts: self.scripts.clone(),
            cold_rule: self.cold_rule(),
            is_broken: self.has_tier_failure(),
        }
    }
}

impl StoreView {
    /// Counts the records, including expired ones that await a purge.
    pub fn len(&self) -> usize {
        self.databases.iter().map(|database| database.len).sum()
    }

    /// Whether there is no record.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the records, ordered by database, position and key.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        let databases = self.databases.iter();
        databases.flat_map(|database| bucket::records_from(&database.buckets, 0, HASH_BITS))
    }
}
