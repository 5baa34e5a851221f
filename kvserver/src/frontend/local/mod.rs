//! The commands that a connection executes itself. `dispatch.rs` lists them.

pub(crate) mod acl;
pub(crate) mod changes;
pub(crate) mod client;
pub(crate) mod config;
pub(crate) mod describe;
pub(crate) mod dispatch;
pub(crate) mod info;
pub(crate) mod memory;
pub(crate) mod migrate;
pub(crate) mod multi;
pub(crate) mod node;
pub(crate) mod pubsub;
pub(crate) mod script_reads;
pub(crate) mod scripts;
pub(crate) mod session;
pub(crate) mod slowlog;
pub(crate) mod stats;
pub(crate) mod tracking;

mod prelude {
    pub(super) use std::sync::atomic::Ordering::Relaxed;
    pub(super) use std::time::{Duration, Instant};

    pub(super) use squall_kvserver_core::command::prelude::*;
    pub(super) use squall_kvserver_core::command::{Call, Local, Spec, flag};

    pub(super) use crate::frontend::{BroadcastRequest, Connection, FrontEnd, unix_time};
}
