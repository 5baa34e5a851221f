//! What the fuzzers in `bin/` share. Each takes its input to the code that a client would reach.

pub mod script;
#[cfg(feature = "server")]
pub mod store;
