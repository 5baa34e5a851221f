//! The Redis protocol: requests in, replies out, and the loop that serves one connection.
//!
//! [`RequestParser`] decodes requests. [`FrontEnd`] serves
//! connections, and passes the commands of the store ([`squall_kvserver_core::command`]) to a [`Backend`].

mod access;
mod activity;
mod backend;
mod blocking;
mod client_memory;
mod clients;
mod clip;
mod connection;
mod front_end;
mod hub;
mod key_use;
pub(crate) mod local;
mod meter;
mod observer;
mod output;
mod output_buffer;
mod own_writes;
mod parser;
mod read_ahead;
mod refusals;
mod server;
mod subscribers;
#[cfg(test)]
mod tests;
mod tracking;
mod unconfirmed;
mod visit;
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
