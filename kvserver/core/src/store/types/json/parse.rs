//! Turns text into a value. `serde_json` reads the syntax, as it does in Redis, and this file
//! writes the encoding. A number with a fraction becomes the nearest `f64` on every processor.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;

use serde_core::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};

use super::encoding::{HEADER_BYTES, packed_items};
use super::{Node, Number, Precision, Shape, Value};
use crate::codec;

/// Parses a whole text. With a `precision`, an array of numbers has only that.
///
/// # Errors
/// The text is no JSON, or deeper than [`DEPTH_MAX`](super::DEPTH_MAX).
pub(crate) fn parse(text: &str, precision: Option<Precision>) -> serde_json::Result<Value> {
    let mut writer = Writer { out: Vec::with_capacity(text.len()), precision, names: Vec::new() };
    let mut reader = serde_json::Deserializer::from_str(text);
    writer.deserialize(&mut reader)?;
    reader.end()?;
    Ok(Value::decode(&writer.out).expect("the writer's encoding is valid"))
}

/// Appends the encoding of each value that it visits.
struct Writer {
    out: Vec<u8>,
    precision: Option<Precision>,
    /// Where the names of the open objects are in `out`.
    names: Vec<usize>,
}

impl Writer {
    fn put<E>(&mut self, node: Node) -> Result<(), E> {
        node.encode(&mut self.out);
        Ok(())
    }

    /// Leaves space for a header, and returns where the items begin.
    fn open(&mut self) -> usize {
        self.out.extend([0; HEADER_BYTES]);
        self.out.len()
    }

    fn close(&mut self, shape: Shape, start: usize) {
        let header = shape.header(self.out.len() - start);
        self.out[start - HEADER_BYTES..start].copy_from_slice(&header);
    }

    /// Rounds the last value, which begins at `start`. Returns whether it is a number.
    fn round<E: de::Error>(&mut self, start: usize, precision: Precision) -> Result<bool, E> {
        let Node::Number(number) = Node::of_encoded(&self.out[start..]) else { return Ok(false) };
        let rounded = precision.round(number.to_f64());
        let error = || E::custom(format_args!("value out of range for {}", precision.name()));
        self.out.truncate(start);
        self.put(Node::Number(Number::Float(rounded.ok_or_else(error)?))).map(|()| true)
    }

    /// Forgets the names from `first` on, and returns whether one of them occurs twice.
    fn take_names(&mut self, first: usize) -> bool {
        let name_at = |at: &usize| codec::take_slice(&mut &self.out[*at..]).unwrap_or_default();
        let names = &mut self.names[first..];
        // The length decides most comparisons.
        names.sort_unstable_by_key(|at| (name_at(at).len(), name_at(at)));
        let has_repeated = names.windows(2).any(|pair| name_at(&pair[0]) == name_at(&pair[1]));
        self.names.truncate(first);
        has_repeated
    }

    /// Gives each name of the members from `start` on its first position and its last value.
    #[cold]
    fn merge_repeated(&mut self, start: usize) {
        let members = self.out.split_off(start);
        let mut last_values = BTreeMap::new();
        for (name, value) in packed_items(Shape::Object, &members) {
            last_values.insert(name, value);
        }
        for (name, _) in packed_items(Shape::Object, &members) {
            if let Some(value) = last_values.remove(name) {
                codec::put_bytes(&mut self.out, name);
                self.out.extend_from_slice(value);
            }
        }
    }
}

impl<'de> DeserializeSeed<'de> for &mut Writer {
    type Value = ();

    fn deserialize<D: de::Deserializer<'de>>(self, reader: D) -> Result<(), D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Writer {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("any valid JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.put(Node::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.put(Node::Boolean(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.put(Node::Number(Number::Integer(value)))
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.put(Node::Number(value.try_into().map_or(Number::Unsigned(value), Number::Integer)))
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.put(Node::Number(Number::Float(value)))
    }

    fn visit_str<E>(self, value: &str) -> Result<(), E> {
        self.put(Node::String(value.as_bytes()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let start = self.open();
        // As in Redis, the first item of another type ends the rounding.
        let (mut item_start, mut precision) = (start, self.precision);
        while items.next_element_seed(&mut *self)?.is_some() {
            if let Some(wanted) = precision
                && !self.round(item_start, wanted)?
            {
                precision = None;
            }
            item_start = self.out.len();
        }
        self.close(Shape::Array, start);
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let (start, first_name) = (self.open(), self.names.len());
        while members.next_key_seed(Name(self))?.is_some() {
            members.next_value_seed(&mut *self)?;
        }
        if self.take_names(first_name) {
            self.merge_repeated(start);
        }
        self.close(Shape::Object, start);
        Ok(())
    }
}

/// Appends the name of a member.
struct Name<'a>(&'a mut Writer);

impl<'de> DeserializeSeed<'de> for Name<'_> {
    type Value = ();

    fn deserialize<D: de::Deserializer<'de>>(self, reader: D) -> Result<(), D::Error> {
        reader.deserialize_str(self)
    }
}

impl Visitor<'_> for Name<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("a name")
    }

    fn visit_str<E>(self, name: &str) -> Result<(), E> {
        let Writer { out, names, .. } = self.0;
        names.push(out.len());
        codec::put_bytes(out, name.as_bytes());
        Ok(())
    }
}
