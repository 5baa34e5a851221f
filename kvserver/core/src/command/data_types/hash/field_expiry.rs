//! The expiry of single fields, as in Redis 7.4. Each command replies with a number for each field.

use crate::command::data_types::collection::edit;
use crate::command::keyspace::expiry::{
    ABSENT, Condition, Deadline, NO_EXPIRY, Rounding, Unit, invalid_time,
};
use crate::command::prelude::*;
use crate::store::types::Hash;

/// Redis has 48 bits for it.
const EXPIRY_MS_MAX: u64 = (1 << 48) - 1;

const CONDITION_FAILED: Frame = Frame::Integer(0);
const CHANGED: Frame = Frame::Integer(1);
const DELETED: Frame = Frame::Integer(2);

/// Parses `FIELDS count field ...`.
fn parse_fields(args: &[Bytes]) -> Parsed<&[Bytes]> {
    let mut options = Options(args);
    ensure!(
        options.flag("FIELDS"),
        "ERR Mandatory argument FIELDS is missing or not at the right position"
    );
    let count =
        at_least(1, options.value()?, "ERR Parameter `numFields` should be greater than 0")?;
    let fields = options.rest();
    ensure!(
        count == fields.len(),
        "ERR The `numfields` parameter must match the number of arguments"
    );
    Ok(fields)
}

/// `HEXPIRE key seconds [NX|XX|GT|LT] FIELDS count field ...`, and likewise in the other units
pub fn hexpire(args: &[Bytes], unit: Unit) -> Parsed<impl Update> {
    ensure!(integer(&args[2])? >= 0, "ERR invalid expire time, must be >= 0");
    let deadline = Deadline::parse(args, &args[2], unit, 0..)?;
    let (condition, rest) = match Condition::parse(&args[3..4]) {
        Ok(condition) => (condition, &args[4..]),
        Err(_) => (Condition::default(), &args[3..]),
    };
    let fields = parse_fields(rest)?;
    Ok(move |db: &mut Writer| {
        let at_ms = deadline.resolve(db.read())?;
        ensure!(at_ms <= EXPIRY_MS_MAX, invalid_time(args));
        let has_passed = at_ms <= db.now_ms;
        let expire = |hash: &mut Hash, field: &Bytes| {
            if hash.get(field).is_none() {
                ABSENT
            } else if !condition.allows(at_ms, hash.expiry_ms(field)) {
                CONDITION_FAILED
            } else if has_passed {
                hash.remove(field);
                DELETED
            } else {
                hash.set_expiry(field, Some(at_ms));
                CHANGED
            }
        };
        let event = if has_passed { "hdel" } else { "hexpire" };
        db.edit(&args[1], event, |hash| {
            Frame::array(fields.iter().map(|field| expire(hash, field)))
        })
    })
}

/// `HPERSIST key FIELDS count field ...`
pub fn hpersist(args: &[Bytes]) -> Parsed<impl Update> {
    let fields = parse_fields(&args[2..])?;
    let persist = |hash: &mut Hash, field: &Bytes| {
        if hash.expiry_ms(field).is_some() {
            hash.set_expiry(field, None);
            CHANGED
        } else if hash.get(field).is_some() {
            NO_EXPIRY
        } else {
            ABSENT
        }
    };
    edit(&args[1], "hpersist", move |hash: &mut Hash| {
        Ok(Frame::array(fields.iter().map(|field| persist(hash, field))))
    })
}

/// `HTTL key FIELDS count field ...`, and likewise in the other units
pub fn httl(args: &[Bytes], unit: Unit) -> Parsed<impl Query> {
    let fields = parse_fields(&args[2..])?;
    Ok(move |db: Reader| {
        let hash = db.get::<Hash>(&args[1])?;
        Ok(Frame::array(fields.iter().map(|field| match hash.get(field) {
            Some(_) => unit.reply(db, hash.expiry_ms(field), Rounding::Up),
            None => ABSENT,
        })))
    })
}
