//! Gives a tool that applies log entries the stack that their scripts need.

use std::{io, thread};

pub(crate) const BYTES: usize = 2 * squall_script::STACK_BYTES_MIN;

/// Blocks while another thread runs `work`.
pub(crate) fn run<T: Send>(work: impl FnOnce() -> T + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().stack_size(BYTES).spawn_scoped(scope, work)?;
        Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}
