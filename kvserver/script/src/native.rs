//! What Lua functions written in Rust share: the state of the run, arguments, costs and errors.
//!
//! These functions never call Lua code, so their stack frames do not nest.

use std::cell::{RefCell, RefMut};
use std::fmt::Display;
use std::ops::Deref;
use std::sync::Arc;

use mlua::{
    BorrowedBytes, Either, Error, HookTriggers, IntoLuaMulti, Lua, MultiValue, Result, Table,
    Value, VmState,
};
use parking_lot::ReentrantMutex;
use squall_resp::Protocol;

use crate::dialect::Dialect;
use crate::library::{JsonSettings, Random};
use crate::meter::{HOOK_STEPS, Meter, STEP_BYTES, Stop};

/// The cost of a call into Rust, or of moving one value between Lua and Rust.
pub(crate) const VALUE_STEPS: usize = 30;
/// The additional cost of a call for each of its arguments.
const ARGUMENT_STEPS: usize = 4;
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

/// What an interpreter shares with its functions in Rust.
#[derive(Debug)]
pub(crate) struct Shared {
    pub dialect: Dialect,
    /// The lock only makes the interpreter `Sync`. A run holds it, so its calls need no atomics.
    pub state: ReentrantMutex<RefCell<RunState>>,
    /// The environment of all of the users' code.
    pub environment: Table,
    /// Its keys are the tables that have had a table, function or coroutine as a key.
    pub unordered: Table,
}

impl Shared {
    /// Runs `work` with access to the state of the run.
    #[inline]
    pub fn enter<T>(self: &Arc<Self>, lua: &Lua, work: impl FnOnce(Context) -> T) -> T {
        work(Context { lua, shared: self, state: &self.state.lock() })
    }

    /// Installs the hook that charges for instructions, in the running coroutine and all later
    /// ones. The count of the running one starts again.
    pub fn count_instructions(self: Arc<Self>, lua: &Lua) -> Result<()> {
        let triggers = HookTriggers::new().every_nth_instruction(HOOK_STEPS);
        lua.set_global_hook(triggers, move |lua, _| {
            self.enter(lua, |context| context.safepoint(HOOK_STEPS as usize))?;
            Ok(VmState::Continue)
        })
    }

    fn call<R>(
        self: &Arc<Self>,
        lua: &Lua,
        name: &'static str,
        arguments: MultiValue,
        body: &impl Fn(&Call) -> Result<R>,
    ) -> Result<R> {
        self.enter(lua, |context| {
            let call = Call { context, name, arguments };
            call.safepoint(VALUE_STEPS + ARGUMENT_STEPS * call.count())?;
            let result = call.lifted(|| body(&call));
            if result.is_err() {
                call.charge(ERROR_STEPS)?;
            }
            result
        })
    }
}

/// A value on its way into a table. mlua stores a `&str` without the cost of a handle.
pub(crate) type Element<'a> = Either<&'a str, Value>;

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

/// Fails with [`Raised::Message`].
pub(crate) fn raise<T>(message: impl Display) -> Result<T> {
    Err(Error::external(Raised::Message(message.to_string())))
}

/// Fails with [`Raised::Reply`].
pub(crate) fn raise_reply<T>(reply: &'static str) -> Result<T> {
    Err(Error::external(Raised::Reply(reply)))
}

/// Lua 5.1 has only one type of number, but mlua presents whole ones as integers.
pub(crate) fn as_number(value: &Value) -> Option<f64> {
    value.as_number().or(value.as_integer().map(|integer| integer as f64))
}

/// Replaces every NaN by [`NAN`]: scripts can see its sign and its bits.
pub(crate) fn canonical(number: f64) -> f64 {
    if number.is_nan() { NAN } else { number }
}

/// Truncates as x86 does: NaN and numbers out of range become `i64::MIN`.
pub(crate) fn to_signed(number: f64) -> i64 {
    if number < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// Truncates, and gives a negative number its two's complement.
pub(crate) fn to_unsigned(number: f64) -> u64 {
    if number < 0.0 { number as i64 as u64 } else { number as u64 }
}

/// Returns what Lua's `type` returns.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

/// Access to the interpreter and to the current run.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub lua: &'a Lua,
    pub shared: &'a Arc<Shared>,
    state: &'a RefCell<RunState>,
}

