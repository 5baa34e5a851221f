//! The serving side: accepts connections and passes their requests to a [`Handler`].
//!
//! Owns the listener, one task per connection and per request, and the limits per peer.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;

use crate::config::ServerConfig;
use crate::error::{CloseReason, RpcError, Status, StatusCode};
use crate::frame::{FrameReader, HEADER_BYTES, Header, Kind};
use crate::handshake::{self, LocalIdentity, Opening, PeerIdentity, Refusal};
use crate::listener::AcceptWaker;
use crate::method::Method;
use crate::metrics::{RpcMetrics, add, count};
use crate::proto::rpc::Goaway;
use crate::proto::rpc::goaway::Code;
use crate::runtime::{Placement, spawn_named};
use crate::stream::TimedStream;
use crate::sync::{Mutex, wait_until};
use crate::write_half::{Outgoing, WriteHalf};

/// Connections beyond `connections_max` that get a goaway. More are dropped.
const REFUSALS_MAX: usize = 64;
/// Without descriptors, an immediate retry of `accept` would fail again.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// The metadata of a request.
#[derive(Debug, Clone, Copy)]
pub struct CallContext {
    /// The sender, as admitted by the handshake.
    pub peer: PeerIdentity,
    /// The requested operation.
    pub method: Method,
    /// When the caller stops waiting.
    pub deadline: Option<Instant>,
    /// Follows the request through the cluster; 0: not traced.
    pub trace_id: u64,
}

/// A step in the life of a connection.
#[derive(Debug)]
#[doc(hidden)]
pub enum ConnectionEvent {
    /// Precedes its first request. `name` is the common name in the peer's certificate.
    Admitted {
        peer: PeerIdentity,
        name: Option<Vec<u8>>,
    },
    Refused(Code),
    TlsFailed,
    /// Follows its last request.
    Ended,
}

/// The application behind a server, shared by all its connections.
pub trait Handler: Send + Sync {
    /// Returns whether the cluster also has this id, as it does while its peers change to a new
    /// one. The server then responds with it, so that the peer learns no other.
    fn is_cluster_alias(&self, cluster_id: &[u8; 16]) -> bool {
        let _ = cluster_id;
        false
    }

    /// Admits a connection whose peer has the right cluster and version.
    ///
    /// # Errors
    /// The reason for a refusal, which the peer logs.
    fn admit(&self, peer: &PeerIdentity) -> Result<(), String> {
        let _ = peer;
        Ok(())
    }

    /// Serves a request in its own task. It may block, but should stop at the deadline, because
    /// [`Server::shutdown`] waits for it. A panic becomes [`StatusCode::Failed`].
    ///
    /// # Errors
    /// The error response. Its code guarantees whether anything was executed.
    fn call(&self, context: &CallContext, body: Bytes) -> Result<Bytes, Status>;

    /// Receives one-way messages in order, blocking their connection. A panic loses the message.
    fn notify(&self, context: &CallContext, body: Bytes);

    /// Returns what the task of a new connection calls before each request. If that moves the task
    /// to another worker, the connection and its requests run there.
    #[doc(hidden)]
    fn placer(&self) -> Box<dyn FnMut(Method) + '_> {
        Box::new(|_| ())
    }

    /// Follows the connection from `addr`, in that connection's task. It must not panic.
    #[doc(hidden)]
    fn observe(&self, addr: SocketAddr, event: ConnectionEvent) {
        let _ = (addr, event);
    }
}

/// A listening server. Dropping it stops it immediately; [`Server::shutdown`] drains it.
pub struct Server {
    shared: Arc<Shared>,
}

struct Shared {
    addr: SocketAddr,
    accept_waker: AcceptWaker,
    config: ServerConfig,
    local: LocalIdentity,
    handler: Arc<dyn Handler>,
    state: Mutex<State>,
    /// Notified when a connection's task ends and when the server stops.
    changed: Condvar,
}

struct State {
    stopping: bool,
    /// The accept task runs and holds the port.
    accepting: bool,
    connections: BTreeMap<u64, Arc<Connection>>,
    connections_ever: u64,
}

