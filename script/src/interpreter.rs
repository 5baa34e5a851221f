//! One Lua state with its compiled chunks, and one attempt at a run in it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mlua::{
    BString, FromLuaMulti, Function, HookTriggers, IntoLuaMulti, Lua, LuaOptions, LuaString,
    RegistryKey, Result, StdLib, Table, Value, VmState,
};
use squall_resp::{Frame, error};

use crate::catalog::{FunctionInfo, Sha, Source};
use crate::dialect::Dialect;
use crate::library::{self, Random};
use crate::meter::{self, HOOK_STEPS, Meter, Stop};
use crate::native::{Context, Raised, RunState, Shared, VALUE_STEPS};
use crate::shebang::{self, FlagSet};
use crate::{Host, Outcome, Run, convert, guard, one_line};

/// Garbage below this size is not worth a collection between runs.
const GARBAGE_BYTES_MIN: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Script,
    Library,
}

pub(crate) struct Invocation<'a> {
    pub kind: Kind,
    /// The script's digest or the function's name.
    pub name: &'a [u8],
    pub keys: &'a [Bytes],
    pub arguments: &'a [Bytes],
    pub read_only: bool,
}

#[derive(Debug)]
pub(crate) struct Interpreter {
    /// In the registry, because mlua has only about 8,000 slots for handles.
    chunks: BTreeMap<(Kind, Sha), RegistryKey>,
    run: Function,
    register: Function,
    shared: Arc<Shared>,
    /// The heap size that limits do not count.
    baseline: usize,
    /// The heap size after the latest collection between runs.
    live: usize,
    is_warm: bool,
    lua: Lua,
}

