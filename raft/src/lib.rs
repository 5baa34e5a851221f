//! Raft: a replicated log that survives crashes.
//!
//! - [`core`]: the algorithm as a pure state machine.
//! - [`wal`] and [`snapshot`]: what a member keeps on disk.
//! - [`group`]: runs one member of a group, as blocking code over `std`.
//!
//! The user implements [`group::Transport`] and [`group::StateMachine`].
#![forbid(unsafe_code)]

pub mod core;
mod error;
pub mod group;
pub mod planted;
pub mod snapshot;
mod spawn;
pub mod wal;

pub use error::RaftError;
pub use spawn::offload_if;
pub(crate) use spawn::{JoinHandle, spawn};
