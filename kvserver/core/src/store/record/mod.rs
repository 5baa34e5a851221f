//! One key with its value, in as little memory as is practical. Made by the store only.
//!
//! A record is immutable and shared with views: 16 bytes in its bucket, and one allocation with
//! the key's length, the key, the expiry, the version, and a short value. Numbers are varints.
//! A small collection is such a value, in its encoding. A large one is changed in place, unless a
//! view shares its record. `saved.rs` has the records whose value is on disk, and `file.rs` reads
//! such values.

mod digest;
mod file;
mod saved;

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;

use bytes::Bytes;
use triomphe::{Arc, ThinArc};

pub(crate) use self::digest::Digest;
pub use self::file::{ColdFile, ColdSource, ColdValue, Fetched, LostValue, Unreadable};
pub(super) use self::file::{Place, is_intact};
pub(super) use self::saved::Temperature;
use self::saved::{Cold, Warm};
use super::hash::POSITION_BITS;
use super::types::{Collection, Contents, Hash, Stream, Type, Typed};
use super::{ELEMENT_BYTES, WrongType};
use crate::codec::{self, Sink};
use crate::host::offload_if;

/// A longer value has an allocation of its own, which replies share and `APPEND` grows in place.
pub(super) const PACKED_STRING_BYTES_MAX: usize = 256;

/// Freeing this much takes too long for a fiber.
const LONG_FREE_BYTES: usize = 8 << 20;

// The parts of `Record::bytes`. Limits on memory depend on them, so they change only with a feature
// level.
/// Reference count and length, or an `Arc`'s two counts.
const HEADER_BYTES: usize = 16;
/// A record's place in its bucket, with the unused space there.
const PLACE_BYTES: usize = 18;
/// The fixed part of a large collection.
const LARGE_BYTES: usize = 256;
/// An entry in the tree of expiries, with the unused space there.
const EXPIRY_BYTES: usize = 46;

/// A key with its value.
#[derive(Clone)]
pub struct Record(Layout);

/// Each variant has the position, so that it shares a word with the tag. The `repr` gives it one
/// offset, so a search reads it without a branch.
#[derive(Clone)]
#[repr(u8)]
enum Layout {
    /// The slice has the key, the expiry, the version and the value.
    Packed(Position, Type, ThinArc<(), u8>),
    /// The header is a string, and the slice has the key, the expiry and the version.
    Shared(Position, ThinArc<Bytes, u8>),
    Large(Position, Arc<Large>),
    /// The slices have the key, the expiry, the version and a [`Saved`](saved::Saved).
    Warm(Position, Type, ThinArc<Warm, u8>),
    Cold(Position, Type, ThinArc<Cold, u8>),
}

const _: () = assert!(size_of::<Option<Record>>() == 16);

/// Little-endian.
type Position = [u8; POSITION_BITS as usize / 8];

#[derive(Clone)]
struct Large {
    /// The key, the expiry and the version.
    encoded: Vec<u8>,
    /// Invariant: not [`Collection::is_small`].
    collection: Collection,
}

/// The size of a value, by the layout that it has in memory.
#[derive(Clone, Copy)]
enum ValueSize {
    Packed(usize),
    Shared(usize),
    Large(LargeSize),
}

#[derive(Clone, Copy)]
struct LargeSize {
    bytes: usize,
    len: usize,
    name_bytes: usize,
}

impl LargeSize {
    fn of(collection: &Collection) -> Self {
        let name_bytes = Stream::of(collection).map_or(0, Stream::name_bytes);
        Self { bytes: collection.bytes(), len: collection.len(), name_bytes }
    }
}

/// The value of a new record.
pub(super) enum Value<'a> {
    /// A short string, or the encoding of a small collection.
    Packed(Type, &'a [u8]),
    Shared(Bytes),
    Collection(&'a Collection),
}

impl Value<'_> {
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
}

/// Where a store keeps its strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StringLayout {
    /// Up to [`PACKED_STRING_BYTES_MAX`] in the allocation of the record.
    PackedIfShort,
    /// Each in a `Bytes` of its own. No node uses this; see `compat/store.rs`.
    Shared,
}

impl StringLayout {
    /// Returns a value that does not keep the memory around `string` alive.
    pub(super) fn copy(self, string: &[u8]) -> Value<'_> {
        if self == Self::PackedIfShort && string.len() <= PACKED_STRING_BYTES_MAX {
            Value::Packed(Type::String, string)
        } else {
            Value::Shared(Bytes::copy_from_slice(string))
        }
    }
}

/// What a command has done to a collection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Edit {
    Unchanged,
    Changed,
    /// Its key ceases to exist.
    Emptied,
}

