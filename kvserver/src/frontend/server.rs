//! The Redis listener: one task accepts, and one serves each connection.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use squall_rpc::tls::{Admission, Stream};

use super::local::config::Tunable;
use super::{Connection, FrontEnd, OutputBuffer, protected_mode_refusal};
use crate::lock;

/// The pause after a failed accept. The usual cause, too many open files, persists for a while.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// The limits for draining the input of a connection that the server closes.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The timeout of the TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// The time that connections get to finish when the server stops.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// A running listener. Dropping it does not stop it; see [`RedisServer::stop`].
#[derive(Debug)]
pub struct RedisServer {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    stopping: bool,
    accepting: bool,
    next: u64,
    connections: BTreeMap<u64, Arc<Stream>>,
}

impl RedisServer {
    /// Starts to accept connections on `listener`.
    ///
    /// # Errors
    /// If the listener has no address.
    pub fn start(listener: TcpListener, front_end: Arc<FrontEnd>) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared::default());
        lock(&shared.state).accepting = true;
        let accepting = shared.clone();
        squall_hook::spawn_named("redis-accept", move || {
            accept_all(&listener, &front_end, &accepting);
            // Close first, so that no client can connect after `stop` returns.
            drop(listener);
            lock(&accepting.state).accepting = false;
            accepting.changed.notify_all();
        });
        Ok(Self { address, shared })
    }

    /// Returns the address that it listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting, and closes all connections. Received requests get their replies, unless the
    /// client keeps sending or does not read for more than 5 s.
    ///
    /// # Blocking
    /// Up to 5 s, and until the backend has finished its requests.
    pub fn stop(&self) {
        self.stop_with(|| ());
    }

    /// As [`Self::stop`]. After the grace period it disconnects the clients and calls `interrupt`.
    pub(crate) fn stop_with(&self, interrupt: impl FnOnce()) {
        let mut state = lock(&self.shared.state);
        state.stopping = true;
        for stream in state.connections.values() {
            // Wakes the reader. An error means that the connection is closed already.
            let _ = stream.socket().shutdown(Shutdown::Read);
        }
        if state.accepting {
            // Wakes the acceptor.
            drop(state);
            let _ = TcpStream::connect_timeout(&self.wake_address(), Duration::from_secs(1));
            state = lock(&self.shared.state);
        }
        let busy = |state: &mut State| state.accepting || !state.connections.is_empty();
        let waited = self.shared.changed.wait_timeout_while(state, STOP_GRACE, busy);
        let (state, grace) = waited.unwrap_or_else(PoisonError::into_inner);
        for stream in state.connections.values() {
            let _ = stream.socket().shutdown(Shutdown::Both);
        }
        drop(state);
        if grace.timed_out() {
            interrupt();
        }
        drop(self.shared.changed.wait_while(lock(&self.shared.state), busy));
    }

    /// Returns the listener's address as seen from this host.
    fn wake_address(&self) -> SocketAddr {
        let ip = match self.address.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
            ip => ip,
        };
        SocketAddr::new(ip, self.address.port())
    }
}

fn accept_all(listener: &TcpListener, front_end: &Arc<FrontEnd>, shared: &Arc<Shared>) {
    let mut failing = false;
    loop {
        let accepted = listener.accept();
        if lock(&shared.state).stopping {
            return;
        }
        match accepted {
            Ok((stream, peer)) => {
                failing = false;
                accept(stream, peer, front_end, shared);
            }
            Err(error) => {
                // Failures come in bursts: log only the first.
                if !failing {
                    log::warn!("accepting a Redis connection: {error}");
                }
                failing = true;
                std::thread::sleep(ACCEPT_RETRY);
            }
        }
    }
}

