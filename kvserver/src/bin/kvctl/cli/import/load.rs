//! Turns RDB data into commands. A large value becomes several, so that log entries stay small.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde_json::json;
use squall_client::features;
use squall_client::limits::Limits;
use squall_rdb::{
    ArrayPart, Cause, Element, Encoder, Item, Kind, ModuleValue, Payload, Producers, Reader, Record,
};

use super::expiry::{hold, unix_ms};
use super::input::{Content, Input};
use super::target::{Target, check_database};
use super::words::excerpt;
use super::{Command, DEFAULT_DATABASE, Progress};
use super::{modules, producers};

/// A command carries about this much of a collection.
const COLLECTION_PIECE_BYTES: usize = 256 << 10;
const STRING_PIECE_BYTES_MAX: usize = 4 << 20;

/// Receives each command, after the index of its database.
pub type Emit<'a> = &'a mut dyn FnMut(u64, Command) -> Result<()>;

/// The key that receives a value.
pub struct Destination<'a> {
    pub database: u64,
    pub name: &'a [u8],
    /// A Unix time of the source.
    pub expiry_ms: Option<u64>,
}

/// The number of omitted keys by module.
pub type Skipped = BTreeMap<String, u64>;

/// What RDB data has contained.
#[derive(Default)]
pub struct Totals {
    pub keys: u64,
    /// Keys that were omitted because their time has passed.
    expired: u64,
    /// Function libraries.
    pub functions: u64,
    scripts: u64,
    pub skipped: Skipped,
    /// The size of the RDB data.
    pub bytes: u64,
    /// Whether it is the first file of an `appendonlydir`.
    pub is_base: bool,
}

#[derive(Clone, Copy)]
pub struct LoadOptions {
    pub limits: Limits,
    /// Whether every expiry is [held](hold), because commands follow the data.
    pub holds_expiries: bool,
    /// Whether the data of modules is omitted. Otherwise it is an error.
    pub skips_modules: bool,
    /// The feature level of the cluster, or a lower one.
    pub feature_level: u32,
}

impl LoadOptions {
    /// Whether the cluster has the commands of Redis 8.
    pub fn has_later_commands(&self) -> bool {
        self.feature_level >= features::SAFEGUARDS
    }

    /// Whether the cluster has JSON documents and Bloom filters.
    pub fn has_module_types(&self) -> bool {
        self.feature_level >= features::MODULE_TYPES
    }
}

pub struct Loader<'a> {
    pub options: LoadOptions,
    pub progress: &'a Progress,
    /// The commands of modules that have had their warning.
    omitted_commands: RefCell<BTreeSet<String>>,
    pub dialect: modules::Dialect,
}

impl<'a> Loader<'a> {
    pub fn new(options: LoadOptions, progress: &'a Progress) -> Self {
        Self {
            options,
            progress,
            omitted_commands: RefCell::default(),
            dialect: modules::Dialect::default(),
        }
    }

