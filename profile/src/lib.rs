//! Flame graphs of programs on fibers: where they compute, and where they wait.
//!
//! - [`stacks`] reads folded stacks, one `outer;inner WEIGHT` line per stack, and makes them
//!   readable: it names the functions and folds the frames of the runtime and the kernel.
//! - [`flame`] draws them.
//! - [`perf`] samples a program with Linux `perf` and folds the samples.
//! - [`node`] requests a profile from a running kvserver.
//!
//! The runtime's own sampler is in `squall-fiber` (`profile_on_cpu`, `profile_off_cpu`); this crate
//! does not depend on it. The `squall-profile` program combines them.

#![forbid(unsafe_code)]

pub mod flame;
mod frame;
pub mod node;
pub mod perf;
mod source;
mod speedscope;
pub mod stacks;
mod svg;
