//! The expiry of single fields, as in Redis 7.4. Each command replies with a number for each field.

use super::field_list::{
    COUNT_BELOW_ONE, REPEATED_LIST, parse_deadline, parse_fields, resolve, take_fields,
    unknown_argument,
};
use crate::command::keyspace::expiry::{ABSENT, Condition, NO_EXPIRY, Rounding, Unit};
use crate::command::prelude::*;
use crate::store::types::Hash;

const CONDITION_FAILED: Frame = Frame::Integer(0);
const CHANGED: Frame = Frame::Integer(1);
const DELETED: Frame = Frame::Integer(2);

/// From feature level 6 on, a wrong type is reported before a wrong argument, as in Redis.
fn check_type(db: Reader, key: &[u8]) -> Parsed<()> {
    let is_hash = db.record(key).is_none_or(|record| record.value_type() == Type::Hash);
    ensure!(is_hash || !db.store.has_safeguards(), WRONG_TYPE);
    Ok(())
}

/// Parses the condition and the fields of `HEXPIRE`. Below feature level 6 the fields are last.
fn parse_options(args: &[Bytes], level: u32) -> Parsed<(Condition, &[Bytes])> {
    if level < SAFEGUARDS {
        return match Condition::parse(&args[..1]) {
            Ok(condition) => Ok((condition, parse_fields(&args[1..], level)?)),
            Err(_) => Ok((Condition::default(), parse_fields(args, level)?)),
        };
    }
    let mut conditions = Vec::new();
    let mut fields = None;
    let mut options = Options(args);
    while let Ok(option) = options.value() {
        match &*keyword(option) {
            "FIELDS" => {
                ensure!(fields.is_none(), REPEATED_LIST);
                ensure!(
                    options.rest().len() >= 2,
                    "ERR FIELDS requires at least numfields and one field argument"
                );
                fields = Some(take_fields(&mut options, 1, COUNT_BELOW_ONE)?);
            }
            "NX" | "XX" | "GT" | "LT" => conditions.push(option.clone()),
            _ => return Err(unknown_argument(option)),
        }
    }
    let fields = fields.ok_or(Frame::error("ERR missing FIELDS argument"))?;
    conditions.dedup_by(|later, earlier| later.eq_ignore_ascii_case(earlier));
    ensure!(conditions.len() <= 1, "ERR Multiple condition flags specified");
    Ok((Condition::parse(&conditions)?, fields))
}

/// Whether the condition of an `HEXPIRE` follows its fields.
pub fn has_trailing_condition(args: &[Bytes]) -> bool {
    let parses_at = |level| parse_options(&args[3..], level).is_ok();
    !parses_at(SAFEGUARDS - 1) && parses_at(SAFEGUARDS)
}

/// `HEXPIRE key seconds [NX|XX|GT|LT] FIELDS count field ...`, and likewise in the other units
pub fn hexpire(args: &[Bytes], unit: Unit) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        check_type(db.read(), &args[1])?;
        let deadline = parse_deadline(args, &args[2], unit)?;
        let at_ms = resolve(db.read(), args, deadline);
        // Feature level 6 checks the time before the options, as Redis does.
        if db.store.has_safeguards() {
            at_ms.clone()?;
        }
        let (condition, fields) = parse_options(&args[3..], db.store.level())?;
        let at_ms = at_ms?;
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
    Ok(move |db: &mut Writer| {
        check_type(db.read(), &args[1])?;
        let fields = parse_fields(&args[2..], db.store.level())?;
        db.edit(&args[1], "hpersist", |hash| {
            Frame::array(fields.iter().map(|field| persist(hash, field)))
        })
    })
}

/// `HTTL key FIELDS count field ...`, and likewise in the other units
pub fn httl(args: &[Bytes], unit: Unit) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        check_type(db, &args[1])?;
        let fields = parse_fields(&args[2..], db.store.level())?;
        let hash = db.get::<Hash>(&args[1])?;
        Ok(Frame::array(fields.iter().map(|field| match hash.get(field) {
            Some(_) => unit.reply(db, hash.expiry_ms(field), Rounding::Up),
            None => ABSENT,
        })))
    })
}
