//! What Lua functions written in Rust share: the state of the run, arguments, costs and errors.
//!
//! These functions never call Lua code, so their stack frames do not nest.

use std::fmt::Display;
use std::ops::Deref;
use std::sync::Arc;

use mlua::{BorrowedBytes, Error, IntoLuaMulti, Lua, MultiValue, Result, Table, Value};
use parking_lot::Mutex;
use squall_resp::Protocol;

use crate::dialect::Dialect;
use crate::library::{JsonSettings, Random};
use crate::meter::{Meter, STEP_BYTES, Stop};

/// The cost of a call into Rust, or of moving one value between Lua and Rust.
pub(crate) const VALUE_STEPS: usize = 30;
/// mlua builds a traceback for each error.
const ERROR_STEPS: usize = 5000;
/// The NaN that x86 produces, which prints as `-nan`.
pub(crate) const NAN: f64 = f64::from_bits(0xfff8 << 48);

/// Each run starts with a new one.
#[derive(Debug, Default)]
pub(crate) struct RunState {
    pub meter: Meter,
    pub random: Random,
    pub json: JsonSettings,
    /// Set by `redis.setresp`.
    pub protocol: Protocol,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub dialect: Dialect,
    pub state: Mutex<RunState>,
    /// The environment of all of the users' code.
    pub environment: Table,
    /// Its keys are the tables that have had a table, function or coroutine as a key.
    pub unordered: Table,
}

/// An error that a script can catch. Every other error from Rust stops the run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Raised {
    /// Becomes a string that starts with the position in the script.
    #[error("{0}")]
    Message(String),
    /// Becomes a table with the field `err`.
    #[error("{0}")]
    Reply(&'static str),
}

pub(crate) fn fail<T>(message: impl Display) -> Result<T> {
    Err(Error::external(Raised::Message(message.to_string())))
}

pub(crate) fn refuse<T>(reply: &'static str) -> Result<T> {
    Err(Error::external(Raised::Reply(reply)))
}

pub(crate) fn as_number(value: &Value) -> Option<f64> {
    value.as_number().or(value.as_integer().map(|integer| integer as f64))
}

pub(crate) fn canonical(number: f64) -> f64 {
    if number.is_nan() { NAN } else { number }
}

/// Truncates as x86 does.
pub(crate) fn to_signed(number: f64) -> i64 {
    if number < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

pub(crate) fn to_unsigned(number: f64) -> u64 {
    if number < 0.0 { number as i64 as u64 } else { number as u64 }
}

pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub lua: &'a Lua,
    pub shared: &'a Arc<Shared>,
}

impl Context<'_> {
    pub fn state(&self) -> parking_lot::MutexGuard<'_, RunState> {
        self.shared.state.lock()
    }

    pub fn charge(&self, steps: usize) -> Result<()> {
        self.state().meter.charge(steps as u64)
    }

    /// Charges steps at a point where the collector may run.
    pub fn tick(&self, steps: usize) -> Result<()> {
        let meter = &mut self.state().meter;
        meter.check_heap(self.lua)?;
        meter.charge(steps as u64)
    }

    /// Charges for `added` bytes in a buffer outside the Lua heap that holds `held` bytes.
    pub fn grow(&self, held: usize, added: usize) -> Result<()> {
        let meter = &mut self.state().meter;
        if held.saturating_add(added) > meter.bytes_max {
            return Err(meter.stop(Stop::Memory));
        }
        meter.charge((VALUE_STEPS + added / STEP_BYTES) as u64)
    }

    pub fn append(&self, out: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
        self.grow(out.len(), bytes.len()).map(|()| out.extend_from_slice(bytes))
    }

    pub fn string(&self, bytes: impl AsRef<[u8]>) -> Result<Value> {
        self.grow(0, bytes.as_ref().len())?;
        self.lua.create_string(bytes).map(Value::String)
    }

    /// Returns the bytes of a string or number.
    pub fn coerce(&self, value: &Value) -> Result<Option<BorrowedBytes>> {
        Ok(self.lua.coerce_string(value.clone())?.map(|string| string.as_bytes()))
    }

    /// Iterates over a table whose order is equal on all replicas.
    pub fn pairs(&self, table: &Table) -> Result<impl Iterator<Item = Result<(Value, Value)>>> {
        if self.shared.unordered.raw_get(table)? {
            return fail("Cannot serialise table: table key must be a number or string");
        }
        Ok(table.pairs().map(|pair| self.charge(2 * VALUE_STEPS).and(pair)))
    }

    /// Adds a function to `table`.
    pub fn define<R: IntoLuaMulti>(
        &self,
        table: &Table,
        name: &'static str,
        body: impl Fn(&Call) -> Result<R> + Send + 'static,
    ) -> Result<()> {
        let shared = self.shared.clone();
        let function = self.lua.create_function(move |lua, arguments: MultiValue| {
            let call = Call { context: Context { lua, shared: &shared }, name, arguments };
            call.tick(VALUE_STEPS + 4 * call.count())?;
            body(&call).or_else(|error| call.charge(ERROR_STEPS).and(Err(error)))
        })?;
        table.raw_set(name, function)
    }
}

/// A call from Lua. Positions of arguments start at 1, as in Lua's messages.
pub(crate) struct Call<'a> {
    context: Context<'a>,
    name: &'static str,
    arguments: MultiValue,
}

impl<'a> Deref for Call<'a> {
    type Target = Context<'a>;

    fn deref(&self) -> &Context<'a> {
        &self.context
    }
}

impl Call<'_> {
    pub fn count(&self) -> usize {
        self.arguments.len()
    }

    pub fn value(&self, position: usize) -> &Value {
        self.arguments.get(position - 1).unwrap_or(&Value::Nil)
    }

    pub fn require(&self, condition: bool, position: usize, problem: impl Display) -> Result<()> {
        if condition { Ok(()) } else { self.bad(position, problem) }
    }

    pub fn bad<T>(&self, position: usize, problem: impl Display) -> Result<T> {
        fail(format_args!("bad argument #{position} to '{}' ({problem})", self.name))
    }

    fn expected<T>(&self, position: usize, kind: &str) -> Result<T> {
        let found = self.arguments.get(position - 1).map_or("no value", type_name);
        self.bad(position, format_args!("{kind} expected, got {found}"))
    }

    pub fn bytes(&self, position: usize) -> Result<BorrowedBytes> {
        self.coerce(self.value(position))?.map_or_else(|| self.expected(position, "string"), Ok)
    }

    pub fn try_number(&self, position: usize) -> Result<Option<f64>> {
        let value = self.value(position);
        let Value::String(text) = value else { return Ok(as_number(value)) };
        self.charge(text.as_bytes().len())?;
        self.lua.coerce_number(value.clone())
    }

    pub fn number(&self, position: usize) -> Result<f64> {
        self.try_number(position)?.map_or_else(|| self.expected(position, "number"), Ok)
    }

    pub fn integer(&self, position: usize) -> Result<i64> {
        self.number(position).map(|number| number as i64)
    }

    pub fn integer_or(&self, position: usize, default: i64) -> Result<i64> {
        if self.value(position).is_nil() { Ok(default) } else { self.integer(position) }
    }
}
