//! The commands that a connection executes itself. The command table names these functions.

pub(crate) mod acl;
pub(crate) mod changes;
pub(crate) mod client;
pub(crate) mod config;
pub(crate) mod describe;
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
    pub(super) use std::sync::Mutex;
    pub(super) use std::sync::atomic::Ordering::Relaxed;
    pub(super) use std::time::{Duration, Instant};

    pub(super) use crate::command::prelude::*;
    pub(super) use crate::command::{Call, Spec, flag};
    pub(super) use crate::lock;
    pub(super) use crate::resp::{Connection, FrontEnd, unix_time};
}
