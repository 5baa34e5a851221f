//! The Redis listener: one task accepts, and one serves each connection. This file owns the socket
//! from the accept to the close; `serve.rs` speaks the protocol in between.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use socket2::{SockRef, TcpKeepalive};
use squall_rpc::listener::AcceptWaker;
use squall_rpc::tls::Stream;

use super::clients::{Client, Dismissal, OutputBuffer};
use super::serve::serve;
use super::settings::Tunable;
use super::shared::audit::{Actor, Event, Line, Outcome};
use super::shared::{MovableTask, TaskKind};
use super::{Addresses, Connection, FrontEnd, Port, UnixSocket};
use crate::sync::{Condvar, StdMutex};

/// The pause after a failed accept. The usual cause, too many open files, persists for a while.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// The limits for draining the input of a connection that the server closes.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES_MAX: usize = 16 * 1024 * 1024;
const LINGER_READ_BYTES: usize = 4096;
/// The timeout of the TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 3;
/// The time that connections get to finish when the server stops.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// A running listener. Dropping it does not stop it; see [`RedisServer::stop`].
#[derive(Debug)]
pub struct RedisServer {
    address: SocketAddr,
    accept_waker: AcceptWaker,
    /// Its clients are served like those of the port.
    unix_socket: Option<Arc<UnixSocket>>,
    tasks: Arc<Tasks>,
}

/// Waits for the next client of a listener.
trait Accept: Fn() -> io::Result<(TcpStream, Addresses)> {}
impl<F: Fn() -> io::Result<(TcpStream, Addresses)>> Accept for F {}

/// The tasks that [`RedisServer::stop`] waits for.
#[derive(Debug, Default)]
struct Tasks {
    state: StdMutex<TaskState>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct TaskState {
    is_stopping: bool,
    acceptors: usize,
    /// Also those that are being refused, or are in their handshake or their close.
    connections: BTreeMap<u64, Arc<Stream>>,
    next_key: u64,
}

impl TaskState {
    fn is_busy(&mut self) -> bool {
        self.acceptors > 0 || !self.connections.is_empty()
    }

    fn shut_down_connections(&self, how: Shutdown) {
        for stream in self.connections.values() {
            // An error means that the connection is closed already.
            _ = stream.socket().shutdown(how);
        }
    }
}

impl RedisServer {
    /// Starts to accept connections on `listener`.
    ///
    /// # Errors
    /// If the listener has no address.
    pub fn start(listener: TcpListener, front_end: Arc<FrontEnd>) -> io::Result<Self> {
        Self::start_as(Port::Redis, listener, front_end)
    }

    /// As [`Self::start`], for any of the ports.
    #[doc(hidden)]
    pub fn start_as(
        port: Port,
        listener: TcpListener,
        front_end: Arc<FrontEnd>,
    ) -> io::Result<Self> {
        let local = listener.local_addr()?;
        let listener = Arc::new(listener);
        let accept_waker = AcceptWaker::new(&listener);
        let server =
            Self { address: local, accept_waker, unix_socket: None, tasks: Arc::default() };
        server.spawn_acceptor(front_end, move || {
            let (socket, peer) = listener.accept()?;
            Ok((socket, Addresses { peer, local, port, socket_path: None }))
        });
        Ok(server)
    }

    /// Starts to accept connections on `listener`, too.
    #[doc(hidden)]
    pub fn add_unix_socket(&mut self, listener: UnixSocket, front_end: Arc<FrontEnd>) {
        let listener = Arc::clone(self.unix_socket.insert(Arc::new(listener)));
        let addresses = Addresses {
            peer: (Ipv4Addr::LOCALHOST, 0).into(),
            local: self.address,
            port: Port::Redis,
            socket_path: Some(Arc::clone(&listener.path)),
        };
        self.spawn_acceptor(front_end, move || Ok((listener.accept()?, addresses.clone())));
    }

    fn spawn_acceptor(&self, front: Arc<FrontEnd>, accept: impl Accept + Send + 'static) {
        let tasks = Arc::clone(&self.tasks);
        tasks.state.lock().acceptors += 1;
        squall_hook::spawn_named("redis-accept", move || {
            // This closes the listener, so that no client can connect after `stop` returns.
            accept_all(accept, &front, &tasks);
            tasks.state.lock().acceptors -= 1;
            tasks.ended.notify_all();
        });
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
        Self::stop_all(std::slice::from_ref(self), || ());
    }

    /// As [`Self::stop`], with one grace period for all. After it, this disconnects the remaining
    /// clients and calls `interrupt`.
    #[doc(hidden)]
    pub fn stop_all(servers: &[Self], interrupt: impl FnOnce()) {
        for server in servers {
            server.end_input();
        }
        let grace_end = Instant::now() + STOP_GRACE;
        let mut is_late = false;
        for Tasks { state, ended } in servers.iter().map(|server| &*server.tasks) {
            let left = grace_end.saturating_duration_since(Instant::now());
            let (mut tasks, _) = ended.wait_timeout_while(state.lock(), left, TaskState::is_busy);
            is_late |= tasks.is_busy();
            tasks.shut_down_connections(Shutdown::Both);
        }
        if is_late {
            interrupt();
        }
        for Tasks { state, ended } in servers.iter().map(|server| &*server.tasks) {
            drop(ended.wait_while(state.lock(), TaskState::is_busy));
        }
    }

