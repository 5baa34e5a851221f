//! Raft: a replicated log that survives crashes.
//!
//! - [`core`]: the algorithm as a pure state machine.
//! - [`wal`] and [`snapshot`]: what a member keeps on disk.
//! - [`group`]: runs one member of a group, as blocking code over `std`.
//!
//! The user implements [`group::Transport`] and [`group::StateMachine`].
#![forbid(unsafe_code)]

mod compat;
mod error;
pub mod group;
pub mod snapshot;
pub mod wal;

pub use error::RaftError;
pub use squall_fiber::offload_if;
#[doc(hidden)]
pub use squall_raft_core::bugs;
pub use squall_raft_core::{self as core, planted};
