//! The commands of hashes.

mod field_access;
mod field_expiry;
mod field_list;

pub use field_access::{hgetdel, hgetex, hsetex};
pub use field_expiry::{has_trailing_condition, hexpire, hpersist, httl};

use super::collection::{self, REPEATED_BYTES_MAX, Scan, TOO_LARGE, edit, read};
use super::long_double::LongDouble;
use crate::command::prelude::*;
use crate::store::types::Hash;

/// `HSET key <field value> ...`
pub fn hset(args: &[Bytes]) -> Parsed<impl Update> {
    let pairs = pairs_from(2, args)?;
    edit(&args[1], "hset", move |hash: &mut Hash| {
        Ok(count_changes(pairs, |[field, value]| hash.set(field, value, None)).into())
    })
}

/// `HMSET key <field value> ...`
pub fn hmset(args: &[Bytes]) -> Parsed<impl Update> {
    let hset = hset(args)?;
    Ok(move |db: &mut Writer| hset(db).map(|_added| Frame::OK))
}

/// `HSETNX key field value`
pub fn hsetnx(args: &[Bytes]) -> Parsed<impl Update> {
    let field = &args[2];
    edit(&args[1], "hset", move |hash: &mut Hash| {
        let is_absent = hash.get(field).is_none();
        if is_absent {
            hash.set(field, &args[3], None);
        }
        Ok(is_absent.into())
    })
}

/// `HDEL key field ...`
pub fn hdel(args: &[Bytes]) -> Parsed<impl Update> {
    edit(&args[1], "hdel", |hash: &mut Hash| {
        Ok(count_changes(&args[2..], |field| hash.remove(field)).into())
    })
}

/// `HGET key field`
pub fn hget(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |hash: &Hash| hash.get(&args[2]).into())
}

/// `HEXISTS key field`
pub fn hexists(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |hash: &Hash| hash.get(&args[2]).is_some().into())
}

/// `HSTRLEN key field`
pub fn hstrlen(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |hash: &Hash| hash.get(&args[2]).unwrap_or_default().len().into())
}

/// `HMGET key field ...`
pub fn hmget(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| values_of(&*db.get(&args[1])?, &args[2..]))
}

fn values_of(hash: &Hash, fields: &[Bytes]) -> Outcome {
    let values: Vec<_> = fields.iter().map(|field| hash.get(field)).collect();
    let bytes: usize = values.iter().flatten().map(|value| value.len()).sum();
    // Only a repeated field makes it larger than the hash.
    ensure!(bytes <= hash.bytes().max(REPEATED_BYTES_MAX), TOO_LARGE);
    Ok(offload_if(bytes >= LONG_BYTES, || Frame::array(values)))
}

/// `HKEYS key`
pub fn hkeys(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |hash: &Hash| Frame::bulks(hash.iter().map(|(field, _)| field)))
}

/// `HVALS key`
pub fn hvals(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |hash: &Hash| Frame::bulks(hash.iter().map(|(_, value)| value)))
}

/// `HGETALL key`
pub fn hgetall(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |hash: &Hash| {
        let items = hash.iter().flat_map(|(field, value)| [field, value]);
        Frame::Bulks(Aggregate::Map, items.collect())
    })
}

/// `HINCRBY key field increment`
pub fn hincrby(args: &[Bytes]) -> Parsed<impl Update> {
    let field = &args[2];
    let step = integer(&args[3])?;
    edit(&args[1], "hincrby", move |hash: &mut Hash| {
        let current = hash.get(field).map_or(Some(0), parse_integer);
        let current = current.ok_or(Frame::error("ERR hash value is not an integer"))?;
        let sum = current.checked_add(step).ok_or(OVERFLOW)?;
        hash.set(field, sum.to_string().as_bytes(), hash.expiry_ms(field));
        Ok(sum.into())
    })
}

/// `HINCRBYFLOAT key field increment`
pub fn hincrbyfloat(args: &[Bytes]) -> Parsed<impl Update> {
    let field = &args[2];
    let step = LongDouble::parse(&args[3])?;
    ensure!(step.is_finite(), "ERR value is NaN or Infinity");
    edit(&args[1], "hincrbyfloat", move |hash: &mut Hash| {
        let current = LongDouble::parse(hash.get(field).unwrap_or(b"0"))
            .map_err(|_| Frame::error("ERR hash value is not a float"))?;
        let sum = current.add(step)?;
        hash.set(field, sum.as_bytes(), hash.expiry_ms(field));
        Ok(sum.into())
    })
}

/// `HRANDFIELD key [count [WITHVALUES]]`
pub fn hrandfield(args: &[Bytes]) -> Parsed<impl Query> {
    collection::random(args, Some("WITHVALUES"), |hash: &Hash, rank| {
        let (field, value) = hash.range(rank..rank + 1).next()?;
        Some((field, value.into()))
    })
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
pub fn hscan(args: &[Bytes]) -> Parsed<impl Query> {
    collection::scan(args, |hash: &Hash, scan: &Scan| {
        let (cursor, ranks) = hash.scan(scan.cursor, scan.count);
        let found = hash.range(ranks).filter(|(field, _)| scan.matches(field));
        let items = if scan.with_values {
            Frame::bulks(found.flat_map(|(field, value)| [field, value]))
        } else {
            Frame::bulks(found.map(|(field, _)| field))
        };
        (cursor, items)
    })
}
