//! Turns RDB data into commands. A large value becomes several, so that log entries stay small.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::time::{Instant, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::json;
use squall_rdb::{Cause, Element, Encoder, Item, Key, Kind, Reader};

use super::super::output::quoted;
use super::input::Input;
use super::target::{Target, check_database};
use super::{Command, Progress};
use crate::limits::{HELD_EXPIRIES_MS, Limits};

const PIECE_BYTES: usize = 256 << 10;
/// 1978: in the past, but far enough from 0 that a corrected log time stays in the held range.
const HELD_MS_MIN: u64 = 1 << 38;

type Emit<'a> = &'a mut dyn FnMut(u64, Command) -> Result<()>;
type Visit<'a> = &'a mut dyn FnMut(Element<'_>) -> Result<()>;

pub fn unix_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// Moves an expiry into [`HELD_EXPIRIES_MS`]. It keeps the order of times, for `GT` and `LT`.
pub fn hold(at_ms: u64) -> u64 {
    let std::ops::Range { start, end } = HELD_EXPIRIES_MS;
    if at_ms >= end { at_ms } else { (start + at_ms.max(HELD_MS_MIN)).min(end - 1) }
}

/// The number of omitted keys by module.
pub type Skipped = BTreeMap<String, u64>;

#[derive(Default)]
pub struct Totals {
    keys: u64,
    expired: u64,
    functions: u64,
    scripts: u64,
    pub skipped: Skipped,
    /// The size of the RDB data.
    pub bytes: u64,
    /// Whether it is the first file of an `appendonlydir`.
    pub is_base: bool,
}

pub struct Loader<'a> {
    pub limits: Limits,
    holds_expiries: bool,
    pub skips_modules: bool,
    pub progress: &'a Progress,
    omitted_commands: RefCell<BTreeSet<String>>,
}

impl<'a> Loader<'a> {
    pub fn new(
        limits: Limits,
        holds_expiries: bool,
        skips_modules: bool,
        progress: &'a Progress,
    ) -> Self {
        let omitted_commands = RefCell::default();
        Self { limits, holds_expiries, skips_modules, progress, omitted_commands }
    }

    /// Writes RDB data to the cluster.
    pub fn import(&self, input: &Input, target: &mut Target) -> Result<Totals> {
        let (content, size) = &mut input.read()?;
        let totals = self
            .load(content, *size, "importing", &mut |index, command| target.push(index, command))?;
        target.flush()?;
        target.check_nothing_evicted().map(|()| totals)
    }

    pub fn report(&self, totals: Totals, started: Instant) {
        let Totals { keys, expired, functions, scripts, skipped, .. } = totals;
        for (module, keys) in &skipped {
            self.progress.warn(format_args!("omitted the data of module {module}: {keys} keys"));
        }
        let seconds = started.elapsed().as_secs_f64();
        self.progress.report(
            json!({
                "event": "imported", "keys": keys, "expired": expired, "functions": functions,
                "scripts": scripts, "skipped": skipped, "seconds": seconds,
            }),
            format_args!(
                "imported {keys} keys, {functions} function libraries and {scripts} scripts in \
                 {seconds:.1} s; omitted {expired} expired keys"
            ),
        );
    }

    /// Warns once for each command of a module.
    pub fn note_omitted(&self, name: &str) {
        if self.omitted_commands.borrow_mut().insert(name.to_owned()) {
            let name = name.escape_default();
            self.progress.warn(format_args!("omitting each {name} that belongs to a module"));
        }
    }

