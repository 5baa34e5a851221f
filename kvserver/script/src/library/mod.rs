//! The libraries that scripts see. The parts in Rust come first, and `lua/` completes them.

mod bit;
mod format;
mod internal;
mod json;
mod json_decode;
mod json_encode;
mod math;
mod msgpack;
mod pattern;
mod redis;
mod string;
mod structs;

use mlua::{Result, Table};

use crate::dialect::Dialect;
use crate::native::Context;

pub(crate) use json::JsonSettings;
pub(crate) use math::Random;

/// The chunk name of the files in `lua/`. Error messages name the caller instead.
const BUILTIN: &str = "=[builtin]";
/// Bounds recursion in `cjson` and `cmsgpack`.
const NESTING_MAX: i64 = 1000;
/// Lua's own limit for the results of a function.
const RESULTS_MAX: usize = 8000;

/// Returns the table that the files in `lua/` share, with their entry points.
pub(crate) fn install(context: Context) -> Result<Table> {
    let lua = context.lua;
    let globals = lua.globals();
    let new_library = |name| -> Result<Table> {
        let table = lua.create_table()?;
        globals.raw_set(name, &table)?;
        Ok(table)
    };
    bit::install(context, &new_library("bit")?)?;
    json::install(context, &new_library("cjson")?)?;
    msgpack::install(context, &new_library("cmsgpack")?)?;
    redis::install(context, &new_library("redis")?)?;
    structs::install(context, &new_library("struct")?)?;
    math::install(context, &globals.raw_get("math")?)?;
    if context.shared.dialect.follows_redis_8() {
        // A real clock would differ between replicas.
        context.define(&new_library("os")?, "clock", |call| Ok(call.state().meter.seconds()))?;
    }

    let internal = lua.create_table()?;
    internal::install(context, &internal)?;
    string::install(context, &internal)?;
    for source in lua_sources(context.shared.dialect) {
        lua.load(source).set_name(BUILTIN).call::<()>(&internal)?;
    }
    Ok(internal)
}

/// Returns the code of `lua/`. Each file uses what the earlier ones have added to `internal`.
fn lua_sources(dialect: Dialect) -> Vec<String> {
    let mut files = vec![include_str!("../lua/sandbox.lua")];
    match dialect {
        Dialect::First => {}
        Dialect::PlainKeys => files.push(include_str!("../lua/plain_keys.lua")),
        Dialect::ObjectKeys => files.push(include_str!("../lua/object_keys.lua")),
    }
    files.extend([include_str!("../lua/errors.lua"), include_str!("../lua/standard.lua")]);
    if dialect.has_shortcuts() {
        files.push(include_str!("../lua/shortcuts.lua"));
    }
    files.extend([include_str!("../lua/register.lua"), include_str!("../lua/run.lua")]);
    if dialect.has_shortcuts() {
        files.push(include_str!("../lua/calls.lua"));
    }
    files.into_iter().map(|file| dialect.source(file)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytecode has the names and line numbers, but no comments. `dialect.rs` says why they count.
    #[test]
    fn lua_code_of_released_dialects_does_not_change() {
        let lua = mlua::Lua::new();
        let digest = |dialect| {
            let mut digest = sha1_smol::Sha1::new();
            for source in lua_sources(dialect) {
                let chunk = lua.load(source).set_name(BUILTIN).into_function().unwrap();
                digest.update(&chunk.dump(false));
            }
            digest.digest().to_string()
        };
        assert_eq!(
            [Dialect::First, Dialect::PlainKeys, Dialect::ObjectKeys].map(digest),
            [
                "398e039648d1a1f0aadd8fc28bef6e7e6c304bb2",
                "305b5cda43445998c5d5199cf4e182044a8b9345",
                "e679994e630381716453275dc3735cfff184b66a"
            ]
        );
    }
}
