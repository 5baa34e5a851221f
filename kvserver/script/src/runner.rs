//! Chooses the interpreter for a run, and repeats the run where the choice could change its result.
//!
//! The *warm* interpreter serves many runs and caches their chunks, so its heap differs between
//! replicas. A *fresh* one serves a single run. `meter.rs` explains when the two agree.

use mlua::Function;
use squall_resp::{Frame, error};

use crate::catalog::Source;
use crate::dialect::Dialect;
use crate::interpreter::{Interpreter, Kind};
use crate::meter::{Metered, Stop, warm_bytes_max};
use crate::{Limits, Outcome, one_line};

/// With a smaller heap, the fixed differences between a warm and a fresh one would matter.
const WARM_BYTES_MIN: usize = 1 << 20;

/// What to compile, and how.
#[derive(Clone, Copy)]
pub(crate) struct Code<'a> {
    pub kind: Kind,
    pub source: &'a Source,
    pub dialect: Dialect,
}

#[derive(Debug, Default)]
pub(crate) struct Runner {
    /// Starts at first use. It has no state of a stopped run.
    warm: Option<Interpreter>,
}

impl Runner {
    /// Compiles `code` into the cache, or returns the reply for its syntax error.
    pub fn compile(&mut self, code: Code) -> Outcome<()> {
        compile_in(&mut self.warm, code)?;
        Ok(())
    }

    /// Calls `attempt` with the compiled `code` until its result is that of every replica: up to
    /// three times. An attempt that is stopped must leave no effect.
    pub fn run<T>(
        &mut self,
        mut code: Code,
        limits: Limits,
        mut attempt: impl FnMut(&mut Interpreter, &Function) -> Metered<T>,
    ) -> Outcome<Metered<T>> {
        if warm_bytes_max(limits) >= WARM_BYTES_MIN {
            match self.attempt_in_warm(code, &mut attempt)? {
                result @ (Ok(_) | Err(Stop::Steps)) => return Ok(result),
                Err(Stop::ObjectKey) => code.dialect = Dialect::ObjectKeys,
                // Earlier runs may have used up what this one lacks.
                Err(Stop::Memory | Stop::Stack) => {}
            }
        }
        match attempt_in_fresh(code, &mut attempt)? {
            Err(Stop::ObjectKey) => {
                attempt_in_fresh(Code { dialect: Dialect::ObjectKeys, ..code }, &mut attempt)
            }
            result => Ok(result),
        }
    }

    fn attempt_in_warm<T>(
        &mut self,
        code: Code,
        attempt: impl FnOnce(&mut Interpreter, &Function) -> Metered<T>,
    ) -> Outcome<Metered<T>> {
        let (interpreter, chunk) = compile_in(&mut self.warm, code)?;
        let result = attempt(interpreter, &chunk);
        drop(chunk);
        let is_usable = match result {
            Ok(_) => true,
            // These are routine: each trial of a script that writes or is long ends in a stop.
            Err(Stop::Steps | Stop::ObjectKey) => interpreter.recover(),
            Err(Stop::Memory | Stop::Stack) => false,
        };
        if !is_usable {
            self.discard_warm();
        }
        Ok(result)
    }

    /// Collects garbage between runs. Starts over if the cache leaves too little room for a run.
    pub fn tidy(&mut self, limits: Limits) {
        let Some(warm) = &mut self.warm else { return };
        warm.collect_if_due();
        if warm.cache_bytes() > warm_bytes_max(limits) / 3 {
            self.discard_warm();
        }
    }

    pub fn discard_warm(&mut self) {
        self.warm = None;
    }
}

fn attempt_in_fresh<T>(
    code: Code,
    attempt: impl FnOnce(&mut Interpreter, &Function) -> Metered<T>,
) -> Outcome<Metered<T>> {
    let mut fresh = None;
    let (interpreter, chunk) = compile_in(&mut fresh, code)?;
    interpreter.dedicate().map_err(failure_reply)?;
    Ok(attempt(interpreter, &chunk))
}

/// Starts an interpreter in `slot`, unless it has one of the right dialect, and compiles there.
fn compile_in<'a>(
    slot: &'a mut Option<Interpreter>,
    code: Code,
) -> Outcome<(&'a mut Interpreter, Function)> {
    slot.take_if(|interpreter| interpreter.dialect() != code.dialect);
    let interpreter = match slot {
        Some(interpreter) => interpreter,
        None => slot.insert(Interpreter::new(code.dialect).map_err(failure_reply)?),
    };
    let compiled = interpreter.compile(code.kind, code.source).map_err(failure_reply)?;
    Ok((interpreter, compiled?))
}

fn failure_reply(error: mlua::Error) -> Frame {
    error!("ERR The Lua interpreter failed: {}", one_line(error.to_string().as_bytes()))
}
