//! The Redis protocol: requests in, replies out, and the loop that serves one connection.
//!
//! [`RequestParser`] decodes requests. [`FrontEnd`] serves
//! connections, and passes the commands of the store ([`squall_kvserver_core::command`]) to a [`Backend`].

#[path = "shared/access.rs"]
mod access;
#[path = "shared/activity.rs"]
mod activity;
#[path = "cluster.rs"]
mod backend;
#[path = "connection/blocking.rs"]
mod blocking;
#[path = "clients/memory.rs"]
mod client_memory;
#[path = "clients/client.rs"]
mod clients;
#[path = "console/clip.rs"]
mod clip;
#[path = "connection/mod.rs"]
mod connection;
mod front_end;
#[path = "shared/mod.rs"]
mod hub;
#[path = "shared/key_use.rs"]
mod key_use;
pub(crate) mod local;
#[path = "shared/meter.rs"]
mod meter;
#[path = "shared/applier.rs"]
mod observer;
#[path = "connection/reply_writer.rs"]
mod output;
#[path = "clients/output_buffer.rs"]
mod output_buffer;
#[path = "connection/own_writes.rs"]
mod own_writes;
#[path = "parser/mod.rs"]
mod parser;
#[path = "clients/input.rs"]
mod read_ahead;
#[path = "connection/shortage.rs"]
mod refusals;
mod server;
#[path = "shared/subscribers.rs"]
mod subscribers;
#[cfg(test)]
mod tests;
#[path = "shared/tracking/mod.rs"]
mod tracking;
#[path = "connection/auth.rs"]
mod unconfirmed;
#[path = "console/mod.rs"]
mod visit;
#[path = "connection/waiting.rs"]
mod waiting;

pub(crate) use activity::{Completed, Outcomes};
pub use backend::{Backend, BackendError, ClientSession};
pub(crate) use backend::{Cluster, IsWanted};
pub use clients::Clients;
pub(crate) use connection::Connection;
pub(crate) use front_end::NodeLimits;
pub use front_end::{FrontEnd, FrontEndOptions, protected_mode_refusal};
pub(crate) use hub::Hub;
pub use local::info::ServerInfo;
pub(crate) use local::info::StoreFigures;
pub use output_buffer::OutputBuffer;
pub use parser::{ProtocolError, Request, RequestParser};
pub use server::RedisServer;
pub(crate) use visit::{Right, Visit};

/// Returns this node's wall clock.
fn unix_time() -> std::time::Duration {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}
