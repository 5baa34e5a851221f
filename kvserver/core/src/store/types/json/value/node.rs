//! Reads a value in either of its forms.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::Container;
use crate::codec;
use crate::store::types::json::encoding::*;
use crate::store::types::json::{Excess, Work};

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

impl<'a> Node<'a> {
    /// Reads what [`take_value`] has returned.
    #[inline]
    pub fn of_encoded(encoded: &'a [u8]) -> Self {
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
    pub fn encode(self, out: &mut Vec<u8>) {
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
