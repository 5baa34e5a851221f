//! The remedies that messages name, in the terms of the program's language. `hook/c` sets its own.

use std::sync::OnceLock;

#[doc(hidden)]
#[derive(Debug)]
pub struct Advice {
    /// The setting for the size of a stack.
    pub stack_bytes: &'static str,
    /// A clause: how a fiber learns that it is interrupted.
    pub is_interrupted: &'static str,
}

const RUST: Advice =
    Advice { stack_bytes: "Builder::stack_bytes", is_interrupted: "check_interrupt() fails" };

static CHOSEN: OnceLock<Advice> = OnceLock::new();

impl Advice {
    /// Replaces the advice for Rust. Only the first call has an effect.
    pub fn install(self) {
        CHOSEN.get_or_init(|| self);
    }
}

/// Async-signal-safe.
pub(crate) fn get() -> &'static Advice {
    CHOSEN.get().unwrap_or(&RUST)
}
