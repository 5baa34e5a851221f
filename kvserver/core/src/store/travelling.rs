//! Records that travel between nodes, for a command that combines values of several partitions.
//!
//! Such a record travels as its type (u8), its expiry in log time (an optional varint), and its
//! value as in a snapshot. Log entries store that form.

use alloc::vec::Vec;

use super::record::Value;
use super::types::{Collection, Type};
use super::{Event, Record, Store};
use crate::codec;

impl Record {
    pub(crate) fn to_travelling(&self) -> Vec<u8> {
        let mut out = vec![self.value_type() as u8];
        codec::put_optional(&mut out, self.expires_at_ms());
        self.encode_value(&mut |bytes| out.extend_from_slice(bytes));
        out
    }
}

impl Store {
    /// An empty string, for a key whose existence alone matters.
    pub(crate) const TRAVELLING_STUB: &[u8] = &[Type::String as u8, 0];

    /// Sets `key` to a travelling record. Returns `None`, without effect, if that is malformed.
    pub(crate) fn set_travelling(&mut self, key: &[u8], record: &[u8], event: Event) -> Option<()> {
        let (&type_number, mut encoded) = record.split_first()?;
        let expiry_ms = codec::take_optional(&mut encoded)?;
        if type_number == Type::String as u8 {
            self.set_string(key, encoded, expiry_ms, event);
        } else {
            let collection = Collection::decode(type_number, encoded, self.seed())?;
            self.set_value(key, Value::Collection(&collection), expiry_ms, event);
        }
        Some(())
    }
}
