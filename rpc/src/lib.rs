//! Framed, checksummed, multiplexed remote calls in blocking style over `std::net`.
//!
//! A [`Server`] passes requests to a [`Handler`]. A [`Client`] represents one peer:
//! [`Client::call`] waits for a response, [`Client::notify`] does not. Calls share a connection and
//! complete in any order. Both ends are blocking code.
//!
//! With the default feature `fibers`, every task is a fiber, and the program links Squall's libc
//! hooks. Without it, every task is a thread: two per connection, and one per request in a server.
//!
//! - `frame`: framing and checksums.
//! - `handshake`: admission.
//! - `write_half`: the send queue, back-pressure and heartbeats.
//! - `server`, `client`: the two receiving halves.
//! - `tls`: optional encryption.
//! - `proto`, `method`: message bodies and method numbers.
//!
//! A peer cannot cause a panic, an overflow or an unbounded allocation. A request that may have
//! been sent is never repeated. Every wait ends at a deadline or with the connection.
//!
//! ```
//! use std::{sync::Arc, time::Duration};
//! use bytes::Bytes;
//! use squall_rpc::{CallContext, Client, ClientConfig, Handler, LocalIdentity, Method};
//! use squall_rpc::{Server, ServerConfig, Status};
//!
//! struct Echo;
//! impl Handler for Echo {
//!     fn call(&self, _: &CallContext, body: Bytes) -> Result<Bytes, Status> {
//!         Ok(body)
//!     }
//!     fn notify(&self, _: &CallContext, _: Bytes) {}
//! }
//!
//! let node = |node_id| LocalIdentity { cluster_id: [1; 16], node_id, feature_level: 0 };
//! let any_port = ([127, 0, 0, 1], 0).into();
//! let server = Server::bind(any_port, ServerConfig::default(), node(1), Arc::new(Echo))?;
//! let client = Client::new(server.local_addr(), ClientConfig::default(), node(2))?;
//! let response = client.call(Method(1_000), "hello".into(), Duration::from_secs(5), 0)?;
//! assert_eq!(response, "hello");
//! client.close();
//! server.shutdown();
//! # Ok::<(), squall_rpc::RpcError>(())
//! ```

#![forbid(unsafe_code)]

mod certificates;
mod client;
mod config;
mod endpoint;
mod error;
mod expiry;
pub mod frame;
mod handshake;
#[doc(hidden)]
pub mod listener;
mod method;
mod metrics;
pub mod proto;
#[doc(hidden)]
pub mod runtime;
mod server;
mod stream;
#[doc(hidden)]
pub mod sync;
pub mod tls;
mod write_half;
mod x509;

pub use client::Client;
pub use config::{BODY_BYTES_MAX_DEFAULT, ClientConfig, ServerConfig};
pub use endpoint::Endpoint;
pub use error::{CloseReason, RpcError, Status, StatusCode};
pub use handshake::{LocalIdentity, PROTOCOL_VERSION, PROTOCOL_VERSION_MIN, PeerIdentity};
pub use method::Method;
pub use metrics::RpcMetrics;
#[doc(hidden)]
pub use server::ConnectionEvent;
pub use server::{CallContext, Handler, Server};

/// The `trace_id` of a call that belongs to no trace.
#[doc(hidden)]
pub const UNTRACED: u64 = 0;
