//! The commands of strings and counters.

mod compare;
mod increx;
mod lcs;
mod set;

use core::ops::Range;

pub use compare::{delex, digest};
pub use increx::increx;
pub use lcs::lcs;
pub use set::{SetOptions, exset, getex, getset, msetex, set, setex};

use super::collection::TOO_LARGE;
use super::long_double::LongDouble;
use crate::command::prelude::*;

/// How many keys of an `MSET` are prefetched.
const PREFETCHED_KEYS_MAX: usize = 64;

/// `GET key`
pub fn get(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(db.string(&args[1])?.map(Record::to_value).into()))
}

/// `MGET key ...`. A key of another type counts as absent.
pub fn mget(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let value = |key: &Bytes| db.string(key).ok()?.map(Record::to_value);
        let values = Frame::array(args[1..].iter().map(value));
        // Only a repeated key makes it larger than the database.
        let bytes = values.encoded_bytes_min();
        ensure!(!db.is_excessive(bytes) || bytes as u64 <= db.database.bytes(), TOO_LARGE);
        Ok(values)
    })
}

/// `STRLEN key`
pub fn strlen(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| Ok(db.bytes(&args[1])?.len().into()))
}

/// As [`ranks`], but a `stop` before the string means its first element, as in Redis.
pub fn substring(start: i64, stop: i64, len: usize) -> Range<usize> {
    if start < 0 && stop < start { 0..0 } else { ranks(start, stop.max(-(len as i64)), len) }
}

/// `GETRANGE key start end`
pub fn getrange(args: &[Bytes]) -> Parsed<impl Query> {
    let start = integer(&args[2])?;
    let stop = integer(&args[3])?;
    Ok(move |db: Reader| {
        let value = db.bytes(&args[1])?;
        let part = &value[substring(start, stop, value.len())];
        Ok(offload_if(part.len() >= LONG_BYTES, || part.into()))
    })
}

/// `GETDEL key`
pub fn getdel(args: &[Bytes]) -> Parsed<impl Update> {
    let key = &args[1];
    Ok(move |db: &mut Writer| {
        let value = db.read().string(key)?.map(Record::to_value);
        db.delete(key);
        Ok(value.into())
    })
}

/// `MSET <key value> ...`
pub fn mset(args: &[Bytes]) -> Parsed<impl Update> {
    let pairs = pairs_from(1, args)?;
    Ok(move |db: &mut Writer| {
        set_all(db, pairs);
        Ok(Frame::OK)
    })
}

/// `MSETNX <key value> ...` and `SETNX key value`
pub fn msetnx(args: &[Bytes]) -> Parsed<impl Update> {
    let pairs = pairs_from(1, args)?;
    Ok(move |db: &mut Writer| {
        let are_absent = pairs.iter().all(|[key, _]| db.read().record(key).is_none());
        if are_absent {
            set_all(db, pairs);
        }
        Ok(are_absent.into())
    })
}

fn set_all(db: &mut Writer, pairs: &[[Bytes; 2]]) {
    // The state machine has prefetched the first key.
    db.store.prefetch(pairs.iter().skip(1).take(PREFETCHED_KEYS_MAX).map(|[key, _]| &**key));
    for [key, value] in pairs {
        db.store.set(key, value, None);
    }
}

/// `APPEND key value`
pub fn append(args: &[Bytes]) -> Parsed<impl Update> {
    let key = &args[1];
    let suffix = &args[2];
    Ok(move |db: &mut Writer| {
        let old_length = db.read().string(key)?.map(|record| record.value_slice().len());
        let length = old_length.unwrap_or(0) + suffix.len();
        db.check_length(length)?;
        if old_length.is_some() {
            db.store.append(key, suffix);
        } else {
            db.overwrite(key, "append", suffix);
        }
        Ok(length.into())
    })
}

/// `SETRANGE key offset value`
pub fn setrange(args: &[Bytes]) -> Parsed<impl Update> {
    let key = &args[1];
    let offset = usize::try_from(integer(&args[2])?)
        .map_err(|_| Frame::error("ERR offset is out of range"))?;
    let part = &args[3];
    Ok(move |db: &mut Writer| {
        let length = db.read().bytes(key)?.len();
        if part.is_empty() {
            return Ok(length.into());
        }
        let end = offset + part.len();
        db.check_length(end)?;
        db.store.patch(key, offset, part, Event::string("setrange"), db.now_ms);
        Ok(length.max(end).into())
    })
}

/// Whether a counter's step is added or subtracted.
#[derive(Clone, Copy)]
pub enum Sign {
    Plus,
    Minus,
}

/// `INCR key`, `DECR key`, `INCRBY key increment` and `DECRBY key decrement`
pub fn increment(args: &[Bytes], sign: Sign) -> Parsed<impl Update> {
    let key = &args[1];
    let amount = args.get(2).map_or(Ok(1), |amount| integer(amount))?;
    let step = match sign {
        Sign::Plus => amount,
        Sign::Minus => amount.checked_neg().ok_or(Frame::error("ERR decrement would overflow"))?,
    };
    Ok(move |db: &mut Writer| {
        let current = db.read().string(key)?;
        let old = current.map_or(Ok(0), |record| integer(record.value_slice()))?;
        let new = old.checked_add(step).ok_or(OVERFLOW)?;
        // `overwrite` would look the key up again for its expiry.
        let expiry_ms = current.and_then(Record::expires_at_ms);
        db.store.set_string(key, new.to_string().as_bytes(), expiry_ms, Event::string("incrby"));
        Ok(new.into())
    })
}

/// `INCRBYFLOAT key increment`
pub fn incrbyfloat(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let current = db.read().string(&args[1])?.map_or(&b"0"[..], Record::value_slice);
        let sum = LongDouble::parse(current)?.add(LongDouble::parse(&args[2])?)?;
        db.overwrite(&args[1], "incrbyfloat", sum.as_bytes());
        Ok(sum.into())
    })
}
