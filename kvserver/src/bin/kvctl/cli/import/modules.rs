//! Imports JSON documents and Bloom filters, which are modules in Redis and Valkey.

use std::cell::Cell;

use anyhow::{Result, ensure};
use bytes::Bytes;
use squall_rdb::{Encoder, ModuleValue};

use super::Command;
use super::load::{LoadOptions, Loader};
use super::words::keyword;

/// The type of Valkey's Bloom filters.
pub const VALKEY_FILTER: &str = "bloomfltr";

/// What the data so far have shown of the source's modules.
#[derive(Default)]
pub struct Dialect {
    pub is_valkey: Cell<bool>,
    /// Its `BF.*` commands then concern filters of Valkey, which may also load Redis's module.
    pub has_valkey_filters: Cell<bool>,
}

/// A command cannot be repeated, so only the resulting key can be copied.
#[derive(Debug, thiserror::Error)]
#[error("Valkey's changes within a JSON document have other results than Redis's")]
pub struct OtherDialect;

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
    let is_foreign = name.starts_with("JSON.") && loader.dialect.is_valkey.get();
    ensure!(!is_foreign || replaces_documents(name, &command[1..]), OtherDialect);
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

/// Whether a command only sets or deletes whole documents, which all servers do alike.
fn replaces_documents(name: &str, args: &[Bytes]) -> bool {
    let is_root = |path: &Bytes| path == "$" || path == ".";
    match name {
        "JSON.SET" | "JSON.DEL" | "JSON.FORGET" => args.get(1).is_none_or(is_root),
        "JSON.MSET" => args.iter().skip(1).step_by(3).all(is_root),
        _ => false,
    }
}
