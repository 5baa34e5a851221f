//! The Squall server: a replicated, linearizable, durable key-value store that any Redis client can
//! use.
//!
//! The crate is blocking Rust over `std` without global mutable state, so several nodes can run in
//! one process. The store reads no clock: each operation carries its time. The clients and the
//! configuration are re-exported from `squall-client`.
//!
//! - [`node`] runs the state machine behind Raft; [`supervisor`] runs one process per node.
//! - [`backup`] saves, verifies and restores backups; [`export`] converts them for Redis.
//! - [`resp`] parses requests and serves Redis connections; [`change_feed`] keeps changes for
//!   watchers. Both are from `squall-kvserver-frontend`.
//! - [`state_machine`], [`session`], [`command`] and [`store`] are the deterministic part, from
//!   `squall-kvserver-core`.

#![forbid(unsafe_code)]

mod archived;
pub mod backup;
mod cold_load;
mod compat;
#[doc(hidden)]
pub mod cut;
pub mod export;
#[cfg(test)]
mod fuzz;
pub mod node;
#[doc(hidden)]
pub mod recover;
mod scratch;
mod script_stack;
pub mod supervisor;

#[doc(hidden)]
pub use archived::StoreReplayer;
pub use compat::*;
#[doc(hidden)]
pub use scratch::scratch_store;
pub use squall_client::{
    admin_client, config, explain, features, http as status, kv_client as client, latency,
    load_generator,
};
