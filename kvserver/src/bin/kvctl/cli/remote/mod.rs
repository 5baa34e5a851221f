//! A server that a URL names: a node's Redis port, or Redis itself.
//!
//! `url.rs` parses the URL, `tls.rs` reads certificates, `socket.rs` connects, and `connection.rs`
//! exchanges commands and replies.

mod connection;
mod socket;
mod tls;
mod url;

use std::time::Duration;

use anyhow::{Context, Result};

pub use connection::{Connection, LoginRefused};
pub use socket::Socket;
pub use tls::TlsOptions;
pub use url::{Address, Login, RedisUrl};

#[derive(Clone)]
pub struct Remote {
    pub url: RedisUrl,
    pub tls: TlsOptions,
}

impl Remote {
    /// Connects, authenticates and selects the database. `timeout` applies to each step of I/O.
    ///
    /// The cause of an error is an `io::Error` if a retry may succeed.
    pub fn connect(&self, timeout: Duration) -> Result<Connection> {
        self.connect_as(&self.url.login, timeout)
    }

    /// As [`Self::connect`], but ignores the URL's user, password and database.
    pub fn connect_as(&self, login: &Login, timeout: Duration) -> Result<Connection> {
        let socket = match &self.url.address {
            Address::Tcp(address) => Socket::tcp(address, timeout),
            Address::Tls(address) => {
                let name = self.tls.sni.as_ref().unwrap_or(&address.host);
                Socket::tls(address, name, self.tls.client_config()?, timeout)
            }
            Address::Unix(path) => Socket::unix(path),
        };
        let socket = socket.with_context(|| format!("cannot connect to {}", self.url))?;
        Connection::open(socket, login, timeout).with_context(|| format!("cannot use {}", self.url))
    }
}
