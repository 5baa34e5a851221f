//! The functions that only the files in `lua/` can call.

use mlua::{LightUserData, Lua, Result, Table, Value};

use super::BUILTIN;
use crate::convert::tagged;
use crate::dialect::Dialect;
use crate::meter::{HOOK_STEPS, STEP_BYTES, Stop};
use crate::native::{Call, Context, Raised, refuse};
use crate::shebang::{self, FlagSet};
use crate::{guard, one_line};

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    table.raw_set("environment", &context.shared.environment)?;
    table.raw_set("unordered", &context.shared.unordered)?;
    table.raw_set("HOOK_STEPS", HOOK_STEPS)?;
    table.raw_set("STEP_BYTES", STEP_BYTES)?;
    context.define(table, "charge", |call| call.charge(call.number(1)? as usize))?;
    context.define(table, "loadstring", load)?;
    context.define(table, "raw_metatable", |call| {
        Ok(call.value(1).as_table().and_then(Table::metatable))
    })?;
    // Like every function it fails once the run is stopped. Lua reports a lack of memory by text.
    context.define(table, "pass_on_stop", |call| match call.value(1) {
        Value::String(text) if *text == "not enough memory" => {
            Err(call.state().meter.stop(Stop::Memory))
        }
        _ => Ok(()),
    })?;
    context.define(table, "add_flag", |call| {
        let name =
            call.coerce(call.value(2))?.map(|name| name.to_ascii_lowercase()).unwrap_or_default();
        FlagSet(call.integer(1)? as u8)
            .with(&name)
            .map_or_else(|| refuse("ERR unknown flag given"), |set| Ok(set.0))
    })?;
    context.define(table, "check_name", |call| {
        if shebang::is_valid_name(&call.bytes(1)?) { Ok(()) } else { refuse(shebang::INVALID_NAME) }
    })?;
    match context.shared.dialect {
        Dialect::First => {}
        Dialect::PlainKeys => context.define(table, "stop_at_object_key", |call| {
            Err::<(), _>(call.state().meter.stop(Stop::ObjectKey))
        })?,
        Dialect::ObjectKeys => context.define(table, "surrogate", |call| {
            Ok(LightUserData(std::ptr::without_provenance_mut(call.integer(1)? as usize)))
        })?,
    }
    let shared = context.shared.clone();
    // It runs in error handlers, so it reports a stop instead of raising it.
    let explain = context.lua.create_function(move |lua, error| {
        let context = Context { lua, shared: &shared };
        Ok(explain(context, error).map(|(error, place)| (error, place, false)).unwrap_or_else(
            |error| {
                context.state().meter.record(Stop::of(&error));
                (Value::Nil, None, true)
            },
        ))
    })?;
    table.raw_set("explain", explain)
}

fn load(call: &Call) -> Result<(Value, Option<String>)> {
    let text = call.bytes(1)?;
    call.charge(1000 + 20 * text.len())?;
    let name = call.bytes(if call.value(2).is_nil() { 1 } else { 2 })?;
    let name = one_line(&name[..name.len().min(256)]).replace('\0', " ");
    Ok(match guard::compile(**call, &text, &name)? {
        Ok(function) => (Value::Function(function), None),
        Err(message) => (Value::Nil, Some(message)),
    })
}

/// Returns an error as Redis would have raised it, and the place that a reply names.
fn explain(context: Context, error: Value) -> Result<(Value, Option<String>)> {
    context.charge(500)?;
    let (prefix, place) = user_position(context.lua).unzip();
    let positioned =
        |text: &[u8]| context.string([prefix.unwrap_or_default().as_bytes(), text].concat());
    let error = match &error {
        Value::Error(cause) => match raised(cause) {
            Some(Raised::Message(text)) => positioned(text.as_bytes())?,
            Some(Raised::Reply(text)) => tagged(context, "err", *text)?,
            None => return Err(*cause.clone()),
        },
        Value::String(text) => {
            without_builtin_position(&text.as_bytes()).map_or(Ok(error), positioned)?
        }
        _ => error,
    };
    Ok((error, place))
}

fn raised(error: &mlua::Error) -> Option<&Raised> {
    match error {
        mlua::Error::CallbackError { cause, .. } => raised(cause),
        other => other.downcast_ref(),
    }
}

fn without_builtin_position(text: &[u8]) -> Option<&[u8]> {
    let rest = text.strip_prefix(&BUILTIN.as_bytes()[1..])?;
    rest.iter().take(8).position(|&byte| byte == b' ').map(|space| &rest[space + 1..])
}

/// Finds the user's innermost line within the protected call: as a prefix and as a place.
fn user_position(lua: &Lua) -> Option<(String, String)> {
    let frames = (1..16).map_while(|level| {
        lua.inspect_stack(level, |frame| {
            let source = frame.source();
            if source.what == "C" && frame.names().name.as_deref() == Some("xpcall") {
                return None;
            }
            Some(match (source.short_src, source.source, frame.current_line()) {
                (Some(short), Some(name), Some(line)) if name != BUILTIN => {
                    Some((format!("{short}:{line}: "), format!("{name}:{line}")))
                }
                _ => None,
            })
        })?
    });
    frames.flatten().next()
}
