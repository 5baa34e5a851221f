//! Imports JSON documents and Bloom filters, which are modules in Redis and Valkey.

use std::cell::Cell;

use anyhow::Result;
use bytes::Bytes;
use squall_rdb::{Encoder, ModuleValue};

use super::Command;
use super::load::{LoadOptions, Loader};
use super::source::Control;
use super::words::{excerpt, keyword};

/// The type of Valkey's Bloom filters.
pub const VALKEY_FILTER: &str = "bloomfltr";
/// Redis's settings for a new filter, with the values that the cluster always uses.
const FILTER_DEFAULTS: [(&str, f64); 3] =
    [("bf-initial-size", 100.0), ("bf-error-rate", 0.01), ("bf-expansion-factor", 2.0)];

/// What the data so far have shown of the source's modules.
#[derive(Default)]
pub struct Dialect {
    pub is_valkey: Cell<bool>,
    /// Its `BF.*` commands then concern filters of Valkey, which may also load Redis's module.
    pub has_valkey_filters: Cell<bool>,
    /// Whether a new filter gets another size there than in the cluster.
    pub has_other_filter_defaults: Cell<bool>,
}

impl Dialect {
    /// Reads the settings of a running source. One that hides them counts as having the defaults.
    pub fn read_settings(&self, control: &mut Control) -> Result<()> {
        for (name, default) in FILTER_DEFAULTS {
            let value = control.setting(name)?.and_then(|value| value.parse::<f64>().ok());
            self.has_other_filter_defaults
                .update(|has| has || value.is_some_and(|it| it != default));
        }
        Ok(())
    }

    /// Fails if the command may have another result in the cluster than at the source.
    fn check(&self, name: &str, args: &[Bytes]) -> Result<(), OtherDialect> {
        if name.starts_with("BF.") {
            let may_create = name != "BF.LOADCHUNK";
            if may_create && self.has_other_filter_defaults.get() {
                return Err(OtherDialect::FilterDefaults);
            }
        } else if self.is_valkey.get() {
            if !replaces_documents(name, args) {
                return Err(OtherDialect::Valkey);
            }
        } else if let Some(path) = paths(name, args).find(|path| is_disputed(name, path)) {
            return Err(OtherDialect::Path(excerpt(path)));
        }
        Ok(())
    }
}

/// A command cannot be repeated, so only the resulting key can be copied.
#[derive(Debug, thiserror::Error)]
pub enum OtherDialect {
    #[error("Valkey's changes within a JSON document have other results than Redis's")]
    Valkey,
    #[error("the JSON path {0} may select other values at the source than in the cluster")]
    Path(String),
    #[error(
        "the source's bf-* settings give a new Bloom filter another size than the cluster does"
    )]
    FilterDefaults,
}

/// Says why the cluster cannot take a type that it seems to have.
pub fn obstacle(type_name: &str, options: LoadOptions) -> Option<&'static str> {
    match type_name {
        VALKEY_FILTER => Some(
            "the bits of a Bloom filter of Valkey cannot be carried over, because its hashes \
             differ from Redis's. Add its items to a new filter after the import",
        ),
        "ReJSON-RL" | "MBbloom--" if !options.has_module_types() => {
            Some("JSON documents and Bloom filters need feature level 7; upgrade all nodes")
        }
        _ => None,
    }
}

/// Returns the commands that replace a key by a value. A large filter goes in pieces.
pub fn commands(key: &[u8], value: ModuleValue, piece_bytes: usize) -> Vec<Command> {
    let filter = match value {
        ModuleValue::Filter(filter) if filter.header.bytes() > piece_bytes as u64 / 2 => filter,
        value => {
            let payload = Encoder::of_module(value).take_payload();
            return vec![command!["RESTORE", key, "0", payload, "REPLACE"]];
        }
    };
    let mut commands =
        vec![command!["DEL", key], command!["BF.LOADCHUNK", key, "1", filter.header.to_chunk()]];
    // The iterator of a piece is 1 more than its end.
    let mut iterator = 1;
    for piece in filter.bits.iter().flat_map(|layer| layer.chunks(piece_bytes)) {
        iterator += piece.len();
        if piece.iter().any(|byte| *byte != 0) {
            commands.push(command!["BF.LOADCHUNK", key, iterator.to_string(), piece]);
        }
    }
    commands
}

/// Returns the command with the effect of a primary's command of a module; `None` if it is omitted.
pub fn translate(loader: &Loader, name: &str, command: &[Bytes]) -> Result<Option<Command>> {
    // Valkey creates each filter of a replica with these options.
    let options = command.iter().skip(2).map(|word| keyword(word));
    if name == "BF.INSERT" && options.take_while(|it| it != "ITEMS").any(|it| it == "SEED") {
        loader.dialect.has_valkey_filters.set(true);
    }
    let type_name = match name.split('.').next() {
        Some("JSON") => "ReJSON-RL",
        Some("BF") if loader.dialect.has_valkey_filters.get() => VALKEY_FILTER,
        Some("BF") => "MBbloom--",
        _ => return loader.omit_module_command(name, None).map(|()| None),
    };
    if let Some(reason) = obstacle(type_name, loader.options) {
        return loader.omit_module_command(name, Some(reason)).map(|()| None);
    }
    loader.dialect.check(name, &command[1..])?;
    Ok(Some(match (name, &command[1..]) {
        // Redis also sends an item that a full filter has refused. In an array that is no failure.
        ("BF.ADD", args) => [&command!["BF.MADD"], args].concat(),
        // The option only concerns the reply, and needs RESP3.
        ("JSON.ARRPOP", [key, option, _format, rest @ ..]) if keyword(option) == "FORMAT" => {
            [&command![name, key], rest].concat()
        }
        _ => command.to_vec(),
    }))
}

/// Returns the paths of a JSON command that writes.
fn paths<'a>(name: &str, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
    let has_format = args.get(1).is_some_and(|word| keyword(word) == "FORMAT");
    let (first, count) = match name {
        "JSON.MSET" => (1, usize::MAX),
        "JSON.ARRPOP" if has_format => (3, 1),
        _ => (1, 1),
    };
    args.iter().skip(first).step_by(3).take(count)
}

/// Whether a command only sets or deletes whole documents, which all servers do alike.
fn replaces_documents(name: &str, args: &[Bytes]) -> bool {
    matches!(name, "JSON.SET" | "JSON.MSET" | "JSON.DEL" | "JSON.FORGET")
        && paths(name, args).all(|path| path == "$" || path == ".")
}

/// Whether a path may meet a difference from Redis that `docs/json.md` lists. It looks only for
/// their signs: a false alarm just makes the import slower.
fn is_disputed(name: &str, path: &[u8]) -> bool {
    let path = String::from_utf8_lossy(path);
    let has_escaped_pattern = path.contains("=~") && path.contains('\\');
    let is_path = |term: &str| term.trim_start_matches([' ', '(']).starts_with(['@', '$']);
    let compares_paths = ["==", "!="].iter().any(|it| path.split(it).skip(1).any(is_path));
    let is_index = |item: &str| item.trim_start().starts_with(|c| matches!(c, '0'..='9' | '-'));
    let has_index_list = path.split(',').skip(1).any(is_index);
    let may_select_twice = has_index_list || path.matches("..").count() > 1;
    has_escaped_pattern
        || compares_paths
        || (may_select_twice && matches!(name, "JSON.DEL" | "JSON.FORGET"))
}