impl Server {
    /// Listens on `addr` (port 0: any free one) and serves until it is shut down.
    ///
    /// # Errors
    /// [`RpcError::BadConfig`], [`RpcError::Bind`].
    pub fn bind(
        addr: SocketAddr,
        config: ServerConfig,
        local: LocalIdentity,
        handler: Arc<dyn Handler>,
    ) -> Result<Server, RpcError> {
        config.validate()?;
        let bind_error = |error: io::Error| RpcError::Bind { addr, kind: error.kind() };
        let listener = Arc::new(TcpListener::bind(addr).map_err(bind_error)?);
        let addr = listener.local_addr().map_err(bind_error)?;
        let state = State {
            stopping: false,
            accepting: true,
            connections: BTreeMap::new(),
            connections_ever: 0,
        };
        let shared = Arc::new(Shared {
            addr,
            accept_waker: AcceptWaker::new(&listener),
            config,
            local,
            handler,
            state: Mutex::new(state),
            changed: Condvar::new(),
        });
        let accepting = shared.clone();
        spawn_named("rpc-accept", move || accepting.accept(listener));
        Ok(Server { shared })
    }

    /// Returns the bound address.
    pub fn local_addr(&self) -> SocketAddr {
        self.shared.addr
    }

    /// Returns the counters.
    pub fn metrics(&self) -> &RpcMetrics {
        &self.shared.config.metrics
    }

    /// Counts the open connections.
    pub fn connections(&self) -> usize {
        self.shared.state.lock().connections.len()
    }

    /// Stops accepting, sends a goaway to every peer and refuses new requests. Peers close after
    /// their last response; the server closes the rest after `drain_timeout`. Idempotent.
    ///
    /// # Blocking
    /// Suspends the fiber until all handlers and tasks have ended.
    pub fn shutdown(&self) {
        self.shutdown_with(|| ());
    }

    /// As [`Self::shutdown`]. Once the connections are closed, it calls `interrupt`, which must
    /// end the waits of the remaining handlers.
    #[doc(hidden)]
    pub fn shutdown_with(&self, interrupt: impl FnOnce()) {
        let connections = self.shared.stop();
        for connection in &connections {
            connection.notify_goaway();
        }
        let deadline = Instant::now() + self.shared.config.drain_timeout;
        self.shared.stop_accepting();
        self.shared.wait_ended(Some(deadline));
        for connection in &connections {
            connection.write_half.close(CloseReason::Local);
        }
        interrupt();
        self.shared.wait_ended(None);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        for connection in self.shared.stop() {
            connection.write_half.close(CloseReason::Local);
        }
        self.shared.accept_waker.wake();
    }
}

impl Shared {
    /// Prevents new connections and returns the open ones.
    fn stop(&self) -> Vec<Arc<Connection>> {
        let mut state = self.state.lock();
        state.stopping = true;
        let connections = state.connections.values().cloned().collect();
        drop(state);
        self.changed.notify_all();
        connections
    }

    /// # Blocking
    /// Until the accept task has ended.
    fn stop_accepting(&self) {
        self.accept_waker.wake();
        let mut state = self.state.lock();
        while state.accepting {
            state = wait_until(&self.changed, state, None).0;
        }
    }

    /// # Blocking
    /// Until every connection has ended or the deadline passes.
    fn wait_ended(&self, deadline: Option<Instant>) {
        let mut state = self.state.lock();
        let mut expired = false;
        while !state.connections.is_empty() && !expired {
            (state, expired) = wait_until(&self.changed, state, deadline);
        }
    }

    fn accept(self: &Arc<Self>, listener: Arc<TcpListener>) {
        loop {
            let accepted = listener.accept();
            let mut state = self.state.lock();
            if state.stopping {
                break;
            }
            match accepted {
                Ok((stream, addr)) => self.start(&mut state, stream, addr),
                Err(error) => {
                    log::warn!("rpc: cannot accept a connection on {}: {error}", self.addr);
                    let _ = wait_until(&self.changed, state, Some(Instant::now() + ACCEPT_RETRY));
                }
            }
        }
        // Release the port first: a caller may bind it again once `accepting` is false.
        drop(listener);
        self.state.lock().accepting = false;
        self.changed.notify_all();
    }

