//! A packed sequence of changes: the store and the change feed add one without an allocation.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::ChangeKind;
use crate::codec::{put_bytes, put_optional, take_optional, take_slice};

/// A value from this size on is shared with the store. A smaller one is copied: a shared value has
/// a reference count in memory of its own, which the next write must fetch.
const SHARED_BYTES_MIN: usize = 4 * 1024;
/// A log that is truncated returns its capacity beyond this.
const RETAINED_BYTES_MAX: usize = 1 << 20;

/// The event with which the store removes the expired fields of a hash.
pub(super) const FIELDS_EXPIRED: &str = "hexpired";

// The first byte of an encoded change: 4 bits database | 1 bit "is shared" | 3 bits kind.
const DATABASE_SHIFT: u32 = 4;
const IS_SHARED: u8 = 0b1000;
const KIND_MASK: u8 = 0b0111;

/// The variants of [`ChangeKind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Set,
    Appended,
    Expiry,
    Modified,
    Removed,
    Expired,
    Cleared,
    Swapped,
}

impl Kind {
    /// In the order of the variants.
    const ALL: [Kind; 8] = [
        Kind::Set,
        Kind::Appended,
        Kind::Expiry,
        Kind::Modified,
        Kind::Removed,
        Kind::Expired,
        Kind::Cleared,
        Kind::Swapped,
    ];
}

/// A change that borrows its bytes.
#[derive(Clone, Copy)]
pub struct ChangeRef<'a> {
    pub(crate) kind: Kind,
    pub database: u8,
    /// Empty if the change concerns all keys.
    pub(super) key: &'a [u8],
    /// In Unix time once the change is in a log.
    pub(super) expires_at_ms: Option<u64>,
    /// The value, the suffix, or the name of the event.
    pub(super) value: &'a [u8],
    /// The same bytes, if they can be shared.
    pub(super) shared: Option<&'a Bytes>,
}

impl<'a> ChangeRef<'a> {
    pub(super) fn new(kind: Kind, key: &'a [u8], value: &'a [u8]) -> Self {
        Self { kind, database: 0, key, expires_at_ms: None, value, shared: None }
    }

    pub(super) fn modified(key: &'a [u8], event: &'a str) -> Self {
        Self::new(Kind::Modified, key, event.as_bytes())
    }

    pub(super) fn of_key(kind: Kind, key: &'a [u8]) -> Self {
        Self::new(kind, key, &[])
    }

    pub(super) fn of_all_keys(kind: Kind) -> Self {
        Self::new(kind, &[], &[])
    }

    /// Returns `None` if it concerns all keys.
    #[inline]
    pub fn key(&self) -> Option<&'a [u8]> {
        match self.kind {
            Kind::Cleared | Kind::Swapped => None,
            _ => Some(self.key),
        }
    }

    /// Whether time has caused it, and no client.
    pub fn is_expiry(&self) -> bool {
        match self.kind {
            Kind::Expired => true,
            Kind::Modified => self.value == FIELDS_EXPIRED.as_bytes(),
            _ => false,
        }
    }

    /// Returns the change as a watcher of its database sees it.
    pub fn to_kind(self) -> ChangeKind {
        let key = self.key.into();
        let expires_at_ms = self.expires_at_ms;
        match self.kind {
            Kind::Set => ChangeKind::Set { key, value: self.to_value(), expires_at_ms },
            Kind::Appended => ChangeKind::Appended { key, suffix: self.to_value() },
            Kind::Expiry => ChangeKind::Expiry { key, expires_at_ms },
            Kind::Modified => {
                ChangeKind::Modified { key, event: String::from_utf8_lossy(self.value).into() }
            }
            Kind::Removed => ChangeKind::Removed { key },
            Kind::Expired => ChangeKind::Expired { key },
            Kind::Cleared => ChangeKind::Cleared,
            Kind::Swapped => ChangeKind::Swapped,
        }
    }

    fn to_value(self) -> Bytes {
        self.shared.cloned().unwrap_or_else(|| Bytes::copy_from_slice(self.value))
    }
}

