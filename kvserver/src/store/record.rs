//! One key with its value, in as little memory as is practical. Made by the store only.
//!
//! A record is immutable and shared with views: 16 bytes in its bucket, and one allocation with
//! the key's length, the key, the expiry, the version, and a short value. Numbers are varints.

use std::fmt;

use bytes::Bytes;
use triomphe::ThinArc;

use crate::codec;

/// A longer value has an allocation of its own, which replies share and `APPEND` grows in place.
pub(super) const PACKED_BYTES_MAX: usize = 256;

/// A key with its value.
#[derive(Clone)]
pub struct Record(Layout);

/// Each variant has the position, so that it shares a word with the tag.
#[derive(Clone)]
enum Layout {
    Packed([u8; 6], ThinArc<(), u8>),
    Shared([u8; 6], ThinArc<Bytes, u8>),
}

/// The value of a new record.
pub(super) enum Value<'a> {
    Packed(&'a [u8]),
    Shared(Bytes),
}

impl<'a> Value<'a> {
    pub fn copy(value: &'a [u8], packs: bool) -> Self {
        if packs && value.len() <= PACKED_BYTES_MAX {
            Value::Packed(value)
        } else {
            Value::Shared(Bytes::copy_from_slice(value))
        }
    }
}

/// What glibc's allocator takes for a block of this size.
fn allocated(bytes: usize) -> usize {
    (bytes + 8).next_multiple_of(16).max(32)
}

impl Record {
    /// `scratch` saves an allocation; its content does not matter.
    pub(super) fn new(
        position: u64,
        key: &[u8],
        value: Value<'_>,
        expires_at_ms: Option<u64>,
        version: u64,
        scratch: &mut Vec<u8>,
    ) -> Self {
        let [position @ .., _, _] = position.to_le_bytes();
        scratch.clear();
        codec::put_bytes(scratch, key);
        codec::put_varint(scratch, expires_at_ms.map_or(0, |at_ms| at_ms.saturating_add(1)));
        codec::put_varint(scratch, version);
        Self(match value {
            Value::Packed(value) => {
                scratch.extend_from_slice(value);
                Layout::Packed(position, ThinArc::from_header_and_slice((), scratch))
            }
            Value::Shared(value) => Layout::Shared(position, ThinArc::from_header_and_slice(value, scratch)),
        })
    }

    pub(super) fn position(&self) -> u64 {
        let (Layout::Packed([a, b, c, d, e, f], _) | Layout::Shared([a, b, c, d, e, f], _)) = self.0;
        u64::from_le_bytes([a, b, c, d, e, f, 0, 0])
    }

    pub(super) fn encoded(&self) -> &[u8] {
        match &self.0 {
            Layout::Packed(_, record) => &record.slice,
            Layout::Shared(_, record) => &record.slice,
        }
    }

    /// Returns the `count`-th number after the key, and what follows it.
    #[inline]
    fn number(&self, count: usize) -> (u64, &[u8]) {
        let mut rest = self.encoded();
        codec::take_slice(&mut rest);
        let number = (0..count).fold(None, |_, _| codec::take_varint(&mut rest));
        (number.expect("`new` wrote two numbers"), rest)
    }

    /// Returns the key.
    pub fn key(&self) -> &[u8] {
        codec::take_slice(&mut self.encoded()).expect("`new` wrote a key")
    }

    /// Returns the value of a record of [`Store::new`](super::Store::new).
    // The crate itself uses `value_slice` and `to_value`: its store packs values.
    pub fn value(&self) -> &Bytes {
        self.shared().expect("a store that packs values never leaves this crate")
    }

    pub(super) fn shared(&self) -> Option<&Bytes> {
        if let Layout::Shared(_, record) = &self.0 { Some(&record.header.header) } else { None }
    }

    pub(crate) fn value_slice(&self) -> &[u8] {
        if let Some(value) = self.shared() { value } else { self.number(2).1 }
    }

    /// Returns the value for a reply: a copy of a short one, a share of a long one.
    pub(crate) fn to_value(&self) -> Bytes {
        self.shared().cloned().unwrap_or_else(|| Bytes::copy_from_slice(self.value_slice()))
    }

    /// Returns when the record expires, in milliseconds of log time; see
    /// [`Store::to_unix_ms`](super::Store::to_unix_ms).
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.number(1).0.checked_sub(1)
    }

    /// Returns the revision of the last change to it, at least 1.
    pub fn version(&self) -> u64 {
        self.number(2).0
    }

    pub(super) fn is_live(&self, now_ms: u64) -> bool {
        self.expires_at_ms().is_none_or(|expires_at_ms| now_ms < expires_at_ms)
    }

    /// Estimates the memory that the record takes in the store, the same on every replica.
    pub(super) fn bytes(&self) -> u64 {
        // Reference count and length, or an `Arc`'s two counts.
        const HEADER_BYTES: usize = 16;
        // With the unused space of the bucket, and of the tree of expiries.
        const PLACE_BYTES: usize = 18;
        const EXPIRY_BYTES: usize = 46;
        let (key, encoded) = (self.key().len(), HEADER_BYTES + self.encoded().len());
        let own = self.shared().map_or(allocated(encoded), |value| {
            allocated(encoded + size_of::<Bytes>()) + allocated(value.len())
        });
        let index = key + 1 + key.min(PACKED_BYTES_MAX) / 4;
        let expiry = self.expires_at_ms().map_or(0, |_| EXPIRY_BYTES + allocated(HEADER_BYTES + key));
        (PLACE_BYTES + own + index + expiry) as u64
    }

    fn fields(&self) -> (&[u8], &[u8], Option<u64>, u64) {
        (self.key(), self.value_slice(), self.expires_at_ms(), self.version())
    }
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.fields() == other.fields()
    }
}

impl Eq for Record {}

impl fmt::Debug for Record {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Record").field(&self.fields()).finish()
    }
}
