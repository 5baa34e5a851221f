//! The commands whose reply depends on neither connection nor cluster. Most refuse something that
//! Redis has, and say what to do instead.

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, SYNTAX_ERROR, ensure, integer, is, keyword};
use squall_kvserver_core::store::hash::key_slot;
use squall_resp::Frame;

/// `ACL LOAD` and `ACL SAVE`.
pub const NO_ACL_FILE: Frame = Frame::error(
    "ERR This Redis instance is not configured to use an ACL file. The cluster stores each \
     ACL SETUSER durably.",
);

/// `CONFIG REWRITE`
pub const NO_CONFIG_REWRITE: Frame =
    Frame::error("ERR a node never writes its configuration file: edit the file");

/// `IMPORT`
pub const NO_IMPORT: Frame =
    Frame::error("ERR IMPORT is not available at the Redis port; use `kvctl import`");

/// `MODULE LOAD`, `MODULE LOADEX` and `MODULE UNLOAD`.
pub const NO_MODULES: Frame = Frame::error(
    "ERR MODULE command not allowed: a node loads no modules. FUNCTION LOAD adds code in Lua.",
);

/// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [SAFE] [FAILOVER]`, or `SHUTDOWN ABORT`
pub fn shutdown(args: &[Bytes]) -> Outcome {
    let options = &args[1..];
    let has = |word| options.iter().any(|option| is(option, word));
    ensure!(
        options.is_empty() || !options.iter().all(|option| is(option, "ABORT")),
        "ERR No shutdown in progress."
    );
    let is_known = |option: &Bytes| {
        matches!(&*keyword(option), "NOSAVE" | "SAVE" | "NOW" | "FORCE" | "SAFE" | "FAILOVER")
    };
    ensure!(options.iter().all(is_known) && !(has("SAVE") && has("NOSAVE")), SYNTAX_ERROR);
    Err(Frame::error("ERR a client cannot stop a node: send SIGTERM to its process"))
}

/// `SCRIPT DEBUG YES | SYNC | NO`. A client that expects a debugger must not run its script.
pub fn script_debug(args: &[Bytes]) -> Outcome {
    match &*keyword(&args[2]) {
        "NO" => Ok(Frame::OK),
        "YES" | "SYNC" => Err(Frame::error(
            "ERR a script runs on all nodes, so it cannot pause in a debugger: watch its commands \
             with MONITOR",
        )),
        _ => Err(Frame::error("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    }
}

/// `CLUSTER KEYSLOT key`
pub fn keyslot(args: &[Bytes]) -> Outcome {
    Ok(key_slot(&args[2]).into())
}

/// `LOLWUT [VERSION version]`
pub fn lolwut(redis_version: &str, args: &[Bytes]) -> Outcome {
    if let [_, option, version, ..] = args
        && is(option, "VERSION")
    {
        integer(version)?;
    }
    let version = env!("CARGO_PKG_VERSION");
    Ok(Frame::text(&format!("Squall {version}, as Redis ver. {redis_version}\n")))
}
