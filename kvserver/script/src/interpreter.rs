//! One Lua state with its compiled chunks, and one attempt at a run in it.
//!
//! `runner.rs` owns the interpreters. The Lua side of a run is in `lua/run.lua` and
//! `lua/calls.lua`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mlua::{
    BString, Either, FromLuaMulti, Function, IntoLua, IntoLuaMulti, Lua, LuaOptions, LuaString,
    RegistryKey, Result, StdLib, Table, Value,
};
use squall_resp::{Frame, error};

use crate::catalog::{FunctionInfo, Sha, Source};
use crate::compiler::{self, Compiled};
use crate::dialect::Dialect;
use crate::guard::Writes;
use crate::host_call::{Access, call_host};
use crate::library::{self, Random};
use crate::loaded::LoadedLibraries;
use crate::meter::{self, Meter, Metered, Mode, Stop};
use crate::native::{Context, Raised, RunState, Shared};
use crate::root::Root;
use crate::shebang::{self, FlagSet};
use crate::{Host, Limits, Outcome, Run, convert, one_line};

/// Garbage below this size is not worth a collection between runs.
const GARBAGE_BYTES_MIN: usize = 256 << 10;
/// For a top level that `FCALL` runs. `FUNCTION LOAD` may have counted by another dialect.
const RELOAD_STEPS_MAX: u64 = 100_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Script,
    Library,
}

/// The call of a script, or of a function in a library.
pub(crate) struct Invocation<'a> {
    pub kind: Kind,
    /// The script's digest or the function's name.
    pub name: &'a [u8],
    /// Of the script or library.
    pub sha: &'a Sha,
    pub keys: &'a [Bytes],
    pub arguments: &'a [Bytes],
    pub access: Access,
}

