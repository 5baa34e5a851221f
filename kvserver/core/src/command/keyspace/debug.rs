//! The subcommands of `DEBUG` that the test suites of Redis and of its clients use.

use core::time::Duration;

use super::object::encoding_of;
use crate::command::acl;
use crate::command::data_types::collection::{REPEATED_BYTES_MAX, TOO_LARGE};
use crate::command::prelude::*;
use crate::host::thread;
use crate::store::Pass;
use crate::store::hash::{key_slot, siphash_1_3};

/// A script's sleep delays every replica.
const SLEEP_SECONDS_MAX: f64 = 0.02;
/// What `DEBUG POPULATE` estimates for a record, besides its prefix and its padding.
const POPULATED_RECORD_BYTES: usize = 32;

/// Describes the encoding of a value.
struct Digest {
    length: usize,
    checksum: u32,
}

impl Digest {
    fn of(record: &Record) -> Self {
        // Equal bytes of different types get different checksums.
        let mut digest = Self { length: 0, checksum: record.value_type() as u32 + 1 };
        let mut add = |bytes: &[u8]| {
            digest.length += bytes.len();
            digest.checksum = crc32c::crc32c_append(digest.checksum, bytes);
        };
        offload_if(record.bytes() >= LONG_BYTES as u64, || record.encode_value(&mut add));
        digest
    }
}

/// Pads it to the 40 digits of Redis's SHA-1.
fn digest_reply(digest: u64) -> Frame {
    Frame::Status(format!("{digest:040x}").into())
}

/// `DEBUG OBJECT key`. The key's slot stands in for an address.
pub fn object(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let record = db.record(&args[2]).ok_or(NO_SUCH_KEY)?;
        let line = format!(
            "Value at:{:#x} refcount:1 encoding:{} serializedlength:{} version:{}",
            key_slot(&args[2]),
            encoding_of(db, record)?,
            Digest::of(record).length,
            record.version()
        );
        Ok(Frame::Status(line.into()))
    })
}

/// `DEBUG DIGEST-VALUE [key ...]`
pub fn digest_value(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let checksum = |key| db.record(key).map_or(0, |record| Digest::of(record).checksum);
        Ok(Frame::array(args[2..].iter().map(|key| digest_reply(checksum(key).into()))))
    })
}

/// `DEBUG DIGEST`. It is a sum, so the order of the records does not count.
pub fn digest(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|db: Reader| {
        let records = db.store.used_databases().iter().zip(0..).flat_map(|(database, index)| {
            database.records_from(0).map(move |record| (index, record))
        });
        let (mut sum, mut pass) = (0_u64, Pass::default());
        for (index, record) in paced(records) {
            pass.read_ahead_in(record, db.store.database(index as usize));
            let loaded = pass.load(record).inspect_err(|_| db.store.count_tier_failure())?;
            let checksum = Digest::of(&loaded).checksum;
            sum = sum.wrapping_add(siphash_1_3(index, checksum.into(), record.key()));
        }
        Ok(digest_reply(sum))
    })
}

/// `DEBUG RELOAD` and `DEBUG LOADAOF`: passes the store through its snapshot encoding.
pub fn reload(_: &[Bytes]) -> Parsed<impl Update> {
    Ok(|db: &mut Writer| {
        let is_long = true;
        offload_if(is_long, || db.store.reload(acl::find_commands))
            .map_err(|error| error!("ERR {error}"))?;
        Ok(Frame::OK)
    })
}

/// `DEBUG POPULATE count [prefix] [size]`
pub fn populate(args: &[Bytes]) -> Parsed<impl Update> {
    let keys = count(&args[2])?;
    let prefix = args.get(3).map_or(&b"key"[..], |prefix| prefix);
    let size = args.get(4).map(count).transpose()?;
    let bytes = keys.saturating_mul(size.unwrap_or(0) + prefix.len() + POPULATED_RECORD_BYTES);
    ensure!(bytes <= REPEATED_BYTES_MAX, TOO_LARGE);
    Ok(move |db: &mut Writer| {
        let (first_slot, last_slot) = db.store.placement.partition.scope.slots();
        offload_if(bytes >= LONG_COST, || {
            for number in 0..keys {
                let key = [prefix, format!(":{number}").as_bytes()].concat();
                let mut value = format!("value:{number}").into_bytes();
                value.resize(size.unwrap_or(value.len()), 0);
                let is_own = (first_slot..=last_slot).contains(&(key_slot(&key) as u16));
                if is_own && db.read().record(&key).is_none() {
                    db.store.set(&key, &value, None);
                }
            }
        });
        Ok(Frame::OK)
    })
}

/// `DEBUG SLEEP seconds` within a script
pub fn sleep(args: &[Bytes]) -> Parsed<impl Query> {
    let time = Duration::from_secs_f64(double(&args[2])?.clamp(0.0, SLEEP_SECONDS_MAX));
    Ok(move |_: Reader| {
        thread::sleep(time);
        Ok(Frame::OK)
    })
}

/// The subcommands that tune what only Redis has.
pub fn ignore(_: &[Bytes]) -> Parsed<impl Query> {
    Ok(|_: Reader| Ok(Frame::OK))
}

/// `DEBUG PROTOCOL type` within a script
pub fn protocol(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |_: Reader| example(&args[2]))
}

/// Returns the example of a type of RESP3 that the tests of clients expect.
pub fn example(type_name: &[u8]) -> Outcome {
    let numbers = || (0..3).map(Frame::Integer);
    Ok(match &*keyword(type_name) {
        "STRING" => "Hello World".into(),
        "INTEGER" => Frame::Integer(12345),
        #[allow(clippy::approx_constant, reason = "Redis replies with these digits")]
        "DOUBLE" => Frame::Double(3.141),
        "BIGNUM" => Frame::BigNumber("1234567999999999999999999999999999999".into()),
        "NULL" => Frame::Nil,
        "ARRAY" => Frame::array(numbers()),
        "SET" => Frame::Set(numbers().collect()),
        "MAP" => Frame::Map(numbers().zip([false, true, false].map(Frame::Boolean)).collect()),
        "ATTRIB" => "Some real reply following the attribute".into(),
        "VERBATIM" => Frame::text("This is a verbatim\nstring"),
        "TRUE" => Frame::Boolean(true),
        "FALSE" => Frame::Boolean(false),
        _ => return Err(Frame::error("ERR Wrong protocol type name")),
    })
}
