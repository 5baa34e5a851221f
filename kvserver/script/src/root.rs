//! The coroutine in which the runs of an interpreter take place, in dialects with shortcuts.
//!
//! A new coroutine costs a tenth of a short run, so `interpreter.rs` reuses one. A script could see
//! its history in two ways:
//!
//! - The hook's count of instructions. `finish` of `lua/calls.lua` restarts it. That function ends
//!   each run, and is the first to run in a new coroutine.
//! - The depth at which the stack overflows, which rises after the first overflow. Only runs that
//!   are too short for an overflow pass the coroutine on.

use mlua::{Function, Lua, Result, Thread};

/// An overflow takes more than 16,000 nested calls, each of at least one step.
const REUSE_STEPS_MAX: u64 = 10_000;

#[derive(Debug)]
pub(crate) struct Root {
    thread: Thread,
    finish: Function,
}

impl Root {
    pub fn new(lua: &Lua, finish: Function) -> Result<Self> {
        Ok(Self { thread: new_thread(lua, &finish)?, finish })
    }

    /// Returns the coroutine, which calls `entry` when it is resumed.
    pub fn prepare(&self, entry: &Function) -> Result<&Thread> {
        self.thread.reset(entry.clone())?;
        Ok(&self.thread)
    }

    /// Follows a run that was not stopped.
    pub fn pass_on(&mut self, lua: &Lua, steps: u64) -> Result<()> {
        if steps > REUSE_STEPS_MAX { self.renew(lua) } else { Ok(()) }
    }

    /// Replaces the coroutine, and resets what a run has left in the variables of `lua/`.
    pub fn renew(&mut self, lua: &Lua) -> Result<()> {
        self.thread = new_thread(lua, &self.finish)?;
        Ok(())
    }
}

/// Works after a stop, too: `finish` is too short to reach the hook, which would fail.
fn new_thread(lua: &Lua, finish: &Function) -> Result<Thread> {
    let thread = lua.create_thread(finish.clone())?;
    thread.resume::<()>(())?;
    Ok(thread)
}
