//! The commands of hashes.

use super::collection::{self, Scan, edit, read};
use super::expiry::{Condition, Deadline, Unit, invalid_time};
use super::long_double::LongDouble;
use super::prelude::*;
use crate::store::types::Hash;

const NO_FIELD: i64 = -2;
const FIELD_EXPIRY_MS_MAX: u64 = (1 << 48) - 1;

/// `HSET`, and `HMSET`, which replies `OK`.
pub fn hset(args: &[Bytes], replies_ok: bool) -> Parsed<impl Update> {
    let (pairs, []) = args[2..].as_chunks() else { return Err(wrong_arity(&name(args))) };
    edit(&args[1], "hset", move |hash: &mut Hash| {
        let added = pairs.iter().filter(|[field, value]| hash.set(field, value, None)).count();
        Ok(if replies_ok { Frame::OK } else { added.into() })
    })
}

pub fn hsetnx(args: &[Bytes]) -> Parsed<impl Update> {
    let set = |hash: &mut Hash| {
        (hash.get(&args[2]).is_none() && hash.set(&args[2], &args[3], None)).into()
    };
    Ok(move |db: &mut Writer| db.edit(&args[1], "hset", set))
}

pub fn hdel(args: &[Bytes]) -> Parsed<impl Update> {
    let remove =
        |hash: &mut Hash| args[2..].iter().filter(|field| hash.remove(field)).count().into();
    Ok(move |db: &mut Writer| db.edit(&args[1], "hdel", remove))
}

pub fn hget(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |hash: &Hash| hash.get(&args[2]).into())
}

pub fn hexists(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |hash: &Hash| hash.get(&args[2]).is_some().into())
}

pub fn hstrlen(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |hash: &Hash| hash.get(&args[2]).unwrap_or_default().len().into())
}

pub fn hmget(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let hash = db.get::<Hash>(&args[1])?;
        let values: Vec<_> = args[2..].iter().map(|field| hash.get(field)).collect();
        let bytes: usize = values.iter().flatten().map(|value| value.len()).sum();
        ensure!(bytes <= hash.bytes().max(collection::REPEATED_BYTES_MAX), collection::TOO_LARGE);
        Ok(offload_if(bytes >= LONG_BYTES, || Frame::array(values)))
    })
}

pub fn hkeys(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |hash: &Hash| Frame::bulks(hash.iter().map(|(field, _)| field)))
}

pub fn hvals(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |hash: &Hash| Frame::bulks(hash.iter().map(|(_, value)| value)))
}

pub fn hgetall(args: &[Bytes]) -> Parsed<impl Query> {
    read(&args[1], |hash: &Hash| {
        Frame::Bulks(Aggregate::Map, hash.iter().flat_map(<[_; 2]>::from).collect())
    })
}

pub fn hincrby(args: &[Bytes]) -> Parsed<impl Update> {
    let (field, step) = (&args[2], integer(&args[3])?);
    edit(&args[1], "hincrby", move |hash: &mut Hash| {
        let current = hash.get(field).map_or(Some(0), parse_integer);
        let current = current.ok_or(Frame::error("ERR hash value is not an integer"))?;
        let sum = current.checked_add(step).ok_or(OVERFLOW)?;
        hash.set(field, sum.to_string().as_bytes(), hash.expiry_ms(field));
        Ok(sum.into())
    })
}

pub fn hincrbyfloat(args: &[Bytes]) -> Parsed<impl Update> {
    let (field, step) = (&args[2], LongDouble::parse(&args[3])?);
    ensure!(step.is_finite(), "ERR value is NaN or Infinity");
    edit(&args[1], "hincrbyfloat", move |hash: &mut Hash| {
        let current = LongDouble::parse(hash.get(field).unwrap_or(b"0"));
        let sum = current.map_err(|_| Frame::error("ERR hash value is not a float"))?.add(step)?;
        hash.set(field, sum.as_bytes(), hash.expiry_ms(field));
        Ok(sum.into())
    })
}

pub fn hrandfield(args: &[Bytes]) -> Parsed<impl Query> {
    collection::random(args, Some("WITHVALUES"), |hash: &Hash, rank| {
        hash.range(rank..rank + 1).next().map(|(field, value)| (field, value.into()))
    })
}

pub fn hscan(args: &[Bytes]) -> Parsed<impl Query> {
    collection::scan(args, |hash: &Hash, scan: &Scan| {
        let (cursor, ranks) = hash.scan(scan.cursor, scan.count);
        let found = hash.range(ranks).filter(|(field, _)| scan.matches(field));
        let items = |(field, value)| [Some(field), scan.with_values.then_some(value)];
        (cursor, Frame::bulks(found.flat_map(items).flatten()))
    })
}

/// Parses `FIELDS count field…`.
fn fields(args: &[Bytes]) -> Parsed<&[Bytes]> {
    let mut options = Options(args);
    ensure!(
        options.flag("FIELDS"),
        "ERR Mandatory argument FIELDS is missing or not at the right position"
    );
    let count =
        at_least(1, options.value()?, "ERR Parameter `numFields` should be greater than 0")?;
    ensure!(
        count == options.0.len(),
        "ERR The `numfields` parameter must match the number of arguments"
    );
    Ok(options.0)
}

pub fn hexpire(args: &[Bytes], unit: Unit) -> Parsed<impl Update> {
    ensure!(integer(&args[2])? >= 0, "ERR invalid expire time, must be >= 0");
    let deadline = Deadline::parse(args, &args[2], unit, 0)?;
    let condition = Condition::parse(&args[3..4]).ok();
    let fields = fields(&args[3 + usize::from(condition.is_some())..])?;
    Ok(move |db: &mut Writer| {
        let at_ms = deadline.resolve(db.read())?;
        ensure!(at_ms <= FIELD_EXPIRY_MS_MAX, invalid_time(args));
        let has_passed = at_ms <= db.now_ms;
        db.edit(&args[1], if has_passed { "hdel" } else { "hexpire" }, |hash: &mut Hash| {
            Frame::array(fields.iter().map(|field| {
                if hash.get(field).is_none() {
                    NO_FIELD
                } else if !condition.unwrap_or_default().allows(at_ms, hash.expiry_ms(field)) {
                    0
                } else if has_passed {
                    hash.remove(field);
                    2
                } else {
                    hash.set_expiry(field, Some(at_ms));
                    1
                }
            }))
        })
    })
}

pub fn hpersist(args: &[Bytes]) -> Parsed<impl Update> {
    let fields = fields(&args[2..])?;
    edit(&args[1], "hpersist", move |hash: &mut Hash| {
        Ok(Frame::array(fields.iter().map(|field| {
            if hash.expiry_ms(field).is_none() {
                return hash.get(field).map_or(NO_FIELD, |_| -1);
            }
            hash.set_expiry(field, None);
            1
        })))
    })
}

pub fn httl(args: &[Bytes], unit: Unit) -> Parsed<impl Query> {
    let fields = fields(&args[2..])?;
    Ok(move |db: Reader| {
        let hash = db.get::<Hash>(&args[1])?;
        let ttl = |field: &Bytes| {
            hash.get(field).map_or(NO_FIELD.into(), |_| unit.reply(db, hash.expiry_ms(field), 999))
        };
        Ok(Frame::array(fields.iter().map(ttl)))
    })
}
