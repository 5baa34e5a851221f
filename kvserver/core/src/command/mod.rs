//! The commands: their table, parsing and execution.
//!
//! The node that receives a request looks it up in `table.rs`, and parses it into a [`Call`].
//! Commands about the connection run in the server's front end ([`Local`]). The others travel to
//! the store in a [`Batch`]. Each is a function in the shape that `prelude.rs` describes. They are
//! deterministic: the store and the log entry decide the reply and the new state.
//! Error texts are those of Redis 7.0.
//!
//! | files | job |
//! |---|---|
//! | `data_types/`, `keyspace/`, `server.rs`, `users.rs` | The commands. |
//! | `prelude.rs`, `arguments.rs`, `errors.rs` | What they share. |
//! | `table.rs`, `spec.rs`, `lookup.rs` | The rows; their type; finding one. |
//! | `flags.rs`, `group.rs`, `key_spec.rs`, `local.rs` | The columns of a row. |
//! | `call.rs`, `batch/` | A parsed request; the requests of one entry or read. |
//! | `context.rs`, `random.rs`, `blocking.rs` | What a command runs on. |
//! | `transaction.rs`, `script*.rs`, `unlogged.rs` | Commands that run other commands. |
//! | `receipt.rs`, `put_back/` | Undoes a blocking command whose client has left. |
//! | `reach.rs`, `partition.rs` | Which partition runs a call; the commands of a split. |
//! | `across/` | Locks, and the requests that use several partitions. |
//! | `marker.rs` | The frames that stand in the place of a reply. |
//! | `values.rs` | Which values a call needs in memory. |
//! | `acl/`, `budget.rs`, `quota.rs` | Permissions; the memory of an entry, and of a user. |
//! | `shortage.rs`, `refusal.rs`, `panics.rs` | Full memory or disks; oversized requests; bugs. |
//!
//! A command that can take long lets consensus continue. The iterators of collections and
//! `paced` yield; other long work runs in `offload_if`.

pub mod acl;
mod across;
mod arguments;
mod batch;
mod blocking;
pub mod budget;
mod call;
mod context;
mod data_types;
mod errors;
mod flags;
mod group;
mod key_spec;
mod keyspace;
mod local;
mod lookup;
mod marker;
pub mod migrate;
mod panics;
mod partition;
pub mod prelude;
mod put_back;
mod quota;
mod random;
mod reach;
mod receipt;
mod refusal;
mod script;
mod script_host;
mod server;
mod shortage;
mod spec;
mod table;
#[cfg(test)]
pub(crate) mod tests;
mod transaction;
mod unlogged;
mod users;
mod values;

pub use across::{
    Composite, Confirmation, Demand, DraftRequest, Drafting, Finding, Listener, Located,
    Performance, Replacement, Scene, Setup, Stage, Stamp, Wanted,
};
pub use batch::{Batch, Caller, Owner, Waiting};
pub(crate) use blocking::{Blocking, Wait};
pub use call::Call;
pub use context::Context;
pub(crate) use context::REDIS_STRING_BYTES_MAX;
pub use data_types::collection::REPEATED_BYTES_MAX;
pub use flags::{Flags, flag};
pub use group::Group;
pub use key_spec::{KeySpec, Search};
pub use keyspace::database::{cursor_of_slot, scanned_slot};
pub use keyspace::debug::example;
pub use keyspace::range::{Range, merge_ranges};
pub use keyspace::revision::SEVERAL_REVISIONS;
pub use keyspace::slots::merge_slot_stats;
pub use local::{ClusterCommand, Local, SentinelCommand, Topic};
pub use lookup::NUMBERS;
pub(crate) use marker::Marker;
pub use marker::{Elsewhere, Place};
pub use partition::{Seal, encode_layout};
pub use put_back::Settlement;
pub use random::Random;
pub use reach::{Footprint, Merge, Reach, Slots};
pub(crate) use receipt::{attach_delivery_mode, attach_receipt};
pub use receipt::{detach_delivery_mode, detach_receipt};
pub use refusal::{Refusal, refusal_reply};
pub use script::is_step_limit_error;
pub(crate) use script_host::Obstacle;
use script_host::ScriptCost;
pub use script_host::{ScriptFlush, ScriptObserver};
pub use shortage::Shortage;
pub use spec::{Action, Spec};
pub use squall_api::cost::{LONG_COST, is_large_message, size_cost};
pub use table::Internal;
pub use transaction::{Guard, guarded, transaction};
pub use unlogged::NeedsLog;
pub(crate) use unlogged::Unlogged;

/// Returns all commands, sorted by name.
pub fn table() -> &'static [Spec] {
    table::COMMANDS
}
