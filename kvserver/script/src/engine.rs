//! The commands that run scripts or change the catalog: their arguments, checks and replies.
//!
//! `runner.rs` runs the Lua code. The checks are in Redis's order, because the first that fails
//! decides the reply.

use std::sync::Arc;

use bytes::Bytes;
use squall_resp::{Frame, error, parse_integer};

use crate::catalog::{Libraries, Library, Script, Source, sha};
use crate::dialect::Dialect;
use crate::host_call::Access;
use crate::interpreter::{Invocation, Kind};
use crate::meter::Stop;
use crate::runner::{Code, Runner};
use crate::{Catalog, Flags, Host, Limits, Outcome, Run, dump, is_keyword, one_line, shebang};

/// For the top level of a library: about 50 ms.
const LOAD_STEPS_MAX: u64 = 10_000_000;
const SYNTAX_ERROR: Frame = Frame::error("ERR syntax error");

/// The interpreter and its caches, without replicated state. The interpreter starts at first use.
#[derive(Debug, Default)]
pub struct Engine {
    runner: Runner,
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
        self.ran_out_of_steps = false;
        let dialect = Dialect::of(host);
        let reply = Command { engine: self, dialect, host, run }.dispatch(catalog, arguments);
        self.runner.tidy(run.limits);
        reply.unwrap_or_else(|error| error)
    }

    /// Whether the last command ran a script or function that exceeded [`Limits::steps_max`].
    pub fn ran_out_of_steps(&self) -> bool {
        self.ran_out_of_steps
    }
}

/// How a form of `EVAL` names its script.
enum ScriptRef<'a> {
    Text(&'a [u8]),
    Sha(&'a [u8]),
}

/// What `FUNCTION RESTORE` does with the libraries that exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RestorePolicy {
    /// Deletes them all.
    Flush,
    /// Keeps them, and fails if a name is taken.
    Append,
    /// Deletes those that the payload also has.
    Replace,
}

impl RestorePolicy {
    fn parse(word: &[u8]) -> Outcome<Self> {
        match &word.to_ascii_lowercase()[..] {
            b"flush" => Ok(Self::Flush),
            b"append" => Ok(Self::Append),
            b"replace" => Ok(Self::Replace),
            _ => Err(Frame::error(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            )),
        }
    }
}

/// One call of [`Engine::execute`].
struct Command<'a> {
    engine: &'a mut Engine,
    dialect: Dialect,
    host: &'a mut dyn Host,
    run: Run,
}

