//! A simulated operating system under the hooks. It runs real blocking programs on several hosts,
//! with disks and a network, in one deterministic process.
//!
//! A test calls [`check`], which runs its scenario with many seeds and reports how to replay the
//! first that fails. `docs/simulation.md` in the repository is the guide.
//!
//! A [`Simulation`] runs a scenario in a [`World`]. The scenario adds [`Host`]s and starts
//! unmodified programs on them. The world handles every call that waits, reads a clock, draws a
//! random number or names a file. Time jumps when all fibers wait. The seed determines scheduling
//! and latencies, so equal seeds give equal runs, with equal digests.
//!
//! The scenario injects faults: kills during a call, power loss, one-way and two-way partitions,
//! disk errors and clock skew.
//!
//! `kernel/` holds the world's state, and `os.rs` the system calls on it. `check/` runs seeds in
//! processes, and `stall.rs` reports a run that does not end.

#![forbid(unsafe_code)]

mod check;
mod compat;
mod driver;
mod kernel;
pub mod linearizability;
mod os;
mod random;
mod simulation;
mod stall;
mod trace;

pub use check::{Check, Failure, check};
pub use kernel::disk::DiskFaults;
pub use kernel::{Conditions, Counted, Exit};
pub use random::Random;
pub use simulation::{Host, Outcome, Process, Simulation, World, log_to_timeline};
pub use trace::Line;

pub use squall_hook_world::SharedHeap;

/// Key in [`Outcome::faults`] for writes that a power loss could leave under the file's old name.
pub const WRITE_AFTER_UNSYNCED_RENAME: &str = "write after an unsynced rename";
