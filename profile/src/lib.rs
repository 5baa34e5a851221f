//! Flame graphs of programs on fibers: where they compute, and where they wait.
//!
//! - [`flame`] draws folded stacks: one `outer;inner WEIGHT` line per stack.
//! - [`perf`] samples a program with Linux `perf` and folds the samples.
//! - [`node`] requests a profile from a running kvserver.
//!
//! The runtime's own sampler is in `squall-fiber` (`profile_on_cpu`, `profile_off_cpu`); this crate
//! does not depend on it. The `squall-profile` program combines them.

#![forbid(unsafe_code)]

pub mod flame;
mod inlined;
pub mod node;
pub mod perf;
