//! The records whose value is in a file; see `tier/`. Only a store with a tier has them.
//!
//! In the place of the value, the allocation of such a record has a [`Saved`]. A *cold* record has
//! no more than that. A *warm* one wraps a cold one, and the same key as an ordinary record.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::sync::atomic::AtomicU8;
use core::sync::atomic::Ordering::Relaxed;

use once_cell::race::OnceBox;
use triomphe::ThinArc;

use super::digest::Digest;
use super::file::{Place, Unreadable};
use super::{LargeSize, Layout, PACKED_STRING_BYTES_MAX, Record, StringLayout, Value, ValueSize};
use crate::codec;
use crate::host::resume_unwind;
use crate::host::sync::{Mutex, MutexGuard, PoisonError};
use crate::store::types::{Collection, Type};

/// A count of uses stops here, so a value that is no longer used soon leaves memory.
const USES_MAX: u8 = 3;

/// Where the value of a record is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store) enum Temperature {
    /// Only in memory: no snapshot or spill has it yet, or must stay.
    #[default]
    Unsaved,
    /// In memory, and in a file.
    Warm,
    /// Only in a file.
    Cold,
}

pub(super) struct Cold {
    /// It moves to each new snapshot while the store has the record, also for the views.
    place: Mutex<Place>,
    /// The value, if code has used it without loading it first; see [`Record::saved_value`].
    stray: OnceBox<Record>,
}

pub(super) struct Warm {
    cold: Record,
    pub hot: Record,
    uses: AtomicU8,
}

/// What a record keeps of a value that is on disk.
#[derive(Clone, Copy)]
pub(in crate::store) struct Saved {
    /// The record's version when the value was saved. A new expiry keeps it.
    pub value_version: u64,
    pub digest: Digest,
    large: Option<LargeSize>,
}

impl Saved {
    fn encode(&self, version: u64, out: &mut Vec<u8>) {
        codec::put_varint(out, version - self.value_version);
        codec::put_varint(out, self.digest.length as u64);
        out.extend(self.digest.checksum.to_le_bytes());
        codec::put_optional(out, self.large.map(|large| large.bytes as u64));
        if let Some(large) = self.large {
            codec::put_varint(out, large.len as u64);
            codec::put_varint(out, large.name_bytes as u64);
        }
    }

    fn decode(version: u64, input: &mut &[u8]) -> Option<Self> {
        let take_size = |input: &mut &[u8]| codec::take_varint(input).map(|size| size as usize);
        let value_version = version - codec::take_varint(input)?;
        let length = take_size(input)?;
        let checksum = u32::from_le_bytes(input.split_off(..size_of::<u32>())?.try_into().ok()?);
        let large = match codec::take_optional(input)? {
            Some(bytes) => {
                let (len, name_bytes) = (take_size(input)?, take_size(input)?);
                Some(LargeSize { bytes: bytes as usize, len, name_bytes })
            }
            None => None,
        };
        Some(Self { value_version, digest: Digest { length, checksum }, large })
    }

    /// Returns the size that the value has in an ordinary record.
    pub(super) fn size(&self, value_type: Type) -> ValueSize {
        match self.large {
            Some(large) => ValueSize::Large(large),
            None if value_type == Type::String && self.digest.length > PACKED_STRING_BYTES_MAX => {
                ValueSize::Shared(self.digest.length)
            }
            None => ValueSize::Packed(self.digest.length),
        }
    }
}

impl Record {
    #[inline]
    pub(in crate::store) fn temperature(&self) -> Temperature {
        match self.0 {
            Layout::Cold(..) => Temperature::Cold,
            Layout::Warm(..) => Temperature::Warm,
            _ => Temperature::Unsaved,
        }
    }

    /// Whether a file has its value.
    #[inline]
    pub(in crate::store) fn is_saved(&self) -> bool {
        self.temperature() != Temperature::Unsaved
    }

    #[inline]
    pub(crate) fn is_cold(&self) -> bool {
        self.temperature() == Temperature::Cold
    }

    #[inline]
    pub(in crate::store) fn saved(&self) -> Option<Saved> {
        self.is_saved().then(|| {
            Saved::decode(self.version(), &mut self.after_version()).expect("`cold` wrote it")
        })
    }

    /// Returns the version that identifies the value, among all of the store's history.
    pub(in crate::store) fn value_version(&self) -> u64 {
        self.saved().map_or_else(|| self.version(), |saved| saved.value_version)
    }

