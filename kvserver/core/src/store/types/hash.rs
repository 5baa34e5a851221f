//! A hash: fields with a value and an optional expiry each.
//!
//! The store calls [`Hash::purge`] before it shows a hash to a command, so commands never meet an
//! expired field.

use core::ops::Range;

use super::{Contents, Direction, Sink, Table, Tree, join_u64, split_u64};
use crate::codec::{self, Varint};

#[derive(Clone, Debug)]
pub(crate) struct Hash {
    /// The payload is the expiry plus one, or 0, as a varint, then the value.
    fields: Table,
    /// Invariant: the expiry and the name of exactly the fields that have one, sorted.
    expiries: Tree,
}

/// The payload of a field.
struct Field<'a> {
    expiry_ms: Option<u64>,
    value: &'a [u8],
}

impl<'a> Field<'a> {
    fn decode(mut payload: &'a [u8]) -> Self {
        let expiry_ms = codec::take_optional(&mut payload).flatten();
        Self { expiry_ms, value: payload }
    }
}

impl Hash {
    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        Some(Field::decode(self.fields.payload(field)?).value)
    }

    pub fn expiry_ms(&self, field: &[u8]) -> Option<u64> {
        // Most hashes have no expiries, and need no search.
        if self.expiries.len() == 0 {
            return None;
        }
        Field::decode(self.fields.payload(field)?).expiry_ms
    }

    /// Returns whether the field is new.
    pub fn set(&mut self, field: &[u8], value: &[u8], expiry_ms: Option<u64>) -> bool {
        self.forget_expiry(field);
        if let Some(at_ms) = expiry_ms {
            self.expiries.insert_sorted(&join_u64(at_ms, field));
        }
        let expiry = Varint::new(codec::optional(expiry_ms));
        self.fields.put(field, [&expiry, value], self.len())
    }

    /// Does nothing if the field is absent.
    pub fn set_expiry(&mut self, field: &[u8], expiry_ms: Option<u64>) {
        if let Some(value) = self.get(field).map(<[u8]>::to_vec) {
            self.set(field, &value, expiry_ms);
        }
    }

    /// Returns whether the field existed.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        self.forget_expiry(field);
        self.fields.remove(field)
    }

    fn forget_expiry(&mut self, field: &[u8]) {
        if let Some(at_ms) = self.expiry_ms(field) {
            self.expiries.remove_sorted(&join_u64(at_ms, field));
        }
    }

    /// Returns the names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.range(0..self.len())
    }

    pub fn range(&self, ranks: Range<usize>) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.fields.pairs_in(ranks).map(|(field, payload)| (field, Field::decode(payload).value))
    }

    /// Returns the names and values of all fields that differ from `other`, and of some others.
    pub fn unshared<'a>(
        &'a self,
        other: &Self,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let fields = self.fields.unshared(&other.fields);
        fields.map(|(field, payload)| (field, Field::decode(payload).value))
    }

    pub fn is_hashed(&self) -> bool {
        self.fields.is_hashed()
    }

    /// See [`Table::scan`].
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Range<usize>) {
        self.fields.scan(cursor, count)
    }

    pub fn next_expiry_ms(&self) -> Option<u64> {
        let (at_ms, _) = split_u64(self.expiries.get(0)?);
        Some(at_ms)
    }

    /// Counts the fields that have expired at `now_ms`.
    pub fn expired_len(&self, now_ms: u64) -> usize {
        self.expiries.count_below(&now_ms.saturating_add(1).to_be_bytes())
    }

    /// Removes the fields that have expired at `now_ms`.
    pub fn purge(&mut self, now_ms: u64) {
        let expired = 0..self.expired_len(now_ms);
        for entry in self.expiries.range(expired.clone(), Direction::Forward) {
            let (_, field) = split_u64(entry);
            self.fields.remove(field);
        }
        self.expiries.remove(expired);
    }
}

impl Contents for Hash {
    fn new(seed: u64) -> Self {
        Self { fields: Table::new(seed), expiries: Tree::default() }
    }

    fn len(&self) -> usize {
        self.fields.len()
    }

    fn bytes(&self) -> usize {
        self.fields.bytes() + self.expiries.bytes()
    }

    fn edits(&self) -> u64 {
        self.fields.edits() + self.expiries.edits()
    }

    fn encode(&self, out: &mut Sink<'_>) {
        self.fields.encode(out);
        self.expiries.encode(out);
    }

    fn decode(input: &mut &[u8], seed: u64) -> Option<Self> {
        Some(Self { fields: Table::decode(input, seed)?, expiries: Tree::decode(input)? })
    }
}
