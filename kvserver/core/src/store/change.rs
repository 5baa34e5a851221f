//! Changes of the store, as watchers receive them.
//!
//! Each change increments the store's revision. A record's version is the revision of its last
//! change, so a key never repeats a version, even if it is deleted and created again.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;

use bytes::Bytes;

/// One change of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Counts from 1, without gaps.
    pub revision: u64,
    /// The operation and its operands.
    pub kind: ChangeKind,
}

/// A change of one key or of all keys. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum ChangeKind {
    /// The key was created or overwritten.
    Set { key: Arc<[u8]>, value: Bytes, expires_at_ms: Option<u64> },
    /// The value grew by `suffix`.
    Appended { key: Arc<[u8]>, suffix: Bytes },
    /// The expiry was set or removed.
    Expiry { key: Arc<[u8]>, expires_at_ms: Option<u64> },
    /// A command deleted the key.
    Removed { key: Arc<[u8]> },
    /// The key expired and was removed.
    Expired { key: Arc<[u8]> },
    /// All keys were removed.
    Cleared,
    /// A collection or a part of a string changed. `event` is the keyspace event, such as `lpush`.
    Modified { key: Arc<[u8]>, event: String },
    /// All keys were exchanged for those of another database.
    Swapped,
    /// A change in the database of this number, which is not 0.
    InDatabase(u8, Box<ChangeKind>),
}

impl ChangeKind {
    fn key(&self) -> Option<&[u8]> {
        match self {
            Self::Set { key, .. }
            | Self::Appended { key, .. }
            | Self::Expiry { key, .. }
            | Self::Removed { key }
            | Self::Expired { key }
            | Self::Modified { key, .. } => Some(key),
            Self::Cleared | Self::Swapped => None,
            Self::InDatabase(_, kind) => kind.key(),
        }
    }
}

impl Change {
    /// Returns the changed key, or `None` if all keys changed.
    pub fn key(&self) -> Option<&[u8]> {
        self.kind.key()
    }

    /// Estimates its size in memory.
    #[doc(hidden)]
    pub fn bytes(&self) -> usize {
        let payload = match &self.kind {
            ChangeKind::Set { value, .. } => value.len(),
            ChangeKind::Appended { suffix, .. } => suffix.len(),
            _ => 0,
        };
        size_of::<Self>() + self.key().map_or(0, <[u8]>::len) + payload
    }
}
