//! The replicated state of a Squall node, as a deterministic function of its log.
//!
//! Each module uses only those after it:
//!
//! - [`state_machine`] applies log entries, and has the sessions and the blocked clients.
//! - [`command`] defines each command as a function of the store and a time.
//! - [`store`] holds the data.
//! - [`cross`] is the protocol of transactions across partitions.
//!
//! The crate is `no_std`, so the compiler rejects a clock, a socket, a file and `HashMap`'s random
//! order. [`host`] lists what it does use of `std`.
//!
//! This crate is a part of `squall-kvserver`. Programs use the items that that crate re-exports;
//! the others change without notice.

#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "most items are public only for `squall-kvserver`")]

#[cfg_attr(not(test), macro_use)]
extern crate alloc;

mod codec;
pub mod command;
mod compat;
pub mod cross;
pub mod host;
pub mod state_machine;
pub mod store;

pub use compat::Admission;
pub use compat::command::*;
