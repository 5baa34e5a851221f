//! The commands that describe values: their types, lengths, names and memory, and a search.

use super::path::{Numbers, PathText, are_equal};
use super::{NO_DOCUMENT, NO_VALUE, expected, find, nearest_index, no_value_or};
use super::{parse_index, parse_operand, query, reply};
use crate::command::prelude::*;
use crate::store::types::json::{Items, Node, Number, Step, Work};

/// The replies of a command when there is nothing to describe. In Redis each command has its own.
struct Absences {
    /// For an absent key, with JSONPath.
    no_key: Frame,
    // With the older syntax:
    legacy_no_key: Frame,
    /// The path selects nothing. If this is no error, it is also the reply to an invalid path.
    no_value: Frame,
    other_type: fn() -> Frame,
}

/// Replies with `describe` of each value. That returns `None` for a value of another type.
fn describe_each(
    db: Reader,
    (key, text): (&[u8], PathText),
    absences: Absences,
    work: &mut Work,
    describe: impl Fn(Node, &mut Work) -> Parsed<Option<Frame>>,
) -> Outcome {
    let Some(document) = find(db, key, work)? else {
        return Ok(if text.is_legacy() { absences.legacy_no_key } else { absences.no_key });
    };
    let path = match text.parse() {
        Err(_) if text.is_legacy() && !absences.no_value.is_error() => return Ok(absences.no_value),
        path => path?,
    };
    let nodes = path.select(document.root().node(), work)?;
    if !text.is_legacy() {
        let reply = |node| work.spend(1).map_err(Frame::from).and_then(|()| describe(node, work));
        return Ok(Frame::array(nodes.into_iter().map(reply).collect::<Parsed<Vec<_>>>()?));
    }
    let Some(first) = nodes.first() else { return Ok(absences.no_value) };
    describe(*first, work)?.ok_or_else(absences.other_type)
}

fn key_and_path(args: &[Bytes]) -> (&[u8], PathText<'_>) {
    (&args[1], PathText::or_default(args.get(2)))
}

fn as_array(node: Node) -> Option<Items> {
    if let Node::Array(items) = node { Some(items) } else { None }
}

fn as_object(node: Node) -> Option<Items> {
    if let Node::Object(members) = node { Some(members) } else { None }
}

/// `JSON.TYPE key [path]`
pub fn type_of(args: &[Bytes]) -> Parsed<impl Query> {
    let name = |node: Node| match node {
        Node::Null => "null",
        Node::Boolean(_) => "boolean",
        Node::Number(Number::Float(_)) => "number",
        Node::Number(_) => "integer",
        Node::String(_) => "string",
        Node::Array(_) => "array",
        Node::Object(_) => "object",
    };
    query(move |db, work| {
        let absences = Absences {
            no_key: Frame::Nil,
            legacy_no_key: Frame::Nil,
            no_value: Frame::Nil,
            other_type: || Frame::Nil,
        };
        let describe = |node: Node, _: &mut Work| Ok(Some(name(node).into()));
        let reply = describe_each(db, key_and_path(args), absences, work, describe)?;
        Ok(if db.protocol == Protocol::Resp3 { array![reply] } else { reply })
    })
}

/// `JSON.STRLEN key [path]`. As in Redis, it counts bytes.
pub fn strlen(args: &[Bytes]) -> Parsed<impl Query> {
    query(move |db, work| {
        let absences = Absences {
            no_key: NO_DOCUMENT,
            legacy_no_key: Frame::Nil,
            no_value: NO_VALUE,
            other_type: || expected("string"),
        };
        describe_each(db, key_and_path(args), absences, work, |node, _| {
            Ok(if let Node::String(text) = node { Some(text.len().into()) } else { None })
        })
    })
}

/// `JSON.ARRLEN key [path]`
pub fn arrlen(args: &[Bytes]) -> Parsed<impl Query> {
    query(move |db, work| {
        let absences = Absences {
            no_key: NO_DOCUMENT,
            legacy_no_key: Frame::Nil,
            no_value: NO_VALUE,
            other_type: || no_value_or("not an array"),
        };
        describe_each(db, key_and_path(args), absences, work, |node, _| {
            Ok(as_array(node).map(|items| items.len().into()))
        })
    })
}

/// `JSON.OBJLEN key [path]`
pub fn objlen(args: &[Bytes]) -> Parsed<impl Query> {
    query(move |db, work| {
        let absences = Absences {
            no_key: Frame::error("ERR Path does not exist or not an object"),
            legacy_no_key: Frame::Nil,
            no_value: Frame::Nil,
            other_type: || expected("object"),
        };
        describe_each(db, key_and_path(args), absences, work, |node, _| {
            Ok(as_object(node).map(|members| members.len().into()))
        })
    })
}

/// `JSON.OBJKEYS key [path]`
pub fn objkeys(args: &[Bytes]) -> Parsed<impl Query> {
    query(move |db, work| {
        let absences = Absences {
            no_key: NO_DOCUMENT,
            legacy_no_key: Frame::Nil,
            no_value: Frame::Nil,
            other_type: || no_value_or("not an object"),
        };
        describe_each(db, key_and_path(args), absences, work, |node, work| {
            let Some(members) = as_object(node) else { return Ok(None) };
            let name = |(step, _): (Step, _)| {
                work.spend(1)?;
                reply::of_string(step.name(), work)
            };
            Ok(Some(Frame::Array(members.iter().map(name).collect::<Parsed<_>>()?)))
        })
    })
}

/// `JSON.ARRINDEX key path value [start [stop]]`. A `stop` of 0 is the end.
pub fn arrindex(args: &[Bytes]) -> Parsed<impl Query> {
    let bound = |at: usize| args.get(at).map_or(Ok(0), |index| parse_index(index));
    let (start, stop) = (bound(4)?, bound(5)?);
    ensure!(args.len() <= 6, wrong_arity("json.arrindex"));
    query(move |db, work| {
        let wanted = parse_operand(&args[3])?;
        let absences = Absences {
            no_key: NO_VALUE,
            legacy_no_key: NO_VALUE,
            no_value: NO_VALUE,
            other_type: || expected("array"),
        };
        describe_each(db, key_and_path(args), absences, work, |node, work| {
            let Some(items) = as_array(node) else { return Ok(None) };
            let len = items.len();
            let distance = stop.unsigned_abs() as usize;
            let end = if stop > 0 { len.min(distance) } else { len.saturating_sub(distance) };
            for index in nearest_index(start, len)..end {
                let item = items.get(Step::Index(index)).expect("the index is below the length");
                if are_equal(item, wanted.node(), Numbers::ByKindAndValue, work)? {
                    return Ok(Some(index.into()));
                }
            }
            Ok(Some(Frame::Integer(-1)))
        })
    })
}

/// `JSON.DEBUG MEMORY key [path]`
pub fn memory(args: &[Bytes]) -> Parsed<impl Query> {
    query(move |db, work| {
        let absences = Absences {
            no_key: Frame::EMPTY,
            legacy_no_key: Frame::Integer(0),
            no_value: NO_VALUE,
            other_type: || Frame::Nil,
        };
        describe_each(db, key_and_path(&args[1..]), absences, work, |node, _| {
            Ok(Some(node.memory_bytes().into()))
        })
    })
}