/// Starts to serve a connection, or refuses it with a message.
fn accept(stream: TcpStream, peer: SocketAddr, front_end: &Arc<FrontEnd>, shared: &Arc<Shared>) {
    let stream = Arc::new(Stream::new(stream));
    let mut state = lock(&shared.state);
    let id = state.next;
    state.next += 1;
    state.connections.insert(id, stream.clone());
    let connections = state.connections.len();
    drop(state);
    let is_closed = !front_end.hub.access.default_user().accepts(None);
    let connections_max = front_end.config.get(Tunable::ConnectionsMax) as usize;
    let refusal = match protected_mode_refusal(peer.ip(), is_closed) {
        None if connections > connections_max => Some(format!(
            "-ERR max number of clients reached: {connections_max} (connections_max)\r\n"
        )),
        refusal => refusal.map(str::to_owned),
    };
    let (front_end, ending) = (front_end.clone(), shared.clone());
    squall_hook::spawn_named(format!("redis-{peer}"), move || {
        let result = encrypt(&stream, &front_end).and_then(|()| match refusal {
            Some(refusal) => (&*stream).write_all(refusal.as_bytes()),
            None => serve(&stream, peer, &front_end),
        });
        if let Err(error) = result {
            log::debug!("connection of Redis client {peer}: {error}");
        }
        linger(&stream);
        lock(&ending.state).connections.remove(&id);
        ending.changed.notify_all();
    });
}

/// Runs the TLS handshake, if TLS is configured.
#[inline(never)] // Its frame would deepen the stack of every connection.
fn encrypt(stream: &Stream, front_end: &FrontEnd) -> io::Result<()> {
    let Some(tls) = &front_end.options().tls else { return Ok(()) };
    stream.accept(tls, Admission::Anybody, Instant::now() + HANDSHAKE_MAX)?;
    stream.socket().set_read_timeout(None)
}

fn serve(stream: &Arc<Stream>, peer: SocketAddr, front_end: &FrontEnd) -> io::Result<()> {
    // Replies are batched already, so Nagle's algorithm would only delay them.
    stream.socket().set_nodelay(true)?;
    let seconds = |tunable| {
        Some(Duration::from_secs(front_end.config.get(tunable) as u64))
            .filter(|time| !time.is_zero())
    };
    if let Some(time) = seconds(Tunable::KeepaliveSeconds) {
        // As in Redis: a dead peer is detected after twice this time.
        let interval = (time / 3).max(Duration::from_secs(1));
        let keepalive =
            socket2::TcpKeepalive::new().with_time(time).with_interval(interval).with_retries(3);
        socket2::SockRef::from(stream.socket()).set_tcp_keepalive(&keepalive)?;
    }
    let idle_timeout = seconds(Tunable::IdleTimeoutSeconds);
    if idle_timeout.is_some() {
        stream.socket().set_read_timeout(idle_timeout)?;
    }
    let local = stream.socket().local_addr()?;
    let (clients, bytes_max) = (front_end.clients(), front_end.options().output_bytes_max);
    let client = clients.enter([peer, local], Some(stream.clone()), bytes_max);
    let mut writer = OutputBuffer::of_client(stream.clone(), &client, bytes_max, idle_timeout)
        .inspect_err(|_| clients.leave(&client))?;
    let result = Connection::new(front_end, &mut writer, client.clone()).run(&mut &*client);
    writer.finish();
    result
}

/// Drains the input before the close. Unread input would cause a reset, which discards replies that
/// the client has not read yet.
fn linger(stream: &Stream) {
    let give_up_at = Instant::now() + LINGER;
    let mut discarded = 0;
    // Not on the stack, where it would cost every connection a page.
    let mut buffer = vec![0; 4096];
    // An error means that the connection is closed already.
    let ended = stream.end().and_then(|()| stream.socket().set_read_timeout(Some(LINGER)));
    while ended.is_ok() && discarded < LINGER_BYTES_MAX && Instant::now() < give_up_at {
        match stream.socket().read(&mut buffer) {
            Ok(0) | Err(_) => return,
            Ok(received) => discarded += received,
        }
    }
}