impl<'a> From<&'a ChangeKind> for ChangeRef<'a> {
    fn from(kind: &'a ChangeKind) -> Self {
        match kind {
            ChangeKind::Set { key, value, expires_at_ms } => Self {
                expires_at_ms: *expires_at_ms,
                shared: Some(value),
                ..Self::new(Kind::Set, key, value)
            },
            ChangeKind::Appended { key, suffix } => {
                Self { shared: Some(suffix), ..Self::new(Kind::Appended, key, suffix) }
            }
            ChangeKind::Expiry { key, expires_at_ms } => {
                Self { expires_at_ms: *expires_at_ms, ..Self::of_key(Kind::Expiry, key) }
            }
            ChangeKind::Modified { key, event } => Self::modified(key, event),
            ChangeKind::Removed { key } => Self::of_key(Kind::Removed, key),
            ChangeKind::Expired { key } => Self::of_key(Kind::Expired, key),
            ChangeKind::Cleared => Self::of_all_keys(Kind::Cleared),
            ChangeKind::Swapped => Self::of_all_keys(Kind::Swapped),
            ChangeKind::InDatabase(database, kind) => {
                Self { database: *database, ..Self::from(&**kind) }
            }
        }
    }
}

/// A place between two changes of a log: the sizes that the log had there.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    len: usize,
    encoded_len: usize,
    shared_len: usize,
    shared_bytes: usize,
}

/// Changes in the order of their revisions.
#[derive(Debug, Default)]
pub struct ChangeLog {
    /// The number of changes in `encoded`.
    len: usize,
    /// For each change: its first byte, the key, the expiry, and the value unless that is shared.
    encoded: Vec<u8>,
    /// Invariant: one value for each change with [`IS_SHARED`], in their order.
    shared: Vec<Bytes>,
    /// Invariant: the sum of the lengths in `shared`.
    shared_bytes: usize,
}

impl ChangeLog {
    pub fn with_capacity(bytes: usize) -> Self {
        Self { encoded: Vec::with_capacity(bytes), ..Self::default() }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the size of the changes, with their shared values.
    #[inline]
    pub fn bytes(&self) -> u64 {
        (self.encoded.len() + self.shared_bytes) as u64
    }

    pub(crate) fn end(&self) -> Mark {
        Mark {
            len: self.len,
            encoded_len: self.encoded.len(),
            shared_len: self.shared.len(),
            shared_bytes: self.shared_bytes,
        }
    }

    /// Removes the changes after `end`.
    pub(super) fn truncate(&mut self, end: Mark) {
        debug_assert!(end.len <= self.len, "the mark is of changes that were removed");
        self.len = end.len;
        self.encoded.truncate(end.encoded_len);
        self.encoded.shrink_to(RETAINED_BYTES_MAX);
        self.shared.truncate(end.shared_len);
        self.shared_bytes = end.shared_bytes;
    }

    pub(crate) fn clear(&mut self) {
        self.truncate(Mark::default());
    }

    /// Returns how many bytes the change takes.
    #[inline]
    pub fn push(&mut self, change: ChangeRef) -> usize {
        let bytes_before = self.bytes();
        let is_shared = change.value.len() >= SHARED_BYTES_MIN;
        let shared_bit = if is_shared { IS_SHARED } else { 0 };
        self.encoded.push(change.database << DATABASE_SHIFT | shared_bit | change.kind as u8);
        put_bytes(&mut self.encoded, change.key);
        put_optional(&mut self.encoded, change.expires_at_ms);
        if is_shared {
            self.shared.push(change.to_value());
            self.shared_bytes += change.value.len();
        } else {
            put_bytes(&mut self.encoded, change.value);
        }
        self.len += 1;
        (self.bytes() - bytes_before) as usize
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = ChangeRef<'_>> {
        self.after(Mark::default())
    }

    #[inline]
    pub(crate) fn after(&self, start: Mark) -> impl Iterator<Item = ChangeRef<'_>> {
        let mut rest = &self.encoded[start.encoded_len..];
        let mut shared_values = self.shared[start.shared_len..].iter();
        core::iter::from_fn(move || {
            let head = *rest.split_off_first()?;
            let key = take_slice(&mut rest)?;
            let expires_at_ms = take_optional(&mut rest)?;
            let shared = if head & IS_SHARED == 0 { None } else { shared_values.next() };
            let value = match shared {
                Some(shared) => shared,
                None => take_slice(&mut rest)?,
            };
            let kind = Kind::ALL[usize::from(head & KIND_MASK)];
            let database = head >> DATABASE_SHIFT;
            Some(ChangeRef { kind, database, key, expires_at_ms, value, shared })
        })
    }
}