    /// Returns the cold form of an ordinary record, whose encoded value is at `place`.
    pub(in crate::store) fn save(&self, place: Place, digest: Digest) -> Record {
        debug_assert!(!self.is_saved() && self.field_expiry_ms().is_none());
        let large = self.large().map(LargeSize::of);
        let saved = Saved { value_version: self.version(), digest, large };
        self.cold(place, saved, self.expires_at_ms(), self.version())
    }

    fn cold(&self, place: Place, saved: Saved, expires_at_ms: Option<u64>, version: u64) -> Record {
        let mut encoded = Vec::with_capacity(self.key().len() + 8 * codec::VARINT_BYTES_MAX);
        Self::encode_head(&mut encoded, self.key(), expires_at_ms, version);
        saved.encode(version, &mut encoded);
        let cold = Cold { place: Mutex::new(place), stray: OnceBox::new() };
        let record = ThinArc::from_header_and_slice(cold, &encoded);
        Record(Layout::Cold(self.packed_position(), self.value_type(), record))
    }

    /// Returns the warm form of a cold record. `hot` is its ordinary form.
    pub(in crate::store) fn warm(&self, hot: Record) -> Record {
        debug_assert!(self.is_cold() && !hot.is_saved());
        let warm = Warm { cold: self.clone(), hot, uses: AtomicU8::new(0) };
        let record = ThinArc::from_header_and_slice(warm, self.encoded());
        Record(Layout::Warm(self.packed_position(), self.value_type(), record))
    }

    /// Returns the cold form of a warm record, and any other as it is.
    pub(in crate::store) fn cooled(&self) -> Record {
        self.as_warm().map_or(self, |warm| &warm.cold).clone().at(self.position())
    }

    /// Returns a saved record with another expiry, without reading its value.
    pub(in crate::store) fn with_expiry(&self, expires_at_ms: Option<u64>, version: u64) -> Record {
        let saved = self.saved().expect("the caller has checked that");
        let cold = self.cold(self.place().clone(), saved, expires_at_ms, version);
        match self.as_warm() {
            Some(warm) => cold.warm(cold.with_value(warm.hot.stored_value())),
            None => cold,
        }
    }

    /// Returns the ordinary form of a saved record, from the encoding of its value.
    pub(in crate::store) fn with_encoded_value(&self, encoded: &[u8], seed: u64) -> Option<Record> {
        Some(match self.value_type() {
            Type::String => self.with_value(StringLayout::PackedIfShort.copy(encoded)),
            other => {
                let collection = Collection::decode(other as u8, encoded, seed)?;
                self.with_value(Value::Collection(&collection))
            }
        })
    }

    /// Returns an ordinary record that differs in its value at most.
    pub(in crate::store) fn with_value(&self, value: Value<'_>) -> Record {
        let (expiry_ms, scratch) = (self.expires_at_ms(), &mut Vec::new());
        Record::new(self.position(), self.key(), value, expiry_ms, self.version(), scratch)
    }

    /// Locks the place of a saved record. The holder must not wait.
    pub(in crate::store) fn place(&self) -> MutexGuard<'_, Place> {
        match &self.0 {
            Layout::Cold(_, _, record) => {
                record.header.header.place.lock().unwrap_or_else(PoisonError::into_inner)
            }
            Layout::Warm(_, _, record) => record.header.header.cold.place(),
            _ => unreachable!("the caller has checked that it is saved"),
        }
    }

    pub(super) fn as_warm(&self) -> Option<&Warm> {
        if let Layout::Warm(_, _, record) = &self.0 { Some(&record.header.header) } else { None }
    }

    /// Returns the recent uses of a warm record.
    pub(in crate::store) fn uses(&self) -> u8 {
        self.as_warm().map_or(0, |warm| warm.uses.load(Relaxed))
    }

    pub(in crate::store) fn set_uses(&self, uses: u8) {
        if let Some(warm) = self.as_warm() {
            warm.uses.store(uses.min(USES_MAX), Relaxed);
        }
    }

    /// Returns the ordinary form of a saved record.
    ///
    /// Commands and views load a cold value before they use it. If one does not, the result must
    /// still be that of the other replicas. So this reads the value, which then stays in memory.
    ///
    /// # Panics
    /// Unwinds with [`Unreadable`] if that read fails.
    #[cold]
    pub(super) fn saved_value(&self) -> &Record {
        let record = match &self.0 {
            Layout::Warm(_, _, record) => return &record.header.header.hot,
            Layout::Cold(_, _, record) => record,
            _ => return self,
        };
        record.header.header.stray.get_or_init(|| {
            debug_assert!(false, "a cold value is used without a load");
            log::warn!(
                "a cold value is used without a load, and stays in memory; please report this"
            );
            Box::new(self.load().unwrap_or_else(|error: Unreadable| resume_unwind(Box::new(error))))
        })
    }
}
