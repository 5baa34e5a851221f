//! The commands whose reply depends on neither connection nor cluster. Most refuse something that
//! Redis has, and say what to do instead.

use bytes::Bytes;
use squall_kvserver_core::command::prelude::Outcome;
use squall_kvserver_core::store::hash::key_slot;
use squall_resp::Frame;

use super::REDIS_VERSION;

/// `ACL LOAD` and `ACL SAVE`.
pub const NO_ACL_FILE: Frame = Frame::error(
    "ERR This Redis instance is not configured to use an ACL file. The cluster stores each \
     ACL SETUSER durably.",
);

/// The commands of Redis Cluster.
pub const NO_CLUSTER: Frame = Frame::error("ERR This instance has cluster support disabled");

/// `CONFIG REWRITE`
pub const NO_CONFIG_REWRITE: Frame =
    Frame::error("ERR a node never writes its configuration file: edit the file");

/// `IMPORT`
pub const NO_IMPORT: Frame =
    Frame::error("ERR IMPORT is not available at the Redis port; use `kvctl import`");

/// `SHUTDOWN`
pub const NO_SHUTDOWN: Frame =
    Frame::error("ERR a client cannot stop a node: send SIGTERM to its process");

/// `CLUSTER KEYSLOT key`
pub fn keyslot(args: &[Bytes]) -> Outcome {
    Ok(key_slot(&args[2]).into())
}

/// `LOLWUT`
pub fn lolwut() -> Outcome {
    let version = env!("CARGO_PKG_VERSION");
    Ok(Frame::text(&format!("Squall {version}, as Redis ver. {REDIS_VERSION}\n")))
}
