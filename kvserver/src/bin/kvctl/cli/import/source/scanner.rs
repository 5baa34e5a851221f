//! Reads all keys of a source by `SCAN` and `DUMP`, in pipelines.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use squall_client::Reply;
use squall_rdb::Payload;

use super::Control;
use crate::cli::import::expiry::unix_ms;
use crate::cli::replies::integer;

/// The keys of one page. The source holds their payloads until kvctl has read them.
const PAGE_KEYS: &str = "256";

/// When a key expires.
#[derive(Clone, Copy)]
pub struct Expiry {
    /// A Unix time.
    pub at_ms: u64,
    /// How much earlier it may be. Before Redis 7.0 it is relative to an unknown moment of a
    /// round trip.
    error_ms: u64,
}

impl Expiry {
    pub fn is_same(a: Option<Self>, b: Option<Self>) -> bool {
        match (a, b) {
            (Some(a), Some(b)) => a.at_ms.abs_diff(b.at_ms) <= a.error_ms.max(b.error_ms),
            _ => a.is_none() && b.is_none(),
        }
    }
}

pub struct Dump {
    pub database: u64,
    pub key: Bytes,
    pub payload: Bytes,
    pub expiry: Option<Expiry>,
}

pub struct Scanner<'a> {
    control: &'a mut Control,
    /// Whether the source allows `PEXPIRETIME`.
    has_absolute_expiries: bool,
}

impl<'a> Scanner<'a> {
    pub fn new(control: &'a mut Control) -> Result<Self> {
        let has_absolute_expiries = control.accepts(&["PEXPIRETIME", "key"])?;
        Ok(Self { control, has_absolute_expiries })
    }

    /// Returns the sources of the function libraries, or the refusal of `FUNCTION DUMP`.
    pub fn libraries(&mut self) -> Result<Result<Vec<Vec<u8>>>> {
        match self.control.call(&["FUNCTION", "DUMP"]) {
            Ok(Reply::Bulk(dump)) => Ok(Ok(Payload::new(&dump, u64::MAX)?.functions()?)),
            Ok(_) => bail!("the source's reply to FUNCTION DUMP has an unknown form"),
            Err(error) if super::is_disconnection(&error) => Err(error),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Visits each key that exists throughout, and may repeat one.
    pub fn for_each_key(&mut self, mut visit: impl FnMut(Dump) -> Result<()>) -> Result<()> {
        for database in self.control.used_databases()? {
            self.control.select(database)?;
            let mut cursor = Bytes::from("0");
            loop {
                let keys;
                (cursor, keys) = self.page(&cursor)?;
                self.dump(database, &keys)?.into_iter().try_for_each(&mut visit)?;
                if cursor == "0" {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns the next cursor, and some keys.
    fn page(&mut self, cursor: &[u8]) -> Result<(Bytes, Vec<Bytes>)> {
        const UNKNOWN_FORM: &str = "the source's reply to SCAN has an unknown form";
        let replies = self.control.pipeline(&[command!["SCAN", cursor, "COUNT", PAGE_KEYS]])?;
        let [Reply::Array(page)] = &replies[..] else { bail!(UNKNOWN_FORM) };
        let [Reply::Bulk(cursor), Reply::Array(keys)] = &page[..] else { bail!(UNKNOWN_FORM) };
        let key = |key: &Reply| if let Reply::Bulk(key) = key { Some(key.clone()) } else { None };
        Ok((cursor.clone(), keys.iter().map(key).collect::<Option<_>>().context(UNKNOWN_FORM)?))
    }

    /// Omits the keys that are gone.
    fn dump(&mut self, database: u64, keys: &[Bytes]) -> Result<Vec<Dump>> {
        let mut call_for_each = |name: &str| {
            self.control.pipeline(&Vec::from_iter(keys.iter().map(|key| command![name, key])))
        };
        let payloads = call_for_each("DUMP")?;
        let (times, base_ms, error_ms) = if self.has_absolute_expiries {
            (call_for_each("PEXPIRETIME")?, 0, 0)
        } else {
            let sent_ms = unix_ms();
            let times = call_for_each("PTTL")?;
            let received_ms = unix_ms();
            // Both clocks are rounded to milliseconds.
            (times, received_ms, received_ms.saturating_sub(sent_ms) + 2)
        };
        let mut dumps = Vec::new();
        for ((key, payload), time) in keys.iter().zip(payloads).zip(times) {
            // -1 means no expiry, and -2 no key.
            if let (Reply::Bulk(payload), Some(time @ -1..)) = (payload, integer(&time)) {
                let expiry = u64::try_from(time).ok();
                let expiry = expiry.map(|time| Expiry { at_ms: base_ms + time, error_ms });
                dumps.push(Dump { database, key: key.clone(), payload, expiry });
            }
        }
        Ok(dumps)
    }
}
