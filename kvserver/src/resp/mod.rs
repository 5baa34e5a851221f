//! The Redis protocol: requests in, replies out, and the loop that serves one connection.
//!
//! [`RequestParser`] decodes requests and [`Reply`] encodes results. [`FrontEnd`] serves
//! connections, and passes the commands of the store ([`crate::command`]) to a [`Backend`].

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
pub use parser::{Limits, ProtocolError, Refusal, Request, RequestParser, split_inline};
pub use server::RedisServer;
pub use squall_client::{Reply, RespClient};
pub use squall_resp::{DecodeError, Protocol};
pub(crate) use subscribers::Topic;
pub(crate) use visit::{Right, Visit};

/// The released name of [`OutputBuffer`].
#[deprecated = "use `OutputBuffer`"]
pub type BacklogWriter = OutputBuffer;

/// Returns this node's wall clock.
fn unix_time() -> std::time::Duration {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}
