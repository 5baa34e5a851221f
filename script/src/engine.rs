//! The commands that run scripts or change the catalog, and the choice of an interpreter for a run.

use std::sync::Arc;

use bytes::Bytes;
use mlua::Function;
use squall_resp::{Frame, error, parse_integer};

use crate::catalog::{Libraries, Library, Script, Source, sha};
use crate::dialect::Dialect;
use crate::interpreter::{Interpreter, Invocation, Kind};
use crate::meter::{Stop, warm_bytes_max};
use crate::{Catalog, Flags, Host, Limits, Outcome, Run, dump, is, one_line, shebang};

/// With a smaller heap, the fixed differences between a warm and a fresh one would matter.
const WARM_BYTES_MIN: usize = 1 << 20;
/// For the top level of a library: about 50 ms. Each `FCALL` runs it again.
const LOAD_STEPS_MAX: u64 = 10_000_000;
const SYNTAX: Frame = Frame::error("ERR syntax error");

/// The interpreter and its caches, without replicated state. The interpreter starts at first use.
#[derive(Debug, Default)]
pub struct Engine {
    warm: Option<Interpreter>,
    ran_out_of_steps: bool,
}

impl Engine {
    /// Runs `EVAL`, `EVALSHA`, `FCALL`, their `_RO` forms, `SCRIPT LOAD|FLUSH` or
    /// `FUNCTION LOAD|DELETE|FLUSH|RESTORE`. `arguments` is the whole command.
    ///
    /// All forms of `EVAL` and `EVALSHA` can change `catalog`. A run that exceeds a limit is rolled
    /// back. A script that raises an error keeps its writes.
    ///
    /// # Blocking
    ///
    /// Computes until the script ends, and calls [`std::thread::yield_now`] about every 1 ms.
    /// Needs [`STACK_BYTES_MIN`](crate::STACK_BYTES_MIN) bytes of stack.
    pub fn execute(
        &mut self,
        catalog: &mut Catalog,
        host: &mut dyn Host,
        run: Run,
        arguments: &[Bytes],
    ) -> Frame {
        let dialect = Dialect::of(host);
        let mut command =
            Command { warm: &mut self.warm, dialect, host, run, ran_out_of_steps: false };
        let reply = command.dispatch(catalog, arguments);
        self.ran_out_of_steps = command.ran_out_of_steps;
        self.warm.take_if(|warm| !warm.tidy(warm_bytes_max(run.limits) / 3));
        reply.unwrap_or_else(|error| error)
    }

    /// Whether the last command ran a script or function that exceeded [`Limits::steps_max`].
    pub fn ran_out_of_steps(&self) -> bool {
        self.ran_out_of_steps
    }
}

struct Command<'a> {
    warm: &'a mut Option<Interpreter>,
    dialect: Dialect,
    host: &'a mut dyn Host,
    run: Run,
    ran_out_of_steps: bool,
}

