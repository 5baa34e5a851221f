//! The libraries that scripts see. The parts in Rust come first, and `lua/` completes them.

mod bit;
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
    let (lua, globals) = (context.lua, context.lua.globals());
    let library =
        |name| lua.create_table().and_then(|table| globals.raw_set(name, &table).map(|()| table));
    bit::install(context, &library("bit")?)?;
    json::install(context, &library("cjson")?)?;
    msgpack::install(context, &library("cmsgpack")?)?;
    redis::install(context, &library("redis")?)?;
    structs::install(context, &library("struct")?)?;
    math::install(context, &globals.raw_get("math")?)?;
    let internal = lua.create_table()?;
    internal::install(context, &internal)?;
    string::install(context, &internal)?;
    let keys = match context.shared.dialect {
        Dialect::First => None,
        Dialect::PlainKeys => Some(include_str!("../lua/plain_keys.lua")),
        Dialect::ObjectKeys => Some(include_str!("../lua/object_keys.lua")),
    };
    let rest = [
        include_str!("../lua/errors.lua"),
        include_str!("../lua/standard.lua"),
        include_str!("../lua/register.lua"),
        include_str!("../lua/run.lua"),
    ];
    for text in [include_str!("../lua/sandbox.lua")].into_iter().chain(keys).chain(rest) {
        lua.load(context.shared.dialect.source(text)).set_name(BUILTIN).call::<()>(&internal)?;
    }
    Ok(internal)
}
