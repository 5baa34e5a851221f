//! Clients of a Squall cluster, and the types that they share with the server.
//!
//! - [`KvClient`] reads and writes keys, exactly once across failovers.
//! - [`CachingClient`] serves repeated reads from memory, with a bound on staleness.
//! - [`IdSupply`] hands out unique numbers from reserved ranges.
//! - [`AdminClient`] changes the members and takes backups.
//! - [`RespClient`] and [`http`] connect to one node's Redis port and admin port.
//!
//! All calls block, on a fiber or on a thread. This crate must not depend on the server.
//!
//! # Features
//!
//! | feature | default | adds |
//! |---|---|---|
//! | `fibers` | yes | Background tasks run as fibers. Links the libc hooks, for Linux with glibc. |
//! | `load-generator` | yes | The module `load_generator`. |
//! | `storage` | yes | `ClusterConfig::adopt_stored_id`. Links Raft and the libc hooks. |
//! | `tools` | no | What the programs `kvserver` and `kvctl` share. |
//! | `kvctl` | no | `kvctl::main`, the whole program `kvctl` as a function. |
//!
//! With `default-features = false` all clients work the same, and their background tasks are
//! threads. The program then has neither Squall's runtime nor Raft, and can be built for musl.

#![forbid(unsafe_code)]

#[cfg(feature = "kvctl")]
extern crate self as squall_client;

pub mod admin_client;
mod cache;
// A link to the sources of the `kvctl` executable, for the released `kvctl::main`. No build of this
// repository's programs enables it, so that the server does not wait for that code.
#[cfg(feature = "kvctl")]
mod cli;
mod compat;
pub mod config;
mod connector;
mod derived_id;
#[doc(hidden)]
pub mod execute;
pub mod http;
mod id_supply;
pub mod kv_client;
#[cfg(feature = "tools")]
pub mod kvctl;
pub mod latency;
#[cfg(feature = "load-generator")]
pub mod load_generator;
#[doc(hidden)]
pub mod reply_text;
#[doc(hidden)]
pub mod resp_client;
mod runtime;
#[cfg(feature = "tools")]
#[doc(hidden)]
pub mod signals;

pub use admin_client::{AdminClient, AdminError};
pub use cache::{CacheError, CacheOptions, CacheStats, CachingClient};
pub use config::ClusterConfig;
pub use execute::ExecuteFailure;
pub use id_supply::IdSupply;
pub use kv_client::{KvClient, KvClientError};
pub use resp_client::RespClient;
#[doc(hidden)]
pub use squall_api::status;
pub use squall_api::{ArchiveReport, SessionError, features, limits, prefix_end};
pub use squall_resp::Reply;

/// Formats an error with those of its causes that its message does not already contain.
pub fn explain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let words = cause.to_string();
        if !text.contains(&words) {
            text += ": ";
            text += &words;
        }
        next = cause.source();
    }
    text
}
