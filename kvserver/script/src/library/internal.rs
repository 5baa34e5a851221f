//! The functions that only the files in `lua/` can call.

use mlua::{Error, LightUserData, Lua, Result, Table, Value};

use super::BUILTIN;
use crate::compiler::{self, Compiled};
use crate::convert::tagged;
use crate::dialect::Dialect;
use crate::guard::{SHORT_BYTES, Writes};
use crate::meter::{HOOK_STEPS, STEP_BYTES, Stop};
use crate::native::{Call, Context, Raised, raise_reply};
use crate::one_line;
use crate::shebang::{self, FlagSet};

/// The cost of `loadstring`: for the call, and for each byte of source.
const COMPILE_STEPS: usize = 1000;
const COMPILE_BYTE_STEPS: usize = 20;
const CHUNK_NAME_BYTES_MAX: usize = 256;
/// For the walk of the stack.
const EXPLAIN_STEPS: usize = 500;
/// The innermost frames, in which an error's line is sought.
const FRAMES_MAX: usize = 15;

pub(super) fn install(context: Context, table: &Table) -> Result<()> {
    table.raw_set("environment", &context.shared.environment)?;
    table.raw_set("unordered", &context.shared.unordered)?;
    table.raw_set("HOOK_STEPS", HOOK_STEPS)?;
    table.raw_set("STEP_BYTES", STEP_BYTES)?;
    context.define(table, "charge", |call| call.charge(call.number(1)? as usize))?;
    context.define(table, "loadstring", load_string)?;
    context.define(table, "raw_metatable", raw_metatable)?;
    context.define(table, "pass_on_stop", pass_on_stop)?;
    context.define(table, "add_flag", add_flag)?;
    context.define(table, "check_name", check_name)?;
    match context.shared.dialect {
        Dialect::First => {}
        Dialect::PlainKeys => context.define(table, "stop_at_object_key", stop_at_object_key)?,
        Dialect::ObjectKeys => context.define(table, "surrogate", surrogate)?,
    }
    if context.shared.dialect.has_shortcuts() {
        table.raw_set("SHORT_BYTES", SHORT_BYTES)?;
        define_power(context, table)?;
        context.define(table, "is_in_lua", is_in_lua)?;
        define_restart_hook(context, table)?;
    }
    define_explain(context, table)
}

/// `power(a, b)` is the guard of `a ^ b`. It returns nil if an operand is not a number.
fn define_power(context: Context, table: &Table) -> Result<()> {
    let power = |[base, exponent]: [f64; 2]| Some(libm::pow(base, exponent));
    context.define_numeric(table, "power", power, move |call| {
        Ok(call.try_number(1)?.zip(call.try_number(2)?).and_then(|operands| power(operands.into())))
    })
}

/// `restart_hook()` restarts the count of instructions. It is free, and works after a stop.
fn define_restart_hook(context: Context, table: &Table) -> Result<()> {
    let shared = context.shared.clone();
    let restart = move |lua: &Lua, ()| shared.clone().count_instructions(lua);
    table.raw_set("restart_hook", context.lua.create_function(restart)?)
}

/// `is_in_lua(value)` returns whether it is a function whose instructions the hook counts.
fn is_in_lua(call: &Call) -> Result<bool> {
    Ok(call.value(1).as_function().is_some_and(|function| function.info().what != "C"))
}

/// `loadstring(text [, name])` returns the function, or nil and a message.
fn load_string(call: &Call) -> Result<(Value, Option<String>)> {
    let text = call.bytes(1)?;
    call.charge(COMPILE_STEPS + COMPILE_BYTE_STEPS * text.len())?;
    // Without a name, the text is its own.
    let name = call.bytes(if call.value(2).is_nil() { 1 } else { 2 })?;
    let name = one_line(&name[..name.len().min(CHUNK_NAME_BYTES_MAX)]).replace('\0', " ");
    Ok(match compiler::compile(call.context, &text, &name, Writes::Reported)? {
        Compiled::Function(function) => (Value::Function(function), None),
        Compiled::SyntaxError(message) => (Value::Nil, Some(message)),
    })
}

/// `raw_metatable(value)` returns a table's metatable, even if `__metatable` hides it.
fn raw_metatable(call: &Call) -> Result<Option<Table>> {
    Ok(call.value(1).as_table().and_then(Table::metatable))
}

/// `pass_on_stop(error)` follows every catch. Like every function it fails once the run is stopped.
fn pass_on_stop(call: &Call) -> Result<()> {
    match call.value(1) {
        // Lua code can recognize a lack of memory only by this text.
        Value::String(text) if *text == "not enough memory" => {
            Err(call.state().meter.stop(Stop::Memory))
        }
        _ => Ok(()),
    }
}

