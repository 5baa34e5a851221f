//! One user's share of the memory of one database. Owned by the database; see `quota.rs`.

use alloc::vec::Vec;

use bytes::Bytes;
use squall_resp::glob;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Account {
    pub user: Bytes,
    /// The globs of the keys that the user may write.
    pub patterns: Vec<Bytes>,
    /// Invariant: the memory accounted to the records that the account covers.
    pub bytes: u64,
}

impl Account {
    pub fn covers(&self, key: &[u8]) -> bool {
        self.patterns.iter().any(|pattern| pattern == "*" || glob::matches(pattern, key))
    }
}
