//! The commands that a connection executes itself, since they concern it or its node.
//!
//! A command's row in the table names a variant of `Local`, and `dispatch.rs` calls its function.
//! The table has checked the number of arguments, so a function indexes `args` freely within its
//! arity. `args[0]` is the command's name, and `args[1]` that of a subcommand. Unlike a command of
//! the store, a function may read the clock, wait, and send requests to the cluster.

mod acl;
mod changes;
pub(crate) mod client;
mod config;
mod debug;
mod describe;
pub(crate) mod dispatch;
mod fixed;
mod info;
mod latency;
pub(crate) mod memory;
mod migrate;
pub(crate) mod monitor;
pub(crate) mod multi;
pub(crate) mod pause;
mod persistence;
pub(crate) mod pubsub;
pub(crate) mod replication;
pub(crate) mod script_reads;
pub(crate) mod scripts;
pub(crate) mod session;
mod slowlog;
pub(crate) mod stats;
mod syntax;
pub(crate) mod tracking;

use squall_resp::Frame;

/// The version of Redis that the server emulates. Client libraries check it.
const REDIS_VERSION: &str = "7.0.15";

/// Returns the integers among `frames`. In the results of a broadcast, this skips the nil of a node
/// that does not know the request.
pub(crate) fn integers(frames: &[Frame]) -> impl Iterator<Item = i64> {
    frames.iter().filter_map(|frame| match frame {
        Frame::Integer(number) => Some(*number),
        _ => None,
    })
}

/// Makes a set of status strings, in which `COMMAND` lists flags.
fn status_set(words: impl IntoIterator<Item = impl Into<String>>) -> Frame {
    Frame::Set(words.into_iter().map(|word| Frame::Status(word.into().into())).collect())
}
