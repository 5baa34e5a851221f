//! Interrupts a task that waits in `accept`, for which std has no function.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Weak};
use std::time::Duration;

use socket2::SockRef;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(50);

/// Wakes the task that accepts on a listener, when its server stops. It does not keep the listener
/// open.
#[derive(Debug)]
pub struct AcceptWaker(Weak<TcpListener>);

impl AcceptWaker {
    /// Creates the waker of `listener`.
    pub fn new(listener: &Arc<TcpListener>) -> Self {
        Self(Arc::downgrade(listener))
    }

    /// Makes the current or next `accept` return, with a connection or an error.
    ///
    /// # Blocking
    /// Up to 50 ms.
    pub fn wake(&self) {
        let Some(listener) = self.0.upgrade() else { return };
        // A connection fails if the host has lost the address. A shutdown is only the second
        // choice, because it also ends the copies of the listener that a program has kept.
        if !connect_to(&listener).is_ok_and(|client| is_within_host(&client)) {
            // An error means that it is shut down already.
            _ = SockRef::from(&*listener).shutdown(Shutdown::Read);
        }
    }
}

fn connect_to(listener: &TcpListener) -> io::Result<TcpStream> {
    let mut address = listener.local_addr()?;
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)
}

/// False if the address has moved to another host, whose listener has then got the connection.
fn is_within_host(client: &TcpStream) -> bool {
    match (client.local_addr(), client.peer_addr()) {
        (Ok(own), Ok(peer)) => peer.ip().is_loopback() || peer.ip() == own.ip(),
        _ => false,
    }
}
