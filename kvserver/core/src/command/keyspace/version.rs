//! Versions of keys, and compare-and-set. The names and replies are those of TairString.

use crate::command::data_types::string::SetOptions;
use crate::command::prelude::*;

const ABSENT: Frame = Frame::Integer(-1);

/// Parses a version or a revision.
pub fn parse(argument: &[u8]) -> Parsed<u64> {
    u64::try_from(integer(argument)?).map_err(|_| NOT_AN_INTEGER)
}

/// `VERSION key ...`. An absent key has version 0.
pub fn version(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        Ok(Frame::array(args[1..].iter().map(|key| db.record(key).map_or(0, Record::version))))
    })
}

/// `EXGET key`
pub fn exget(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        Ok(db.string(&args[1])?.map(|record| array![record.to_value(), record.version()]).into())
    })
}

/// `CAS key old new [EX seconds|PX ms|EXAT time|PXAT time-ms|KEEPTTL]`
pub fn cas(args: &[Bytes]) -> Parsed<impl Update> {
    let options = SetOptions::parse(&args[4..], &["KEEPTTL"])?;
    // Keeps a malformed time out of the log.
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

/// `EXCAS key value version`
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

/// `CAD key old`
pub fn cad(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        Ok(delete_if_equal(db, &args[1], &args[2])?.map_or(ABSENT, Frame::from))
    })
}

/// `DELIFEQ key old`, which is Valkey's
pub fn delifeq(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| Ok(delete_if_equal(db, &args[1], &args[2])?.unwrap_or(false).into()))
}

/// Returns whether it has deleted the key, or `None` if that is absent.
fn delete_if_equal(db: &mut Writer, key: &[u8], value: &[u8]) -> Parsed<Option<bool>> {
    let Some(current) = db.read().string(key)? else { return Ok(None) };
    Ok(Some(current.value_slice() == value && db.delete(key)))
}

/// `EXCAD key version`
pub fn excad(args: &[Bytes]) -> Parsed<impl Update> {
    let version = parse(&args[2])?;
    Ok(move |db: &mut Writer| {
        let Some(current) = db.read().record(&args[1]) else { return Ok(ABSENT) };
        Ok((current.version() == version && db.delete(&args[1])).into())
    })
}
