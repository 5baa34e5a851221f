//! Turns values into RESP.

use crate::command::prelude::*;
use crate::store::types::json::{Node, Number, Printer, Shape, Step, Work};

/// Nodes pass replies to each other, which may nest 64 levels with what surrounds them.
const DEPTH_MAX: usize = 48;
const TOO_DEEP: Frame =
    Frame::error("ERR the value nests more than 48 levels; request it as a JSON text");

/// The option `FORMAT` of RESP3.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// One text for all values.
    String,
    /// A text for each value.
    Strings,
    /// Numbers, booleans and null are those of RESP. Other values are texts.
    Expand1,
    /// All values are those of RESP.
    Expand,
}

impl Format {
    pub const NEEDS_RESP_3: Frame = Frame::error("ERR FORMAT argument is not supported on RESP2");

    /// `refused` is the format that the command lacks.
    pub fn parse(name: &[u8], refused: Self) -> Parsed<Self> {
        let format = match name {
            b"STRING" => Self::String,
            b"STRINGS" => Self::Strings,
            b"EXPAND1" => Self::Expand1,
            b"EXPAND" => Self::Expand,
            _ => refused,
        };
        ensure!(format != refused, "ERR wrong reply format");
        Ok(format)
    }

    /// `print` returns the text of a value.
    pub fn reply(
        self,
        node: Node,
        work: &mut Work,
        print: impl FnOnce(&mut Work) -> Outcome,
    ) -> Outcome {
        match (self, node) {
            (Self::Expand, _)
            | (Self::Expand1, Node::Null | Node::Boolean(_) | Node::Number(_)) => {
                Style::Native.convert(node, DEPTH_MAX, work)
            }
            _ => print(work),
        }
    }
}

pub(super) fn compact_text(node: Node, work: &mut Work) -> Outcome {
    Ok(Frame::Bulk(Printer::compact(node, work)?.into()))
}

pub(super) fn of_number(number: Number) -> Frame {
    match number {
        Number::Integer(integer) => Frame::Integer(integer),
        _ => Frame::Double(number.to_f64()),
    }
}

/// Returns the reply of `JSON.RESP`.
pub(super) fn marked(node: Node, work: &mut Work) -> Outcome {
    Style::Marked.convert(node, DEPTH_MAX, work)
}

/// Returns a string of the document.
pub(super) fn of_string(text: &[u8], work: &mut Work) -> Outcome {
    work.spend_on_bytes(text.len())?;
    work.count_output(size_of::<Frame>() + text.len())?;
    Ok(Frame::bulk(text))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Style {
    /// With the booleans and maps of RESP3.
    Native,
    /// Booleans are words. An array or object is an array that begins with its bracket.
    Marked,
}

impl Style {
    fn convert(self, node: Node, depth_max: usize, work: &mut Work) -> Outcome {
        work.spend(1)?;
        work.count_output(size_of::<Frame>())?;
        let items = match node {
            Node::Null => return Ok(Frame::Nil),
            Node::Boolean(value) if self == Self::Native => return Ok(Frame::Boolean(value)),
            Node::Boolean(value) => return Ok(Frame::status(if value { "true" } else { "false" })),
            Node::Number(number) => return Ok(of_number(number)),
            Node::String(text) => return of_string(text, work),
            Node::Array(items) | Node::Object(items) => items,
        };
        let depth_max = depth_max.checked_sub(1).ok_or(TOO_DEEP)?;
        let (mut list, mut pairs) = (Vec::new(), Vec::new());
        if self == Self::Marked {
            list.push(Frame::status(if items.shape() == Shape::Array { "[" } else { "{" }));
        }
        for (step, item) in items.iter() {
            let value = self.convert(item, depth_max, work)?;
            match (step, self) {
                (Step::Index(_), _) => list.push(value),
                (Step::Name(name), Self::Marked) => list.extend([of_string(name, work)?, value]),
                (Step::Name(name), Self::Native) => pairs.push((of_string(name, work)?, value)),
            }
        }
        let is_map = self == Self::Native && items.shape() == Shape::Object;
        Ok(if is_map { Frame::Map(pairs) } else { Frame::Array(list) })
    }
}