#[derive(Debug)]
pub(crate) struct Interpreter {
    /// In the registry, because mlua has only about 8,000 slots for handles.
    chunks: BTreeMap<(Kind, Sha), RegistryKey>,
    loaded: LoadedLibraries,
    /// `internal.run` of `lua/run.lua`.
    run: Function,
    /// `internal.register` of `lua/run.lua`.
    register: Function,
    /// Without shortcuts, each run has a new coroutine instead.
    root: Option<Root>,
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
        let internal = shared.enter(&lua, library::install)?;
        shared.clone().count_instructions(&lua)?;
        let run = internal.raw_get("run")?;
        let register = internal.raw_get("register")?;
        let new_root = || Root::new(&lua, internal.raw_get("finish")?);
        let root = dialect.has_shortcuts().then(new_root).transpose()?;
        let live_bytes = meter::collect(&lua)?;
        Ok(Self {
            chunks: BTreeMap::new(),
            loaded: LoadedLibraries::default(),
            run,
            register,
            root,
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

    /// Compiles outside the limits: whether the cache has the chunk differs between replicas.
    pub fn compile(&mut self, kind: Kind, source: &Source) -> Result<Outcome<Function>> {
        if let Some(key) = self.chunks.get(&(kind, source.sha)) {
            return self.lua.registry_value(key).map(Ok);
        }
        let (name, writes) = match kind {
            Kind::Script => ("@user_script", Writes::Unreported),
            Kind::Library => ("@user_function", Writes::Reported),
        };
        let text = shebang::body(&source.text);
        match self
            .shared
            .enter(&self.lua, |context| compiler::compile(context, text, name, writes))?
        {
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

    /// Removes what a stopped run has left. Returns whether the interpreter may run again.
    ///
    /// A stop unwinds the user's code as any error does, but also skips the end of the run: the
    /// reset in Lua, and that of the allocator's limit. The next run has its own [`RunState`].
    pub fn recover(&mut self) -> bool {
        let Some(root) = &mut self.root else { return false };
        self.lua.set_memory_limit(0).is_ok() && root.renew(&self.lua).is_ok()
    }

    /// Runs `work` under the limits. After a stop, only [`Interpreter::recover`] may follow.
    fn metered<T>(
        &mut self,
        run: Run,
        work: impl FnOnce(&Self, Context) -> Result<T>,
    ) -> Metered<T> {
        let lua = &self.lua;
        let (value, steps) = self.shared.enter(lua, |context| {
            let measure = || {
                let meter =
                    Meter::start(lua, run.limits, self.baseline_bytes, self.mode, self.dialect())?;
                meter.lift(lua)?;
                *context.state() =
                    RunState { meter, random: Random::new(run.seed), ..RunState::default() };
                let value = work(self, context)?;
                let meter = &mut context.state().meter;
                let steps = meter.steps();
                meter.finish(lua)?;
                Ok((value, steps))
            };
            measure().map_err(|error| context.state().meter.record(Stop::of(&error)))
        })?;
        if let Some(root) = &mut self.root {
            root.pass_on(lua, steps)?;
        }
        Ok(value)
    }

    /// Calls `entry` in a coroutine whose hook and stack limit do not depend on earlier runs.
    fn enter<R: FromLuaMulti>(
        &self,
        context: Context,
        entry: &Function,
        arguments: impl IntoLuaMulti,
    ) -> Result<R> {
        let thread = match &self.root {
            Some(root) => root.prepare(entry)?,
            None => &self.lua.create_thread(entry.clone())?,
        };
        context.state().meter.impose(&self.lua)?;
        let results = thread.resume(arguments);
        context.state().meter.lift(&self.lua)?;
        results
    }

    /// Runs a script or function. An error that it raises is a reply; `Err` stops the run.
    pub fn invoke(
        &mut self,
        run: Run,
        chunk: &Function,
        host: &mut dyn Host,
        invocation: &Invocation,
    ) -> Metered<Frame> {
        if invocation.kind == Kind::Script || !self.dialect().has_shortcuts() {
            return self.metered(run, |this, context| this.call(context, chunk, host, invocation));
        }
        let library = match self.load(run, chunk, invocation.sha)? {
            Ok(library) => library,
            Err(reply) => return Ok(reply),
        };
        let result =
            self.metered(run, |this, context| this.call(context, &library, host, invocation));
        // The mark precedes the write, so a stopped call has it too. The other stops end the
        // interpreter, which may have no memory left.
        let stays = !matches!(result, Err(Stop::Memory | Stop::Stack));
        if stays && library.raw_get("#changed").unwrap_or(true) {
            self.loaded.remove(&self.lua, invocation.sha)?;
        }
        result
    }

    /// Returns the result of a top level. Only some replicas run it, so its steps do not count.
    fn load(&mut self, run: Run, chunk: &Function, sha: &Sha) -> Metered<Outcome<Table>> {
        if let Some(library) = self.loaded.get(&self.lua, sha, run.limits)? {
            return Ok(Ok(library));
        }
        let limits = Limits { steps_max: RELOAD_STEPS_MAX, ..run.limits };
        let result = self
            .metered(Run { limits, ..run }, |this, context| this.run_top_level(context, chunk))?;
        if let Ok(library) = &result {
            let heap_bytes = self.lua.used_memory().saturating_sub(self.baseline_bytes);
            self.loaded.offer(&self.lua, sha, library, heap_bytes, limits)?;
        }
        Ok(result)
    }

    /// `code` is a chunk, or the result of a top level.
    fn call(
        &self,
        context: Context,
        code: impl IntoLua,
        host: &mut dyn Host,
        invocation: &Invocation,
    ) -> Result<Frame> {
        let keys = create_list(&self.lua, invocation.keys)?;
        let arguments = create_list(&self.lua, invocation.arguments)?;
        let function_name = match invocation.kind {
            Kind::Script => None,
            Kind::Library => Some(LuaString::wrap(invocation.name)),
        };
        let (value, failure, place): (Value, Option<BString>, Option<BString>) =
            self.lua.scope(|scope| {
                let call_host = scope.create_function_mut(|_, request| {
                    call_host(context, host, invocation.access, request)
                })?;
                self.enter(context, &self.run, (code, call_host, keys, arguments, function_name))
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

    /// Runs the top level of a library, and returns its functions or the error reply.
    pub fn register(&mut self, run: Run, chunk: &Function) -> Metered<Outcome<Vec<FunctionInfo>>> {
        self.metered(run, |this, context| match this.run_top_level(context, chunk)? {
            Ok(entries) => {
                let infos = entries.sequence_values().map(|entry| function_info(context, entry?));
                infos.collect::<Result<_>>().map(Ok)
            }
            Err(reply) => Ok(Err(reply)),
        })
    }

    fn run_top_level(&self, context: Context, chunk: &Function) -> Result<Outcome<Table>> {
        let (entries, failure): (Table, Option<BString>) =
            self.enter(context, &self.register, chunk)?;
        Ok(match failure {
            Some(text) => Err(error!("ERR Error registering functions: {}", one_line(&text))),
            None => Ok(entries),
        })
    }
}

/// Reads an entry that `lua/register.lua` has made.
fn function_info(context: Context, entry: Table) -> Result<FunctionInfo> {
    let name: Vec<u8> = entry.raw_get::<BString>("function_name")?.into();
    let description = entry.raw_get::<Option<BString>>("description")?.map(Vec::from);
    context.charge(name.len() + description.as_ref().map_or(0, Vec::len))?;
    Ok(FunctionInfo { name, description, flags: FlagSet(entry.raw_get("flags")?) })
}

fn create_list(lua: &Lua, strings: &[Bytes]) -> Result<Table> {
    // mlua needs no handle for a `&str`.
    lua.create_sequence_from(strings.iter().map(|bytes| match str::from_utf8(bytes) {
        Ok(text) => Either::Left(text),
        Err(_) => Either::Right(LuaString::wrap(bytes)),
    }))
}

fn syntax_error_reply(kind: Kind, message: &str) -> Frame {
    let subject = match kind {
        Kind::Script => "script (new function)",
        Kind::Library => "function",
    };
    error!("ERR Error compiling {subject}: {}", one_line(message.as_bytes()))
}
