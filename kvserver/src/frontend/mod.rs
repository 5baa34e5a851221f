//! The Redis front end: requests in, replies out. It reaches its node only through [`Cluster`].
//!
//! Each part uses only those below it:
//!
//! | part | responsibility |
//! |---|---|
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

mod clients;
mod cluster;
mod connection;
mod console;
mod front_end;
pub(crate) mod local;
mod log_start;
mod parser;
mod serve;
mod server;
mod server_info;
mod settings;
mod shared;
#[cfg(test)]
mod tests;
mod topology;
mod unix_socket;

pub(crate) use self::clients::Addresses;
pub use self::clients::{Clients, OutputBuffer};
pub use self::cluster::{BackendError, ClientSession};
pub(crate) use self::cluster::{
    BatchKind, Cluster, IsWanted, LeaderLoss, Part, Partitioner, SyncedCopies,
};
use self::connection::Connection;
pub(crate) use self::console::{Consent, ConsoleRequest, LineOutcome, Permission};
pub use self::front_end::FrontEnd;
pub(crate) use self::log_start::{EntryId, LogStart};
pub use self::parser::{ProtocolError, Request, RequestParser};
pub use self::server::{RedisServer, protected_mode_refusal};
pub use self::server_info::ServerInfo;
pub(crate) use self::server_info::{PartitionInfo, StoreStats};
pub use self::settings::FrontEndOptions;
pub(crate) use self::settings::NodeLimits;
pub(crate) use self::shared::{
    ApplyObserver, Backlog, BroadcastRequest, Completed, KeyPage, KeyRequest, KeyStep, Notice,
    NoticePage, Outcomes, SharedState, VACANCY_RELIED_ON,
};
pub(crate) use self::topology::{ClientAddresses, Leaders, LedSlots, Member, Port, Topology};
pub(crate) use self::unix_socket::UnixSocket;

/// Returns this node's wall clock.
fn unix_time() -> std::time::Duration {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}
