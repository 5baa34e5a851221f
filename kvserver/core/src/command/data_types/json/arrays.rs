//! The commands that change arrays.

use super::draft::{Change, check_depth, copy};
use super::path::PathText;
use super::reply::{self, Format};
use super::{nearest_index, parse_index, parse_value, update};
use crate::command::prelude::*;
use crate::store::types::json::{Container, Node, Step, Value, Work};

/// The steps for the insertion or removal of one item.
const ITEM_STEPS: usize = 4;

/// Runs `change` on each array that `path` selects, and replies with its results.
fn change_arrays<R: Into<Frame>>(
    db: &mut Writer,
    (key, path): (&[u8], PathText),
    (event, moves_items): (&'static str, bool),
    work: &mut Work,
    mut change: impl FnMut(&mut Container, usize, &mut Work) -> Parsed<Option<R>>,
) -> Outcome {
    let applies_to = |node: Node| matches!(node, Node::Array(_));
    let results = Change { key, path, event, applies_to, moves_items }.run(
        db,
        work,
        |array, levels, work| array.edit(|items| change(items, levels, work)).unwrap_or(Ok(None)),
    )?;
    results.into_reply(path, "not an array")
}

/// The values of a command's arguments.
struct NewItems {
    values: Vec<Value>,
    depth: usize,
}

impl NewItems {
    fn parse(texts: &[Bytes], work: &mut Work) -> Parsed<Self> {
        let mut items = Self { values: Vec::with_capacity(texts.len()), depth: 0 };
        for text in texts {
            work.allow_for(text.len());
            let value = parse_value(text, None)?;
            items.depth = items.depth.max(value.node().depth(work)?);
            items.values.push(value);
        }
        Ok(items)
    }

    /// Inserts them into an array with `levels` above it, and returns its length.
    fn insert(
        &self,
        (array, levels): (&mut Container, usize),
        index: usize,
        work: &mut Work,
    ) -> Parsed<Option<usize>> {
        check_depth(levels + 1, self.depth)?;
        for (offset, value) in self.values.iter().enumerate() {
            work.spend(ITEM_STEPS)?;
            array.insert(index + offset, copy(value, work)?);
        }
        Ok(Some(array.len()))
    }
}

/// `JSON.ARRAPPEND key path value ...`
pub fn append(args: &[Bytes]) -> Parsed<impl Update> {
    ensure!(args.len() > 3, wrong_arity("json.arrappend"));
    update(move |db, work| {
        let new = NewItems::parse(&args[3..], work)?;
        let place = (&args[1][..], PathText(&args[2]));
        change_arrays(db, place, ("json.arrappend", false), work, |array, levels, work| {
            let end = array.len();
            new.insert((array, levels), end, work)
        })
    })
}

/// `JSON.ARRINSERT key path index value ...`
pub fn insert(args: &[Bytes]) -> Parsed<impl Update> {
    let index = parse_index(&args[3])?;
    update(move |db, work| {
        let new = NewItems::parse(&args[4..], work)?;
        let place = (&args[1][..], PathText(&args[2]));
        change_arrays(db, place, ("json.arrinsert", true), work, |array, levels, work| {
            let len = array.len() as i64;
            let index = if index < 0 { len + index } else { index };
            ensure!((0..=len).contains(&index), "ERR index out of bounds");
            new.insert((array, levels), index as usize, work)
        })
    })
}

/// `JSON.ARRPOP key [FORMAT format] [path [index]]`. As in Redis, an invalid index is the last.
pub fn pop(args: &[Bytes]) -> Parsed<impl Update> {
    update(move |db, work| {
        let (format, rest) = match &args[2..] {
            [option, name, rest @ ..] if is(option, "FORMAT") => {
                let format = Format::parse(name, Format::String)?;
                ensure!(db.protocol == Protocol::Resp3, Format::NEEDS_RESP_3);
                (format, rest)
            }
            rest => (Format::Strings, rest),
        };
        let path = PathText::or_default(rest.first());
        let index = rest.get(1).and_then(|index| parse_integer(index)).unwrap_or(-1);
        ensure!(
            format == Format::Strings || !path.is_legacy(),
            "Legacy paths are supported only with FORMAT STRINGS"
        );
        change_arrays(db, (&args[1], path), ("json.arrpop", true), work, |array, _, work| {
            let item = array.remove(Step::Index(nearest_index(index, array.len())));
            let reply = |node| format.reply(node, work, |work| reply::compact_text(node, work));
            item.as_ref().map(Value::node).map(reply).transpose()
        })
    })
}

/// `JSON.ARRTRIM key path start stop` keeps both ends.
pub fn trim(args: &[Bytes]) -> Parsed<impl Update> {
    let (start, stop) = (parse_index(&args[3])?, parse_index(&args[4])?);
    update(move |db, work| {
        let place = (&args[1][..], PathText(&args[2]));
        change_arrays(db, place, ("json.arrtrim", true), work, |array, _, work| {
            let len = array.len();
            let first = if start >= len as i64 { len } else { nearest_index(start, len) };
            let kept = first..len.min(nearest_index(stop, len) + 1);
            let removed = (0..kept.start).chain(kept.end.max(kept.start)..len);
            for index in removed.rev() {
                work.spend(ITEM_STEPS)?;
                array.remove(Step::Index(index));
            }
            Ok(Some(array.len()))
        })
    })
}
