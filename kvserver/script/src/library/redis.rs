//! The parts of the table `redis` that do not need the host. `lua/run.lua` adds the others.

use log::Level;
use mlua::{Result, Table, Value};
use squall_resp::Protocol;

use crate::catalog::sha;
use crate::convert::tagged;
use crate::native::{Call, Context, raise_reply};
use crate::one_line;

const CONSTANTS: [(&str, u32); 9] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
];
const LOG_LINE_BYTES_MAX: usize = 4096;
const LOG_STEPS: usize = 2000;
/// For a digest, in addition to half a step for each byte.
const SHA_STEPS: usize = 50;

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    for (name, value) in CONSTANTS {
        table.raw_set(name, value)?;
    }
    let (version, number) = match context.shared.dialect.follows_redis_8() {
        true => ("8.8.0", 0x08_08_00_u32),
        false => ("7.0.15", 0x07_00_0f),
    };
    table.raw_set("REDIS_VERSION_NUM", number)?;
    table.raw_set("REDIS_VERSION", version)?;
    context.define(table, "log", log)?;
    context.define(table, "status_reply", |call| reply(call, "ok", <[u8]>::to_vec))?;
    context.define(table, "error_reply", |call| reply(call, "err", with_code))?;
    context.define(table, "sha1hex", sha1_hex)?;
    context.define(table, "setresp", set_protocol)?;
    context.define(table, "set_repl", set_replication)
}

/// A value that is neither a string nor a number counts as the empty string.
fn sha1_hex(call: &Call) -> Result<Value> {
    if call.count() != 1 {
        return raise_reply("ERR wrong number of arguments");
    }
    let text = call.coerce(call.value(1))?;
    let text = text.as_deref().unwrap_or_default();
    call.charge(SHA_STEPS + text.len() / 2)?;
    call.string(sha(text))
}

fn set_protocol(call: &Call) -> Result<()> {
    let protocol = match only_integer(call, "ERR redis.setresp() requires one argument.")? {
        2 => Protocol::Resp2,
        3 => Protocol::Resp3,
        _ => return raise_reply("ERR RESP version must be 2 or 3."),
    };
    call.state().protocol = protocol;
    Ok(())
}

/// Only checks its argument, because all writes are replicated.
fn set_replication(call: &Call) -> Result<()> {
    let wrong_count = match call.shared.dialect.follows_redis_8() {
        true => "ERR redis.set_repl() requires one argument.",
        false => "ERR redis.set_repl() requires two arguments.",
    };
    match only_integer(call, wrong_count)? {
        0..=3 => Ok(()),
        _ => raise_reply(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ),
    }
}

/// Returns the only argument. As with `lua_tonumber`, one that is not a number counts as 0.
fn only_integer(call: &Call, wrong_count: &'static str) -> Result<i64> {
    if call.count() != 1 {
        return raise_reply(wrong_count);
    }
    Ok(call.try_number(1)?.unwrap_or(0.0) as i64)
}

/// Returns the table `{ [tag] = prepare(text) }`. Misuse returns an error table and raises nothing.
fn reply(call: &Call, tag: &str, prepare: fn(&[u8]) -> Vec<u8>) -> Result<Value> {
    match call.value(1).as_string().map(|text| text.as_bytes()) {
        Some(text) if call.count() == 1 => {
            call.charge_bytes(0, text.len())?;
            tagged(call.context, tag, call.string(prepare(&text))?)
        }
        _ => tagged(call.context, "err", "ERR wrong number or type of arguments"),
    }
}

/// The first of several words is the error code. A single word gets `ERR`.
fn with_code(text: &[u8]) -> Vec<u8> {
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let (code, mut message) = match memchr::memchr(b' ', text) {
        Some(space) => (&text[..space], &text[space + 1..]),
        None => (&b"ERR"[..], text),
    };
    // Trims line ends on both sides.
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = message {
        message = rest;
    }
    [code, message].join(&b' ')
}

/// `redis.log(level, word...)`.
fn log(call: &Call) -> Result<()> {
    if call.count() < 2 {
        return raise_reply("ERR redis.log() requires two arguments or more.");
    }
    let level = match call.try_number(1)?.map(|level| level as i64) {
        Some(0) => Level::Trace,
        Some(1) => Level::Debug,
        Some(2) => Level::Info,
        Some(3) => Level::Warn,
        Some(_) if call.shared.dialect.follows_redis_8() => {
            return raise_reply("ERR Invalid log level.");
        }
        Some(_) => return raise_reply("ERR Invalid debug level."),
        None => return raise_reply("ERR First argument must be a number (log level)."),
    };
    // The cost must not depend on the log level of this node.
    call.charge(LOG_STEPS)?;
    let mut line = Vec::new();
    for position in 2..=call.count() {
        if let Some(word) = call.coerce(call.value(position))? {
            line.push(b' ');
            call.append(&mut line, &word)?;
        }
    }
    line.truncate(LOG_LINE_BYTES_MAX);
    log::log!(level, "script:{}", one_line(&line));
    Ok(())
}
