//! The encoding of JSON values, and [`Node`], which reads a value in either of its forms.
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

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cmp::Ordering;

use bytes::BufMut;

use super::{Container, Excess, Work};
use crate::codec;

const NULL: u8 = 0;
const FALSE: u8 = 1;
const TRUE: u8 = 2;
const INTEGER: u8 = 3;
const UNSIGNED: u8 = 4;
const FLOAT: u8 = 5;
const STRING: u8 = 6;
const ARRAY: u8 = 7;
const OBJECT: u8 = 8;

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

/// A borrowed value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Node<'a> {
    Null,
    Boolean(bool),
    Number(Number),
    String(&'a [u8]),
    Array(Items<'a>),
    Object(Items<'a>),
}

/// The items of an array or object.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Items<'a> {
    Packed(Shape, &'a [u8]),
    Large(&'a Container),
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

impl<'a> Node<'a> {
    /// Reads what [`take_value`] has returned.
    #[inline]
    pub(super) fn of_encoded(encoded: &'a [u8]) -> Self {
        Self::try_decode(encoded).unwrap_or(Self::Null)
    }

    #[inline(always)] // As `take_value`.
    fn try_decode(encoded: &'a [u8]) -> Option<Self> {
        let (tag, mut rest) = encoded.split_first()?;
        Some(match *tag {
            FALSE | TRUE => Self::Boolean(*tag == TRUE),
            INTEGER => {
                let zigzag = codec::take_varint(&mut rest)?;
                Self::Number(Number::Integer((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)))
            }
            UNSIGNED => Self::Number(Number::Unsigned(u64::from_le_bytes(*rest.first_chunk()?))),
            FLOAT => Self::Number(Number::Float(f64::from_le_bytes(*rest.first_chunk()?))),
            STRING => Self::String(codec::take_slice(&mut rest)?),
            ARRAY => Self::Array(Items::Packed(Shape::Array, encoded.get(HEADER_BYTES..)?)),
            OBJECT => Self::Object(Items::Packed(Shape::Object, encoded.get(HEADER_BYTES..)?)),
            _ => Self::Null,
        })
    }

    #[inline]
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.push(NULL),
            Self::Boolean(value) => out.push(if value { TRUE } else { FALSE }),
            Self::Number(number) => number.encode(out),
            Self::String(text) => {
                out.push(STRING);
                codec::put_bytes(out, text);
            }
            Self::Array(items) | Self::Object(items) => items.encode(out),
        }
    }

    pub fn items(self) -> Option<Items<'a>> {
        if let Self::Array(items) | Self::Object(items) = self { Some(items) } else { None }
    }

    /// Returns how deep its arrays and objects nest.
    pub fn depth(self, work: &mut Work) -> Result<usize, Excess> {
        work.spend(1)?;
        let Some(items) = self.items() else { return Ok(0) };
        items.iter().try_fold(1, |depth, (_, item)| Ok(depth.max(1 + item.depth(work)?)))
    }

    /// Returns the memory that it would take as a document.
    pub fn memory_bytes(self) -> usize {
        match self {
            Self::Array(items) | Self::Object(items) => match items {
                Items::Packed(_, items) => HEADER_BYTES + items.len(),
                Items::Large(container) => container.size().memory_bytes(),
            },
            Self::String(text) => 1 + codec::Varint::new(text.len() as u64).len() + text.len(),
            scalar => super::Value::from(scalar).size().memory_bytes(),
        }
    }
}

impl<'a> Items<'a> {
    pub fn shape(self) -> Shape {
        match self {
            Self::Packed(shape, _) => shape,
            Self::Large(container) => container.shape(),
        }
    }

    pub fn len(self) -> usize {
        match self {
            Self::Packed(shape, items) => packed_items(shape, items).count(),
            Self::Large(container) => container.len(),
        }
    }

    pub fn get(self, step: Step) -> Option<Node<'a>> {
        let encoded = match (self, step) {
            (Self::Large(container), _) => return Some(container.get(step)?.node()),
            (Self::Packed(shape @ Shape::Array, items), Step::Index(index)) => {
                packed_items(shape, items).nth(index)?.1
            }
            (Self::Packed(shape @ Shape::Object, items), Step::Name(wanted)) => {
                packed_items(shape, items).find(|(name, _)| *name == wanted)?.1
            }
            _ => return None,
        };
        Some(Node::of_encoded(encoded))
    }

    /// Returns the items in the order of the document.
    #[inline]
    pub fn iter(self) -> impl Iterator<Item = (Step<'a>, Node<'a>)> {
        type Large<'a> = Box<dyn Iterator<Item = (&'a [u8], &'a super::Value)> + 'a>;
        let shape = self.shape();
        let (packed, mut large): (&[u8], Option<Large>) = match self {
            Self::Packed(_, items) => (items, None),
            Self::Large(container) => (&[], Some(Box::new(container.iter()))),
        };
        let mut packed = packed_items(shape, packed);
        let named = core::iter::from_fn(move || match &mut large {
            Some(large) => large.next().map(|(name, value)| (name, value.node())),
            None => packed.next().map(|(name, encoded)| (name, Node::of_encoded(encoded))),
        });
        named.enumerate().map(move |(index, (name, node))| match shape {
            Shape::Array => (Step::Index(index), node),
            Shape::Object => (Step::Name(name), node),
        })
    }

    fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Packed(shape, items) => {
                out.extend(shape.header(items.len()));
                out.extend_from_slice(items);
            }
            Self::Large(container) => container.encode(&mut |bytes| out.extend_from_slice(bytes)),
        }
    }
}