    /// Writes RDB data to the cluster.
    pub fn import(&self, input: &Input, target: &mut Target) -> Result<Totals> {
        let mut push = |database, command| target.push(database, command);
        let totals = self.load(&mut input.read()?, "importing", &mut push)?;
        target.flush()?;
        target.check_nothing_evicted()?;
        Ok(totals)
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

    /// Accepts the omission of a module's command if the user has allowed it, and warns once.
    pub fn omit_module_command(&self, name: &str, reason: Option<&str>) -> Result<()> {
        let reason = reason.unwrap_or("it belongs to a module");
        ensure!(self.options.skips_modules, "{reason}; --skip-modules omits it");
        if self.omitted_commands.borrow_mut().insert(name.to_owned()) {
            let name = name.escape_default();
            self.progress.warn(format_args!("omitting each {name} that belongs to a module"));
        }
        Ok(())
    }

    /// Emits the commands for RDB data, and reads no further. `phase` starts the progress line.
    pub fn load(&self, content: &mut Content, phase: &str, emit: Emit) -> Result<Totals> {
        let mut reader =
            Reader::new(&mut content.reader)?.skip_module_keys(self.options.skips_modules);
        if self.options.has_module_types() {
            reader = reader.with_module_values();
        }
        let of_total =
            content.size_bytes.map(|bytes| format!(" of {}", bytes >> 20)).unwrap_or_default();
        let now_ms = unix_ms();
        let has_expired = |at_ms| self.expiry(at_ms).is_some_and(|at_ms| at_ms <= now_ms);
        let mut totals = Totals::default();
        while let Some(record) = reader.next_record().map_err(|error| self.with_advice(error))? {
            let mib = reader.offset() >> 20;
            let keys = totals.keys;
            self.progress.show(format_args!("{phase}: {keys} keys, {mib}{of_total} MiB"))?;
            let mut load_key = |database, name: &[u8], expiry_ms, kind| -> Result<()> {
                if has_expired(expiry_ms) {
                    totals.expired += 1;
                    return Ok(());
                }
                let read = |writer: &mut KeyWriter| match kind {
                    Some(_) => reader.read_value(|element| writer.push(element)),
                    None => reader.read_array(|part| writer.push_part(part)),
                };
                let key = Destination { database, name, expiry_ms };
                let exists = self
                    .load_key(&key, kind, read, emit)
                    .with_context(|| format!("at key {}", excerpt(name)))?;
                totals.keys += u64::from(exists);
                self.load_producers(&key, reader.take_producers(), emit)
            };
            let item = match record {
                Record::Item(item) => item,
                Record::Array(key) => {
                    load_key(key.database, &key.name, key.expiry_ms, None)?;
                    continue;
                }
                Record::Module(key) if has_expired(key.expiry_ms) => {
                    totals.expired += 1;
                    continue;
                }
                Record::Module(key) => {
                    let value = reader.take_module_value().context("a key lacks its value")?;
                    let key = Destination {
                        database: key.database,
                        name: &key.name,
                        expiry_ms: key.expiry_ms,
                    };
                    self.load_module_value(&key, value, emit)
                        .with_context(|| format!("at key {}", excerpt(key.name)))?;
                    totals.keys += 1;
                    continue;
                }
                _ => bail!("the data has a record that kvctl cannot import"),
            };
            match item {
                Item::Key(key) => load_key(key.database, &key.name, key.expiry_ms, Some(key.kind))?,
                Item::Function(source) => {
                    // The first line has the library's name.
                    let first_line = source.split(|byte| *byte == b'\n').next().unwrap_or_default();
                    emit(DEFAULT_DATABASE, command!["FUNCTION", "LOAD", "REPLACE", source])
                        .with_context(|| format!("at library {}", excerpt(first_line)))?;
                    totals.functions += 1;
                }
                Item::Script(source) => {
                    emit(DEFAULT_DATABASE, command!["SCRIPT", "LOAD", source])?;
                    totals.scripts += 1;
                }
                Item::Skipped { module, key } => {
                    self.dialect
                        .has_valkey_filters
                        .update(|has| has || module == modules::VALKEY_FILTER);
                    *totals.skipped.entry(module).or_default() += u64::from(key.is_some());
                }
                Item::Aux { name, value } => {
                    totals.is_base |= name == b"aof-base" && value == b"1";
                    self.dialect.is_valkey.update(|is| is || name == b"valkey-ver");
                }
            }
        }
        totals.bytes = reader.offset();
        Ok(totals)
    }

    fn with_advice(&self, error: squall_rdb::Error) -> anyhow::Error {
        match error.cause {
            Cause::Module { ref key, ref module } if !self.options.skips_modules => {
                match modules::obstacle(module, self.options) {
                    Some(reason) => {
                        anyhow!("at key {}: {reason}; --skip-modules omits it", excerpt(key))
                    }
                    None => anyhow!("{error}, or add --skip-modules"),
                }
            }
            _ => error.into(),
        }
    }

    /// Returns the time that the cluster gets for an expiry of the source.
    fn expiry(&self, at_ms: Option<u64>) -> Option<u64> {
        if self.options.holds_expiries { at_ms.map(hold) } else { at_ms }
    }

    /// Emits the commands that replace a key by the value of a payload.
    pub fn load_payload(&self, key: &Destination, payload: &Payload, emit: Emit) -> Result<()> {
        if payload.has_module_value() {
            return self.load_module_value(key, payload.read_module_value()?, emit);
        }
        let kind = if payload.is_array() { None } else { Some(payload.kind()?) };
        let mut producers = None;
        let read = |writer: &mut KeyWriter| match kind {
            Some(_) => payload
                .read_value_and_producers(|element| writer.push(element))
                .map(|read| producers = read),
            None => payload.read_array(|part| writer.push_part(part)),
        };
        self.load_key(key, kind, read, emit)?;
        self.load_producers(key, producers, emit)
    }

    /// Returns the module of a payload that the cluster cannot take.
    pub fn foreign_module(&self, payload: &Payload) -> Option<String> {
        payload
            .module()
            .filter(|_| !(payload.has_module_value() && self.options.has_module_types()))
    }

    fn load_module_value(&self, key: &Destination, value: ModuleValue, emit: Emit) -> Result<()> {
        check_database(key.database)?;
        let limits = self.options.limits;
        check_size(key.name, limits.key_bytes_max, "key_bytes_max")?;
        let piece_bytes = COLLECTION_PIECE_BYTES.min(limits.value_bytes_max as usize);
        let expire = |at_ms: u64| command!["PEXPIREAT", key.name, at_ms.to_string()];
        let expiry = self.expiry(key.expiry_ms).map(expire);
        for command in modules::commands(key.name, value, piece_bytes).into_iter().chain(expiry) {
            self.progress.check_interrupted()?;
            let longest = command[2..].iter().max_by_key(|word| word.len());
            longest
                .map_or(Ok(()), |it| check_size(it, limits.value_bytes_max, "value_bytes_max"))?;
            emit(key.database, command)?;
        }
        Ok(())
    }

    fn load_producers(
        &self,
        key: &Destination,
        producers: Option<Producers>,
        emit: Emit,
    ) -> Result<()> {
        let Some(producers) = producers.filter(|_| self.options.has_later_commands()) else {
            return Ok(());
        };
        producers::restore(key.name, &producers).try_for_each(|command| emit(key.database, command))
    }

    /// Emits the commands that replace a key by what `read_value` supplies. An array has no `kind`.
    /// Returns whether the key then exists: Redis omits an empty collection too.
    fn load_key(
        &self,
        key: &Destination,
        kind: Option<Kind>,
        read_value: impl FnOnce(&mut KeyWriter) -> Result<()>,
        emit: Emit,
    ) -> Result<bool> {
        check_database(key.database)?;
        check_size(key.name, self.options.limits.key_bytes_max, "key_bytes_max")?;
        let mut writer = KeyWriter {
            loader: self,
            key,
            kind,
            emit,
            encoder: kind.map_or_else(Encoder::new_array, Encoder::new),
            encoded_bytes: 0,
            exists: false,
        };
        read_value(&mut writer)?;
        writer.finish()
    }
}

/// Emits one key's value in pieces. The first replaces the key, and the others extend it.
struct KeyWriter<'a> {
    loader: &'a Loader<'a>,
    key: &'a Destination<'a>,
    /// `None` for an array.
    kind: Option<Kind>,
    emit: Emit<'a>,
    /// The elements of a collection that are not emitted yet.
    encoder: Encoder,
    /// The size of those elements.
    encoded_bytes: usize,
    /// Whether a piece has been emitted.
    exists: bool,
}

