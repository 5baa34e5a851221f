//! Counts the memory of the users that have a limit on it: that of all keys which they may write.
//!
//! The counts follow from the records and the users, so snapshots omit them.

use squall_api::cost::LONG_COST;

use super::account::Account;
use super::users::Limit;
use super::{Database, Store};
use crate::host::offload_if;

impl Store {
    /// Returns the memory that counts against a user's limit; 0 for a user without one.
    #[doc(hidden)]
    pub fn user_bytes(&self, user: &[u8]) -> u64 {
        let accounts = self.used_databases().iter().flat_map(|database| &database.accounts);
        accounts.filter(|account| account.user == user).map(|account| account.bytes).sum()
    }

    /// Whether any user has a limit on memory.
    #[doc(hidden)]
    #[inline]
    pub fn has_accounts(&self) -> bool {
        !self.databases[0].accounts.is_empty()
    }

    /// Adapts the accounts to the users. New patterns take one pass over all keys.
    pub(crate) fn update_accounts(&mut self) {
        for database in self.databases.iter_mut() {
            let old_accounts = core::mem::take(&mut database.accounts);
            for user in self.users.iter().filter(|user| user.limit(Limit::Memory).is_some()) {
                let patterns = user.writable_patterns();
                let mut account = Account { user: user.name.clone(), patterns, bytes: 0 };
                let same = old_accounts.iter().find(|old| old.patterns == account.patterns);
                account.bytes = match same {
                    Some(old) => old.bytes,
                    None => count_bytes(&account, database),
                };
                database.accounts.push(account);
            }
            if database.accounts != old_accounts {
                database.forget_division();
            }
        }
    }
}

/// Computes the bytes of an account in one pass over all keys.
fn count_bytes(account: &Account, database: &Database) -> u64 {
    offload_if(database.stored_len() >= LONG_COST, || {
        let covered = database.records_from(0).filter(|record| account.covers(record.key()));
        covered.map(|record| database.bytes_of(record)).sum()
    })
}