    fn start(self: &Arc<Self>, state: &mut State, stream: TcpStream, addr: SocketAddr) {
        let config = &self.config;
        let present = state.connections.len();
        if present >= config.connections_max.saturating_add(REFUSALS_MAX) {
            config.metrics.count_closed(CloseReason::PeerRefused(Code::TooManyConnections));
            log::debug!("rpc: dropping a connection from {addr}: {present} are open");
            return;
        }
        let stream = match TimedStream::new(stream, config.idle_timeout, config.write_stall_timeout)
        {
            Ok(stream) => stream,
            Err(reason) => {
                config.metrics.count_closed(reason);
                return;
            }
        };
        let connection = Arc::new(Connection {
            addr,
            write_half: WriteHalf::new(config.queue_bytes_max),
            in_flight: InFlight::default(),
            greeted: AtomicBool::new(false),
            going_away: AtomicBool::new(false),
        });
        connection.write_half.attach(stream.clone());
        let id = state.connections_ever;
        let task = {
            let shared = self.clone();
            let connection = connection.clone();
            let over_limit = present >= config.connections_max;
            move || shared.run(id, &connection, stream, over_limit)
        };
        spawn_named(format!("rpc-server addr={addr}"), task);
        state.connections_ever += 1;
        state.connections.insert(id, connection);
    }

    /// The task of a connection.
    fn run(
        self: &Arc<Self>,
        id: u64,
        connection: &Arc<Connection>,
        stream: TimedStream,
        over_limit: bool,
    ) {
        let end = self.serve(connection, stream, over_limit);
        let reason = connection.write_half.close(end);
        self.config.metrics.count_closed(reason);
        let level = match reason {
            CloseReason::Local | CloseReason::PeerClosed => log::Level::Debug,
            _ if reason.is_misbehaviour() => log::Level::Warn,
            _ => log::Level::Info,
        };
        log::log!(level, "rpc: connection from {} ended: {reason}", connection.addr);
        drop(connection.in_flight.wait_for(|count| count.requests == 0));
        self.handler.observe(connection.addr, ConnectionEvent::Ended);
        self.state.lock().connections.remove(&id);
        self.changed.notify_all();
    }

    fn serve(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        stream: TimedStream,
        over_limit: bool,
    ) -> CloseReason {
        let deadline = Instant::now() + self.config.handshake_timeout;
        if let Err(reason) = stream.accept(self.config.tls.as_ref(), deadline) {
            if reason == CloseReason::Tls {
                self.handler.observe(connection.addr, ConnectionEvent::TlsFailed);
            }
            return reason;
        }
        let mut reader = FrameReader::new(stream.clone(), self.config.body_bytes_max);
        let (peer, heartbeat_interval) =
            match self.shake_hands(&stream, &mut reader, connection, over_limit) {
                Ok(admitted) => admitted,
                Err(reason) => return reason,
            };
        count(&self.config.metrics.connections_opened);
        let writer = {
            let connection = connection.clone();
            let metrics = self.config.metrics.clone();
            move || connection.write_half.run_writer(&stream, heartbeat_interval, &metrics)
        };
        let writer = spawn_named(format!("rpc-server-writer addr={}", connection.addr), writer);
        let reason = connection.write_half.close(self.read_requests(connection, peer, &mut reader));
        writer.join().expect("the writer does not panic");
        reason
    }