impl Context<'_> {
    /// Borrows the state. The other methods borrow it too, so drop the guard before calling them.
    #[inline]
    pub fn state(&self) -> RefMut<'_, RunState> {
        self.state.borrow_mut()
    }

    /// Runs Rust code that Lua has called, under [`Meter::lift`].
    #[inline]
    pub fn lifted<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        self.state().meter.lift(self.lua)?;
        let result = work();
        self.state().meter.impose(self.lua)?;
        result
    }

    #[inline]
    pub fn charge(&self, steps: usize) -> Result<()> {
        self.state().meter.charge(self.lua, steps as u64)
    }

    /// Charges steps at a point where the collector may run.
    pub fn safepoint(&self, steps: usize) -> Result<()> {
        let meter = &mut self.state().meter;
        meter.check_heap(self.lua)?;
        meter.charge(self.lua, steps as u64)
    }

    /// Charges for `added` bytes in a buffer outside the Lua heap that holds `held` bytes.
    #[inline]
    pub fn charge_bytes(&self, held: usize, added: usize) -> Result<()> {
        let meter = &mut self.state().meter;
        if held.saturating_add(added) > meter.bytes_max {
            return Err(meter.stop(Stop::Memory));
        }
        meter.charge(self.lua, (VALUE_STEPS + added / STEP_BYTES) as u64)
    }

    /// Appends to a buffer outside the Lua heap, and charges for it.
    pub fn append(&self, out: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
        self.charge_bytes(out.len(), bytes.len())?;
        out.extend_from_slice(bytes);
        Ok(())
    }

    /// Creates a Lua string, and charges for it.
    pub fn string(&self, bytes: impl AsRef<[u8]>) -> Result<Value> {
        self.charge_bytes(0, bytes.as_ref().len())?;
        self.lua.create_string(bytes).map(Value::String)
    }

    /// As [`Context::string`], for a key or value of a table.
    pub fn element<'b>(&self, bytes: &'b [u8]) -> Result<Element<'b>> {
        if self.shared.dialect.has_shortcuts()
            && let Ok(text) = str::from_utf8(bytes)
        {
            self.charge_bytes(0, bytes.len())?;
            return Ok(Either::Left(text));
        }
        self.string(bytes).map(Either::Right)
    }

    /// Returns the bytes of a string or number.
    pub fn coerce(&self, value: &Value) -> Result<Option<BorrowedBytes>> {
        if let Value::String(string) = value {
            return Ok(Some(string.as_bytes()));
        }
        Ok(self.lua.coerce_string(value.clone())?.map(|string| string.as_bytes()))
    }

    /// Iterates over a table, and charges for each pair. Refuses a table whose order could differ
    /// between replicas.
    pub fn pairs(&self, table: &Table) -> Result<impl Iterator<Item = Result<(Value, Value)>>> {
        if self.shared.dialect != Dialect::PlainKeys && self.shared.unordered.raw_get(table)? {
            return raise("Cannot serialise table: table key must be a number or string");
        }
        Ok(table.pairs().map(|pair| {
            self.charge(2 * VALUE_STEPS)?;
            pair
        }))
    }

    /// Adds a function to `table`. Each call is a safepoint, and pays for its arguments and errors.
    pub fn define<R: IntoLuaMulti>(
        &self,
        table: &Table,
        name: &'static str,
        body: impl Fn(&Call) -> Result<R> + Send + 'static,
    ) -> Result<()> {
        let shared = self.shared.clone();
        let function = move |lua: &Lua, arguments| shared.call(lua, name, arguments, &body);
        table.raw_set(name, self.lua.create_function(function)?)
    }

    /// As [`Context::define`]. With shortcuts, `quick` takes the calls with exactly `N` numbers.
    /// The instructions around such a call pay for it.
    pub fn define_numeric<const N: usize, R: IntoLuaMulti>(
        &self,
        table: &Table,
        name: &'static str,
        quick: impl Fn([f64; N]) -> R + Send + 'static,
        body: impl Fn(&Call) -> Result<R> + Send + 'static,
    ) -> Result<()> {
        let shared = self.shared.clone();
        let function = move |lua: &Lua, arguments: MultiValue| match as_numbers(&arguments) {
            Some(numbers) if shared.dialect.has_shortcuts() => Ok(quick(numbers)),
            _ => shared.call(lua, name, arguments, &body),
        };
        table.raw_set(name, self.lua.create_function(function)?)
    }
}

fn as_numbers<const N: usize>(values: &MultiValue) -> Option<[f64; N]> {
    let mut numbers = [0.0; N];
    for (number, value) in numbers.iter_mut().zip(values) {
        *number = as_number(value)?;
    }
    (values.len() == N).then_some(numbers)
}

/// A call from Lua. Positions of arguments start at 1, as in Lua's messages.
pub(crate) struct Call<'a> {
    pub context: Context<'a>,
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

    /// Returns nil for a missing argument.
    pub fn value(&self, position: usize) -> &Value {
        self.arguments.get(position - 1).unwrap_or(&Value::Nil)
    }

    /// Corresponds to `luaL_argcheck`.
    pub fn require(&self, condition: bool, position: usize, problem: impl Display) -> Result<()> {
        if condition { Ok(()) } else { self.bad_argument(position, problem) }
    }

    /// Corresponds to `luaL_argerror`.
    pub fn bad_argument<T>(&self, position: usize, problem: impl Display) -> Result<T> {
        raise(format_args!("bad argument #{position} to '{}' ({problem})", self.name))
    }

    fn wrong_type<T>(&self, position: usize, kind: &str) -> Result<T> {
        let found = self.arguments.get(position - 1).map_or("no value", type_name);
        self.bad_argument(position, format_args!("{kind} expected, got {found}"))
    }

    pub fn bytes(&self, position: usize) -> Result<BorrowedBytes> {
        match self.coerce(self.value(position))? {
            Some(bytes) => Ok(bytes),
            None => self.wrong_type(position, "string"),
        }
    }

    /// Returns a number, or the one that a string spells. Parsing costs a step for each byte.
    pub fn try_number(&self, position: usize) -> Result<Option<f64>> {
        let value = self.value(position);
        let Value::String(text) = value else { return Ok(as_number(value)) };
        self.charge(text.as_bytes().len())?;
        self.lua.coerce_number(value.clone())
    }

    pub fn number(&self, position: usize) -> Result<f64> {
        match self.try_number(position)? {
            Some(number) => Ok(number),
            None => self.wrong_type(position, "number"),
        }
    }

    /// Truncates, and saturates at the bounds of `i64`.
    pub fn integer(&self, position: usize) -> Result<i64> {
        self.number(position).map(|number| number as i64)
    }

    pub fn integer_or(&self, position: usize, default: i64) -> Result<i64> {
        if self.value(position).is_nil() { Ok(default) } else { self.integer(position) }
    }
}
