//! The commands that use an array as a log or a ring, through the index of its next insertion.

use super::index::{self, Walk};
use crate::command::data_types::collection;
use crate::command::prelude::*;
use crate::store::types::Array;

/// `ARINSERT key value ...`
pub fn arinsert(args: &[Bytes]) -> Parsed<impl Update> {
    let values = &args[2..];
    Ok(move |db: &mut Writer| {
        db.edit(&args[1], "arinsert", |array: &mut Array| {
            let indexes = index::run(array.next_index(), values.len())
                .ok_or(Frame::error("ERR insert index overflow"))?;
            let last = *indexes.end();
            for (index, value) in indexes.zip(values) {
                array.set(index, value);
            }
            array.seek(last + 1);
            Ok(index::reply(last))
        })?
    })
}

/// `ARNEXT key`
pub fn arnext(args: &[Bytes]) -> Parsed<impl Query> {
    collection::read(&args[1], |array: &Array| next_index(array).map(index::reply).into())
}

/// Returns `None` if no index is left.
pub fn next_index(array: &Array) -> Option<u64> {
    Some(array.next_index()).filter(|index| *index <= Array::INDEX_MAX)
}

/// `ARSEEK key index`
pub fn arseek(args: &[Bytes]) -> Parsed<impl Update> {
    let index = index::parse_next(&args[2])?;
    Ok(move |db: &mut Writer| {
        db.edit(&args[1], "arseek", |array: &mut Array| {
            let exists = array.len() > 0;
            if exists {
                array.seek(index);
            }
            exists.into()
        })
    })
}

/// `ARRING key size value ...`
pub fn arring(args: &[Bytes]) -> Parsed<impl Update> {
    let size = parse_integer(&args[2]).ok_or(Frame::error("ERR invalid size"))?;
    ensure!(size > 0, "ERR size must be positive");
    let size = size as u64;
    Ok(move |db: &mut Writer| {
        let (last, moved) = db.edit(&args[1], "arring", |array: &mut Array| {
            let moved = if has_other_size(array, size) { resize(array, size) } else { 0 };
            for value in &args[3..] {
                let index = array.next_index() % size;
                array.set(index, value);
                array.seek(index + 1);
            }
            (array.next_index() - 1, moved)
        })?;
        db.store.work.add_bytes(moved);
        Ok(index::reply(last))
    })
}

/// A ring does not store its size. It was larger if it has higher indexes, and smaller if it has
/// wrapped around before this size.
fn has_other_size(array: &Array, size: u64) -> bool {
    let span = array.span();
    size < span || (size > span && (1..span).contains(&array.next_index()))
}

/// Keeps the newest values back to the first gap, at most `size`, and moves them to the front.
/// Returns their size in bytes.
fn resize(array: &mut Array, size: u64) -> usize {
    let old = array.clone();
    let newest = newest_index(&old) % old.span();
    let kept = Vec::from_iter(newest_first(&old, newest).take(size as usize).map_while(|it| it));
    array.remove(Array::ALL);
    for (index, value) in paced((0..).zip(kept.iter().rev())) {
        array.set(index, value);
    }
    array.seek(kept.len() as u64);
    array.bytes()
}

/// Returns the index of the last insertion, or without one the highest. The array is not empty.
fn newest_index(array: &Array) -> u64 {
    array.next_index().checked_sub(1).unwrap_or(array.span() - 1)
}

/// Walks down from `newest`, and then from the highest index, until it has seen each index once.
fn newest_first(array: &Array, newest: u64) -> impl Iterator<Item = Option<&[u8]>> {
    let highest = array.span() - 1;
    let wrapped = (newest < highest).then(|| Walk { first: highest, last: newest + 1 });
    let walks = core::iter::once(Walk { first: newest, last: 0 }).chain(wrapped);
    walks.flat_map(|walk| walk.slots(array))
}

/// `ARLASTITEMS key count [REV]`
pub fn arlastitems(args: &[Bytes]) -> Parsed<impl Query> {
    let count = parse_integer(&args[2]).ok_or(Frame::error("ERR invalid COUNT"))?;
    let count = usize::try_from(count).unwrap_or(0);
    let is_newest_first = match &args[3..] {
        // Redis then looks neither at the option nor at the key.
        _ if count == 0 => false,
        [] => false,
        [option] => one_of(option, [("REV", true)])?,
        _ => return Err(wrong_arity("arlastitems")),
    };
    Ok(move |db: Reader| {
        let array = if count == 0 { None } else { db.find::<Array>(&args[1])? };
        let Some(array) = array else { return Ok(Frame::Array(Vec::new())) };
        let items = newest_first(&array, newest_index(&array)).take(count.min(array.len()));
        let mut items = Vec::from_iter(items.map(Frame::from));
        if !is_newest_first {
            items.reverse();
        }
        Ok(Frame::Array(items))
    })
}
