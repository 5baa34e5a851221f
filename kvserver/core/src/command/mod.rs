//! The commands: their table, parsing and execution.
//!
//! The node that receives a request looks it up in `table.rs` and parses it (`call.rs`). Commands
//! about the connection run in the server's front end. Those of the store have one file for each type, in
//! the shape that `prelude.rs` describes. They are deterministic: the store and the log entry
//! decide the reply and the new state. Error texts are those of Redis 7.0.
//!
//! A command that can take long lets consensus continue. The iterators of collections and
//! `paced` yield; other long work runs in `offload_if`.

pub mod acl;
mod batch;
mod bitmap;
pub mod budget;
mod call;
mod collection;
mod context;
mod dump;
mod eviction;
mod expiry;
mod geo;
mod geohash;
mod hash;
mod hyperloglog;
mod key;
mod list;
mod local;
mod long_double;
pub mod migrate;
mod object;
mod panics;
pub mod prelude;
mod put_back;
mod range;
mod refusal;
mod released;
mod script;
mod server;
mod set;
mod shortage;
mod sort;
mod sorted_set;
mod spec;
mod stream;
mod stream_group;
mod string;
mod table;
#[cfg(test)]
mod tests;
mod transaction;
mod unlogged;
mod users;
mod version;

pub use batch::{Batch, Caller, Owner, PENDING, Waiting};
pub use call::Call;
pub use collection::REPEATED_BYTES_MAX;
pub(crate) use context::Blocking;
pub use context::{Random, ScriptObserver, Wait};
pub use local::{Local, Topic};
pub use object::example;
use prelude::{Bytes, Frame, Protocol, Reader, Writer, error};
pub(crate) use put_back::attach_receipt;
pub use put_back::detach_receipt;
pub use range::Range;
pub use refusal::{Refusal, refusal_reply};
pub use released::{ConnectionCommand, Kind, Read, Write};
pub use shortage::Shortage;
pub use spec::{KeySpec, NUMBERS, Search, Spec, flag};
pub use squall_api::cost::{LONG_COST, is_large_message, size_cost};
use squall_api::limits::Limits;
use squall_resp::Reply;
pub use transaction::{Guard, guarded, transaction};
pub(crate) use unlogged::Unlogged;
pub use unlogged::{LOADS, WRITES};

use crate::store::Store;

/// The inputs of a command that the leader stamps into the log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Context {
    /// The time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The length that a string may grow to.
    pub value_bytes_max: u64,
}

/// Returns all commands, sorted by name.
pub fn table() -> &'static [Spec] {
    table::COMMANDS
}

/// Looks up the command of a request, ignoring case.
///
/// # Errors
/// The reply for an unknown command or a wrong number of arguments.
pub fn find(arguments: &[Bytes]) -> Result<&'static Spec, Reply> {
    let spec = Spec::of(arguments)?.check_arity(arguments.len())?;
    let parent = Spec::named(&arguments[0]).filter(|parent| parent.kind() == spec.kind());
    Ok(parent.unwrap_or(spec))
}

/// Looks up a command, and runs all checks that need no store. Call it before proposing.
///
/// # Errors
/// The error reply for the client.
pub fn validate(arguments: &[Bytes], limits: &Limits) -> Result<&'static Spec, Reply> {
    let call = Call::find(arguments.to_vec())?;
    call.check_limits(limits)?;
    call.check()?;
    find(arguments)
}

/// Whether a command may make the store larger. Only such commands are refused when it is full.
pub fn may_grow(arguments: &[Bytes]) -> bool {
    Batch::from(vec![arguments.to_vec()]).has(flag::DENYOOM)
}

/// Executes a command of the store. Any other command gets an error reply.
pub fn execute(store: &mut Store, context: &Context, arguments: &[Bytes]) -> Reply {
    let mut engine = squall_script::Engine::default();
    let mut db = Writer::new(store, &mut engine, context, 0);
    let reply = of_the_store(arguments).map_or_else(Reply::from, |call| call.run(&mut db).into());
    store.messages.clear();
    reply
}

/// Executes a command that only reads. Any other command gets an error reply.
pub fn query(store: &Store, context: &Context, arguments: &[Bytes]) -> Reply {
    let (now_ms, protocol) = (context.now_ms, Protocol::Resp2);
    let db = Reader { store, database: store.selected(), now_ms, protocol, random: Random(now_ms) };
    of_the_store(arguments).map_or_else(Reply::from, |call| call.query(db).into())
}

fn of_the_store(arguments: &[Bytes]) -> Result<Call, Frame> {
    match Call::find(arguments.to_vec())? {
        call if call.spec.action.local.is_some() => {
            Err(error!("ERR '{}' is not a command of the store", call.spec.word))
        }
        call => Ok(call),
    }
}

fn key_too_long(bytes: u64, limits: &Limits) -> Frame {
    error!("ERR key is {bytes} bytes, the limit is {} (key_bytes_max)", limits.key_bytes_max)
}

fn value_too_long(bytes: u64, value_bytes_max: u64) -> Frame {
    error!("ERR value is {bytes} bytes, the limit is {value_bytes_max} (value_bytes_max)")
}