impl Command<'_> {
    fn dispatch(&mut self, catalog: &mut Catalog, arguments: &[Bytes]) -> Outcome {
        let [name, first, rest @ ..] = arguments else { return Err(SYNTAX_ERROR) };
        match &name.to_ascii_lowercase()[..] {
            b"eval" => self.eval(catalog, ScriptRef::Text(first), rest, Access::ReadWrite),
            b"eval_ro" => self.eval(catalog, ScriptRef::Text(first), rest, Access::ReadOnly),
            b"evalsha" => self.eval(catalog, ScriptRef::Sha(first), rest, Access::ReadWrite),
            b"evalsha_ro" => self.eval(catalog, ScriptRef::Sha(first), rest, Access::ReadOnly),
            b"fcall" => self.fcall(&catalog.libraries, first, rest, Access::ReadWrite),
            b"fcall_ro" => self.fcall(&catalog.libraries, first, rest, Access::ReadOnly),
            b"script" => self.script(catalog, first, rest),
            b"function" => self.function(&mut catalog.libraries, first, rest),
            _ => Err(SYNTAX_ERROR),
        }
    }

    fn eval(
        &mut self,
        catalog: &mut Catalog,
        script: ScriptRef,
        rest: &[Bytes],
        access: Access,
    ) -> Outcome {
        let (keys, arguments) = split_keys(rest, "ERR value is not an integer or out of range")?;
        let script = match script {
            ScriptRef::Text(text) => match catalog.scripts.get(&sha(text)) {
                Some(known) => known.clone(),
                None => self.new_script(text)?,
            },
            ScriptRef::Sha(digits) => match catalog.scripts.get(digits) {
                Some(known) => known.clone(),
                None => return Err(Frame::error("NOSCRIPT No matching script. Please use EVAL.")),
            },
        };
        catalog.scripts.touch(&script);
        let sha = &script.source.sha;
        let invocation = Invocation { kind: Kind::Script, name: sha, sha, keys, arguments, access };
        self.invoke(&script.source, script.flags, invocation)
    }

    fn fcall(
        &mut self,
        libraries: &Libraries,
        name: &[u8],
        rest: &[Bytes],
        access: Access,
    ) -> Outcome {
        let (library, function) =
            libraries.function(name).ok_or(Frame::error("ERR Function not found"))?;
        let (keys, arguments) = split_keys(rest, "ERR Bad number of keys provided")?;
        let sha = &library.source.sha;
        let invocation =
            Invocation { kind: Kind::Library, name: &function.name, sha, keys, arguments, access };
        self.invoke(&library.source, function.flags.flags(), invocation)
    }

    fn invoke(&mut self, source: &Source, flags: Flags, mut invocation: Invocation) -> Outcome {
        if flags.no_writes {
            invocation.access = Access::ReadOnly;
        } else if flags.has_shebang && invocation.access == Access::ReadOnly {
            return Err(Frame::error(
                "ERR Can not execute a script with write flag using *_ro command.",
            ));
        }
        self.host.admit(flags)?;

        let code = Code { kind: invocation.kind, source, dialect: self.dialect };
        let result = self.engine.runner.run(code, self.run.limits, |interpreter, chunk| {
            // An attempt must not pay for what came before it, such as a rollback.
            self.host.take_steps();
            let result = interpreter.invoke(self.run, chunk, self.host, &invocation);
            if result.is_err() {
                self.host.roll_back();
            }
            result
        })?;
        self.engine.ran_out_of_steps = matches!(result, Err(Stop::Steps));
        result.map_err(|stop| stop.reply(self.run.limits))
    }

    fn script(&mut self, catalog: &mut Catalog, subcommand: &[u8], rest: &[Bytes]) -> Outcome {
        match (&subcommand.to_ascii_lowercase()[..], rest) {
            (b"load", [text]) => {
                let script = self.new_script(text)?;
                catalog.scripts.pin(&script);
                Ok(Frame::bulk(script.source.sha))
            }
            (b"flush", options) if are_flush_options(options) => {
                catalog.scripts = Arc::default();
                self.engine.runner.discard_warm();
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
            (b"load", [options @ .., text]) => self.load(libraries, options, text),
            (b"delete", [name]) => {
                let existed = Arc::make_mut(libraries).remove(&one_line(name));
                if existed { Ok(Frame::OK) } else { Err(Frame::error("ERR Library not found")) }
            }
            (b"flush", options) if are_flush_options(options) => {
                *libraries = Arc::default();
                Ok(Frame::OK)
            }
            (b"flush", [_]) => {
                Err(Frame::error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"))
            }
            (b"restore", [payload]) => self.restore(libraries, payload, RestorePolicy::Append),
            (b"restore", [payload, policy]) => {
                self.restore(libraries, payload, RestorePolicy::parse(policy)?)
            }
            _ => Err(unknown_subcommand("FUNCTION", subcommand)),
        }
    }

    /// Works on a copy of `libraries`, so that a failure changes nothing.
    fn load(&mut self, libraries: &mut Arc<Libraries>, options: &[Bytes], text: &[u8]) -> Outcome {
        if let Some(unknown) = options.iter().find(|option| !is_keyword(option, "replace")) {
            return Err(error!("ERR Unknown option given: {}", one_line(unknown)));
        }
        let may_replace = !options.is_empty();
        let name = shebang::library_name(text)?;
        let mut others = Libraries::clone(libraries);
        let existed = others.remove(&name);
        if existed && !may_replace {
            return Err(error!("ERR Library '{name}' already exists"));
        }
        let library = self.new_library(text, self.run.limits.steps_max)?;
        *libraries = Arc::new(others.with(library)?);
        Ok(name.into())
    }

    /// Works on a copy of `libraries`, so that a failure changes nothing.
    fn restore(
        &mut self,
        libraries: &mut Arc<Libraries>,
        payload: &[u8],
        policy: RestorePolicy,
    ) -> Outcome {
        let mut kept = match policy {
            RestorePolicy::Flush => Libraries::default(),
            RestorePolicy::Append | RestorePolicy::Replace => Libraries::clone(libraries),
        };
        let texts = dump::decode(payload, self.dialect)?;
        let mut restored = Vec::new();
        for text in &texts {
            let share_of_steps = self.run.limits.steps_max / texts.len() as u64;
            let library = self.new_library(text, share_of_steps)?;
            if policy == RestorePolicy::Replace {
                kept.remove(&library.name);
            }
            restored.push(library);
            std::thread::yield_now();
        }
        // After all removals, because a function may have moved to another library.
        for library in restored {
            kept = kept.with(library)?;
        }
        *libraries = Arc::new(kept);
        Ok(Frame::OK)
    }

    /// Checks the shebang and the syntax.
    fn new_script(&mut self, text: &[u8]) -> Outcome<Script> {
        let script = Script::new(text)?;
        let code = Code { kind: Kind::Script, source: &script.source, dialect: self.dialect };
        self.engine.runner.compile(code)?;
        Ok(script)
    }

    /// Runs the top level of a library, to learn its functions.
    fn new_library(&mut self, text: &[u8], steps_max: u64) -> Outcome<Arc<Library>> {
        let name = shebang::library_name(text)?;
        let source = Source::new(text);
        let limits = Limits { steps_max: steps_max.min(LOAD_STEPS_MAX), ..self.run.limits };
        let run = Run { limits, ..self.run };
        let code = Code { kind: Kind::Library, source: &source, dialect: self.dialect };
        let result = self
            .engine
            .runner
            .run(code, limits, |interpreter, chunk| interpreter.register(run, chunk))?;
        let functions = match result {
            Ok(registered) => registered?,
            Err(Stop::Steps) => {
                return Err(Frame::error(
                    "ERR Error registering functions: ERR FUNCTION LOAD timeout",
                ));
            }
            Err(stop) => return Err(stop.reply(limits)),
        };
        if functions.is_empty() {
            return Err(Frame::error("ERR No functions registered"));
        }
        Ok(Arc::new(Library { name, source, functions }))
    }
}

/// Splits `numkeys key... arg...` into the keys and the other arguments.
fn split_keys<'a>(
    rest: &'a [Bytes],
    not_a_number: &'static str,
) -> Outcome<(&'a [Bytes], &'a [Bytes])> {
    let (count, rest) = rest.split_first().ok_or(SYNTAX_ERROR)?;
    let count = parse_integer(count).ok_or(Frame::error(not_a_number))?;
    let Ok(count) = usize::try_from(count) else {
        return Err(Frame::error("ERR Number of keys can't be negative"));
    };
    rest.split_at_checked(count)
        .ok_or(Frame::error("ERR Number of keys can't be greater than number of args"))
}

/// The mode is accepted for compatibility, and has no effect.
fn are_flush_options(options: &[Bytes]) -> bool {
    match options {
        [] => true,
        [mode] => is_keyword(mode, "sync") || is_keyword(mode, "async"),
        _ => false,
    }
}

fn unknown_subcommand(command: &str, subcommand: &[u8]) -> Frame {
    let name = one_line(subcommand);
    error!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP.")
}
