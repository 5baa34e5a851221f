//! The items of a large array or object, and of a packed one while it changes.

use super::names::Names;
use super::sequence::Sequence;
use super::{Size, Value};
use crate::codec::{Sink, Varint};
use crate::store::types::json::encoding::{HEADER_BYTES, Shape, Step, name_bytes};

// The parts of `Size::overhead_bytes`.
/// The container itself, with the roots of its trees.
const CONTAINER_BYTES: usize = 192;
/// The place of a value.
const ITEM_BYTES: usize = 24;
/// What the two trees of names take for a member, besides its name.
const MEMBER_BYTES: usize = 24;

#[derive(Clone, Debug)]
pub(crate) struct Container {
    values: Sequence<Value>,
    /// `None` for an array. Invariant: one for each value, in their order.
    names: Option<Names>,
    /// Invariant: that of the header and of all items.
    size: Size,
}

impl Container {
    pub(super) fn new(shape: Shape) -> Self {
        Self {
            values: Sequence::default(),
            names: (shape == Shape::Object).then(Names::default),
            size: Size { encoded_bytes: HEADER_BYTES, overhead_bytes: CONTAINER_BYTES },
        }
    }

    pub(super) fn shape(&self) -> Shape {
        if self.names.is_some() { Shape::Object } else { Shape::Array }
    }

    pub(super) fn size(&self) -> Size {
        self.size
    }

    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// Returns the names and values. Those of an array have empty names.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &Value)> {
        let mut names = self.names.as_ref().map(Names::iter);
        let mut next_name = move || names.as_mut().and_then(Iterator::next).unwrap_or_default();
        self.values.iter().map(move |value| (next_name(), value))
    }

    pub fn get(&self, step: Step) -> Option<&Value> {
        self.values.get(self.rank_of(step)?)
    }

    /// Runs `change` on an item; `None` if it is absent.
    pub fn edit<R>(&mut self, step: Step, change: impl FnOnce(&mut Value) -> R) -> Option<R> {
        let value = self.values.get_mut(self.rank_of(step)?)?;
        self.size -= value.size();
        let result = change(value);
        self.size += value.size();
        Some(result)
    }

    /// Adds an item at the end. An array ignores `name`, and an object must not have it yet.
    pub fn push(&mut self, name: &[u8], value: Value) {
        if let Some(names) = &mut self.names {
            names.push(name);
            self.size += size_of_name(name);
        }
        self.size += size_of_item(&value);
        self.values.insert(self.len(), value);
    }

    /// Adds an item to an array, before `index` or at the end.
    pub fn insert(&mut self, index: usize, value: Value) {
        assert!(self.names.is_none() && index <= self.len());
        self.size += size_of_item(&value);
        self.values.insert(index, value);
    }

    /// Removes an item. The others keep their order.
    pub fn remove(&mut self, step: Step) -> Option<Value> {
        let rank = self.rank_of(step)?;
        if let (Some(names), Step::Name(name)) = (&mut self.names, step) {
            names.remove(rank, name);
            self.size -= size_of_name(name);
        }
        let value = self.values.remove(rank);
        self.size -= size_of_item(&value);
        Some(value)
    }

    pub(super) fn encode(&self, out: &mut Sink<'_>) {
        out(&self.shape().header(self.size.encoded_bytes - HEADER_BYTES));
        for (name, value) in self.iter() {
            if self.names.is_some() {
                out(&Varint::new(name.len() as u64));
                out(name);
            }
            value.encode(out);
        }
    }

    fn rank_of(&self, step: Step) -> Option<usize> {
        match (&self.names, step) {
            (Some(names), Step::Name(name)) => names.rank_of(name),
            (None, Step::Index(index)) => (index < self.len()).then_some(index),
            _ => None,
        }
    }
}

fn size_of_item(value: &Value) -> Size {
    let size = value.size();
    Size { overhead_bytes: size.overhead_bytes + ITEM_BYTES, ..size }
}

fn size_of_name(name: &[u8]) -> Size {
    Size { encoded_bytes: name_bytes(name), overhead_bytes: MEMBER_BYTES + name.len() }
}
