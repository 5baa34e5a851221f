//! One Lua state with its compiled chunks, and one attempt at a run in it.
//!
//! `runner.rs` owns the interpreters. The Lua side of a run is in `lua/run.lua`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mlua::{
    BString, FromLuaMulti, Function, HookTriggers, IntoLuaMulti, Lua, LuaOptions, LuaString,
    RegistryKey, Result, StdLib, Table, Value, VmState,
};
use squall_resp::{Frame, error};

use crate::catalog::{FunctionInfo, Sha, Source};
use crate::compiler::{self, Compiled};
use crate::dialect::Dialect;
use crate::library::{self, Random};
use crate::meter::{self, HOOK_STEPS, Meter, Metered, Mode, Stop};
use crate::native::{Context, Raised, RunState, Shared, VALUE_STEPS};
use crate::shebang::{self, FlagSet};
use crate::{Host, Outcome, Run, convert, one_line};

/// Garbage below this size is not worth a collection between runs.
const GARBAGE_BYTES_MIN: usize = 256 << 10;
/// For `redis.call` itself. Its arguments, its reply and the command cost extra.
const HOST_CALL_STEPS: usize = 4 * VALUE_STEPS;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Script,
    Library,
}

/// Whether a run may call commands that write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    ReadOnly,
    ReadWrite,
}

/// The call of a script, or of a function in a library.
pub(crate) struct Invocation<'a> {
    pub kind: Kind,
    /// The script's digest or the function's name.
    pub name: &'a [u8],
    pub keys: &'a [Bytes],
    pub arguments: &'a [Bytes],
    pub access: Access,
}

#[derive(Debug)]
pub(crate) struct Interpreter {
    /// In the registry, because mlua has only about 8,000 slots for handles.
    chunks: BTreeMap<(Kind, Sha), RegistryKey>,
    /// `internal.run` of `lua/run.lua`.
    run: Function,
    /// `internal.register` of `lua/run.lua`.
    register: Function,
    shared: Arc<Shared>,
    /// The heap size that limits do not count.
    baseline_bytes: usize,
    /// The heap size after the latest collection between runs.
    live_bytes: usize,
    mode: Mode,
    /// Last, so that the handles above are dropped before it.
    lua: Lua,
}