    pub fn load(
        &self,
        input: &mut dyn Read,
        size: Option<u64>,
        phase: &str,
        emit: Emit,
    ) -> Result<Totals> {
        let mut reader = Reader::new(input)?.skip_module_keys(self.skips_modules);
        let (mut totals, now_ms) = (Totals::default(), unix_ms());
        let of = size.map(|bytes| format!(" of {}", bytes >> 20)).unwrap_or_default();
        let advise = |error: squall_rdb::Error| match error.cause {
            Cause::Module { .. } if !self.skips_modules => {
                anyhow!("{error}, or add --skip-modules")
            }
            _ => error.into(),
        };
        while let Some(item) = reader.next_item().map_err(advise)? {
            let (keys, mib) = (totals.keys, reader.offset() >> 20);
            self.progress.show(format_args!("{phase}: {keys} keys, {mib}{of} MiB"))?;
            match item {
                Item::Key(key) if self.expiry(key.expiry_ms).is_some_and(|at| at <= now_ms) => {
                    totals.expired += 1;
                }
                Item::Key(key) => {
                    let name = &key.name[..key.name.len().min(128)];
                    let exists = self
                        .load_key(&key, |visit| reader.read_value(visit), emit)
                        .with_context(|| format!("at key {}", quoted(name)))?;
                    totals.keys += u64::from(exists);
                }
                Item::Function(source) => {
                    let line = source.split(|byte| *byte == b'\n').next().unwrap_or_default();
                    emit(0, command!["FUNCTION", "LOAD", "REPLACE", source]).with_context(
                        || format!("at library {}", quoted(&line[..line.len().min(128)])),
                    )?;
                    totals.functions += 1;
                }
                Item::Script(source) => {
                    emit(0, command!["SCRIPT", "LOAD", source])?;
                    totals.scripts += 1;
                }
                Item::Skipped { module, key } => {
                    *totals.skipped.entry(module).or_default() += u64::from(key.is_some());
                }
                Item::Aux { name, value } => totals.is_base |= name == b"aof-base" && value == b"1",
            }
        }
        Ok(Totals { bytes: reader.offset(), ..totals })
    }

    fn expiry(&self, at_ms: Option<u64>) -> Option<u64> {
        if self.holds_expiries { at_ms.map(hold) } else { at_ms }
    }

    /// Emits the commands that replace a key by the elements that `read` visits. Returns false
    /// for an empty collection, which Redis omits too.
    pub fn load_key(
        &self,
        key: &Key,
        read: impl FnOnce(Visit) -> Result<()>,
        emit: Emit,
    ) -> Result<bool> {
        let Limits { key_bytes_max, value_bytes_max, .. } = self.limits;
        check_database(key.database)?;
        check_size(&key.name, key_bytes_max, "key_bytes_max")?;
        let mut is_first = true;
        let mut emit_piece = |piece: &[u8]| {
            self.progress.check()?;
            check_size(piece, value_bytes_max, "value_bytes_max")?;
            let command = match (key.kind, std::mem::take(&mut is_first)) {
                (Kind::String, true) => command!["SET", key.name, piece],
                (Kind::String, false) => command!["APPEND", key.name, piece],
                (_, true) => command!["RESTORE", key.name, "0", piece, "REPLACE"],
                (_, false) => command!["IMPORT", "EXTEND", key.name, piece],
            };
            emit(key.database, command)
        };
        let piece_bytes = PIECE_BYTES.min(value_bytes_max as usize / 2);
        let (mut encoder, mut bytes) = (Encoder::new(key.kind), 0);
        read(&mut |mut element| {
            match &mut element {
                Element::Bytes([]) if key.kind == Kind::String => return emit_piece(&[]),
                Element::Bytes(value) if key.kind == Kind::String => {
                    check_size(value, value_bytes_max, "value_bytes_max")?;
                    return value.chunks(16 * PIECE_BYTES).try_for_each(&mut emit_piece);
                }
                Element::Field { expiry_ms, .. } => *expiry_ms = self.expiry(*expiry_ms),
                _ => {}
            }
            if bytes > 0 && bytes + element.size() > piece_bytes {
                emit_piece(&encoder.take_payload())?;
                bytes = 0;
            }
            bytes += element.size();
            encoder.push(element);
            Ok(())
        })?;
        if bytes > 0 {
            emit_piece(&encoder.take_payload())?;
        }
        // Last, because a piece would create the key again if it expired halfway.
        if let Some(at_ms) = self.expiry(key.expiry_ms).filter(|_| !is_first) {
            emit(key.database, command!["PEXPIREAT", key.name, at_ms.to_string()])?;
        }
        Ok(!is_first)
    }
}

fn check_size(item: &[u8], bytes_max: u64, setting: &str) -> Result<()> {
    let bytes = item.len() as u64;
    ensure!(bytes <= bytes_max, "{bytes} bytes exceed the limit of {bytes_max}; raise {setting}");
    Ok(())
}
