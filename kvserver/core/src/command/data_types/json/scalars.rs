//! The commands that change numbers, booleans and strings.

use super::draft::Change;
use super::path::PathText;
use super::{expected, parse_operand, reply, update};
use crate::command::prelude::*;
use crate::store::types::json::{Node, Number, Printer, Spacing, Value, Work};

#[derive(Clone, Copy)]
pub enum Operation {
    Add,
    Multiply,
    Power,
}

impl Operation {
    fn event(self) -> &'static str {
        match self {
            Self::Add => "json.numincrby",
            Self::Multiply => "json.nummultby",
            Self::Power => "json.numpowby",
        }
    }

    /// Two integers give an integer, and any other pair gives a float.
    fn apply(self, left: Number, right: Number) -> Parsed<Number> {
        if let (Number::Integer(left), Number::Integer(right)) = (left, right) {
            let result = match self {
                Self::Add => left.checked_add(right),
                Self::Multiply => left.checked_mul(right),
                Self::Power => {
                    right.try_into().ok().and_then(|exponent| left.checked_pow(exponent))
                }
            };
            return result.map(Number::Integer).ok_or(Frame::error("ERR numeric overflow"));
        }
        let (left, right) = (left.to_f64(), right.to_f64());
        let result = match self {
            Self::Add => left + right,
            Self::Multiply => left * right,
            // Unlike that of the C library, it gives the same result on every processor.
            Self::Power => libm::pow(left, right),
        };
        ensure!(result.is_finite(), "ERR result is not a number");
        Ok(Number::Float(result))
    }
}

/// `JSON.NUMINCRBY key path value`, `JSON.NUMMULTBY` and `JSON.NUMPOWBY`
pub fn calculate(args: &[Bytes], operation: Operation) -> Parsed<impl Update> {
    update(move |db, work| {
        let path = PathText(&args[2]);
        let applies_to = |node: Node| matches!(node, Node::Number(_));
        let change = Change {
            key: &args[1],
            path,
            event: operation.event(),
            applies_to,
            moves_items: false,
        };
        // As in Redis, a wrong operand matters only if there is a number.
        let operand = parse_operand(&args[3]);
        let results = change.run(db, work, |value, _, _| {
            let operand = operand.as_ref().map_err(Frame::clone)?;
            let (Node::Number(old), Node::Number(operand)) = (value.node(), operand.node()) else {
                return Err(Frame::error("bad input number"));
            };
            let new = operation.apply(old, operand)?;
            *value = Node::Number(new).into();
            Ok(Some(new))
        })?;
        if db.protocol == Protocol::Resp3 {
            return Ok(Frame::array(results.all.into_iter().map(|it| it.map(reply::of_number))));
        }
        let node = |result: Option<Number>| result.map_or(Node::Null, Node::Number);
        // The change is stored, so no limit may refuse its reply.
        let work = &mut Work::unlimited();
        let mut printer = Printer::new(Spacing::default(), work);
        match path.is_legacy() {
            true => printer.value(node(results.into_last("does not contains a number")?))?,
            false => printer.array(&Vec::from_iter(results.all.into_iter().map(node)))?,
        }
        Ok(Frame::Bulk(printer.finish()?.into()))
    })
}

/// `JSON.TOGGLE key path`
pub fn toggle(args: &[Bytes]) -> Parsed<impl Update> {
    update(move |db, work| {
        let path = PathText(&args[2]);
        let applies_to = |node: Node| matches!(node, Node::Boolean(_));
        let change =
            Change { key: &args[1], path, event: "json.toggle", applies_to, moves_items: false };
        let results = change.run(db, work, |value, _, _| {
            let new = matches!(value.node(), Node::Boolean(false));
            *value = Node::Boolean(new).into();
            Ok(Some(new))
        })?;
        if path.is_legacy() {
            return Ok(results.into_last("not a bool")?.map(|new| new.to_string()).into());
        }
        Ok(Frame::array(results.all.into_iter().map(|new| new.map(i64::from))))
    })
}

/// `JSON.STRAPPEND key [path] value`
pub fn strappend(args: &[Bytes]) -> Parsed<impl Update> {
    let (path, suffix) = match args.get(3) {
        Some(suffix) => (PathText(&args[2]), suffix),
        None => (PathText::DEFAULT, &args[2]),
    };
    update(move |db, work| {
        let applies_to = |node: Node| matches!(node, Node::String(_));
        let change =
            Change { key: &args[1], path, event: "json.strappend", applies_to, moves_items: false };
        work.allow_for(suffix.len());
        let suffix = parse_operand(suffix);
        let results = change.run(db, work, |value, _, work| {
            let suffix = suffix.as_ref().map_err(Frame::clone)?;
            let (Node::String(old), Node::String(suffix)) = (value.node(), suffix.node()) else {
                return Err(expected("string"));
            };
            let len = old.len() + suffix.len();
            work.spend_on_bytes(len)?;
            let join = || Value::from(Node::String(&[old, suffix].concat()));
            *value = offload_if(len >= LONG_BYTES, join);
            Ok(Some(len))
        })?;
        results.into_reply(path, "not a string")
    })
}
