//! Migrates the store when the cluster's [feature level](squall_api::features) rises.
//!
//! A log replays from the first level on, so the store keeps the rules of every level.

use squall_api::cost::LONG_COST;
use squall_api::features::{REDIS_8, REMOVED_VERSIONS, SAFEGUARDS, TYPES, USERS};

use super::Store;
use super::removed::RemovedVersions;
use crate::host::offload_if;

impl Store {
    /// Returns the cluster's feature level. Commands above it are unknown.
    #[inline]
    pub(crate) fn level(&self) -> u32 {
        self.level
    }

    #[inline]
    pub(crate) fn has_types(&self) -> bool {
        self.level >= TYPES
    }

    /// Whether the store is at [`USERS`] or above.
    #[doc(hidden)]
    #[inline]
    pub fn has_users(&self) -> bool {
        self.level >= USERS
    }

    #[inline]
    pub(crate) fn has_safeguards(&self) -> bool {
        self.level >= SAFEGUARDS
    }

    /// Whether commands reply as in Redis 8, and not as in 7.0.
    #[inline]
    pub(crate) fn follows_redis_8(&self) -> bool {
        self.level >= REDIS_8
    }

    /// Migrates to `level`, unless the store has reached it. That can take a pass over all keys.
    #[inline]
    pub(crate) fn raise_level(&mut self, level: u32) {
        if level > self.level {
            self.migrate(level);
        }
    }

    #[cold]
    fn migrate(&mut self, level: u32) {
        let gained = self.level + 1..=level;
        if gained.contains(&REMOVED_VERSIONS) {
            self.databases[0].removed = Some(RemovedVersions::new(self.revision));
        }
        if gained.contains(&TYPES) {
            offload_if(self.stored_len() >= LONG_COST, || self.order_by_slot());
        }
        if gained.contains(&USERS) {
            self.ids.start_generation(self.hash_key());
        }
        if gained.contains(&SAFEGUARDS) {
            for database in self.databases.iter_mut() {
                offload_if(database.stored_len() >= LONG_COST, || database.count_names());
            }
        }
        self.level = level;
        self.debug_assert_invariants();
    }

    fn order_by_slot(&mut self) {
        for database in self.databases.iter_mut() {
            database.order_by_slot();
            // The keys now fall into other groups.
            database.removed = Some(RemovedVersions::new(self.revision));
        }
    }
}
