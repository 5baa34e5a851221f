//! Moves the code of a plain thread, such as `main` or a test, into a fiber.

use crate::context::in_fiber;
use crate::handle::Builder;
use crate::scope::scope;
use std::panic::resume_unwind;
use std::thread;

/// The usual stack of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// Calls `f` in the calling fiber, or in a new one that has the calling thread's name.
pub(crate) fn in_a_fiber<T: Send>(f: impl FnOnce() -> T + Send) -> T {
    if in_fiber() {
        return f();
    }
    scope(|scope| builder().spawn_scoped(scope, f).join())
        .unwrap_or_else(|panic| resume_unwind(panic))
}

fn builder() -> Builder {
    let builder = Builder::new().stack_bytes(STACK_BYTES);
    match thread::current().name() {
        Some(name) => builder.name(name),
        None => builder,
    }
}