impl KeyWriter<'_> {
    fn push(&mut self, mut element: Element) -> Result<()> {
        match &mut element {
            Element::Bytes(value) if self.kind == Some(Kind::String) => {
                return self.emit_string(value);
            }
            Element::Field { expiry_ms, .. } => *expiry_ms = self.loader.expiry(*expiry_ms),
            _ => {}
        }
        self.reserve(element.size())?;
        self.encoder.push(element);
        Ok(())
    }

    fn push_part(&mut self, part: ArrayPart) -> Result<()> {
        self.reserve(part.size())?;
        self.encoder.push_part(part);
        Ok(())
    }

    /// Starts the next piece, unless this one has space for `bytes` more.
    fn reserve(&mut self, bytes: usize) -> Result<()> {
        // Half of the limit leaves space for the encoding.
        let value_bytes_max = self.loader.options.limits.value_bytes_max as usize;
        let piece_bytes = COLLECTION_PIECE_BYTES.min(value_bytes_max / 2);
        if self.encoded_bytes + bytes > piece_bytes {
            self.emit_encoded()?;
        }
        self.encoded_bytes += bytes;
        Ok(())
    }

    /// Emits the rest, and returns whether the key exists.
    fn finish(mut self) -> Result<bool> {
        self.emit_encoded()?;
        // Last, because a piece would create the key again if it expired halfway.
        if self.exists
            && let Some(at_ms) = self.loader.expiry(self.key.expiry_ms)
        {
            let command = command!["PEXPIREAT", self.key.name, at_ms.to_string()];
            (self.emit)(self.key.database, command)?;
        }
        Ok(self.exists)
    }

    fn emit_string(&mut self, value: &[u8]) -> Result<()> {
        self.check_value_size(value)?;
        if value.is_empty() {
            return self.emit_piece(value);
        }
        for piece in value.chunks(STRING_PIECE_BYTES_MAX) {
            self.emit_piece(piece)?;
        }
        Ok(())
    }

    fn emit_encoded(&mut self) -> Result<()> {
        if self.encoded_bytes == 0 {
            return Ok(());
        }
        self.encoded_bytes = 0;
        let payload = self.encoder.take_payload();
        self.emit_piece(&payload)
    }

    fn emit_piece(&mut self, piece: &[u8]) -> Result<()> {
        self.loader.progress.check_interrupted()?;
        self.check_value_size(piece)?;
        let name = self.key.name;
        let command = match self.kind {
            Some(Kind::String) if self.exists => command!["APPEND", name, piece],
            Some(Kind::String) => command!["SET", name, piece],
            _ if self.exists => command!["IMPORT", "EXTEND", name, piece],
            _ => command!["RESTORE", name, "0", piece, "REPLACE"],
        };
        self.exists = true;
        (self.emit)(self.key.database, command)
    }

    fn check_value_size(&self, value: &[u8]) -> Result<()> {
        check_size(value, self.loader.options.limits.value_bytes_max, "value_bytes_max")
    }
}

fn check_size(item: &[u8], bytes_max: u64, setting: &str) -> Result<()> {
    let bytes = item.len() as u64;
    ensure!(bytes <= bytes_max, "{bytes} bytes exceed the limit of {bytes_max}; raise {setting}");
    Ok(())
}
