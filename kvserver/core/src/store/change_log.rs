//! A packed sequence of changes: the store and the change feed add one without an allocation.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::ChangeKind;
use crate::codec::{optional, put_bytes, put_varint, take_slice, take_varint};

/// A value from this size on is shared with the store. A smaller one is copied: a shared value has
/// a reference count in memory of its own, which the next write must fetch.
const SHARED_BYTES_MIN: usize = 4 * 1024;

/// The variants of [`ChangeKind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Set,
    Appended,
    Expiry,
    Modified,
    Removed,
    Expired,
    Cleared,
    Swapped,
}

/// A change that borrows its bytes.
#[derive(Clone, Copy)]
pub struct Noted<'a> {
    pub kind: Kind,
    pub database: u8,
    pub(super) key: &'a [u8],
    pub(super) expires_at_ms: Option<u64>,
    /// The value, the suffix, or the name of the event.
    pub(super) value: &'a [u8],
    /// The same bytes, if they can be shared.
    pub(super) shared: Option<&'a Bytes>,
}

impl<'a> Noted<'a> {
    pub(super) fn new(kind: Kind, key: &'a [u8], value: &'a [u8]) -> Self {
        Self { kind, database: 0, key, expires_at_ms: None, value, shared: None }
    }

    /// Returns `None` if it concerns all keys.
    pub fn key(&self) -> Option<&'a [u8]> {
        (!matches!(self.kind, Kind::Cleared | Kind::Swapped)).then_some(self.key)
    }

    /// Whether time has caused it, and no client.
    pub fn is_expiry(&self) -> bool {
        self.kind == Kind::Expired || (self.kind == Kind::Modified && self.value == b"hexpired")
    }

    /// Returns the change as a watcher of its database sees it.
    pub fn to_kind(self) -> ChangeKind {
        let (key, expires_at_ms) = (self.key.into(), self.expires_at_ms);
        let value = self.shared.cloned().unwrap_or_else(|| Bytes::copy_from_slice(self.value));
        match self.kind {
            Kind::Set => ChangeKind::Set { key, value, expires_at_ms },
            Kind::Appended => ChangeKind::Appended { key, suffix: value },
            Kind::Expiry => ChangeKind::Expiry { key, expires_at_ms },
            Kind::Modified => {
                ChangeKind::Modified { key, event: String::from_utf8_lossy(&value).into() }
            }
            Kind::Removed => ChangeKind::Removed { key },
            Kind::Expired => ChangeKind::Expired { key },
            Kind::Cleared => ChangeKind::Cleared,
            Kind::Swapped => ChangeKind::Swapped,
        }
    }
}

impl<'a> From<&'a ChangeKind> for Noted<'a> {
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
                Self { expires_at_ms: *expires_at_ms, ..Self::new(Kind::Expiry, key, &[]) }
            }
            ChangeKind::Modified { key, event } => Self::new(Kind::Modified, key, event.as_bytes()),
            ChangeKind::Removed { key } => Self::new(Kind::Removed, key, &[]),
            ChangeKind::Expired { key } => Self::new(Kind::Expired, key, &[]),
            ChangeKind::Cleared => Self::new(Kind::Cleared, &[], &[]),
            ChangeKind::Swapped => Self::new(Kind::Swapped, &[], &[]),
            ChangeKind::InDatabase(database, kind) => {
                Self { database: *database, ..Self::from(&**kind) }
            }
        }
    }
}

/// A place in a log: the changes, the encoded bytes, the shared values and their bytes before it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark(usize, usize, usize, usize);

#[derive(Debug, Default)]
pub struct ChangeLog {
    len: usize,
    /// For each: a byte with database, "is shared" and kind; the key; the expiry; the value.
    encoded: Vec<u8>,
    shared: Vec<Bytes>,
    shared_bytes: usize,
}

const IS_SHARED: u8 = 8;

impl ChangeLog {
    pub fn with_capacity(bytes: usize) -> Self {
        Self { encoded: Vec::with_capacity(bytes), ..Self::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub fn bytes(&self) -> u64 {
        (self.encoded.len() + self.shared_bytes) as u64
    }

    pub(crate) fn end(&self) -> Mark {
        Mark(self.len, self.encoded.len(), self.shared.len(), self.shared_bytes)
    }

    pub(crate) fn truncate(&mut self, Mark(len, bytes, shared, shared_bytes): Mark) {
        (self.len, self.shared_bytes) = (len, shared_bytes);
        self.encoded.truncate(bytes);
        self.encoded.shrink_to(1 << 20);
        self.shared.truncate(shared);
    }

    /// Returns how many bytes the change takes.
    pub fn push(&mut self, change: Noted) -> usize {
        let (before, is_shared) = (self.encoded.len(), change.value.len() >= SHARED_BYTES_MIN);
        self.len += 1;
        self.encoded
            .push(change.database << 4 | if is_shared { IS_SHARED } else { 0 } | change.kind as u8);
        put_bytes(&mut self.encoded, change.key);
        put_varint(&mut self.encoded, optional(change.expires_at_ms));
        if is_shared {
            self.shared_bytes += change.value.len();
            self.shared.push(
                change.shared.cloned().unwrap_or_else(|| Bytes::copy_from_slice(change.value)),
            );
        } else {
            put_bytes(&mut self.encoded, change.value);
        }
        self.encoded.len() - before + if is_shared { change.value.len() } else { 0 }
    }

    pub fn iter(&self) -> impl Iterator<Item = Noted<'_>> {
        self.after(Mark::default())
    }

    pub(crate) fn after(&self, Mark(_, bytes, shared, _): Mark) -> impl Iterator<Item = Noted<'_>> {
        use Kind::*;
        let (mut rest, mut shared) = (&self.encoded[bytes..], self.shared[shared..].iter());
        core::iter::from_fn(move || {
            let (head, key, expiry) =
                (*rest.split_off_first()?, take_slice(&mut rest)?, take_varint(&mut rest)?);
            let kind = [Set, Appended, Expiry, Modified, Removed, Expired, Cleared, Swapped]
                [usize::from(head % IS_SHARED)];
            let shared = if head & IS_SHARED == 0 { None } else { shared.next() };
            let value = if let Some(shared) = shared { shared } else { take_slice(&mut rest)? };
            let expires_at_ms = expiry.checked_sub(1);
            Some(Noted { kind, database: head >> 4, key, expires_at_ms, value, shared })
        })
    }
}
