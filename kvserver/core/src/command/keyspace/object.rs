//! `OBJECT` and `MEMORY USAGE`: how a value is stored, or how Redis would store it.

use crate::command::prelude::*;
use crate::store::EvictionOrder;
use crate::store::types::{Hash, Set, SortedSet};

/// Redis shares one object among all uses of an integer below this.
const SHARED_INTEGERS: i64 = 10_000;
const SHARED_REFCOUNT: i64 = i32::MAX as i64;
/// Redis embeds a string of up to this length in its object.
const EMBEDDED_BYTES_MAX: usize = 44;

/// Returns the encoding that Redis 7.0 would choose for this content.
pub fn encoding_of(db: Reader, record: &Record) -> Parsed<&'static str> {
    let key = record.key();
    let fits = |size: usize, setting| size <= db.setting(setting);
    Ok(match record.value_type() {
        Type::String if parse_integer(record.value_slice()).is_some() => "int",
        Type::String if record.value_slice().len() <= EMBEDDED_BYTES_MAX => "embstr",
        Type::String => "raw",
        Type::List => "quicklist",
        Type::Stream => "stream",
        Type::Array => "sliced-array",
        Type::Set => {
            let set = db.get::<Set>(key)?;
            let is_small = fits(set.len(), Setting::IntegerSetEntries)
                && set.members().all(|member| parse_integer(member).is_some());
            if is_small { "intset" } else { "hashtable" }
        }
        Type::Hash => {
            let hash = db.get::<Hash>(key)?;
            let is_small = fits(hash.len(), Setting::HashEntries)
                && hash.iter().all(|(field, value)| {
                    fits(field.len().max(value.len()), Setting::HashValueBytes)
                });
            if is_small { "listpack" } else { "hashtable" }
        }
        Type::SortedSet => {
            let set = db.get::<SortedSet>(key)?;
            let is_small = fits(set.len(), Setting::SortedSetEntries)
                && set.iter().all(|(member, _)| fits(member.len(), Setting::SortedSetValueBytes));
            if is_small { "listpack" } else { "skiplist" }
        }
    })
}

/// `OBJECT ENCODING key`
pub fn encoding(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let Some(record) = db.record(&args[2]) else { return Ok(Frame::Nil) };
        Ok(encoding_of(db, record)?.into())
    })
}

/// `OBJECT REFCOUNT key`. It replies what Redis would for this content.
pub fn refcount(args: &[Bytes]) -> Parsed<impl Query> {
    let key = &args[2];
    Ok(move |db: Reader| {
        if db.record(key).is_none() {
            return Ok(Frame::Nil);
        }
        // These policies keep a clock or a counter in each object.
        let order = db.store.settings.eviction().map(|policy| policy.order);
        let may_share = !matches!(order, Some(EvictionOrder::Lru | EvictionOrder::Lfu));
        let number = db.bytes(key).ok().and_then(parse_integer);
        let is_shared = may_share && matches!(number, Some(0..SHARED_INTEGERS));
        Ok(Frame::Integer(if is_shared { SHARED_REFCOUNT } else { 1 }))
    })
}

/// `OBJECT FREQ key` within the log. The use of keys is not replicated.
pub fn freq(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| match db.record(&args[2]) {
        None => Ok(Frame::Nil),
        Some(_) => Err(Frame::error(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked.",
        )),
    })
}

/// `MEMORY USAGE key [SAMPLES count]`. The size is exact, so it needs no samples.
pub fn memory_usage(args: &[Bytes]) -> Parsed<impl Query> {
    let mut options = Options(&args[3..]);
    while options.flag("SAMPLES") {
        ensure!(options.integer()? >= 0, SYNTAX_ERROR);
    }
    options.end()?;
    Ok(move |db: Reader| Ok(db.record(&args[2]).map(|record| db.database.bytes_of(record)).into()))
}
