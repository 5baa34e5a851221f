//! One key with its value, in as little memory as is practical. Made by the store only.
//!
//! A record is immutable and shared with views: 16 bytes in its bucket, and one allocation with
//! the key's length, the key, the expiry, the version, and a short value. Numbers are varints.
//! A small collection is such a value, in its encoding. A large one is changed in place, unless a
//! view shares its record.

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use triomphe::{Arc, ThinArc};

use super::WrongType;
use super::types::{Collection, Contents, Hash, Stream, Type, Typed};
use crate::codec::{self, Sink};

/// A longer value has an allocation of its own, which replies share and `APPEND` grows in place.
pub(super) const PACKED_BYTES_MAX: usize = 256;

/// A key with its value.
#[derive(Clone)]
pub struct Record(Layout);

/// Each variant has the position, so that it shares a word with the tag.
#[derive(Clone)]
enum Layout {
    Packed([u8; 6], Type, ThinArc<(), u8>),
    Shared([u8; 6], ThinArc<Bytes, u8>),
    Large([u8; 6], Arc<Large>),
}

#[derive(Clone)]
struct Large {
    /// The key, the expiry and the version.
    encoded: Vec<u8>,
    collection: Collection,
}

/// The value of a new record.
pub(super) enum Value<'a> {
    Packed(Type, &'a [u8]),
    Shared(Bytes),
    Collection(&'a Collection),
}

impl<'a> Value<'a> {
    pub fn shared(&self) -> Option<&Bytes> {
        if let Value::Shared(value) = self { Some(value) } else { None }
    }

    pub fn string(&self) -> Option<&[u8]> {
        match self {
            Value::Packed(Type::String, value) => Some(value),
            Value::Shared(value) => Some(value),
            _ => None,
        }
    }

    pub fn copy(value: &'a [u8], packs: bool) -> Self {
        if packs && value.len() <= PACKED_BYTES_MAX {
            Value::Packed(Type::String, value)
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
        codec::put_varint(scratch, codec::optional(expires_at_ms));
        codec::put_varint(scratch, version);
        Self(match value {
            Value::Packed(value_type, value) => {
                scratch.extend_from_slice(value);
                Layout::Packed(position, value_type, ThinArc::from_header_and_slice((), scratch))
            }
            Value::Shared(value) => {
                Layout::Shared(position, ThinArc::from_header_and_slice(value, scratch))
            }
            Value::Collection(collection) if collection.is_small() => {
                collection.encode(&mut |bytes| scratch.extend_from_slice(bytes));
                let packed = ThinArc::from_header_and_slice((), scratch);
                Layout::Packed(position, collection.value_type(), packed)
            }
            Value::Collection(collection) => Layout::Large(
                position,
                Arc::new(Large { encoded: scratch.clone(), collection: collection.clone() }),
            ),
        })
    }

    pub(super) fn position(&self) -> u64 {
        let (Layout::Packed(position, ..)
        | Layout::Shared(position, _)
        | Layout::Large(position, _)) = self.0;
        let [a, b, c, d, e, f] = position;
        u64::from_le_bytes([a, b, c, d, e, f, 0, 0])
    }

    /// Returns the same record at another position.
    pub(super) fn at(mut self, position: u64) -> Self {
        let (Layout::Packed(own, ..) | Layout::Shared(own, _) | Layout::Large(own, _)) =
            &mut self.0;
        own.copy_from_slice(&position.to_le_bytes()[..6]);
        self
    }

    pub(super) fn order(&self, other: &Self) -> core::cmp::Ordering {
        self.position().cmp(&other.position()).then_with(|| self.key().cmp(other.key()))
    }

    pub(crate) fn value_type(&self) -> Type {
        match &self.0 {
            Layout::Packed(_, value_type, _) => *value_type,
            Layout::Shared(..) => Type::String,
            Layout::Large(_, large) => large.collection.value_type(),
        }
    }

    pub(super) fn stored_value(&self) -> Value<'_> {
        match &self.0 {
            Layout::Packed(_, value_type, _) => Value::Packed(*value_type, self.value_slice()),
            Layout::Shared(_, record) => Value::Shared(record.header.header.clone()),
            Layout::Large(_, large) => Value::Collection(&large.collection),
        }
    }

    pub(crate) fn large(&self) -> Option<&Collection> {
        if let Layout::Large(_, large) = &self.0 { Some(&large.collection) } else { None }
    }

    pub(super) fn collection<T: Typed>(&self, seed: u64) -> Result<Cow<'_, T>, WrongType> {
        let typed = match self.large() {
            Some(large) => T::of(large).map(Cow::Borrowed),
            None if self.value_type() == T::TYPE => {
                T::decode(&mut self.value_slice(), seed).map(Cow::Owned)
            }
            None => None,
        };
        typed.ok_or(WrongType)
    }

    /// Runs `change` on a large collection of type `T`. If it reports a change, the record gets
    /// `version`, and the result comes with [`Collection::is_void`].
    pub(super) fn edit_large<T: Typed, R>(
        &mut self,
        version: u64,
        scratch: &mut Vec<u8>,
        change: impl FnOnce(&mut T) -> (R, bool),
    ) -> Option<(R, Option<bool>)> {
        let version_at = self.encoded().len() - self.number(1).1.len();
        let Layout::Large(_, large) = &mut self.0 else { return None };
        let Large { encoded, collection } = Arc::make_mut(large);
        let (result, is_changed) = change(T::of_mut(collection)?);
        let is_void = is_changed.then(|| collection.is_void());
        if is_changed {
            encoded.truncate(version_at);
            codec::put_varint(encoded, version);
            if collection.is_small() {
                let (value, expiry_ms) = (self.stored_value(), self.expires_at_ms());
                *self = Self::new(self.position(), self.key(), value, expiry_ms, version, scratch);
            }
        }
        Some((result, is_void))
    }

    /// Writes a string, or the encoding of a collection.
    pub(crate) fn encode_value(&self, out: &mut Sink<'_>) {
        match self.large() {
            Some(large) => large.encode(out),
            None => out(self.value_slice()),
        }
    }

    /// Returns when the first field of a hash expires.
    pub fn field_expiry_ms(&self) -> Option<u64> {
        self.large()?.next_expiry_ms()
    }

    pub(super) fn encoded(&self) -> &[u8] {
        match &self.0 {
            Layout::Packed(_, _, record) => &record.slice,
            Layout::Large(_, large) => &large.encoded,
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

    /// Returns the string in a store from [`Store::new`](super::Store::new); empty for other types.
    // The crate itself uses `value_slice` and `to_value`: its store packs values.
    pub fn value(&self) -> &Bytes {
        static NO_STRING: Bytes = Bytes::new();
        self.shared().unwrap_or(&NO_STRING)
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

    /// Returns the expiry in log time; see [`Store::to_unix_ms`](super::Store::to_unix_ms).
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.number(1).0.checked_sub(1)
    }

    /// Returns the revision of the last change to it, at least 1.
    pub fn version(&self) -> u64 {
        self.number(2).0
    }

    pub(super) fn is_live(&self, now_ms: u64) -> bool {
        let has_live_field = |hash: &Hash| hash.expired_len(now_ms) < hash.len();
        self.expires_at_ms().is_none_or(|expires_at_ms| now_ms < expires_at_ms)
            && self.large().and_then(Hash::of).is_none_or(has_live_field)
    }

    /// Estimates the memory that the record takes in the store, the same on every replica.
    pub(crate) fn bytes(&self) -> u64 {
        // Reference count and length, or an `Arc`'s two counts.
        const HEADER_BYTES: usize = 16;
        // With the unused space of the bucket, and of the tree of expiries.
        const PLACE_BYTES: usize = 18;
        const LARGE_BYTES: usize = 256;
        const EXPIRY_BYTES: usize = 46;
        let (key, encoded) = (self.key().len(), HEADER_BYTES + self.encoded().len());
        let own = self.shared().map_or(allocated(encoded), |value| {
            allocated(encoded + size_of::<Bytes>()) + allocated(value.len())
        });
        let index = key + 1 + key.min(PACKED_BYTES_MAX) / 4;
        let expiry =
            self.expires_at_ms().map_or(0, |_| EXPIRY_BYTES + allocated(HEADER_BYTES + key));
        // With the unused space of leaves, and the inner nodes.
        let large = self.large().map_or(0, |large| LARGE_BYTES + large.bytes() * 5 / 4);
        (PLACE_BYTES + own + large + index + expiry) as u64
    }

    /// Returns the size of the names of a stream's groups and consumers, which `bytes` omits.
    pub(super) fn name_bytes(&self) -> u64 {
        self.large().and_then(Stream::of).map_or(0, Stream::name_bytes) as u64
    }

    fn fields(&self) -> (&[u8], Type, Vec<u8>, Option<u64>, u64) {
        let mut value = Vec::new();
        self.encode_value(&mut |bytes| value.extend_from_slice(bytes));
        (self.key(), self.value_type(), value, self.expires_at_ms(), self.version())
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
