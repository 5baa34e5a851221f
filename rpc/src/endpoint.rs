//! Where a peer listens: an address or a name, and a port. Used by the client when it connects.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

/// A place at which a peer may listen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Endpoint {
    /// A fixed address.
    Address(SocketAddr),
    /// A host name and a port. The name is resolved for each new connection.
    Name(String, u16),
}

impl Endpoint {
    /// Returns the addresses, those of IPv4 first.
    ///
    /// # Errors
    /// The name cannot be resolved.
    ///
    /// # Blocking
    /// Suspends the fiber during name resolution.
    pub fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let mut addresses: Vec<_> = match self {
            Endpoint::Address(address) => vec![*address],
            Endpoint::Name(name, port) => (name.as_str(), *port).to_socket_addrs()?.collect(),
        };
        addresses.sort_by_key(SocketAddr::is_ipv6);
        Ok(addresses)
    }

    /// The address as far as it is known without a resolver.
    pub(crate) fn unresolved(&self) -> SocketAddr {
        match self {
            Endpoint::Address(address) => *address,
            Endpoint::Name(_, port) => SocketAddr::new(IpAddr::from([0; 4]), *port),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::Address(address) => address.fmt(out),
            Endpoint::Name(name, port) => write!(out, "{name}:{port}"),
        }
    }
}