impl Interpreter {
    pub fn new(dialect: Dialect) -> Result<Self> {
        let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::new())?;
        // The meter decides when to collect.
        lua.gc_stop();
        let shared = Arc::new(Shared {
            dialect,
            state: Default::default(),
            environment: lua.create_table()?,
            unordered: lua.create_table()?,
        });
        let internal = library::install(Context { lua: &lua, shared: &shared })?;
        count_instructions(&lua, shared.clone())?;
        let run = internal.raw_get("run")?;
        let register = internal.raw_get("register")?;
        let live_bytes = meter::collect(&lua)?;
        Ok(Self {
            chunks: BTreeMap::new(),
            run,
            register,
            shared,
            baseline_bytes: live_bytes,
            live_bytes,
            mode: Mode::Warm,
            lua,
        })
    }

    pub fn dialect(&self) -> Dialect {
        self.shared.dialect
    }

    fn context(&self) -> Context<'_> {
        Context { lua: &self.lua, shared: &self.shared }
    }

    /// Compiles outside the limits: whether the cache has the chunk differs between replicas.
    pub fn compile(&mut self, kind: Kind, source: &Source) -> Result<Outcome<Function>> {
        if let Some(key) = self.chunks.get(&(kind, source.sha)) {
            return self.lua.registry_value(key).map(Ok);
        }
        let chunk_name = match kind {
            Kind::Script => "@user_script",
            Kind::Library => "@user_function",
        };
        match compiler::compile(self.context(), shebang::body(&source.text), chunk_name)? {
            Compiled::Function(chunk) => {
                self.chunks.insert((kind, source.sha), self.lua.create_registry_value(&chunk)?);
                Ok(Ok(chunk))
            }
            Compiled::SyntaxError(message) => Ok(Err(syntax_error_reply(kind, &message))),
        }
    }

    /// Gives a new interpreter the real memory limit, for its only run.
    pub fn dedicate(&mut self) -> Result<()> {
        self.mode = Mode::Fresh;
        self.baseline_bytes = meter::collect(&self.lua)?;
        Ok(())
    }

    /// Collects garbage between runs, once the heap has doubled.
    pub fn collect_if_due(&mut self) {
        if self.lua.used_memory() > 2 * self.live_bytes + GARBAGE_BYTES_MIN {
            // After a failure the cache counts as full, so the interpreter is discarded.
            self.live_bytes = meter::collect(&self.lua).unwrap_or(usize::MAX);
        }
    }

    /// Returns the size of the cached chunks at the latest collection.
    pub fn cache_bytes(&self) -> usize {
        self.live_bytes.saturating_sub(self.baseline_bytes)
    }

    /// Runs `work` under the limits. After a stop, the interpreter must not run again.
    pub fn metered<T>(&self, run: Run, work: impl FnOnce() -> Result<T>) -> Metered<T> {
        let context = self.context();
        let measure = || {
            let meter = Meter::start(&self.lua, run.limits, self.baseline_bytes, self.mode)?;
            let random = Random::new(run.seed);
            *context.state() = RunState { meter, random, ..RunState::default() };
            let value = work()?;
            context.state().meter.finish(&self.lua)?;
            Ok(value)
        };
        measure().map_err(|error| context.state().meter.record(Stop::of(&error)))
    }

    /// Uses a new coroutine, whose hook counter and stack sizes do not depend on earlier runs.
    fn enter<R: FromLuaMulti>(&self, entry: &Function, arguments: impl IntoLuaMulti) -> Result<R> {
        self.lua.create_thread(entry.clone())?.resume(arguments)
    }

    /// Runs a script or function. An error that it raises is a reply; `Err` stops the run.
    pub fn invoke(
        &self,
        chunk: &Function,
        host: &mut dyn Host,
        invocation: &Invocation,
    ) -> Result<Frame> {
        let context = self.context();
        let keys = self.create_list(invocation.keys)?;
        let arguments = self.create_list(invocation.arguments)?;
        let function_name = match invocation.kind {
            Kind::Script => None,
            Kind::Library => Some(LuaString::wrap(invocation.name)),
        };
        let (value, failure, place): (Value, Option<BString>, Option<BString>) =
            self.lua.scope(|scope| {
                let call_host = scope.create_function_mut(|_, request| {
                    call_host(context, host, invocation.access, request)
                })?;
                self.enter(&self.run, (chunk, call_host, keys, arguments, function_name))
            })?;

        if let Some(failure) = failure {
            let text = one_line(&failure);
            let Some(place) = place else { return Ok(Frame::Error(text.into())) };
            let name = one_line(invocation.name);
            return Ok(error!("{text} script: {name}, on {}.", one_line(&place)));
        }
        convert::to_reply(context, &value).or_else(|error| match error.downcast_ref::<Raised>() {
            Some(raised) => Ok(error!("ERR {raised}")),
            None => Err(error),
        })
    }

    fn create_list(&self, strings: &[Bytes]) -> Result<Table> {
        self.lua.create_sequence_from(strings.iter().map(LuaString::wrap))
    }

    /// Runs the top level of a library, and returns its functions or the error reply.
    pub fn register(&self, chunk: &Function) -> Result<Outcome<Vec<FunctionInfo>>> {
        let (entries, failure): (Table, Option<BString>) = self.enter(&self.register, chunk)?;
        if let Some(text) = failure {
            return Ok(Err(error!("ERR Error registering functions: {}", one_line(&text))));
        }
        let mut functions = Vec::new();
        for entry in entries.sequence_values() {
            functions.push(self.function_info(entry?)?);
        }
        Ok(Ok(functions))
    }

    /// Reads an entry that `lua/register.lua` has made.
    fn function_info(&self, entry: Table) -> Result<FunctionInfo> {
        let name: Vec<u8> = entry.raw_get::<BString>("function_name")?.into();
        let description = entry.raw_get::<Option<BString>>("description")?.map(Vec::from);
        self.context().charge(name.len() + description.as_ref().map_or(0, Vec::len))?;
        Ok(FunctionInfo { name, description, flags: FlagSet(entry.raw_get("flags")?) })
    }
}

/// Installs the hook that charges for instructions, in all coroutines.
fn count_instructions(lua: &Lua, shared: Arc<Shared>) -> Result<()> {
    let triggers = HookTriggers::new().every_nth_instruction(HOOK_STEPS);
    lua.set_global_hook(triggers, move |lua, _| {
        Context { lua, shared: &shared }.safepoint(HOOK_STEPS as usize)?;
        Ok(VmState::Continue)
    })
}

fn syntax_error_reply(kind: Kind, message: &str) -> Frame {
    let subject = match kind {
        Kind::Script => "script (new function)",
        Kind::Library => "function",
    };
    error!("ERR Error compiling {subject}: {}", one_line(message.as_bytes()))
}

/// The function `host` of `lua/run.lua`. Runs the command in the first `count` of `values`, or only
/// checks the user's permission for it. Returns the reply and whether it is an error.
fn call_host(
    context: Context,
    host: &mut dyn Host,
    access: Access,
    (values, count, is_acl_check): (Table, usize, bool),
) -> Result<(Value, bool)> {
    context.safepoint(HOST_CALL_STEPS)?;
    let protocol = context.state().protocol;
    let reply = match convert::to_command(context, &values, count)? {
        Ok(command) if is_acl_check => {
            if !host.is_command(&command[0]) {
                Frame::error("ERR Invalid command passed to redis.acl_check_cmd()")
            } else if context.shared.dialect.follows_redis_8() && !host.fits_arity(&command) {
                Frame::error("ERR Wrong number of args for redis.acl_check_cmd()")
            } else {
                return Ok((Value::Boolean(host.permits(command)), false));
            }
        }
        Ok(command) => host.call(command, protocol, access == Access::ReadOnly),
        Err(reply) => reply,
    };
    context.charge(host.take_steps() as usize)?;
    let is_error = reply.is_error();
    Ok((convert::to_lua(context, reply, protocol)?, is_error))
}