    /// Wakes the acceptor and the readers.
    fn end_input(&self) {
        let mut tasks = self.tasks.state.lock();
        tasks.is_stopping = true;
        tasks.shut_down_connections(Shutdown::Read);
        if tasks.acceptors > 0 {
            drop(tasks);
            self.wake_acceptors();
        }
    }

    fn wake_acceptors(&self) {
        if let Some(listener) = &self.unix_socket {
            listener.close();
        }
        self.accept_waker.wake();
    }
}

impl FrontEnd {
    /// Serves one connection until either side ends it. A subscriber receives its messages with
    /// the next reply; [`RedisServer`] sends them immediately.
    ///
    /// # Errors
    /// The errors of `reader` and `writer`. A protocol violation only gets an error reply.
    ///
    /// # Blocking
    /// For as long as the connection lasts.
    pub fn serve(
        &self,
        reader: &mut impl Read,
        mut writer: impl Write,
        peer: SocketAddr,
        local: SocketAddr,
    ) -> io::Result<()> {
        let addresses = Addresses { peer, local, port: Port::Redis, socket_path: None };
        serve(&mut Connection::without_socket(self, &mut writer, addresses), reader)
    }
}

/// Returns the error of Redis's protected mode: without a password only loopback clients connect.
pub fn protected_mode_refusal(peer: IpAddr, has_password: bool) -> Option<&'static str> {
    if has_password || peer.to_canonical().is_loopback() {
        return None;
    }
    Some(
        "-DENIED Squall is running in protected mode because no password is set. In this mode \
         connections are only accepted from the loopback interface. To connect from other \
         machines, set a password in the configuration file of every node, restart the nodes, and \
         authenticate with AUTH.\r\n",
    )
}

fn accept_all(accept: impl Accept, front: &Arc<FrontEnd>, tasks: &Arc<Tasks>) {
    let mut is_failing = false;
    loop {
        let accepted = accept();
        if tasks.state.lock().is_stopping {
            return;
        }
        match accepted {
            Ok((stream, addresses)) => {
                is_failing = false;
                spawn_connection(stream, addresses, front, tasks);
            }
            Err(error) => {
                // Failures come in bursts: log only the first.
                if !is_failing {
                    log::warn!("accepting a Redis connection: {error}");
                }
                is_failing = true;
                std::thread::sleep(ACCEPT_RETRY);
            }
        }
    }
}

/// Starts the task that serves a connection, or refuses it with a message.
fn spawn_connection(
    socket: TcpStream,
    addresses: Addresses,
    front: &Arc<FrontEnd>,
    tasks: &Arc<Tasks>,
) {
    let stream = Arc::new(Stream::new(socket));
    let mut state = tasks.state.lock();
    let key = state.next_key;
    state.next_key += 1;
    state.connections.insert(key, Arc::clone(&stream));
    let own_connections = state.connections.len();
    drop(state);
    // The clients of the other ports count, too.
    let connections = own_connections.max(front.clients().connected() + 1);
    let peer = addresses.peer;
    let refusal = refusal(front, peer, connections);
    if refusal.is_some() {
        front.clients().dismissals().count(Dismissal::Rejected);
    }
    let front = Arc::clone(front);
    let tasks = Arc::clone(tasks);
    // As in `CLIENT LIST`. The clients of a Unix socket all have the same address.
    let name = match addresses.socket_path {
        Some(_) => format!("redis-connection fd={}", stream.socket().as_raw_fd()),
        None => format!("redis-connection addr={peer}"),
    };
    squall_hook::spawn_named(name, move || {
        let _listed = Listed { tasks, key };
        let mut task = MovableTask::new(TaskKind::Connection);
        // Before the TLS handshake, which is long.
        front.shared.workers.follow(&mut task);
        let result = encrypt(&stream, &addresses, &front).and_then(|()| match refusal {
            Some(refusal) => refuse(&stream, &addresses, &front, &refusal),
            None => serve_socket(&stream, addresses, &front, task),
        });
        if let Err(error) = result {
            log::debug!("connection of Redis client {peer}: {error}");
        }
        linger(&stream);
    });
}

/// Closes a connection when its task ends. After a panic, its client would otherwise wait for ever.
struct Listed {
    tasks: Arc<Tasks>,
    key: u64,
}

impl Drop for Listed {
    fn drop(&mut self) {
        let stream = self.tasks.state.lock().connections.remove(&self.key);
        if let Some(stream) = stream.filter(|_| std::thread::panicking()) {
            // It fails only if the client has left.
            let _ = stream.socket().shutdown(std::net::Shutdown::Both);
        }
        self.tasks.ended.notify_all();
    }
}

