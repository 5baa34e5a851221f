//! A JSON document.
//!
//! A small value is *packed*: it is its own encoding. A large array or object has a [`Value`] for
//! each item, in a tree whose nodes are shared until they are written. So a clone copies nothing,
//! and a change costs about as much as the item that changes. The form of a value depends only on
//! its content, so all replicas count the same memory.
//!
//! | file | job |
//! |---|---|
//! | `encoding.rs` | The bytes of a value. |
//! | `value/mod.rs` | The two forms, and changes. |
//! | `value/node.rs` | Reads of either form. |
//! | `value/container.rs` | The items of a large array or object. |
//! | `value/names.rs`, `value/sequence.rs` | The trees of their names and of their values. |
//! | `parse.rs`, `print.rs` | From and to text. |
//! | `precision.rs` | Rounds numbers as `FPHA` requests. |
//! | `work.rs` | Bounds the time of a command. |
//!
//! Paths and commands are in `command/data_types/json/`.

mod encoding;
mod parse;
mod precision;
mod print;
#[cfg(test)]
mod tests;
mod value;
mod work;

use alloc::vec::Vec;

pub(crate) use self::encoding::{Number, Shape, Step};
pub(crate) use self::parse::parse;
pub(crate) use self::precision::Precision;
pub(crate) use self::print::{Printer, Spacing};
pub(crate) use self::value::{Container, Items, Node, Value};
pub(crate) use self::work::{Excess, Work};
use super::{Contents, Type};
use crate::codec::Sink;

/// How deep arrays and objects may nest, as in Redis. It bounds every recursion over a value.
pub(crate) const DEPTH_MAX: usize = 127;

#[derive(Clone, Debug)]
pub(crate) struct Json {
    /// Invariant: no deeper than [`DEPTH_MAX`].
    root: Value,
    edits: u64,
}

impl Json {
    pub fn root(&self) -> &Value {
        &self.root
    }

    /// Returns the old root.
    pub fn replace_root(&mut self, root: Value) -> Value {
        self.edits += 1;
        core::mem::replace(&mut self.root, root)
    }

    /// Returns the compact text.
    pub fn to_text(&self) -> Vec<u8> {
        Printer::compact(self.root.node(), &mut Work::unlimited()).expect("the work has no limit")
    }
}

impl From<Value> for Json {
    fn from(root: Value) -> Self {
        Self { root, edits: 0 }
    }
}

impl Contents for Json {
    fn new(_seed: u64) -> Self {
        Value::NULL.into()
    }

    /// A document is one value, so its key outlives any change.
    fn len(&self) -> usize {
        1
    }

    fn bytes(&self) -> usize {
        self.root.size().memory_bytes()
    }

    fn edits(&self) -> u64 {
        self.edits
    }

    fn encode(&self, out: &mut Sink<'_>) {
        out(&[Type::Json as u8]);
        self.root.encode(out);
    }

    fn decode(input: &mut &[u8], _seed: u64) -> Option<Self> {
        input.split_off_first().filter(|number| **number == Type::Json as u8)?;
        Value::decode(encoding::take_value(input)?).map(Self::from)
    }
}
