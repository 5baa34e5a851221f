//! An owned JSON value, packed or large, and the way to change it.

mod container;
mod names;
mod node;
pub(super) mod sequence;

use alloc::string::ToString;
use alloc::vec::Vec;
use core::ops::{AddAssign, SubAssign};

use triomphe::Arc;

pub(crate) use self::container::Container;
pub(crate) use self::node::{Items, Node};
use super::encoding::{HEADER_BYTES, name_bytes, packed_items};
use super::{DEPTH_MAX, Shape, Step};
use crate::codec::Sink;

/// An array or object up to this size is packed. Each change to it copies it.
const PACKED_BYTES_MAX: usize = 512;
const INLINE_BYTES_MAX: usize = 22;

#[derive(Clone, Debug)]
pub(crate) struct Value(Form);

/// Invariant: `Large` for exactly the arrays and objects beyond [`PACKED_BYTES_MAX`].
#[derive(Clone, Debug)]
enum Form {
    /// A short encoding, after its length.
    Inline(u8, [u8; INLINE_BYTES_MAX]),
    Packed(Arc<[u8]>),
    Large(Arc<Container>),
}

const _: () = assert!(size_of::<Value>() == 24);

/// The size of a value. Limits depend on it, so it changes only with a feature level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub encoded_bytes: usize,
    /// What the large form takes in addition.
    overhead_bytes: usize,
}

impl Size {
    pub fn memory_bytes(self) -> usize {
        self.encoded_bytes + self.overhead_bytes
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Self) {
        self.encoded_bytes += other.encoded_bytes;
        self.overhead_bytes += other.overhead_bytes;
    }
}

impl SubAssign for Size {
    fn sub_assign(&mut self, other: Self) {
        self.encoded_bytes -= other.encoded_bytes;
        self.overhead_bytes -= other.overhead_bytes;
    }
}

impl From<Node<'_>> for Value {
    /// Copies a node.
    fn from(node: Node) -> Self {
        if let Some(Items::Large(container)) = node.items() {
            return Self(Form::Large(Arc::new(container.clone())));
        }
        let mut encoded = Vec::new();
        node.encode(&mut encoded);
        Self::packed(&encoded)
    }
}

impl From<Container> for Value {
    fn from(container: Container) -> Self {
        let mut value = Self(Form::Large(Arc::new(container)));
        value.pack_if_small();
        value
    }
}

impl Value {
    pub const NULL: Self = Self(Form::Inline(1, [0; INLINE_BYTES_MAX]));

    pub fn empty(shape: Shape) -> Self {
        Self::packed(&shape.header(0))
    }

    fn packed(encoded: &[u8]) -> Self {
        let mut inline = [0; INLINE_BYTES_MAX];
        let Some(used) = inline.get_mut(..encoded.len()) else {
            return Self(Form::Packed(encoded.into()));
        };
        used.copy_from_slice(encoded);
        Self(Form::Inline(encoded.len() as u8, inline))
    }

    /// Takes the encoding of one value; `None` if it is malformed.
    pub(super) fn decode(encoded: &[u8]) -> Option<Self> {
        Self::decode_within(encoded, DEPTH_MAX)
    }

    fn decode_within(encoded: &[u8], depth_max: usize) -> Option<Self> {
        let items = (encoded.len() > PACKED_BYTES_MAX).then(|| Node::of_encoded(encoded).items());
        let Some(Items::Packed(shape, items)) = items.flatten() else {
            return Some(Self::packed(encoded));
        };
        let mut container = Container::new(shape);
        for (name, item) in packed_items(shape, items) {
            container.push(name, Self::decode_within(item, depth_max.checked_sub(1)?)?);
        }
        (container.size().encoded_bytes == encoded.len()).then(|| container.into())
    }

    pub(super) fn encode(&self, out: &mut Sink<'_>) {
        match self.encoded() {
            Ok(encoded) => out(encoded),
            Err(container) => container.encode(out),
        }
    }

    /// Returns the encoding of a packed value, or else the container.
    #[inline]
    fn encoded(&self) -> Result<&[u8], &Container> {
        match &self.0 {
            Form::Inline(length, bytes) => Ok(&bytes[..usize::from(*length)]),
            Form::Packed(encoded) => Ok(encoded),
            Form::Large(container) => Err(container),
        }
    }

