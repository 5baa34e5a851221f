//! Compiles a user's code: parses it, adds the guards of `guard/`, and loads it into the sandbox.
//!
//! `interpreter.rs` calls it for scripts and libraries, and `library/internal.rs` for `loadstring`.

use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Result};

use crate::dialect::Dialect;
use crate::guard::Writes;
use crate::native::Context;
use crate::{bytecode, guard, numerals};

/// Bounds the compiler's memory, and keeps the lexer's 32-bit counters from overflowing.
const SOURCE_BYTES_MAX: usize = 16 << 20;

pub(crate) enum Compiled {
    Function(Function),
    SyntaxError(String),
}

/// Compiles `text` as the chunk `name`. An error is a failure of the interpreter, not of the text.
pub(crate) fn compile(
    context: Context,
    text: &[u8],
    name: &str,
    writes: Writes,
) -> Result<Compiled> {
    match compile_with_guards(context, text, name, writes) {
        Ok(function) => Ok(Compiled::Function(function)),
        Err(Error::SyntaxError { message, .. }) => Ok(Compiled::SyntaxError(message)),
        Err(error) => Err(error),
    }
}

fn compile_with_guards(
    context: Context,
    text: &[u8],
    name: &str,
    writes: Writes,
) -> Result<Function> {
    if text.len() > SOURCE_BYTES_MAX {
        return Err(too_large());
    }
    let Context { lua, shared, .. } = context;
    let parse =
        |text: &[u8]| lua.load(text).set_name(name).set_mode(ChunkMode::Text).into_function();

    // The original comes first in any case: syntax errors quote it, and `hide` needs valid code.
    let mut unguarded = parse(text)?;
    let without_numerals = match shared.dialect {
        Dialect::First => None,
        Dialect::PlainKeys | Dialect::ObjectKeys => numerals::hide(lua, text)?,
    };
    if let Some(text) = &without_numerals {
        unguarded = parse(text)?;
    }

    let guarded = bytecode::rewrite(&unguarded.dump(false), &|function| {
        if without_numerals.is_some() {
            for constant in &mut function.constants {
                numerals::reveal(constant);
            }
        }
        guard::insert_guards(function, shared.dialect, writes)
    });
    lua.load(guarded.ok_or_else(too_large)?)
        .set_name(name)
        .set_mode(ChunkMode::Binary)
        .set_environment(shared.environment.clone())
        .into_function()
}

fn too_large() -> Error {
    Error::SyntaxError {
        message: "script is too large or too complex".into(),
        incomplete_input: false,
    }
}
