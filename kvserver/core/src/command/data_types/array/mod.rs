//! Sparse arrays. This file has the commands that read and write by index.

mod aggregate;
mod grep;
mod index;
mod info;
mod insert;
mod regex;

pub use aggregate::arop;
pub use grep::argrep;
pub use info::arinfo;
pub use insert::{arinsert, arlastitems, arnext, arring, arseek};

use self::index::Walk;
use super::collection::{self, REPEATED_BYTES_MAX, TOO_LARGE};
use crate::command::prelude::*;
use crate::store::types::Array;

/// Bounds the reply to `ARGETRANGE`, which has an item for each empty index too.
const RANGE_ITEMS_MAX: u64 = 1_000_000;

/// `ARSET key index value ...`
pub fn arset(args: &[Bytes]) -> Parsed<impl Update> {
    let values = &args[3..];
    let indexes = index::run(index::parse(&args[2])?, values.len())
        .ok_or(Frame::error("ERR array index overflow"))?;
    Ok(move |db: &mut Writer| {
        db.edit(&args[1], "arset", |array: &mut Array| {
            count_changes(indexes.zip(values), |(index, value)| array.set(index, value)).into()
        })
    })
}

/// `ARMSET key <index value> ...`
pub fn armset(args: &[Bytes]) -> Parsed<impl Update> {
    let pairs = pairs_from(2, args)?;
    let indexes = index::parse_all(pairs.iter().map(|[index, _]| index))?;
    Ok(move |db: &mut Writer| {
        db.edit(&args[1], "armset", |array: &mut Array| {
            let pairs = indexes.into_iter().zip(pairs);
            count_changes(pairs, |(index, [_, value])| array.set(index, value)).into()
        })
    })
}

/// `ARGET key index`
pub fn arget(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(db.get::<Array>(&args[1])?.get(index::parse(&args[2])?).into()))
}

/// `ARMGET key index ...`
pub fn armget(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let array = db.get::<Array>(&args[1])?;
        let indexes = index::parse_all(&args[2..])?;
        let values = Vec::from_iter(indexes.into_iter().map(|index| array.get(index)));
        // An index may be repeated.
        let bytes: usize = values.iter().flatten().map(|value| value.len()).sum();
        ensure!(bytes <= REPEATED_BYTES_MAX, TOO_LARGE);
        Ok(offload_if(bytes >= LONG_BYTES, || Frame::array(values)))
    })
}

/// `ARGETRANGE key start end`
pub fn argetrange(args: &[Bytes]) -> Parsed<impl Query> {
    let walk = Walk::parse(&args[2], &args[3])?;
    Ok(move |db: Reader| {
        let array = db.get::<Array>(&args[1])?;
        ensure!(
            walk.len() <= RANGE_ITEMS_MAX,
            "ERR range exceeds maximum of {RANGE_ITEMS_MAX} items"
        );
        Ok(Frame::array(walk.slots(&array)))
    })
}

/// `ARSCAN key start end [LIMIT limit]`
pub fn arscan(args: &[Bytes]) -> Parsed<impl Query> {
    let walk = Walk::parse(&args[2], &args[3])?;
    let limit = match &args[4..] {
        [] => usize::MAX,
        [option, limit] if is(option, "LIMIT") => parse_limit(limit)?,
        [_, _] => return Err(SYNTAX_ERROR),
        _ => return Err(wrong_arity("arscan")),
    };
    collection::read(&args[1], move |array: &Array| {
        Frame::array(walk.values(array).take(limit).map(pair_reply))
    })
}

/// `ARDEL key index ...`
pub fn ardel(args: &[Bytes]) -> Parsed<impl Update> {
    let indexes = index::parse_all(&args[2..])?;
    Ok(move |db: &mut Writer| {
        db.edit(&args[1], "ardel", |array: &mut Array| {
            count_changes(indexes, |index| array.remove(index..=index) > 0).into()
        })
    })
}

/// `ARDELRANGE key <start end> ...`
pub fn ardelrange(args: &[Bytes]) -> Parsed<impl Update> {
    let walks = pairs_from(2, args)?.iter().map(|[start, end]| Walk::parse(start, end));
    let walks: Vec<Walk> = walks.collect::<Parsed<_>>()?;
    Ok(move |db: &mut Writer| {
        db.edit(&args[1], "ardelrange", |array: &mut Array| {
            walks.iter().map(|walk| array.remove(walk.indexes())).sum::<usize>().into()
        })
    })
}

/// `ARLEN key`
pub fn arlen(args: &[Bytes]) -> Parsed<impl Query> {
    collection::read(&args[1], |array: &Array| index::reply(array.span()))
}

fn parse_limit(argument: &[u8]) -> Parsed<usize> {
    let limit = integer(argument)?;
    ensure!(limit > 0, "ERR LIMIT must be positive");
    Ok(limit as usize)
}

fn pair_reply((index, value): (u64, &[u8])) -> Frame {
    Frame::Array(vec![index::reply(index), value.into()])
}
