//! Counts the memory of the users that have a limit on it: that of all keys which they may write.
//!
//! The counts follow from the records and the users, so snapshots omit them.

use alloc::vec::Vec;

use bytes::Bytes;
use squall_resp::glob;

use super::{Record, Store};
use crate::acl::Limit;
use crate::command::LONG_COST;
use crate::host::offload_if;

/// One user's share of one database.
#[derive(Clone, Debug)]
pub(super) struct Account {
    pub user: Bytes,
    pub patterns: Vec<Bytes>,
    pub bytes: u64,
}

impl Account {
    pub fn covers(&self, key: &[u8]) -> bool {
        self.patterns.iter().any(|pattern| pattern == "*" || glob::matches(pattern, key))
    }
}

impl Store {
    /// Returns 0 for a user without a limit.
    pub(crate) fn bytes_of(&self, user: &[u8]) -> u64 {
        let accounts = self.used_databases().iter().flat_map(|database| &database.accounts);
        accounts.filter(|account| account.user == user).map(|account| account.bytes).sum()
    }

    /// Returns the memory that the limits on the whole store count.
    #[inline]
    pub fn counted_bytes(&self) -> u64 {
        self.bytes() + self.scripts.retained_bytes()
    }

    /// Starts to count the names of groups and consumers. Takes one pass over all keys.
    pub(crate) fn count_names(&mut self) {
        for database in self.databases.iter_mut() {
            offload_if(database.len >= LONG_COST, || database.count_names());
        }
    }

    /// Adapts the accounts to the users. New patterns take one pass over all keys.
    pub(crate) fn update_accounts(&mut self) {
        for database in self.databases.iter_mut() {
            let old = core::mem::take(&mut database.accounts);
            for user in self.users.iter().filter(|user| user.limit(Limit::Memory) > 0) {
                let patterns = user.writable_patterns();
                let known = old.iter().find(|old| old.patterns == patterns).map(|old| old.bytes);
                let account = Account { user: user.name.clone(), patterns, bytes: 0 };
                let count = || {
                    let own = |record: &&Record| account.covers(record.key());
                    let records = database.records_from(0).filter(own);
                    records.map(|record| database.bytes_of(record)).sum()
                };
                let bytes = known.unwrap_or_else(|| offload_if(database.len >= LONG_COST, count));
                database.accounts.push(Account { bytes, ..account });
            }
        }
    }
}