impl Edit {
    /// Runs `change`, and returns its result with its effect.
    pub fn observe<T: Typed, R>(collection: &mut T, change: impl FnOnce(&mut T) -> R) -> (R, Edit) {
        let edits_before = collection.edits();
        let result = change(collection);
        let edit = if collection.edits() == edits_before {
            Edit::Unchanged
        } else if collection.len() == 0 && !T::TYPE.may_be_empty() {
            Edit::Emptied
        } else {
            Edit::Changed
        };
        (result, edit)
    }
}

/// Returns what glibc's allocator takes for a block: 8 bytes more, in steps of 16, at least 32.
fn allocated(bytes: usize) -> usize {
    (bytes + 8).next_multiple_of(16).max(32)
}

fn pack_position(position: u64) -> Position {
    debug_assert!(position < 1 << POSITION_BITS);
    let [low @ .., _, _] = position.to_le_bytes();
    low
}

/// Where a usual key ends in its record.
const KEY_END_BYTES: usize = 32;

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
        let position = pack_position(position);
        scratch.clear();
        Self::encode_head(scratch, key, expires_at_ms, version);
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
            Value::Collection(collection) => {
                let large = Large { encoded: scratch.clone(), collection: collection.clone() };
                Layout::Large(position, Arc::new(large))
            }
        })
    }

    #[inline(always)] // Each write passes here.
    fn encode_head(out: &mut Vec<u8>, key: &[u8], expires_at_ms: Option<u64>, version: u64) {
        codec::put_bytes(out, key);
        codec::put_optional(out, expires_at_ms);
        codec::put_varint(out, version);
    }

    /// Returns the key.
    pub fn key(&self) -> &[u8] {
        codec::take_slice(&mut self.encoded()).expect("`new` wrote a key")
    }

    /// Returns the expiry in log time; see [`Store::to_unix_ms`](super::Store::to_unix_ms).
    pub fn expires_at_ms(&self) -> Option<u64> {
        codec::take_optional(&mut self.after_key()).expect("`new` wrote an expiry")
    }

    /// Returns the revision of the last change to it, at least 1.
    pub fn version(&self) -> u64 {
        codec::take_varint(&mut self.after_expiry()).expect("`new` wrote a version")
    }

    /// Returns the key, the expiry, the version, and the value if it is packed.
    pub(super) fn encoded(&self) -> &[u8] {
        match &self.0 {
            Layout::Packed(_, _, record) => &record.slice,
            Layout::Shared(_, record) => &record.slice,
            Layout::Large(_, large) => &large.encoded,
            Layout::Warm(_, _, record) => &record.slice,
            Layout::Cold(_, _, record) => &record.slice,
        }
    }

    /// Loads the cache lines that a lookup and a change read first. The misses of adjacent calls
    /// overlap.
    #[inline]
    pub(super) fn prefetch(&self) {
        let encoded = self.encoded();
        core::hint::black_box([encoded.get(KEY_END_BYTES).copied(), encoded.last().copied()]);
    }

    #[inline]
    fn after_key(&self) -> &[u8] {
        let mut rest = self.encoded();
        codec::take_slice(&mut rest);
        rest
    }

    #[inline]
    fn after_expiry(&self) -> &[u8] {
        let mut rest = self.after_key();
        codec::take_varint(&mut rest);
        rest
    }

    #[inline]
    fn after_version(&self) -> &[u8] {
        let mut rest = self.after_expiry();
        codec::take_varint(&mut rest);
        rest
    }

    #[inline]
    fn packed_position(&self) -> Position {
        let (Layout::Packed(position, ..)
        | Layout::Shared(position, _)
        | Layout::Large(position, _)
        | Layout::Warm(position, ..)
        | Layout::Cold(position, ..)) = self.0;
        position
    }

    pub(super) fn position(&self) -> u64 {
        let [a, b, c, d, e, f] = self.packed_position();
        u64::from_le_bytes([a, b, c, d, e, f, 0, 0])
    }

    /// Returns the same record at another position.
    pub(super) fn at(mut self, position: u64) -> Self {
        let (Layout::Packed(own, ..)
        | Layout::Shared(own, _)
        | Layout::Large(own, _)
        | Layout::Warm(own, ..)
        | Layout::Cold(own, ..)) = &mut self.0;
        *own = pack_position(position);
        self
    }

    /// Compares in the store's order: by position, then by key.
    pub(super) fn order(&self, other: &Self) -> Ordering {
        self.position().cmp(&other.position()).then_with(|| self.key().cmp(other.key()))
    }

    /// Whether both are known to be equal: they are one allocation, or forms of one saved record.
    pub(super) fn is_shared_with(&self, other: &Self) -> bool {
        core::ptr::eq(self.encoded(), other.encoded())
            || ((self.is_saved() || other.is_saved())
                && (self.version(), self.key()) == (other.version(), other.key()))
    }

    pub(crate) fn value_type(&self) -> Type {
        match &self.0 {
            Layout::Packed(_, value_type, _)
            | Layout::Warm(_, value_type, _)
            | Layout::Cold(_, value_type, _) => *value_type,
            Layout::Shared(..) => Type::String,
            Layout::Large(_, large) => large.collection.value_type(),
        }
    }

    /// Returns the record that has the value. All reads of a value pass here.
    #[inline]
    fn hot(&self) -> &Record {
        if self.is_saved() { self.saved_value() } else { self }
    }

    /// Returns the string if it has an allocation of its own.
    pub(crate) fn shared(&self) -> Option<&Bytes> {
        if let Layout::Shared(_, record) = &self.hot().0 {
            Some(&record.header.header)
        } else {
            None
        }
    }

    /// Returns the collection if it has an allocation of its own.
    pub(crate) fn large(&self) -> Option<&Collection> {
        self.hot().unsaved_large()
    }

    #[inline]
    fn unsaved_large(&self) -> Option<&Collection> {
        if let Layout::Large(_, large) = &self.0 { Some(&large.collection) } else { None }
    }

    /// Returns a string, or the encoding of a small collection. Empty for a large one.
    pub(crate) fn value_slice(&self) -> &[u8] {
        let hot = self.hot();
        if let Layout::Shared(_, record) = &hot.0 {
            &record.header.header
        } else {
            hot.after_version()
        }
    }

    /// Reads no cold value.
    #[inline(never)]
    fn value_size(&self) -> ValueSize {
        match (self.saved(), &self.0) {
            (Some(saved), _) => saved.size(self.value_type()),
            (_, Layout::Shared(_, record)) => ValueSize::Shared(record.header.header.len()),
            (_, Layout::Large(_, large)) => ValueSize::Large(LargeSize::of(&large.collection)),
            _ => ValueSize::Packed(self.after_version().len()),
        }
    }

    /// Returns the length of [`Record::value_slice`], also of a cold value.
    pub(crate) fn slice_len(&self) -> usize {
        match self.value_size() {
            ValueSize::Packed(len) | ValueSize::Shared(len) => len,
            ValueSize::Large(_) => 0,
        }
    }

    /// Returns the number of elements for which a script is charged, also of a cold value.
    pub(crate) fn elements(&self) -> usize {
        match self.value_size() {
            ValueSize::Packed(len) | ValueSize::Shared(len) => len / ELEMENT_BYTES,
            ValueSize::Large(large) => large.len,
        }
    }

    /// Drops it, without delaying other fibers for a long collection.
    #[inline]
    pub(super) fn free(self) {
        let in_memory = self.as_warm().map_or(&self, |warm| &warm.hot).unsaved_large();
        offload_if(in_memory.is_some_and(|large| large.bytes() >= LONG_FREE_BYTES), || drop(self));
    }

    /// Returns a string for a reply: a copy of a short one, a share of a long one.
    pub(crate) fn to_value(&self) -> Bytes {
        self.shared().cloned().unwrap_or_else(|| Bytes::copy_from_slice(self.value_slice()))
    }

    /// Returns the value for another record.
    pub(super) fn stored_value(&self) -> Value<'_> {
        match &self.0 {
            Layout::Packed(_, value_type, _) => Value::Packed(*value_type, self.value_slice()),
            Layout::Shared(_, record) => Value::Shared(record.header.header.clone()),
            Layout::Large(_, large) => Value::Collection(&large.collection),
            Layout::Warm(..) | Layout::Cold(..) => self.saved_value().stored_value(),
        }
    }

    /// Writes a string, or the encoding of a collection.
    pub(crate) fn encode_value(&self, out: &mut Sink<'_>) {
        match self.large() {
            Some(large) => large.encode(out),
            None => out(self.value_slice()),
        }
    }

    /// Borrows a large collection, or unpacks a small one.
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

    /// Runs `change` on a large collection of type `T`; `None` for any other value. If it changes
    /// anything, the record gets `version`.
    pub(super) fn edit_large<T: Typed, R>(
        &mut self,
        version: u64,
        scratch: &mut Vec<u8>,
        change: impl FnOnce(&mut T) -> R,
    ) -> Option<(R, Edit)> {
        let saved = self.is_saved().then(|| {
            let hot = self.saved_value().clone().at(self.position());
            core::mem::replace(self, hot)
        });
        let version_offset = self.encoded().len() - self.after_expiry().len();
        let Layout::Large(_, large) = &mut self.0 else { return None };
        let Large { encoded, collection } = Arc::make_mut(large);
        let (result, edit) = Edit::observe(T::of_mut(collection)?, change);
        if edit != Edit::Unchanged {
            encoded.truncate(version_offset);
            codec::put_varint(encoded, version);
            if collection.is_small() {
                let value = self.stored_value();
                let expiry_ms = self.expires_at_ms();
                *self = Self::new(self.position(), self.key(), value, expiry_ms, version, scratch);
            }
        } else if let Some(saved) = saved.filter(|_| T::TYPE != Type::Stream) {
            // Only a stream is never packed, and so may change without counting that as an edit.
            *self = saved;
        }
        Some((result, edit))
    }

    /// Returns when the first field of a hash expires.
    #[doc(hidden)]
    pub fn field_expiry_ms(&self) -> Option<u64> {
        // A hash with such a field is neither packed nor saved.
        self.unsaved_large()?.next_expiry_ms()
    }

    pub(super) fn has_expired_fields(&self, now_ms: u64) -> bool {
        self.field_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Whether commands see it: neither the key nor all of its fields have expired.
    pub(crate) fn is_live(&self, now_ms: u64) -> bool {
        let has_live_field = |hash: &Hash| hash.expired_len(now_ms) < hash.len();
        self.expires_at_ms().is_none_or(|expires_at_ms| now_ms < expires_at_ms)
            && self.unsaved_large().and_then(Hash::of).is_none_or(has_live_field)
    }

    /// Estimates the memory that the record takes in the store, the same on every replica. A cold
    /// value counts as if it were in memory.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes_and_expiry().0
    }

    /// Returns [`Record::bytes`] and [`Record::expires_at_ms`], which each write needs twice.
    #[inline]
    pub(super) fn bytes_and_expiry(&self) -> (u64, Option<u64>) {
        let (mut rest, allocations) = match &self.0 {
            Layout::Packed(_, _, record) => {
                (&record.slice, allocated(HEADER_BYTES + record.slice.len()))
            }
            _ => (self.encoded(), self.allocated_bytes()),
        };
        let key_bytes = codec::take_slice(&mut rest).expect("`new` wrote a key").len();
        let expiry_ms = codec::take_optional(&mut rest).expect("`new` wrote an expiry");
        // The key, its length, and a quarter for the unused space of leaves. It counts without an
        // index, too: any node may build one at any time.
        let key_index = key_bytes + 1 + key_bytes.min(PACKED_STRING_BYTES_MAX) / 4;
        let expiry_index = match expiry_ms {
            Some(_) => EXPIRY_BYTES + allocated(HEADER_BYTES + key_bytes),
            None => 0,
        };
        ((PLACE_BYTES + allocations + key_index + expiry_index) as u64, expiry_ms)
    }

    /// Estimates the allocations of the record and its value.
    #[inline(never)]
    fn allocated_bytes(&self) -> usize {
        let encoded_bytes = HEADER_BYTES + self.encoded().len();
        // A quarter more for the unused space of leaves, and for the inner nodes.
        let large = |head_bytes, bytes| allocated(head_bytes) + LARGE_BYTES + bytes * 5 / 4;
        let shared = |head_bytes, len| allocated(head_bytes + size_of::<Bytes>()) + allocated(len);
        match &self.0 {
            Layout::Shared(_, record) => shared(encoded_bytes, record.header.header.len()),
            Layout::Large(_, record) => large(encoded_bytes, record.collection.bytes()),
            _ => {
                let head_bytes = encoded_bytes - self.after_version().len();
                match self.value_size() {
                    ValueSize::Packed(len) => allocated(head_bytes + len),
                    ValueSize::Shared(len) => shared(head_bytes, len),
                    ValueSize::Large(size) => large(head_bytes, size.bytes),
                }
            }
        }
    }

    /// Returns the size of the names of a stream's groups and consumers, which `bytes` omits.
    #[inline]
    pub(super) fn name_bytes(&self) -> u64 {
        let size = (self.value_type() == Type::Stream).then(|| self.value_size());
        if let Some(ValueSize::Large(large)) = size { large.name_bytes as u64 } else { 0 }
    }

    /// Returns what is compared and shown: all but the position and the layout.
    fn fields(&self) -> (&[u8], Type, Vec<u8>, Option<u64>, u64) {
        let mut value = Vec::new();
        let loaded = self.is_cold().then(|| self.load().ok());
        if let Some(record) = loaded.as_ref().map_or(Some(self), Option::as_ref) {
            record.encode_value(&mut |bytes| value.extend_from_slice(bytes));
        }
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