    #[inline]
    pub fn node(&self) -> Node<'_> {
        match self.encoded() {
            Ok(encoded) => Node::of_encoded(encoded),
            Err(container) if container.shape() == Shape::Array => {
                Node::Array(Items::Large(container))
            }
            Err(container) => Node::Object(Items::Large(container)),
        }
    }

    pub fn size(&self) -> Size {
        match self.encoded() {
            Ok(encoded) => Size { encoded_bytes: encoded.len(), overhead_bytes: 0 },
            Err(container) => container.size(),
        }
    }

    /// Runs `change` on the items of an array or object; `None` for any other value.
    pub fn edit<R>(&mut self, change: impl FnOnce(&mut Container) -> R) -> Option<R> {
        let result = change(self.unpack()?);
        self.pack_if_small();
        Some(result)
    }

    /// Runs `change` on the value to which `steps` lead; `None` if there is none.
    ///
    /// An array may have replaced an object since the steps were found, or the reverse. As in
    /// Redis, the index 1 and the name `1` then stand for each other.
    pub fn edit_at<R>(&mut self, steps: &[Step], change: impl FnOnce(&mut Self) -> R) -> Option<R> {
        let (mut change, mut result) = (Some(change), None);
        self.descend(steps, &mut |value| result = change.take().map(|change| change(value)));
        result
    }

    /// The part of [`Self::edit_at`] that is compiled once.
    fn descend(&mut self, steps: &[Step], change: &mut dyn FnMut(&mut Self)) {
        let Some((step, rest)) = steps.split_first() else { return change(self) };
        let digits;
        let step = match (*step, self.node()) {
            (Step::Index(index), Node::Object(_)) => {
                digits = index.to_string();
                Step::Name(digits.as_bytes())
            }
            (Step::Name(name), Node::Array(_)) => {
                let Ok(Ok(index)) = str::from_utf8(name).map(str::parse) else { return };
                Step::Index(index)
            }
            (step, _) => step,
        };
        let Ok(encoded) = self.encoded() else {
            self.edit(|items| items.edit(step, |item| item.descend(rest, change)));
            return;
        };
        let Some((shape, [before, old, after])) = split_at_item(encoded, step) else { return };
        let mut item = Self::packed(old);
        item.descend(rest, change);
        let items_bytes = before.len() + item.size().encoded_bytes + after.len();
        // The usual change leaves the other items packed.
        if let Ok(new) = item.encoded()
            && HEADER_BYTES + items_bytes <= PACKED_BYTES_MAX
        {
            *self = Self::packed(&[&shape.header(items_bytes), before, new, after].concat());
        } else {
            self.edit(|items| items.edit(step, |place| *place = item));
        }
    }

    /// Breaks the invariant of [`Form`] until [`Self::pack_if_small`].
    fn unpack(&mut self) -> Option<&mut Container> {
        if let Items::Packed(shape, items) = self.node().items()? {
            let mut container = Container::new(shape);
            packed_items(shape, items)
                .for_each(|(name, it)| container.push(name, Self::packed(it)));
            self.0 = Form::Large(Arc::new(container));
        }
        let Form::Large(container) = &mut self.0 else { return None };
        Some(Arc::make_mut(container))
    }

    fn pack_if_small(&mut self) {
        let encoded_bytes = self.size().encoded_bytes;
        if encoded_bytes <= PACKED_BYTES_MAX {
            let mut encoded = Vec::with_capacity(encoded_bytes);
            self.encode(&mut |bytes| encoded.extend_from_slice(bytes));
            *self = Self::packed(&encoded);
        }
    }
}

/// Divides the items of a packed value into the bytes before one value, its own, and those after.
fn split_at_item<'a>(encoded: &'a [u8], step: Step) -> Option<(Shape, [&'a [u8]; 3])> {
    let Items::Packed(shape, items) = Node::of_encoded(encoded).items()? else { return None };
    let mut end = 0;
    for (index, (name, value)) in packed_items(shape, items).enumerate() {
        let (own_step, name_bytes) = match shape {
            Shape::Array => (Step::Index(index), 0),
            Shape::Object => (Step::Name(name), name_bytes(name)),
        };
        let start = end + name_bytes;
        end = start + value.len();
        if own_step == step {
            return Some((shape, [&items[..start], value, &items[end..]]));
        }
    }
    None
}