/// Returns the encoded error for a client that may not connect. `connections` includes it.
fn refusal(front: &FrontEnd, peer: SocketAddr, connections: usize) -> Option<String> {
    let requires_login = !front.shared.access.default_user().accepts(None);
    if let Some(refusal) = protected_mode_refusal(peer.ip(), requires_login) {
        return Some(refusal.to_owned());
    }
    let connections_max = front.config.get(Tunable::ConnectionsMax) as usize;
    (connections > connections_max).then(|| {
        format!("-ERR max number of clients reached: {connections_max} (connections_max)\r\n")
    })
}

#[cold]
fn refuse(mut stream: &Stream, to: &Addresses, front: &FrontEnd, error: &str) -> io::Result<()> {
    audit_refusal(front, to, if error.starts_with("-DENIED") { "DENIED" } else { "LIMIT" });
    stream.write_all(error.as_bytes())
}

#[inline(never)] // As `encrypt`.
fn audit_refusal(front: &FrontEnd, addresses: &Addresses, code: &str) {
    if let Some(audit) = &front.shared.audit {
        let actor = Actor::at(addresses.peer, addresses.port.into());
        audit.add(Line::new(Event::Refusal, actor, Outcome::Refused(code.into())));
    }
}

/// Runs the TLS handshake, if TLS is configured and the connection can leave the host.
#[inline(never)] // Its frame would deepen the stack of every connection.
fn encrypt(stream: &Stream, addresses: &Addresses, front: &FrontEnd) -> io::Result<()> {
    if addresses.socket_path.is_some() {
        return Ok(());
    }
    let Some(tls) = &front.options().tls else { return Ok(()) };
    stream.accept_user(tls, Instant::now() + HANDSHAKE_MAX).inspect_err(|error| {
        // A health check that only connects ends with another error.
        if error.kind() == io::ErrorKind::InvalidData {
            audit_refusal(front, addresses, "TLS");
        }
    })?;
    stream.socket().set_read_timeout(None)
}

fn serve_socket(
    stream: &Arc<Stream>,
    addresses: Addresses,
    front: &FrontEnd,
    task: MovableTask,
) -> io::Result<()> {
    let (client, mut writer) = register(stream, addresses, front)?;
    let mut connection = Connection::new(front, &mut writer, Arc::clone(&client));
    connection.task = Some(task);
    connection.present_certificate();
    let result = serve(&mut connection, &mut &*client);
    drop(connection);
    writer.finish();
    result
}

/// Sets the socket's options, and adds its client to the list.
#[inline(never)] // As `encrypt`.
fn register(
    stream: &Arc<Stream>,
    mut addresses: Addresses,
    front: &FrontEnd,
) -> io::Result<(Arc<Client>, OutputBuffer)> {
    let socket = stream.socket();
    if addresses.socket_path.is_none() {
        // Replies are batched already, so Nagle's algorithm would only delay them.
        socket.set_nodelay(true)?;
        if let Some(idle_time) = duration_setting(front, Tunable::KeepaliveSeconds) {
            enable_keepalive(socket, idle_time)?;
        }
        // The listener may have any address of the host.
        addresses.local = socket.local_addr()?;
    }
    let idle_timeout = duration_setting(front, Tunable::IdleTimeoutSeconds);
    if idle_timeout.is_some() {
        socket.set_read_timeout(idle_timeout)?;
    }
    let bytes_max = front.options().output_bytes_max;
    let clients = front.clients();
    let client = clients.register(addresses, Some(Arc::clone(stream)));
    let writer = clients
        .output_buffer(Arc::clone(stream), &client, bytes_max, idle_timeout)
        .inspect_err(|_| clients.unregister(&client))?;
    Ok((client, writer))
}

/// Returns a setting in seconds that 0 turns off.
fn duration_setting(front: &FrontEnd, seconds: Tunable) -> Option<Duration> {
    let seconds = front.config.get(seconds) as u64;
    (seconds > 0).then(|| Duration::from_secs(seconds))
}

/// As in Redis, a dead peer is detected after twice `idle_time`.
fn enable_keepalive(socket: &TcpStream, idle_time: Duration) -> io::Result<()> {
    let interval = (idle_time / KEEPALIVE_PROBES).max(Duration::from_secs(1));
    let keepalive = TcpKeepalive::new()
        .with_time(idle_time)
        .with_interval(interval)
        .with_retries(KEEPALIVE_PROBES);
    SockRef::from(socket).set_tcp_keepalive(&keepalive)
}

/// Drains the input before the close. Unread input would cause a reset, which discards replies that
/// the client has not read yet.
fn linger(stream: &Stream) {
    let give_up_at = Instant::now() + LINGER;
    // Not on the stack, where it would cost every connection a page.
    let mut buffer = vec![0; LINGER_READ_BYTES];
    if stream.end().and_then(|()| stream.socket().set_read_timeout(Some(LINGER))).is_err() {
        // The connection is closed already.
        return;
    }
    let mut discarded = 0;
    while discarded < LINGER_BYTES_MAX && Instant::now() < give_up_at {
        match stream.socket().read(&mut buffer) {
            Ok(0) | Err(_) => return,
            Ok(received) => discarded += received,
        }
    }
}