/// `add_flag(bits, name)` returns the bits of a [`FlagSet`] with one more flag.
fn add_flag(call: &Call) -> Result<u8> {
    let name = call.coerce(call.value(2))?.map(|name| name.to_ascii_lowercase());
    let flags = FlagSet(call.integer(1)? as u8);
    match name.and_then(|name| flags.with(&name)) {
        Some(FlagSet(bits)) => Ok(bits),
        None => raise_reply("ERR unknown flag given"),
    }
}

/// `check_name(name)` fails unless a function may have this name.
fn check_name(call: &Call) -> Result<()> {
    if shebang::is_valid_name(&call.bytes(1)?) {
        Ok(())
    } else {
        raise_reply(shebang::INVALID_NAME)
    }
}

fn stop_at_object_key(call: &Call) -> Result<()> {
    Err(call.state().meter.stop(Stop::ObjectKey))
}

/// `surrogate(number)` returns a key that hashes by that number.
fn surrogate(call: &Call) -> Result<LightUserData> {
    Ok(LightUserData(std::ptr::without_provenance_mut(call.integer(1)? as usize)))
}

/// `explain(error)` returns the results of [`explain`], and whether the run is stopped. It runs in
/// error handlers, so it reports a stop instead of raising it.
fn define_explain(context: Context, table: &Table) -> Result<()> {
    let shared = context.shared.clone();
    let function = context.lua.create_function(move |lua, error| {
        shared.enter(lua, |context| match explain(context, error) {
            Ok((error, place)) => Ok((error, place, false)),
            Err(failure) => {
                context.state().meter.record(Stop::of(&failure));
                Ok((Value::Nil, None, true))
            }
        })
    })?;
    table.raw_set("explain", function)
}

/// Returns an error as Redis would have raised it, and the place that a reply names.
fn explain(context: Context, error: Value) -> Result<(Value, Option<String>)> {
    context.charge(EXPLAIN_STEPS)?;
    let line = user_line(context.lua);
    let prefix = line.as_ref().map_or("", |line| &line.prefix);
    let with_prefix = |text: &[u8]| context.string([prefix.as_bytes(), text].concat());
    let explained = match &error {
        Value::Error(cause) => match raised(cause) {
            Some(Raised::Message(text)) => with_prefix(text.as_bytes())?,
            Some(Raised::Reply(text)) => tagged(context, "err", *text)?,
            None => return Err(*cause.clone()),
        },
        Value::String(text) => match strip_builtin_position(&text.as_bytes()) {
            Some(message) => with_prefix(message)?,
            None => error,
        },
        _ => error,
    };
    Ok((explained, line.map(|line| line.place)))
}

fn raised(error: &Error) -> Option<&Raised> {
    match error {
        Error::CallbackError { cause, .. } => raised(cause),
        other => other.downcast_ref(),
    }
}

/// Returns the rest of a message that starts like `[builtin]:12: `.
fn strip_builtin_position(text: &[u8]) -> Option<&[u8]> {
    const LINE_BYTES_MAX: usize = ":12345: ".len();
    // Messages omit the `=` of a chunk name.
    let rest = text.strip_prefix(&BUILTIN.as_bytes()[1..])?;
    let space = rest.iter().take(LINE_BYTES_MAX).position(|&byte| byte == b' ')?;
    Some(&rest[space + 1..])
}

/// A line of the user's code, in the two forms that Redis prints.
struct UserLine {
    /// Starts a message, like `user_script:1: `.
    prefix: String,
    /// Ends an error reply, like `@user_script:1`.
    place: String,
}

enum StackFrame {
    User(UserLine),
    /// The protected call that catches the error.
    Catch,
    Other,
}

/// Finds the user's innermost line within the protected call.
fn user_line(lua: &Lua) -> Option<UserLine> {
    for level in 1..=FRAMES_MAX {
        match lua.inspect_stack(level, classify)? {
            StackFrame::User(line) => return Some(line),
            StackFrame::Catch => return None,
            StackFrame::Other => {}
        }
    }
    None
}

fn classify(frame: &mlua::debug::Debug) -> StackFrame {
    let source = frame.source();
    if source.what == "C" && frame.names().name.as_deref() == Some("xpcall") {
        return StackFrame::Catch;
    }
    match (source.short_src, source.source, frame.current_line()) {
        (Some(short_name), Some(name), Some(line)) if name != BUILTIN => {
            StackFrame::User(UserLine {
                prefix: format!("{short_name}:{line}: "),
                place: format!("{name}:{line}"),
            })
        }
        _ => StackFrame::Other,
    }
}
