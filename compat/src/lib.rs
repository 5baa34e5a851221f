//! The suite's harness: many fibers on two workers, and servers that live for one test.
//!
//! The crates under test are unmodified, and no test may adapt them to fibers.

pub mod interruptions;
pub mod many_fibers;
pub mod server;
