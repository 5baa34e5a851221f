//! The commands that a connection executes itself, since they concern it or its node.
//!
//! A command's row in the table names a variant of `Local`, and `dispatch.rs` calls its function.
//! The table has checked the number of arguments, so a function indexes `args` freely within its
//! arity. `args[0]` is the command's name, and `args[1]` that of a subcommand. Unlike a command of
//! the store, a function may read the clock, wait, and send requests to the cluster.

mod acl;
pub(crate) mod changes;
mod client;
mod client_filter;
pub(crate) mod cluster;
mod command_log;
mod config;
mod debug;
mod describe;
pub(crate) mod dispatch;
mod export;
mod fixed;
mod hot_keys;
mod info;
mod latency;
pub(crate) mod memory;
mod migrate;
mod modules;
mod monitor;
pub(crate) mod multi;
pub(crate) mod pause;
mod persistence;
mod position;
mod pubsub;
pub(crate) mod repeated;
pub(crate) mod replication;
mod role;
pub(crate) mod scripts;
pub(crate) mod sentinel;
pub(crate) mod session;
pub(crate) mod shard_reads;
mod shards;
mod stats;
mod sync;
mod syntax;
mod tracking;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::text;
use squall_resp::{Frame, error};

/// Makes a set of status strings, in which `COMMAND` lists flags.
fn status_set(words: impl IntoIterator<Item = impl Into<String>>) -> Frame {
    Frame::Set(words.into_iter().map(|word| Frame::Status(word.into().into())).collect())
}

/// Returns the error for a subcommand with more arguments than its options allow.
fn too_many_arguments(args: &[Bytes]) -> Frame {
    let (command, subcommand) = (text(&args[0]).to_ascii_uppercase(), text(&args[1]));
    error!(
        "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {command} \
         HELP."
    )
}
