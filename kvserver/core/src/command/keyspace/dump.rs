//! `DUMP`, `RESTORE`, and the `IMPORT` commands that `kvctl import` sends to the RPC port.

use squall_api::features::MODULE_TYPES;
use squall_rdb::{Element, Kind, ModuleValue, Payload};

use super::database;
use super::expiry::{Deadline, PX, PXAT, Unit};
use super::key::IfPresent;
use crate::command::data_types::bloom;
use crate::command::data_types::collection::{REPEATED_BYTES_MAX, TOO_LARGE};
use crate::command::prelude::*;
use crate::store::rdb::{Load, LoadError, Loader, RESTORED};
use crate::store::types::json::{self, Json};
use crate::store::types::{Array, Bloom, Collection, Hash, List, Set, SortedSet, Stream, Typed};

/// Compression and the shared names of stream entries let a payload expand. The bound on that makes
/// the work proportional to the request.
const EXPANSION_MAX: usize = 2048;
/// Encoding a value of this size takes too long for a fiber.
const LONG_VALUE_BYTES: u64 = 64 << 10;
/// The same for decoding a payload, which may be compressed.
const LONG_PAYLOAD_BYTES: usize = 1 << 10;
/// Bounds the work of one `IMPORT RELEASE`.
const RELEASED_KEYS_MAX: usize = 4096;

impl From<LoadError> for Frame {
    fn from(error: LoadError) -> Frame {
        match error {
            LoadError::Malformed => Frame::error("ERR Bad data format"),
            LoadError::TooLarge { bytes, bytes_max } => error!(
                "ERR Bad data format: it expands to at least {bytes} bytes, the limit is \
                 {bytes_max}"
            ),
        }
    }
}

/// `DUMP key`
pub fn dump(args: &[Bytes]) -> Parsed<impl Query> {
    Ok(move |db: Reader| {
        let Some(record) = db.record(&args[1]) else { return Ok(Frame::Nil) };
        ensure!(db.database.bytes_of(record) <= REPEATED_BYTES_MAX as u64, TOO_LARGE);
        offload_if(record.bytes() >= LONG_VALUE_BYTES, || {
            Ok(Frame::Bulk(db.store.dumper().payload(record, db.now_ms)?.into()))
        })
    })
}

struct RestoreOptions {
    if_present: IfPresent,
    ttl_unit: Unit,
}

