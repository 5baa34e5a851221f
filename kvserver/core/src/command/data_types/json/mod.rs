//! The commands of JSON documents, as in Redis 8.
//!
//! With JSONPath, a command replies for each selected value, with nil for one of another type.
//! With the [older syntax](path::PathText::is_legacy) it replies for one value, or fails.
//!
//! No command has the flag `LINEAR`, which would keep all of them out of bundles. The usual path
//! names one value, and [`Work`] limits the others.
//!
//! | file | job |
//! |---|---|
//! | `get.rs`, `inspect.rs` | Return values; describe them. |
//! | `set.rs` | Sets, merges, deletes and clears values. |
//! | `scalars.rs`, `arrays.rs` | Change numbers, booleans and strings; change arrays. |
//! | `draft.rs` | Makes each change on a clone, so that an error leaves the document as it was. |
//! | `reply.rs` | Turns values into RESP. |
//! | `path/` | Parses a path, and finds its values. |
//!
//! The document is in `store/types/json/`.

pub mod arrays;
mod draft;
pub mod get;
pub mod inspect;
mod path;
mod reply;
pub mod scalars;
pub mod set;

use alloc::borrow::Cow;

use super::collection::TOO_LARGE;
use crate::command::prelude::*;
use crate::store::Store;
use crate::store::types::json::{self, Excess, Json, Precision, Value, Work};

// Several errors of Redis's module lack a code, and clients know them so.
const OTHER_TYPE: Frame = Frame::error("Existing key has wrong Redis type");
const NOT_UTF_8: Frame = Frame::error("Couldn't parse as UTF-8 string");
const NO_DOCUMENT: Frame =
    Frame::error("ERR could not perform this operation on a key that doesn't exist");
const NO_VALUE: Frame = Frame::error("ERR Path does not exist");
const TOO_MUCH_WORK: Frame = Frame::error(
    "ERR the path takes too much work: at most 1048576 steps, and 16 for each byte of the document",
);

/// Parsing a longer text takes too long for a fiber.
const LONG_TEXT_BYTES: usize = 256 << 10;

impl From<Excess> for Frame {
    fn from(excess: Excess) -> Frame {
        match excess {
            Excess::Steps => TOO_MUCH_WORK,
            Excess::Output => TOO_LARGE,
        }
    }
}

fn no_value_or(what: &str) -> Frame {
    error!("ERR Path does not exist or {what}")
}

fn expected(type_name: &str) -> Frame {
    error!("WRONGTYPE wrong type of path value - expected {type_name}")
}

fn parse_index(argument: &[u8]) -> Parsed<i64> {
    parse_integer(argument).ok_or(Frame::error("Couldn't parse as integer"))
}

/// Resolves an index that may count from the end to the nearest of `len` items.
fn nearest_index(index: i64, len: usize) -> usize {
    let distance = index.unsigned_abs() as usize;
    if index < 0 { len.saturating_sub(distance) } else { distance.min(len.saturating_sub(1)) }
}

fn parse_value(text: &[u8], precision: Option<Precision>) -> Parsed<Value> {
    offload_if(text.len() >= LONG_TEXT_BYTES, || {
        let text = str::from_utf8(text).map_err(|_| NOT_UTF_8)?;
        json::parse(text, precision).map_err(|error| Frame::Error(error.to_string().into()))
    })
}

/// As [`parse_value`], for a value that is not stored as it is. Here Redis's error has a code.
fn parse_operand(text: &[u8]) -> Parsed<Value> {
    parse_value(text, None).map_err(|error| match error {
        Frame::Error(ref cause) if error != NOT_UTF_8 => error!("ERR {cause}"),
        error => error,
    })
}

/// Returns the document of a key, and allows the work on it.
fn find<'a>(db: Reader<'a>, key: &[u8], work: &mut Work) -> Parsed<Option<Cow<'a, Json>>> {
    let document = db.find::<Json>(key).map_err(|_| OTHER_TYPE)?;
    work.allow_for(document.as_ref().map_or(0, |document| document.bytes()));
    Ok(document)
}

/// Makes a read whose work is limited, and counts for scripts.
fn query(run: impl FnOnce(Reader, &mut Work) -> Outcome) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let mut work = Work::of_command();
        let outcome = run(db, &mut work);
        charge(db.store, &work, outcome)
    })
}

/// As [`query`], for a write.
fn update(run: impl FnOnce(&mut Writer, &mut Work) -> Outcome) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let mut work = Work::of_command();
        let outcome = run(db, &mut work);
        charge(db.store, &work, outcome)
    })
}

fn charge(store: &Store, work: &Work, outcome: Outcome) -> Outcome {
    store.work.add_elements(work.steps().min(u32::MAX as usize));
    outcome
}
