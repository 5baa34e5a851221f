//! `OBJECT` and `MEMORY USAGE`: how a value is stored, or how Redis would store it.

use crate::command::data_types::collection::Compact;
use crate::command::prelude::*;
use crate::store::EvictionOrder;
use crate::store::types::{Hash, List, Set, SortedSet};

/// Redis 7.0 shares one object among all uses of an integer below this.
const SHARED_INTEGERS: i64 = 10_000;
const SHARED_REFCOUNT: i64 = i32::MAX as i64;
/// Redis 7.0 embeds a string of up to this length in its object.
const EMBEDDED_BYTES_MAX: usize = 44;
/// Redis 8 embeds the key, too.
const EMBEDDED_WITH_KEY_BYTES_MAX: usize = 41;

/// Returns the encoding that Redis would choose for this content.
pub fn encoding_of(db: Reader, record: &Record) -> Parsed<&'static str> {
    let key = record.key();
    let is_embedded = |value: &[u8]| match db.store.follows_redis_8() {
        true => key.len() + value.len() <= EMBEDDED_WITH_KEY_BYTES_MAX,
        false => value.len() <= EMBEDDED_BYTES_MAX,
    };
    Ok(match record.value_type() {
        Type::String if parse_integer(record.value_slice()).is_some() => "int",
        Type::String if is_embedded(record.value_slice()) => "embstr",
        Type::String | Type::Json | Type::Bloom => "raw",
        Type::List => db.get::<List>(key)?.compact_encoding(db).unwrap_or("quicklist"),
        Type::Stream => "stream",
        Type::Array => "sliced-array",
        Type::Set => db.get::<Set>(key)?.compact_encoding(db).unwrap_or("hashtable"),
        Type::Hash => db.get::<Hash>(key)?.compact_encoding(db).unwrap_or("hashtable"),
        Type::SortedSet => db.get::<SortedSet>(key)?.compact_encoding(db).unwrap_or("skiplist"),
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
        let may_share = !db.store.follows_redis_8()
            && !matches!(order, Some(EvictionOrder::Lru | EvictionOrder::Lfu));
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