impl RestoreOptions {
    fn parse(args: &[Bytes]) -> Parsed<Self> {
        let mut restore = Self { if_present: IfPresent::Keep, ttl_unit: PX };
        // The use of keys is not replicated, so these two options are only checked.
        let mut has_idle_time = false;
        let mut has_frequency = false;
        let mut options = Options(args);
        while let Some(option) = options.keyword() {
            match &*option {
                "REPLACE" => restore.if_present = IfPresent::Replace,
                "ABSTTL" => restore.ttl_unit = PXAT,
                "IDLETIME" if !has_frequency => {
                    ensure!(options.integer()? >= 0, "ERR Invalid IDLETIME value, must be >= 0");
                    has_idle_time = true;
                }
                "FREQ" if !has_idle_time => {
                    let is_valid = u8::try_from(options.integer()?).is_ok();
                    ensure!(is_valid, "ERR Invalid FREQ value, must be >= 0 and <= 255");
                    has_frequency = true;
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(restore)
    }
}

/// `RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
pub fn restore(args: &[Bytes]) -> Parsed<impl Update> {
    let RestoreOptions { if_present, ttl_unit } = RestoreOptions::parse(&args[4..])?;
    let ttl = integer(&args[2])?;
    ensure!(ttl >= 0, "ERR Invalid TTL value, must be >= 0");
    let deadline = Deadline::parse(args, &args[2], ttl_unit, 0..)?;
    Ok(move |db: &mut Writer| {
        let is_free = if_present == IfPresent::Replace || db.read().record(&args[1]).is_none();
        ensure!(is_free, "BUSYKEY Target key name already exists.");
        let expiry_ms = if ttl == 0 { None } else { Some(deadline.resolve(db.read())?) };
        Destination { db, key: &args[1], expiry_ms, extends: false }.load(&args[3])
    })
}

/// `IMPORT EXTEND key serialized-value` adds the next piece of a collection that is too large for
/// one request.
pub fn extend(args: &[Bytes]) -> Parsed<impl Update> {
    Ok(move |db: &mut Writer| {
        Destination { db, key: &args[2], expiry_ms: None, extends: true }.load(&args[3])
    })
}

/// `IMPORT SELECT index` selects the database for the rest of the batch.
pub fn select(args: &[Bytes]) -> Parsed<impl Update> {
    database::select(&args[1..])
}

/// `IMPORT RELEASE` replies with the milliseconds until the next held expiry is due, or nil if none
/// is left.
pub fn release(_: &[Bytes]) -> Parsed<impl Update> {
    Ok(|db: &mut Writer| {
        let is_long = true;
        let next_ms =
            offload_if(is_long, || db.store.release_expiries(RELEASED_KEYS_MAX, db.now_ms));
        Ok(next_ms.map(|at_ms| at_ms.saturating_sub(db.now_ms)).into())
    })
}

/// The key that receives a payload.
struct Destination<'a, 'b> {
    db: &'a mut Writer<'b>,
    key: &'a [u8],
    expiry_ms: Option<u64>,
    /// The payload is added to the collection, which keeps its expiry.
    extends: bool,
}

impl Destination<'_, '_> {
    fn load(self, bytes: &[u8]) -> Outcome {
        offload_if(bytes.len() >= LONG_PAYLOAD_BYTES, || {
            let bytes_max =
                bytes.len().saturating_mul(EXPANSION_MAX).min(REPEATED_BYTES_MAX) as u64;
            let payload = Payload::new(bytes, bytes_max)
                .map_err(|_| Frame::error("ERR DUMP payload version or checksum are wrong"))?;
            let loader = Loader::new(self.db.store, self.db.now_ms, bytes_max);
            if payload.is_array() && self.db.store.has_safeguards() {
                self.fill(|array: &mut Array| loader.load_array(payload, array))?;
                return Ok(Frame::OK);
            }
            if payload.has_module_value() && self.db.store.level() >= MODULE_TYPES {
                return self.load_module_value(payload).map(|()| Frame::OK);
            }
            match payload.kind().map_err(LoadError::from)? {
                Kind::String => self.load_string(payload),
                Kind::List => self.load_collection::<List>(payload, loader),
                Kind::Set => self.load_collection::<Set>(payload, loader),
                Kind::SortedSet => self.load_collection::<SortedSet>(payload, loader),
                Kind::Hash => self.load_collection::<Hash>(payload, loader),
                Kind::Stream => self.load_collection::<Stream>(payload, loader),
            }?;
            Ok(Frame::OK)
        })
    }

    fn has_expired(&self) -> bool {
        self.expiry_ms.is_some_and(|at_ms| at_ms <= self.db.now_ms)
    }

    fn load_string(self, payload: Payload) -> Parsed<()> {
        ensure!(!self.extends, WRONG_TYPE);
        let mut value = Vec::new();
        payload.read_value(|element| {
            let Element::Bytes(bytes) = element else { return Err(LoadError::Malformed) };
            value.extend_from_slice(bytes);
            Ok(())
        })?;
        self.db.check_length(value.len())?;
        if self.has_expired() {
            self.db.delete(self.key);
        } else {
            self.db.store.set_string(self.key, &value, self.expiry_ms, RESTORED);
        }
        Ok(())
    }

    fn load_module_value(self, payload: Payload) -> Parsed<()> {
        ensure!(!self.extends, WRONG_TYPE);
        let value = match payload.read_module_value().map_err(LoadError::from)? {
            ModuleValue::Document(text) => {
                let text = str::from_utf8(&text).map_err(|_| LoadError::Malformed)?;
                let root = json::parse(text, None)
                    .map_err(|cause| error!("ERR Bad data format: in the document, {cause}"))?;
                self.db.check_length(root.size().encoded_bytes)?;
                Json::from(root).into()
            }
            ModuleValue::Filter(filter) => {
                bloom::check_size(self.db, filter.header.bytes())?;
                Bloom::from(&filter).into()
            }
        };
        self.replace(&value);
        Ok(())
    }

    fn load_collection<T: Load>(self, payload: Payload, loader: Loader) -> Parsed<()> {
        self.fill(|collection: &mut T| loader.load(payload, collection))
    }

    fn fill<T: Typed>(self, load: impl FnOnce(&mut T) -> Result<(), LoadError>) -> Parsed<()> {
        if self.extends {
            self.db.edit(self.key, "restore", load)??;
            return Ok(());
        }
        let mut value: T = self.db.read().empty();
        load(&mut value)?;
        self.replace(&value.into());
        Ok(())
    }

    fn replace(self, value: &Collection) {
        if self.has_expired() || value.removes_key() {
            self.db.delete(self.key);
        } else {
            self.db.store.set_restored(self.key, value, self.expiry_ms);
        }
    }
}