    fn shake_hands(
        &self,
        stream: &TimedStream,
        reader: &mut FrameReader<TimedStream>,
        connection: &Connection,
        over_limit: bool,
    ) -> Result<(PeerIdentity, Duration), CloseReason> {
        let deadline = Instant::now() + self.config.handshake_timeout;
        let hello = match handshake::receive_opening(reader, deadline, self.config.body_bytes_max)?
        {
            Opening::Hello(hello) => hello,
            Opening::Goaway(goaway) => return Err(CloseReason::Refused(goaway.code())),
        };
        let sent = <[u8; 16]>::try_from(&hello.cluster_id[..]).ok();
        let alias = sent.filter(|id| self.handler.is_cluster_alias(id));
        let local =
            LocalIdentity { cluster_id: alias.unwrap_or(self.local.cluster_id), ..self.local };
        let checked = handshake::check_hello(&local, &hello, connection.addr).and_then(|peer| {
            if over_limit {
                let message = format!(
                    "{} connections are open (connections_max)",
                    self.config.connections_max
                );
                return Err(Refusal::new(Code::TooManyConnections, message));
            }
            catch_unwind(AssertUnwindSafe(|| self.handler.admit(&peer)))
                .unwrap_or_else(|_| {
                    count(&self.config.metrics.handler_panics);
                    Err("admission failed".into())
                })
                .map_err(|message| Refusal::new(Code::NotAdmitted, message))?;
            Ok(peer)
        });
        match checked {
            Ok(peer) => {
                let name = stream.peer_name();
                self.handler.observe(connection.addr, ConnectionEvent::Admitted { peer, name });
                connection.greeted.store(true, Ordering::Relaxed);
                handshake::send_hello(stream, &local, self.config.idle_timeout)?;
                Ok((peer, handshake::heartbeat_interval(&hello)))
            }
            Err(refusal) => {
                log::warn!("rpc: refusing {}: {}", connection.addr, refusal.message);
                self.handler.observe(connection.addr, ConnectionEvent::Refused(refusal.code));
                handshake::send_goaway(stream, &refusal)?;
                Err(CloseReason::PeerRefused(refusal.code))
            }
        }
    }

    fn read_requests(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        peer: PeerIdentity,
        reader: &mut FrameReader<TimedStream>,
    ) -> CloseReason {
        let mut placer = self.handler.placer();
        let mut place = |method| {
            let before = Placement::of_caller();
            placer(method);
            if Placement::of_caller() != before {
                connection.write_half.place_writer(Placement::of_caller());
            }
        };
        loop {
            if let Err(reason) = self.read_request(connection, peer, reader, &mut place) {
                return reason;
            }
        }
    }

    fn read_request(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        peer: PeerIdentity,
        reader: &mut FrameReader<TimedStream>,
        place: &mut impl FnMut(Method),
    ) -> Result<(), CloseReason> {
        let metrics = &self.config.metrics;
        let header = reader.read_header()?;
        // Get the permit before the body, so that excess data stays in the socket's buffer.
        let permit = (header.kind == Kind::Request)
            .then(|| Permit::wait_for(connection, header.body_bytes as usize, &self.config));
        let body = reader.read_body(&header)?;
        count(&metrics.frames_in);
        add(&metrics.bytes_in, HEADER_BYTES + body.len());
        let deadline = (header.deadline_ms > 0)
            .then(|| Instant::now() + Duration::from_millis(header.deadline_ms.into()));
        let context =
            CallContext { peer, method: header.method, deadline, trace_id: header.trace_id };
        match (header.kind, permit) {
            (Kind::Request, Some(permit)) => {
                place(header.method);
                self.start_request(permit, header, context, body);
            }
            (Kind::OneWay, _) => {
                if catch_unwind(AssertUnwindSafe(|| self.handler.notify(&context, body))).is_err() {
                    count(&metrics.handler_panics);
                }
            }
            (Kind::Heartbeat, _) => {}
            (Kind::Goaway, _) => {
                let goaway =
                    Goaway::decode(body).map_err(|_| CloseReason::BadMessage(header.kind))?;
                return Err(CloseReason::Refused(goaway.code()));
            }
            (kind, _) => return Err(CloseReason::UnexpectedFrame(kind)),
        }
        Ok(())
    }

    fn start_request(
        self: &Arc<Self>,
        permit: Permit,
        header: Header,
        context: CallContext,
        body: Bytes,
    ) {
        let connection = &permit.connection;
        if connection.going_away.load(Ordering::Relaxed) {
            let refusal = Status::new(StatusCode::ShuttingDown, "this node is shutting down");
            self.respond(connection, header, Err(refusal));
            return;
        }
        let shared = self.clone();
        spawn_named("rpc-request", move || {
            let result = shared.execute(&context, body);
            shared.respond(&permit.connection, header, result);
        });
    }

