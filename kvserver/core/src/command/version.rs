//! Versions of keys, and compare-and-set. The names and replies are those of TairString.

use super::prelude::*;
use super::string::SetOptions;

const ABSENT: Frame = Frame::Integer(-1);

pub fn parse(argument: &[u8]) -> Parsed<u64> {
    u64::try_from(integer(argument)?).map_err(|_| NOT_AN_INTEGER)
}

pub fn revision(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|db: Reader| Ok(db.store.revision().into()))
}

pub fn version(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        Ok(Frame::array(args[1..].iter().map(|key| db.record(key).map_or(0, Record::version))))
    })
}

pub fn exget(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        Ok(db.string(&args[1])?.map(|record| array![record.to_value(), record.version()]).into())
    })
}

pub fn cas(args: &[Bytes]) -> Parsed<impl Update> {
    let options = SetOptions::parse(&args[4..], &["KEEPTTL"])?;
    options.deadline(args)?;
    Ok(move |db: &mut Writer| {
        let Some(current) = db.read().string(&args[1])? else { return Ok(ABSENT) };
        let holds = current.value_slice() == args[2];
        let expiry_ms = options.expiry_ms(db.read(), args)?;
        if holds {
            db.store.set(&args[1], &args[3], expiry_ms);
        }
        Ok(holds.into())
    })
}

pub fn excas(args: &[Bytes]) -> Parsed<impl Update> {
    let version = parse(&args[3])?;
    Ok(move |db: &mut Writer| {
        let Some(current) = db.read().string(&args[1])? else { return Ok(ABSENT) };
        if current.version() != version {
            return Ok(array![Frame::status("CAS_FAILED"), current.to_value(), current.version()]);
        }
        db.overwrite(&args[1], "set", &args[2]);
        Ok(array![Frame::OK, "", db.store.revision()])
    })
}

/// `CAD` and `DELIFEQ`, which differ in the reply for an absent key.
pub fn cad(args: &[Bytes], absent: i64) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        let Some(current) = db.read().string(&args[1])? else { return Ok(absent.into()) };
        Ok((current.value_slice() == args[2] && db.delete(&args[1])).into())
    })
}

pub fn excad(args: &[Bytes]) -> Parsed<impl Update> {
    let version = parse(&args[2])?;
    Ok(move |db: &mut Writer| {
        let Some(current) = db.read().record(&args[1]) else { return Ok(ABSENT) };
        Ok((current.version() == version && db.delete(&args[1])).into())
    })
}
