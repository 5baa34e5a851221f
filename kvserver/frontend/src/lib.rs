//! The Redis front end: requests in, replies out. It reaches its node only through [`Cluster`].
//!
//! Each part uses only those below it:
//!
//! | part | responsibility |
//! |---|---|
//! | `compat` | Released items that the server itself does not use. |
//! | `server`, `console` | Open connections: for a socket, and for a request of the console. |
//! | `serve` | The loop that checks and dispatches the requests of one connection. |
//! | `local` | The commands that a connection executes itself. |
//! | `connection` | One connection's state, and the way of its commands to the cluster. |
//! | `front_end`, `settings` | What all connections of a node use, and their settings. |
//! | `shared` | The state that connections share, also with the applier and the other nodes. |
//! | `clients` | Each client's socket, buffers and mailbox. |
//! | `cluster`, `server_info`, `topology` | The interface to the node; what the node reports. |
//! | `unix_socket` | The listener for clients on this host, and its file. |
//! | `parser` | Decodes requests. |
//! | `change_feed` | Recent changes, for watchers. |
//! | `log_start`, `trace_parent` | Positions in the log, and in a client's trace. |
//! | `sync` | The locks that may be held across a wait. |
//!
//! This crate is a part of `squall-kvserver`. Programs use the items that that crate re-exports;
//! the others change without notice.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "most items are public only for `squall-kvserver`")]

pub mod change_feed;
mod clients;
mod cluster;
mod compat;
mod connection;
mod console;
mod front_end;
mod local;
mod log_start;
mod parser;
mod serve;
mod server;
mod server_info;
mod settings;
mod shared;
pub mod sync;
#[cfg(test)]
mod tests;
mod topology;
mod trace_parent;
mod unix_socket;

pub use self::clients::{Addresses, Clients, OutputBuffer};
pub use self::cluster::{
    BackendError, BatchKind, Broadcaster, ClientSession, Cluster, Division, Executor, Feeds,
    IsWanted, LeaderLoss, Part, Replication, Route, Routing, Selected, Status, SyncedCopies,
};
pub use self::compat::Backend;
use self::connection::Connection;
pub use self::console::{Consent, ConsoleRequest, LineOutcome, Permission};
pub use self::front_end::FrontEnd;
pub use self::local::memory::ResidentMemory;
pub use self::log_start::{EntryId, LogStart};
pub use self::parser::{ProtocolError, Request, RequestParser};
pub use self::server::{RedisServer, protected_mode_refusal};
pub use self::server_info::{PartitionInfo, ServerInfo, StoreStats};
pub use self::settings::{FrontEndOptions, NodeLimits};
pub use self::shared::{
    ApplyObserver, Backlog, BroadcastRequest, Completed, FixedWorkers, KeyPage, KeyRequest,
    KeyStep, MAIN_WORKER, MovableTask, Notice, NoticePage, Outcomes, PerWorker, SharedState,
    TaskKind, VACANCY_RELIED_ON, Workers, audit, return_to_main_worker, serving_workers,
};
pub use self::topology::{
    Claim, ClientAddresses, Leaders, LedSlots, Member, OwnSlots, Port, Topology,
};
pub use self::trace_parent::TraceParent;
pub use self::unix_socket::UnixSocket;

/// Returns this node's wall clock.
fn unix_time() -> std::time::Duration {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}
