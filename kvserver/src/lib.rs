//! The Squall server: a replicated, linearizable, durable key-value store that any Redis client can
//! use.
//!
//! The crate is blocking Rust over `std` without global mutable state, so several nodes can run in
//! one process. The store reads no clock: each operation carries its time. The clients and the
//! configuration are re-exported from `squall-client`.
//!
//! - [`resp`] parses requests and serves Redis connections.
//! - [`command`] defines each command as a function of the [`store`] and a time.
//! - [`session`] deduplicates retried requests; [`change_feed`] keeps changes for watchers.
//! - [`state_machine`] applies log entries to the store and the sessions.
//! - [`node`] runs the state machine behind Raft; [`supervisor`] runs one process per node.

#![forbid(unsafe_code)]

mod acl;
pub mod backup;
pub mod change_feed;
mod codec;
pub mod command;
pub mod export;
#[cfg(test)]
mod fuzz;
pub mod node;
#[doc(hidden)]
pub mod recover;
mod renamed;
pub mod resp;
mod scratch;
pub mod session;
pub mod state_machine;
pub mod store;
pub mod supervisor;
mod trace_parent;

#[doc(hidden)]
pub use renamed::*;
#[doc(hidden)]
pub use scratch::scratch_store;
pub use squall_client::{
    admin_client, config, explain, features, http as status, kv_client as client, latency,
    load_generator,
};

/// Locks a value that is consistent at every step, and ignores poisoning.
pub(crate) fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Yields periodically during a long loop, so that the loop does not delay consensus.
pub(crate) fn paced<I: IntoIterator>(items: I) -> impl Iterator<Item = I::Item> {
    let mut count = 0_usize;
    items.into_iter().inspect(move |_| {
        count += 1;
        if count.is_multiple_of(2048) {
            std::thread::yield_now();
        }
    })
}
