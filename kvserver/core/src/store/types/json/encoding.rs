//! The encoding of JSON values, and what it consists of.
//!
//! ```text
//! tag  what follows
//! 0    nothing: null
//! 1, 2 nothing: false, true
//! 3    an i64, as a zigzag varint
//! 4    a u64 beyond i64, little-endian
//! 5    a finite f64, little-endian
//! 6    a string: varint length, UTF-8
//! 7    an array: the length of its items in bytes (u32, little-endian), then each value
//! 8    an object: the same, with a name before each value: varint length, UTF-8
//! ```

use core::cmp::Ordering;

use bytes::BufMut;

use crate::codec;

pub(super) const NULL: u8 = 0;
pub(super) const FALSE: u8 = 1;
pub(super) const TRUE: u8 = 2;
pub(super) const INTEGER: u8 = 3;
pub(super) const UNSIGNED: u8 = 4;
pub(super) const FLOAT: u8 = 5;
pub(super) const STRING: u8 = 6;
pub(super) const ARRAY: u8 = 7;
pub(super) const OBJECT: u8 = 8;

/// What precedes the items of an array or object.
pub(super) const HEADER_BYTES: usize = 1 + size_of::<u32>();

/// A number keeps its kind: `1` and `1.0` differ.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Number {
    Integer(i64),
    /// Invariant: beyond `i64`.
    Unsigned(u64),
    /// Invariant: finite.
    Float(f64),
}

impl Number {
    pub fn to_f64(self) -> f64 {
        match self {
            Self::Integer(number) => number as f64,
            Self::Unsigned(number) => number as f64,
            Self::Float(number) => number,
        }
    }

    /// Compares the values, whatever their kinds.
    pub fn compare(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Integer(left), Self::Integer(right)) => Some(left.cmp(&right)),
            _ => self.to_f64().partial_cmp(&other.to_f64()),
        }
    }

    pub(super) fn encode(self, out: &mut impl BufMut) {
        match self {
            Self::Integer(number) => {
                out.put_u8(INTEGER);
                codec::put_varint(out, ((number << 1) ^ (number >> 63)) as u64);
            }
            Self::Unsigned(number) => {
                out.put_u8(UNSIGNED);
                out.put_u64_le(number);
            }
            Self::Float(number) => {
                out.put_u8(FLOAT);
                out.put_f64_le(number);
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Array,
    Object,
}

impl Shape {
    pub(super) fn header(self, items_bytes: usize) -> [u8; HEADER_BYTES] {
        let length = u32::try_from(items_bytes).expect("the limit on values bounds a document");
        let [a, b, c, d] = length.to_le_bytes();
        [if self == Self::Array { ARRAY } else { OBJECT }, a, b, c, d]
    }
}

/// Leads from an array or object to one of its items.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step<'a> {
    Name(&'a [u8]),
    Index(usize),
}

impl<'a> Step<'a> {
    /// Returns the name, which is empty for an item of an array.
    pub fn name(self) -> &'a [u8] {
        if let Self::Name(name) = self { name } else { &[] }
    }
}

/// Takes the encoding of one value off the front, without a look at its items.
#[inline(always)] // It is the inner loop of every pass over packed items.
pub(super) fn take_value<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (tag, mut rest) = input.split_first()?;
    let content_bytes = match *tag {
        NULL | FALSE | TRUE => 0,
        INTEGER => codec::take_varint(&mut rest).map(|_| 0)?,
        UNSIGNED | FLOAT => size_of::<u64>(),
        STRING => codec::take_slice(&mut rest).map(|_| 0)?,
        ARRAY | OBJECT => size_of::<u32>() + u32::from_le_bytes(*rest.first_chunk()?) as usize,
        _ => return None,
    };
    input.split_off(..input.len() - rest.len() + content_bytes)
}

/// Returns the name and the encoding of each packed item. Those of an array have empty names.
#[inline]
pub(super) fn packed_items(shape: Shape, mut rest: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    core::iter::from_fn(move || {
        let name = if shape == Shape::Object { codec::take_slice(&mut rest)? } else { &[] };
        Some((name, take_value(&mut rest)?))
    })
}

/// Returns the size of a name's encoding.
pub(super) fn name_bytes(name: &[u8]) -> usize {
    codec::Varint::new(name.len() as u64).len() + name.len()
}