impl Interpreter {
    pub fn new(dialect: Dialect) -> Result<Self> {
        let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::new())?;
        lua.gc_stop();
        let shared = Arc::new(Shared {
            dialect,
            state: Default::default(),
            environment: lua.create_table()?,
            unordered: lua.create_table()?,
        });
        let internal = library::install(Context { lua: &lua, shared: &shared })?;
        let hooked = shared.clone();
        lua.set_global_hook(
            HookTriggers::new().every_nth_instruction(HOOK_STEPS),
            move |lua, _| {
                Context { lua, shared: &hooked }
                    .tick(HOOK_STEPS as usize)
                    .map(|()| VmState::Continue)
            },
        )?;
        let (run, register) = (internal.raw_get("run")?, internal.raw_get("register")?);
        let live = meter::collect(&lua)?;
        let chunks = BTreeMap::new();
        Ok(Self { chunks, run, register, shared, baseline: live, live, is_warm: true, lua })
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
        let (name, what) = match kind {
            Kind::Script => ("@user_script", "script (new function)"),
            Kind::Library => ("@user_function", "function"),
        };
        let compiled = guard::compile(self.context(), shebang::body(&source.text), name)?;
        if let Ok(chunk) = &compiled {
            self.chunks.insert((kind, source.sha), self.lua.create_registry_value(chunk)?);
        }
        Ok(compiled.map_err(|message| {
            error!("ERR Error compiling {what}: {}", one_line(message.as_bytes()))
        }))
    }

    /// Gives a new interpreter the real memory limit, for its only run.
    pub fn dedicate(&mut self) -> Result<()> {
        self.is_warm = false;
        meter::collect(&self.lua).map(|live| self.baseline = live)
    }

    /// Collects garbage if that is due. Returns false if the cached chunks exceed `bytes_max`.
    pub fn tidy(&mut self, bytes_max: usize) -> bool {
        if self.lua.used_memory() > 2 * self.live + GARBAGE_BYTES_MIN {
            self.live = meter::collect(&self.lua).unwrap_or(usize::MAX);
        }
        self.live <= self.baseline + bytes_max
    }

    /// Runs `work` under the limits. After a stop, the interpreter must not run again.
    pub fn metered<T>(
        &self,
        run: Run,
        work: impl FnOnce() -> Result<T>,
    ) -> std::result::Result<T, Stop> {
        let result =
            Meter::start(&self.lua, run.limits, self.baseline, self.is_warm).and_then(|meter| {
                *self.shared.state.lock() =
                    RunState { meter, random: Random::new(run.seed), ..Default::default() };
                let value = work()?;
                self.shared.state.lock().meter.finish(&self.lua).map(|()| value)
            });
        result.map_err(|error| self.shared.state.lock().meter.record(Stop::of(&error)))
    }

    /// Uses a new coroutine, whose hook counter and stack sizes do not depend on earlier runs.
    fn enter<R: FromLuaMulti>(&self, entry: &Function, arguments: impl IntoLuaMulti) -> Result<R> {
        self.lua.create_thread(entry.clone())?.resume(arguments)
    }

    pub fn invoke(
        &self,
        chunk: &Function,
        host: &mut dyn Host,
        invocation: &Invocation,
    ) -> Result<Frame> {
        let context = self.context();
        let list =
            |strings: &[Bytes]| self.lua.create_sequence_from(strings.iter().map(LuaString::wrap));
        let (keys, arguments) = (list(invocation.keys)?, list(invocation.arguments)?);
        let function = (invocation.kind == Kind::Library).then(|| LuaString::wrap(invocation.name));
        let (value, failure, place): (Value, Option<BString>, Option<BString>) =
            self.lua.scope(|scope| {
                let call = scope.create_function_mut(|_, request| {
                    call_host(context, host, invocation.read_only, request)
                })?;
                self.enter(&self.run, (chunk, call, keys, arguments, function))
            })?;
        match (failure.map(|text| one_line(&text)), place) {
            (Some(text), Some(place)) => {
                Ok(error!("{text} script: {}, on {}.", one_line(invocation.name), one_line(&place)))
            }
            (Some(text), None) => Ok(Frame::Error(text.into())),
            (None, _) => convert::to_reply(context, &value).or_else(|error| {
                match error.downcast_ref::<Raised>() {
                    Some(raised) => Ok(error!("ERR {raised}")),
                    None => Err(error),
                }
            }),
        }
    }

    /// Runs the top level of a library, and returns its functions or the error reply.
    pub fn register(&self, chunk: &Function) -> Result<Outcome<Vec<FunctionInfo>>> {
        let (functions, failure): (Table, Option<BString>) = self.enter(&self.register, chunk)?;
        if let Some(text) = failure {
            return Ok(Err(error!("ERR Error registering functions: {}", one_line(&text))));
        }
        let describe = |entry: Table| {
            let name: Vec<u8> = entry.raw_get::<BString>("function_name")?.into();
            let description = entry.raw_get::<Option<BString>>("description")?.map(Vec::from);
            self.context().charge(name.len() + description.as_ref().map_or(0, Vec::len))?;
            Ok(FunctionInfo { name, description, flags: FlagSet(entry.raw_get("flags")?) })
        };
        functions.sequence_values().map(|entry| describe(entry?)).collect::<Result<_>>().map(Ok)
    }
}

/// Runs a command, or only checks its name. Returns the reply and whether it is an error.
fn call_host(
    context: Context,
    host: &mut dyn Host,
    read_only: bool,
    (values, count, only_check): (Table, usize, bool),
) -> Result<(Value, bool)> {
    context.tick(4 * VALUE_STEPS)?;
    let protocol = context.state().protocol;
    let reply = match convert::to_command(context, &values, count)? {
        Ok(command) if !only_check => host.call(command, protocol, read_only),
        Ok(command) if host.is_command(&command[0]) => {
            return Ok((Value::Boolean(host.permits(command)), false));
        }
        Ok(_) => Frame::error("ERR Invalid command passed to redis.acl_check_cmd()"),
        Err(reply) => reply,
    };
    context.charge(host.take_steps() as usize)?;
    let is_error = reply.is_error();
    Ok((convert::to_lua(context, reply, protocol)?, is_error))
}