    fn execute(&self, context: &CallContext, body: Bytes) -> Result<Bytes, Status> {
        if context.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(Status::new(
                StatusCode::Expired,
                "the deadline passed before the request was begun",
            ));
        }
        let result = catch_unwind(AssertUnwindSafe(|| self.handler.call(context, body)));
        let limit = self.config.body_bytes_max;
        match result {
            Ok(Ok(response)) if response.len() > limit => {
                let message = format!(
                    "answer of {} bytes, the limit is {limit} (body_bytes_max)",
                    response.len()
                );
                Err(Status::new(StatusCode::Failed, message))
            }
            Ok(result) => result,
            Err(_) => {
                count(&self.config.metrics.handler_panics);
                Err(Status::new(StatusCode::Failed, "the handler panicked"))
            }
        }
    }

    /// Waits for space in the queue, which throttles a peer that does not read its responses.
    fn respond(&self, connection: &Connection, request: Header, result: Result<Bytes, Status>) {
        count(&self.config.metrics.requests_served);
        let (kind, body) = match result {
            Ok(body) => (Kind::Response, body),
            Err(status) => {
                count(&self.config.metrics.requests_failed);
                (Kind::Error, crate::proto::encode(&status.to_wire()))
            }
        };
        let header = Header {
            method: request.method,
            stream: request.stream,
            trace_id: request.trace_id,
            ..Header::new(kind, &body)
        };
        // Fails only if the connection is closed.
        let _ = connection.write_half.push_wait(Outgoing::new(header, body, None), None);
    }
}

struct Connection {
    addr: SocketAddr,
    write_half: WriteHalf,
    in_flight: InFlight,
    /// Set just before this side's hello, after which the peer may send requests.
    greeted: AtomicBool,
    /// A goaway was sent; new requests are refused.
    going_away: AtomicBool,
}

impl Connection {
    fn notify_goaway(&self) {
        self.going_away.store(true, Ordering::Relaxed);
        if !self.greeted.load(Ordering::Relaxed) {
            // The peer cannot have sent a request yet.
            self.write_half.close(CloseReason::Local);
            return;
        }
        let goaway =
            handshake::goaway(&Refusal::new(Code::ShuttingDown, "this node is shutting down"));
        let body = crate::proto::encode(&goaway);
        let frame = Outgoing::new(Header::new(Kind::Goaway, &body), body, None);
        // A peer whose queue is full learns it from the end of the connection.
        let _ = self.write_half.push(frame);
    }
}

/// The requests of one connection that are being served.
#[derive(Default)]
struct InFlight {
    count: Mutex<InFlightCount>,
    changed: Condvar,
}

#[derive(Default)]
struct InFlightCount {
    requests: usize,
    bytes: usize,
    /// Avoids a notification, and its system call, when no fiber waits.
    waiting: usize,
}

impl InFlight {
    /// # Blocking
    /// Until the count is `acceptable`. The wait ends because handlers return.
    fn wait_for(
        &self,
        acceptable: impl Fn(&InFlightCount) -> bool,
    ) -> MutexGuard<'_, InFlightCount> {
        let mut count = self.count.lock();
        while !acceptable(&count) {
            count.waiting += 1;
            count = wait_until(&self.changed, count, None).0;
            count.waiting -= 1;
        }
        count
    }
}

/// One request's share of the limits, released on drop.
struct Permit {
    connection: Arc<Connection>,
    bytes: usize,
}

impl Permit {
    /// # Blocking
    /// Until the request fits the connection's limits.
    fn wait_for(connection: &Arc<Connection>, bytes: usize, config: &ServerConfig) -> Permit {
        let mut count = connection.in_flight.wait_for(|count| {
            // A request above the limit runs alone; else it would wait forever.
            let fits = count.requests == 0
                || count.bytes.saturating_add(bytes) <= config.bytes_in_flight_max;
            count.requests < config.requests_in_flight_max && fits
        });
        count.requests += 1;
        count.bytes += bytes;
        drop(count);
        Permit { connection: connection.clone(), bytes }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut count = self.connection.in_flight.count.lock();
        count.requests -= 1;
        count.bytes -= self.bytes;
        if count.waiting > 0 {
            self.connection.in_flight.changed.notify_all();
        }
    }
}
