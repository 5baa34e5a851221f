//! The sparse arrays of Redis 8.8.
//!
//! [`Kind`](crate::Kind) and [`Element`](crate::Element) are exhaustive, so arrays have their own
//! types and methods, and code that does not call them refuses an array as before.

use std::io::Read;

use crate::encoder::{put_length, put_string};
use crate::input::Input;
use crate::packed::parse;
use crate::{Cause, Error};

/// The highest index of an array.
pub const ARRAY_INDEX_MAX: u64 = u64::MAX - 1;

// The tag before each value.
const STRING: u64 = 0;
const INTEGER: u64 = 1;
const DOUBLE: u64 = 2;
const SHORT_STRING: u64 = 3;

const SHORT_STRING_BYTES_MAX: usize = 7;
/// Redis keeps an integer of this width in the place of a pointer.
const INTEGER_BITS: u32 = 62;

/// A key of a file whose value is an array. [`Reader::read_array`](crate::Reader::read_array) reads
/// the value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names suffice")]
#[non_exhaustive]
pub struct ArrayKey {
    pub database: u64,
    pub name: Vec<u8>,
    /// A Unix time, which may be in the past.
    pub expiry_ms: Option<u64>,
}

/// A part of an array. The next index comes first, and once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "the names suffice")]
#[non_exhaustive]
pub enum ArrayPart<'a> {
    /// Where `ARINSERT` continues; beyond [`ARRAY_INDEX_MAX`] if it cannot.
    NextIndex(u64),
    /// The index is at most [`ARRAY_INDEX_MAX`].
    Value { index: u64, value: &'a [u8] },
}

impl ArrayPart<'_> {
    /// Estimates its size in bytes, with an overhead for lengths and numbers.
    pub fn size(&self) -> usize {
        match self {
            Self::NextIndex(_) => 0,
            Self::Value { value, .. } => value.len() + 18,
        }
    }
}

impl<R: Read> Input<R> {
    pub fn sparse_array<E: From<Error>>(
        &mut self,
        visit: &mut dyn FnMut(ArrayPart<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let count = self.length()?;
        let next_index = match self.length()? {
            0 => Some(0),
            // The format has the index of the last insertion.
            1 => Some(self.length()?.wrapping_add(1)),
            _ => None,
        };
        visit(ArrayPart::NextIndex(self.require(next_index.filter(|_| count > 0), "array")?))?;
        for _ in 0..count {
            let index = self.length()?;
            self.ensure(index <= ARRAY_INDEX_MAX, "array index")?;
            visit(ArrayPart::Value { index, value: &self.array_value()? })?;
        }
        Ok(())
    }

    fn array_value(&mut self) -> Result<Vec<u8>, Error> {
        match self.length()? {
            STRING | SHORT_STRING => self.string(),
            INTEGER => Ok(i64::from_le_bytes(self.array()?).to_string().into()),
            DOUBLE => {
                // Redis uses this tag only for a text of this form.
                let number = f64::from_le_bytes(self.array()?);
                let fraction = if number.fract() == 0.0 { ".0" } else { "" };
                Ok(format!("{number}{fraction}").into())
            }
            _ => Err(self.error(Cause::Malformed("array value"))),
        }
    }
}

/// Appends what follows the number of values.
pub(crate) fn put_next_index(out: &mut Vec<u8>, next_index: u64) {
    put_length(out, (next_index > 0).into());
    if let Some(last_index) = next_index.checked_sub(1) {
        put_length(out, last_index);
    }
}

pub(crate) fn put_value(out: &mut Vec<u8>, index: u64, value: &[u8]) {
    put_length(out, index);
    let fits = |number: &i64| matches!(number >> (INTEGER_BITS - 1), 0 | -1);
    let is_canonical = |number: &i64| number.to_string().as_bytes() == value;
    if let Some(number) = parse(value).filter(fits).filter(is_canonical) {
        put_length(out, INTEGER);
        out.extend(number.to_le_bytes());
    } else {
        put_length(out, if value.len() <= SHORT_STRING_BYTES_MAX { SHORT_STRING } else { STRING });
        put_string(out, value);
    }
}
