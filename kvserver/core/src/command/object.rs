//! The commands that describe how values are stored: `OBJECT`, `MEMORY USAGE` and `DEBUG`.

use super::prelude::*;
use crate::store::EvictionOrder;
use crate::store::hash::siphash_1_3;
use crate::store::types::{Hash, Set, SortedSet};

/// Redis shares one object among all uses of an integer below this.
const SHARED_INTEGERS: i64 = 10_000;

/// Returns the encoding that Redis 7.0 would choose for this content.
fn encoding_of(db: Reader, record: &Record) -> Parsed<&'static str> {
    let (key, fits) = (record.key(), |size: usize, setting| size <= db.setting(setting));
    Ok(match record.value_type() {
        Type::String if parse_integer(record.value_slice()).is_some() => "int",
        Type::String if record.value_slice().len() <= 44 => "embstr",
        Type::String => "raw",
        Type::List => "quicklist",
        Type::Stream => "stream",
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

pub fn encoding(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        Ok(db.record(&args[2]).map(|record| encoding_of(db, record)).transpose()?.into())
    })
}

/// Replies what Redis would for this content.
pub fn refcount(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let number = db.bytes(&args[2]).ok().and_then(parse_integer);
        let rank = db.store.settings.eviction().map(|policy| policy.order);
        let is_shared = !matches!(rank, Some(EvictionOrder::Lru | EvictionOrder::Lfu))
            && number.is_some_and(|number| (0..SHARED_INTEGERS).contains(&number));
        Ok(db.record(&args[2]).map(|_| if is_shared { i64::from(i32::MAX) } else { 1 }).into())
    })
}

pub fn freq(args: &[Bytes]) -> Parsed<impl Query> {
    let untracked =
        Frame::error("ERR An LFU maxmemory policy is not selected, access frequency not tracked.");
    Ok(move |db: Reader| Ok(db.record(&args[2]).map(|_| untracked).into()))
}

pub fn memory_usage(args: &[Bytes]) -> Parsed<impl Query> {
    let mut options = Options(&args[3..]);
    while options.flag("SAMPLES") {
        ensure!(options.integer()? >= 0, SYNTAX_ERROR);
    }
    options.end()?;
    Ok(move |db: Reader| Ok(db.record(&args[2]).map(|record| db.database.bytes_of(record)).into()))
}

/// Returns the length and the checksum of a value's encoding.
fn summed(record: &Record) -> (usize, u32) {
    let (mut length, mut sum) = (0, record.value_type() as u32 + 1);
    let mut add =
        |bytes: &[u8]| (length, sum) = (length + bytes.len(), crc32c::crc32c_append(sum, bytes));
    offload_if(record.bytes() >= LONG_BYTES as u64, || record.encode_value(&mut add));
    (length, sum)
}

/// The place of a value is its slot.
pub fn debug_object(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let record = db.record(&args[2]).ok_or(NO_SUCH_KEY)?;
        let slot = crate::store::hash::key_slot(&args[2]);
        let (encoding, length, version) =
            (encoding_of(db, record)?, summed(record).0, record.version());
        let line = format!(
            "Value at:{slot:#x} refcount:1 encoding:{encoding} serializedlength:{length} \
             version:{version}"
        );
        Ok(Frame::Status(line.into()))
    })
}

fn digest_reply(digest: u64) -> Frame {
    Frame::Status(format!("{digest:040x}").into())
}

pub fn digest_value(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let digest = |key: &Bytes| db.record(key).map_or(0, |record| summed(record).1.into());
        Ok(Frame::array(args[2..].iter().map(digest).map(digest_reply)))
    })
}

pub fn digest(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|db: Reader| {
        let digests = db.store.used_databases().iter().zip(0..).flat_map(|(database, index)| {
            database
                .records_from(0)
                .map(move |record| siphash_1_3(index, summed(record).1.into(), record.key()))
        });
        Ok(digest_reply(paced(digests).fold(0, u64::wrapping_add)))
    })
}

pub fn reload(_: &[Bytes]) -> Parsed<impl Update> {
    Ok(|db: &mut Writer| {
        offload_if(true, || db.store.reload(super::acl::find_commands))
            .map_err(|error| error!("ERR {error}"))?;
        Ok(Frame::OK)
    })
}

pub fn populate(args: &[Bytes]) -> Parsed<impl Update> {
    let keys = count(&args[2])?;
    let prefix = args.get(3).map_or(&b"key"[..], |prefix| prefix);
    let size = args.get(4).map(count).transpose()?;
    let bytes = keys.saturating_mul(size.unwrap_or(0) + prefix.len() + 32);
    ensure!(bytes <= super::collection::REPEATED_BYTES_MAX, super::collection::TOO_LARGE);
    Ok(move |db: &mut Writer| {
        offload_if(bytes >= LONG_COST, || {
            for number in 0..keys {
                let key = [prefix, format!(":{number}").as_bytes()].concat();
                let mut value = format!("value:{number}").into_bytes();
                value.resize(size.unwrap_or(value.len()), 0);
                if db.read().record(&key).is_none() {
                    db.store.set(&key, &value, None);
                }
            }
        });
        Ok(Frame::OK)
    })
}

/// `DEBUG SLEEP` within a script. It delays every replica, so it ends after 20 ms.
pub fn sleep(args: &[Bytes]) -> Parsed<impl Query> {
    let time = core::time::Duration::from_secs_f64(double(&args[2])?.clamp(0.0, 0.02));
    Ok(move |_: Reader| {
        crate::host::thread::sleep(time);
        Ok(Frame::OK)
    })
}

/// The subcommands that tune what only Redis has.
pub fn ignore(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|_: Reader| Ok(Frame::OK))
}

/// Returns the example of a type of RESP3 that the tests of clients expect.
pub fn example(type_name: &[u8]) -> Outcome {
    let numbers = || (0..3).map(Frame::Integer);
    Ok(match &*keyword(type_name) {
        "STRING" => "Hello World".into(),
        "INTEGER" => Frame::Integer(12345),
        "DOUBLE" => Frame::Double(3141.0 / 1000.0),
        "BIGNUM" => Frame::BigNumber("1234567999999999999999999999999999999".into()),
        "NULL" => Frame::Nil,
        "ARRAY" => Frame::array(numbers()),
        "SET" => Frame::Set(numbers().collect()),
        "MAP" => Frame::Map(numbers().zip([false, true, false].map(Frame::Boolean)).collect()),
        "ATTRIB" => "Some real reply following the attribute".into(),
        "VERBATIM" => Frame::text("This is a verbatim\nstring"),
        truth @ ("TRUE" | "FALSE") => Frame::Boolean(truth == "TRUE"),
        _ => return Err(Frame::error("ERR Wrong protocol type name")),
    })
}

pub fn protocol(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |_: Reader| example(&args[2]))
}