impl Command<'_> {
    fn dispatch(&mut self, catalog: &mut Catalog, arguments: &[Bytes]) -> Outcome {
        let [name, first, rest @ ..] = arguments else { return Err(SYNTAX) };
        let name = name.to_ascii_lowercase();
        let read_only = name.ends_with(b"_ro");
        match &name[..] {
            b"eval" | b"eval_ro" => self.eval(catalog, &sha(first), Some(first), rest, read_only),
            b"evalsha" | b"evalsha_ro" => self.eval(catalog, first, None, rest, read_only),
            b"fcall" | b"fcall_ro" => self.fcall(&catalog.libraries, first, rest, read_only),
            b"script" => self.script(catalog, first, rest),
            b"function" => self.function(&mut catalog.libraries, first, rest),
            _ => Err(SYNTAX),
        }
    }

    fn eval(
        &mut self,
        catalog: &mut Catalog,
        sha: &[u8],
        text: Option<&[u8]>,
        rest: &[Bytes],
        read_only: bool,
    ) -> Outcome {
        let (keys, arguments) = split_keys(rest, "ERR value is not an integer or out of range")?;
        let script = match catalog.scripts.get(sha) {
            Some(script) => script.clone(),
            None => self.new_script(
                text.ok_or(Frame::error("NOSCRIPT No matching script. Please use EVAL."))?,
            )?,
        };
        catalog.scripts.touch(&script);
        let invocation =
            Invocation { kind: Kind::Script, name: &script.source.sha, keys, arguments, read_only };
        self.invoke(&script.source, script.flags, invocation)
    }

    fn fcall(
        &mut self,
        libraries: &Libraries,
        name: &[u8],
        rest: &[Bytes],
        read_only: bool,
    ) -> Outcome {
        let (library, function) =
            libraries.function(name).ok_or(Frame::error("ERR Function not found"))?;
        let (keys, arguments) = split_keys(rest, "ERR Bad number of keys provided")?;
        let invocation =
            Invocation { kind: Kind::Library, name: &function.name, keys, arguments, read_only };
        self.invoke(&library.source, function.flags.flags(), invocation)
    }

    fn script(&mut self, catalog: &mut Catalog, subcommand: &[u8], rest: &[Bytes]) -> Outcome {
        match (&subcommand.to_ascii_lowercase()[..], rest) {
            (b"load", [text]) => {
                let script = self.new_script(text)?;
                catalog.scripts.pin(&script);
                Ok(Frame::bulk(script.source.sha))
            }
            (b"flush", _) if is_flush_mode(rest) => {
                (catalog.scripts, *self.warm) = Default::default();
                Ok(Frame::OK)
            }
            (b"flush", _) => Err(Frame::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
            _ => Err(unknown_subcommand("SCRIPT", subcommand)),
        }
    }

    fn function(
        &mut self,
        libraries: &mut Arc<Libraries>,
        subcommand: &[u8],
        rest: &[Bytes],
    ) -> Outcome {
        match (&subcommand.to_ascii_lowercase()[..], rest) {
            (b"load", [options @ .., text]) => return self.load(libraries, options, text),
            (b"delete", [name]) => {
                let was_there = Arc::make_mut(libraries).remove(&one_line(name));
                was_there.then_some(()).ok_or(Frame::error("ERR Library not found"))?;
            }
            (b"flush", _) if is_flush_mode(rest) => *libraries = Arc::default(),
            (b"flush", [_]) => {
                return Err(Frame::error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
            }
            (b"restore", [payload]) => {
                *libraries = self.restore(libraries, payload, b"append")?.into()
            }
            (b"restore", [payload, policy]) => {
                *libraries = self.restore(libraries, payload, policy)?.into()
            }
            _ => return Err(unknown_subcommand("FUNCTION", subcommand)),
        }
        Ok(Frame::OK)
    }

    fn load(&mut self, libraries: &mut Arc<Libraries>, options: &[Bytes], text: &[u8]) -> Outcome {
        if let Some(unknown) = options.iter().find(|option| !is(option, "replace")) {
            return Err(error!("ERR Unknown option given: {}", one_line(unknown)));
        }
        let name = shebang::library_name(text)?;
        let mut others = Libraries::clone(libraries);
        if others.remove(&name) && options.is_empty() {
            return Err(error!("ERR Library '{name}' already exists"));
        }
        *libraries = others.with(self.new_library(text, self.run.limits.steps_max)?)?.into();
        Ok(name.into())
    }

    fn restore(
        &mut self,
        current: &Libraries,
        payload: &[u8],
        policy: &[u8],
    ) -> Outcome<Libraries> {
        let mut kept = match &policy.to_ascii_lowercase()[..] {
            b"flush" => Libraries::default(),
            b"append" | b"replace" => current.clone(),
            _ => {
                return Err(Frame::error(
                    "ERR Wrong restore policy given, value should be either FLUSH, APPEND or \
                     REPLACE.",
                ));
            }
        };
        let texts = dump::decode(payload, self.host.has_safeguards())?;
        let mut restored = Vec::new();
        for text in &texts {
            let library = self.new_library(text, self.run.limits.steps_max / texts.len() as u64)?;
            if is(policy, "replace") {
                kept.remove(&library.name);
            }
            restored.push(library);
            std::thread::yield_now();
        }
        restored.into_iter().try_fold(kept, Libraries::with)
    }

    fn new_script(&mut self, text: &[u8]) -> Outcome<Script> {
        let script = Script::new(text)?;
        compile(self.warm, self.dialect, Kind::Script, &script.source).map(|_| script)
    }

    fn new_library(&mut self, text: &[u8], steps_max: u64) -> Outcome<Arc<Library>> {
        let (name, source) = (shebang::library_name(text)?, Source::new(text));
        let limits = Limits { steps_max: steps_max.min(LOAD_STEPS_MAX), ..self.run.limits };
        let run = Run { limits, ..self.run };
        let outcome = attempt(
            self.warm,
            self.dialect,
            limits,
            Kind::Library,
            &source,
            |interpreter, chunk| interpreter.metered(run, || interpreter.register(chunk)),
        )?;
        let functions = outcome.map_err(|stop| match stop {
            Stop::Steps => {
                Frame::error("ERR Error registering functions: ERR FUNCTION LOAD timeout")
            }
            other => other.reply(limits),
        })??;
        if functions.is_empty() {
            return Err(Frame::error("ERR No functions registered"));
        }
        Ok(Arc::new(Library { name, source, functions }))
    }

    fn invoke(&mut self, source: &Source, flags: Flags, mut invocation: Invocation) -> Outcome {
        if invocation.read_only && flags.has_shebang && !flags.no_writes {
            return Err(Frame::error(
                "ERR Can not execute a script with write flag using *_ro command.",
            ));
        }
        invocation.read_only |= flags.no_writes;
        let (host, run) = (&mut *self.host, self.run);
        host.admit(flags)?;
        let outcome = attempt(
            self.warm,
            self.dialect,
            run.limits,
            invocation.kind,
            source,
            |interpreter, chunk| {
                // An attempt must not pay for what came before it, such as a rollback.
                host.take_steps();
                interpreter
                    .metered(run, || interpreter.invoke(chunk, host, &invocation))
                    .inspect_err(|_| host.roll_back())
            },
        )?;
        self.ran_out_of_steps = matches!(outcome, Err(Stop::Steps));
        outcome.map_err(|stop| stop.reply(run.limits))
    }
}

/// Does `work` in the warm interpreter, and again in a fresh one if the result may depend on which,
/// or if the work needs another dialect.
fn attempt<T>(
    warm: &mut Option<Interpreter>,
    mut dialect: Dialect,
    limits: Limits,
    kind: Kind,
    source: &Source,
    mut work: impl FnMut(&Interpreter, &Function) -> Result<T, Stop>,
) -> Outcome<Result<T, Stop>> {
    if warm_bytes_max(limits) >= WARM_BYTES_MIN {
        let outcome = compile(warm, dialect, kind, source)
            .map(|(interpreter, chunk)| work(interpreter, &chunk))?;
        if outcome.is_err() {
            *warm = None;
        }
        match outcome {
            Ok(_) | Err(Stop::Steps) => return Ok(outcome),
            Err(Stop::ObjectKey) => dialect = Dialect::ObjectKeys,
            Err(Stop::Memory | Stop::Stack) => {}
        }
    }
    let mut in_fresh = |dialect| {
        let mut fresh = None;
        let (interpreter, chunk) = compile(&mut fresh, dialect, kind, source)?;
        interpreter.dedicate().map_err(broken)?;
        Ok(work(interpreter, &chunk))
    };
    match in_fresh(dialect) {
        Ok(Err(Stop::ObjectKey)) => in_fresh(Dialect::ObjectKeys),
        outcome => outcome,
    }
}

fn compile<'a>(
    slot: &'a mut Option<Interpreter>,
    dialect: Dialect,
    kind: Kind,
    source: &Source,
) -> Outcome<(&'a mut Interpreter, Function)> {
    slot.take_if(|interpreter| interpreter.dialect() != dialect);
    let interpreter = match slot {
        Some(interpreter) => interpreter,
        None => slot.insert(Interpreter::new(dialect).map_err(broken)?),
    };
    let chunk = interpreter.compile(kind, source).map_err(broken)??;
    Ok((interpreter, chunk))
}

fn broken(error: mlua::Error) -> Frame {
    error!("ERR The Lua interpreter failed: {}", one_line(error.to_string().as_bytes()))
}

fn split_keys<'a>(
    rest: &'a [Bytes],
    not_a_number: &'static str,
) -> Outcome<(&'a [Bytes], &'a [Bytes])> {
    let (count, rest) = rest.split_first().ok_or(SYNTAX)?;
    let count = parse_integer(count).ok_or(Frame::error(not_a_number))?;
    let count =
        usize::try_from(count).or(Err(Frame::error("ERR Number of keys can't be negative")))?;
    rest.split_at_checked(count)
        .ok_or(Frame::error("ERR Number of keys can't be greater than number of args"))
}

fn is_flush_mode(options: &[Bytes]) -> bool {
    options.len() <= 1 && options.iter().all(|mode| is(mode, "sync") || is(mode, "async"))
}

fn unknown_subcommand(command: &str, subcommand: &[u8]) -> Frame {
    let name = one_line(subcommand);
    error!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP.")
}
