//! The calling side. A [`Client`] represents one peer across any number of connections.
//!
//! Owns connecting, reconnecting and the table of pending calls. Connections open on demand. One
//! task opens each and then reads its responses, so an unused peer costs no task.

use std::collections::{BTreeMap, VecDeque};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;

use crate::config::{ClientConfig, TIMEOUT_CEILING};
use crate::endpoint::Endpoint;
use crate::error::{CloseReason, RpcError, Status};
use crate::frame::{FrameReader, HEADER_BYTES, Header, Kind};
use crate::handshake::{self, LocalIdentity, Opening, Refusal};
use crate::method::Method;
use crate::metrics::{RpcMetrics, add, count};
use crate::proto;
use crate::proto::rpc::goaway::Code;
use crate::runtime::{Placement, spawn_named};
use crate::stream::TimedStream;
use crate::sync::{Mutex, wait_until};
use crate::write_half::{Outgoing, WriteHalf};

/// The client of one peer. Dropping it closes it without waiting.
#[derive(Debug)]
pub struct Client {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// Never empty. The next connection tries the first; one that fails moves to the end.
    endpoints: Mutex<VecDeque<Endpoint>>,
    config: ClientConfig,
    local: LocalIdentity,
    slots: Box<[Slot]>,
    /// Selects the slot of the next call, round-robin.
    turn: AtomicUsize,
    /// That of the client's creator. The connections run there, whichever task needs them first.
    placement: Placement,
}

/// A position in the pool. It has at most one live connection.
#[derive(Debug)]
struct Slot {
    state: Mutex<SlotState>,
    /// Notified when a connection ends, and when the client is closed.
    changed: Condvar,
}

#[derive(Debug)]
struct SlotState {
    phase: Phase,
    /// Attempts since the last connection that lasted.
    failures: u32,
    /// The live connection, and those that drain after a goaway.
    running: Vec<Arc<Connection>>,
}

#[derive(Debug)]
enum Phase {
    Idle,
    /// Connecting or connected.
    Live(Arc<Connection>),
    /// No attempt before `until`, because the last one failed.
    Backoff {
        until: Instant,
        cause: CloseReason,
    },
    Closed,
}

impl Client {
    /// Creates a client of the peer at `addr`, without connecting.
    ///
    /// # Errors
    /// [`RpcError::BadConfig`].
    pub fn new(
        addr: SocketAddr,
        config: ClientConfig,
        local: LocalIdentity,
    ) -> Result<Client, RpcError> {
        Client::to(Endpoint::Address(addr), config, local)
    }

    /// Makes a client of the peer at `endpoint`. Nothing is resolved or connected yet.
    ///
    /// # Errors
    /// [`RpcError::BadConfig`].
    pub fn to(
        endpoint: Endpoint,
        config: ClientConfig,
        local: LocalIdentity,
    ) -> Result<Client, RpcError> {
        config.validate()?;
        let endpoints = Mutex::new(VecDeque::from([endpoint]));
        let slots = (0..config.connections)
            .map(|_| {
                let state = SlotState { phase: Phase::Idle, failures: 0, running: Vec::new() };
                Slot { state: Mutex::new(state), changed: Condvar::new() }
            })
            .collect();
        let (turn, placement) = (AtomicUsize::new(0), Placement::of_caller());
        let shared = Arc::new(Shared { endpoints, config, local, slots, turn, placement });
        Ok(Client { shared })
    }

    /// Returns the peer's address. For a name, the unspecified address with the port.
    pub fn addr(&self) -> SocketAddr {
        self.shared.endpoint().unresolved()
    }

    /// Sets the endpoints that new connections try in turn. An empty list has no effect.
    pub fn set_endpoints(&self, endpoints: Vec<Endpoint>) {
        if !endpoints.is_empty() {
            *self.shared.endpoints.lock() = endpoints.into();
        }
    }

    /// Returns the counters.
    pub fn metrics(&self) -> &RpcMetrics {
        &self.shared.config.metrics
    }

    /// Sends a request and returns the response. `timeout` includes connecting, and the peer
    /// receives the remainder. A `trace_id` of 0 means none.
    ///
    /// # Errors
    /// Any but [`RpcError::BadConfig`], [`RpcError::Bind`], [`RpcError::Full`] and
    /// [`RpcError::GivenUp`]; [`RpcError::definitely_not_executed`] says which of them leave the
    /// outcome open.
    ///
    /// # Blocking
    /// Suspends the fiber until the response, an error or the timeout.
    pub fn call(
        &self,
        method: Method,
        body: Bytes,
        timeout: Duration,
        trace_id: u64,
    ) -> Result<Bytes, RpcError> {
        self.call_if_wanted(method, body, timeout, trace_id, None)
    }

    /// Like [`Client::call`], but polls `is_wanted` every 50 ms and gives up when it is false. A
    /// frozen or unreachable peer would otherwise hold the caller until the timeout.
    ///
    /// # Errors
    /// The errors of [`Client::call`], and [`RpcError::GivenUp`].
    ///
    /// # Blocking
    /// As [`Client::call`].
    pub fn call_while(
        &self,
        method: Method,
        body: Bytes,
        timeout: Duration,
        trace_id: u64,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Bytes, RpcError> {
        self.call_if_wanted(method, body, timeout, trace_id, Some(is_wanted))
    }

    fn call_if_wanted(
        &self,
        method: Method,
        body: Bytes,
        timeout: Duration,
        trace_id: u64,
        is_wanted: Option<&dyn Fn() -> bool>,
    ) -> Result<Bytes, RpcError> {
        let shared = &self.shared;
        RpcError::check_body(body.len(), shared.config.body_bytes_max)?;
        count(&shared.config.metrics.calls);
        let deadline = Instant::now() + timeout.min(TIMEOUT_CEILING);
        let header = Header { method, trace_id, ..Header::new(Kind::Request, &body) };
        let slot = shared.slot_for_calls();
        let wait_deadline = shared.config.wait_while_unavailable.then_some(deadline);
        loop {
            let connection = shared.connection(slot, wait_deadline)?;
            let result = connection.call(header, body.clone(), deadline, is_wanted);
            match result {
                // Another connection takes its slot.
                Err(RpcError::NotSent(GOING_AWAY)) if connection.is_going_away() => {}
                Err(RpcError::NotSent(_))
                    if wait_deadline.is_some() && Instant::now() < deadline => {}
                Err(RpcError::DeadlineExceeded { .. }) => {
                    count(&shared.config.metrics.calls_expired);
                    return result;
                }
                _ => return result,
            }
        }
    }

    /// Sends a one-way message. Messages arrive in order; a broken connection loses its queue.
    ///
    /// # Errors
    /// The message was not sent: [`RpcError::Full`], [`RpcError::Unavailable`],
    /// [`RpcError::NotSent`], [`RpcError::BodyTooLong`], [`RpcError::Closed`].
    ///
    /// # Blocking
    /// Never.
    pub fn notify(&self, method: Method, body: Bytes) -> Result<(), RpcError> {
        let shared = &self.shared;
        RpcError::check_body(body.len(), shared.config.body_bytes_max)?;
        let header = Header { method, ..Header::new(Kind::OneWay, &body) };
        let pushed = shared.connection(NOTIFICATION_SLOT, None).and_then(|connection| {
            Ok(connection.write_half.push(Outgoing::new(header, body, None))?)
        });
        if pushed.is_err() {
            count(&shared.config.metrics.notifications_refused);
        }
        pushed.map(drop)
    }

    /// Ends all connections. Calls in progress fail; later ones fail with [`RpcError::Closed`].
    ///
    /// # Blocking
    /// Suspends the fiber until the client's tasks have ended, up to `connect_timeout`.
    pub fn close(&self) {
        self.shared.close();
        for slot in &self.shared.slots {
            let mut state = slot.state.lock();
            while !state.running.is_empty() {
                state = wait_until(&slot.changed, state, None).0;
            }
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.shared.close();
    }
}

const GOING_AWAY: CloseReason = CloseReason::Refused(Code::ShuttingDown);
const WANTED_INTERVAL: Duration = Duration::from_millis(50);
/// All one-way messages use one connection, which keeps them in order.
const NOTIFICATION_SLOT: usize = 0;

impl Shared {
    fn endpoint(&self) -> Endpoint {
        self.endpoints.lock()[0].clone()
    }

    /// Connects to the first address of an endpoint that accepts.
    fn dial(&self, endpoint: &Endpoint) -> Result<(TcpStream, SocketAddr), End> {
        let mut kind = std::io::ErrorKind::NotFound;
        let unresolved = |error: std::io::Error| End {
            reason: CloseReason::Io(kind),
            detail: error.to_string(),
        };
        for addr in endpoint.resolve().map_err(unresolved)? {
            match TcpStream::connect_timeout(&addr, self.config.connect_timeout) {
                Ok(stream) => return Ok((stream, addr)),
                Err(error) => kind = error.kind(),
            }
        }
        Err(CloseReason::Io(kind).into())
    }

    fn slot_for_calls(&self) -> usize {
        match self.slots.len() {
            1 => 0,
            n => 1 + self.turn.fetch_add(1, Ordering::Relaxed) % (n - 1),
        }
    }

    fn close(&self) {
        for slot in &self.slots {
            let mut state = slot.state.lock();
            state.phase = Phase::Closed;
            let running = state.running.clone();
            drop(state);
            slot.changed.notify_all();
            for connection in running {
                connection.write_half.close(CloseReason::Local);
            }
        }
    }

    /// Returns the slot's connection, opening one if needed. It can queue frames immediately.
    ///
    /// # Blocking
    /// Waits out a backoff only if there is a `wait_deadline`.
    fn connection(
        self: &Arc<Self>,
        index: usize,
        wait_deadline: Option<Instant>,
    ) -> Result<Arc<Connection>, RpcError> {
        let slot = &self.slots[index];
        let mut state = slot.state.lock();
        loop {
            match state.phase {
                Phase::Closed => return Err(RpcError::Closed),
                Phase::Live(ref connection) if !connection.is_going_away() => match wait_deadline {
                    // The connection broke and will leave its slot: wait for the next.
                    Some(deadline)
                        if connection.write_half.close_reason().is_some()
                            && Instant::now() < deadline =>
                    {
                        state = wait_until(&slot.changed, state, wait_deadline).0;
                    }
                    _ => return Ok(connection.clone()),
                },
                Phase::Backoff { until, cause } => {
                    let retry_after = until.saturating_duration_since(Instant::now());
                    match wait_deadline {
                        _ if retry_after.is_zero() => break,
                        Some(deadline) if Instant::now() < deadline => {
                            state = wait_until(&slot.changed, state, Some(until.min(deadline))).0;
                        }
                        _ => return Err(RpcError::Unavailable { retry_after, cause }),
                    }
                }
                Phase::Live(_) | Phase::Idle => break,
            }
        }
        let connection = Arc::new(Connection::new(self.config.queue_bytes_max));
        let endpoint = self.endpoint();
        let name = format!("rpc-client addr={endpoint}");
        let task = {
            let shared = self.clone();
            let connection = connection.clone();
            move || shared.run(index, &connection, endpoint)
        };
        spawn_named(name, task);
        state.running.push(connection.clone());
        state.phase = Phase::Live(connection.clone());
        Ok(connection)
    }

    /// The task of a connection: connects, reads until the end, cleans up.
    fn run(&self, index: usize, connection: &Arc<Connection>, endpoint: Endpoint) {
        self.placement.join();
        let began = Instant::now();
        let end = self.run_connection(connection, &endpoint);
        if !connection.was_opened() {
            let mut endpoints = self.endpoints.lock();
            if endpoints[0] == endpoint {
                endpoints.rotate_left(1);
            }
        }
        let reason = connection.write_half.close_reason().unwrap_or(end.reason);
        self.config.metrics.count_closed(reason);

        let slot = &self.slots[index];
        let mut state = slot.state.lock();
        // Free the slot first, so that a caller's immediate retry cannot find this connection.
        if matches!(&state.phase, Phase::Live(live) if Arc::ptr_eq(live, connection)) {
            if connection.was_opened() && began.elapsed() >= self.config.backoff_max {
                state.failures = 0;
                state.phase = Phase::Idle;
            } else {
                // Also back off from a peer that accepts connections and then drops them.
                state.failures = state.failures.saturating_add(1);
                let until = Instant::now() + self.backoff(state.failures);
                state.phase = Phase::Backoff { until, cause: reason };
            }
        }
        let failures = state.failures;
        drop(state);
        self.log_end(&endpoint, reason, &end.detail, failures);
        connection.end(reason);

        slot.state.lock().running.retain(|running| !Arc::ptr_eq(running, connection));
        slot.changed.notify_all();
    }

    fn log_end(&self, endpoint: &Endpoint, reason: CloseReason, detail: &str, failures: u32) {
        let level = match reason {
            CloseReason::Local => log::Level::Debug,
            GOING_AWAY if failures <= 1 => log::Level::Info,
            _ if reason.is_misbehaviour() => log::Level::Warn,
            CloseReason::Refused(_) | CloseReason::PeerRefused(_) if failures <= 1 => {
                log::Level::Warn
            }
            // Report a peer that is down once, not at each attempt.
            _ if failures <= 1 => log::Level::Info,
            _ => log::Level::Debug,
        };
        // Escape the peer's text, so that it cannot forge log lines.
        let escaped = detail.escape_debug();
        let colon = if detail.is_empty() { "" } else { ": " };
        let node = self.config.expected_node_id.map(|id| format!("node {id} at "));
        let node = node.unwrap_or_default();
        let reason: &dyn std::fmt::Display = match &reason {
            CloseReason::Io(kind) => kind,
            reason => reason,
        };
        log::log!(level, "rpc: no connection to {node}{endpoint}: {reason}{colon}{escaped}");
    }

    /// The pause after the `failures`-th failure in a row.
    fn backoff(&self, failures: u32) -> Duration {
        let doublings = failures.saturating_sub(1).min(20);
        let pause =
            self.config.backoff_min.saturating_mul(1 << doublings).min(self.config.backoff_max);
        let mut random = [0; 4];
        // Without randomness the pause is merely not jittered.
        let _ = getrandom::fill(&mut random);
        let fraction = f64::from(u32::from_le_bytes(random)) / f64::from(u32::MAX);
        pause.mul_f64(1.0 - fraction / 2.0)
    }

    fn run_connection(&self, connection: &Arc<Connection>, endpoint: &Endpoint) -> End {
        let (mut reader, heartbeat_interval) = match self.connect(connection, endpoint) {
            Ok(opened) => opened,
            Err(end) => return end,
        };
        count(&self.config.metrics.connections_opened);
        connection.opened.store(true, Ordering::Relaxed);
        let writer = {
            let connection = connection.clone();
            let metrics = self.config.metrics.clone();
            let stream = reader.source_mut().clone();
            move || connection.write_half.run_writer(&stream, heartbeat_interval, &metrics)
        };
        let writer = spawn_named(format!("rpc-client-writer addr={endpoint}"), writer);
        let reason = connection.write_half.close(self.read_responses(connection, &mut reader));
        writer.join().expect("the writer does not panic");
        reason.into()
    }

    fn connect(
        &self,
        connection: &Connection,
        endpoint: &Endpoint,
    ) -> Result<(FrameReader<TimedStream>, Duration), End> {
        let config = &self.config;
        let io_reason = |error: std::io::Error| CloseReason::Io(error.kind());
        let (stream, addr) = self.dial(endpoint)?;
        // Without a listener, TCP can connect a local port to itself. The real peer would then find
        // its port in use.
        if stream.local_addr().map_err(io_reason)? == addr {
            return Err(CloseReason::Io(std::io::ErrorKind::ConnectionRefused).into());
        }
        let stream = TimedStream::new(stream, config.idle_timeout, config.write_stall_timeout)?;
        connection.write_half.attach(stream.clone());

        let deadline = Instant::now() + config.handshake_timeout;
        let tls = config.tls.clone().map(|tls| match endpoint {
            Endpoint::Name(name, _) => tls.with_name(addr.ip(), name),
            Endpoint::Address(_) => tls,
        });
        stream.connect(tls.as_ref(), addr.ip(), deadline)?;
        handshake::send_hello(&stream, &self.local, config.idle_timeout)?;
        let mut reader = FrameReader::new(stream.clone(), config.body_bytes_max);
        let hello = match handshake::receive_opening(&mut reader, deadline, config.body_bytes_max)?
        {
            Opening::Hello(hello) => hello,
            Opening::Goaway(goaway) => {
                return Err(End {
                    reason: CloseReason::Refused(goaway.code()),
                    detail: goaway.message,
                });
            }
        };
        let checked = handshake::check_hello(&self.local, &hello, addr).and_then(|peer| match self
            .config
            .expected_node_id
        {
            Some(expected) if expected != peer.node_id => Err(Refusal::new(
                Code::WrongNode,
                format!("node {expected} was expected, not {}", peer.node_id),
            )),
            _ => Ok(()),
        });
        if let Err(refusal) = checked {
            handshake::send_goaway(&stream, &refusal)?;
            return Err(End {
                reason: CloseReason::PeerRefused(refusal.code),
                detail: refusal.message,
            });
        }
        Ok((reader, handshake::heartbeat_interval(&hello)))
    }

    fn read_responses(
        &self,
        connection: &Connection,
        reader: &mut FrameReader<TimedStream>,
    ) -> CloseReason {
        loop {
            let frame =
                reader.read_header().and_then(|header| Ok((header, reader.read_body(&header)?)));
            let (header, body) = match frame {
                Ok(frame) => frame,
                Err(reason) => return reason,
            };
            let metrics = &self.config.metrics;
            count(&metrics.frames_in);
            add(&metrics.bytes_in, HEADER_BYTES + body.len());
            let response = match header.kind {
                Kind::Heartbeat => continue,
                Kind::Goaway => {
                    log::debug!("rpc: {} is going away", self.endpoint());
                    connection.go_away();
                    continue;
                }
                Kind::Response => Ok(body),
                Kind::Error => match proto::rpc::Status::decode(body) {
                    Ok(status) => Err(Status::from_wire(status)),
                    Err(_) => return CloseReason::BadMessage(header.kind),
                },
                Kind::Hello | Kind::Request | Kind::OneWay => {
                    return CloseReason::UnexpectedFrame(header.kind);
                }
            };
            if !connection.complete(header.stream, response) {
                count(&metrics.answers_late);
            }
        }
    }
}

/// How a connection or an attempt ended.
struct End {
    reason: CloseReason,
    /// The explanation of a refusal; may be empty.
    detail: String,
}

impl From<CloseReason> for End {
    fn from(reason: CloseReason) -> End {
        End { reason, detail: String::new() }
    }
}

#[derive(Debug)]
struct Connection {
    write_half: WriteHalf,
    calls: Mutex<Calls>,
    /// The handshake is complete.
    opened: AtomicBool,
}

#[derive(Debug)]
struct Calls {
    /// Invariant: empty once `ended` is set, so no call waits for a connection that is gone.
    waiting: BTreeMap<u32, Arc<Waiter>>,
    last_stream: u32,
    /// The peer sent a goaway. This side closes after its last call, and the peer waits for that.
    /// So no request races with the close and gets an unknown outcome.
    going_away: bool,
    ended: Option<CloseReason>,
}

impl Connection {
    fn new(queue_bytes_max: usize) -> Connection {
        Connection {
            write_half: WriteHalf::new(queue_bytes_max),
            calls: Mutex::new(Calls {
                waiting: BTreeMap::new(),
                last_stream: 0,
                going_away: false,
                ended: None,
            }),
            opened: AtomicBool::new(false),
        }
    }

    fn was_opened(&self) -> bool {
        self.opened.load(Ordering::Relaxed)
    }

    fn is_going_away(&self) -> bool {
        self.calls.lock().going_away
    }

    fn go_away(&self) {
        let mut calls = self.calls.lock();
        calls.going_away = true;
        self.close_if_left(&calls);
    }

    fn close_if_left(&self, calls: &Calls) {
        if calls.going_away && calls.waiting.is_empty() {
            self.write_half.close(GOING_AWAY);
        }
    }

    fn leave(&self, stream: u32) -> Option<Arc<Waiter>> {
        let mut calls = self.calls.lock();
        let waiter = calls.waiting.remove(&stream);
        self.close_if_left(&calls);
        waiter
    }

    fn call(
        &self,
        header: Header,
        body: Bytes,
        deadline: Instant,
        is_wanted: Option<&dyn Fn() -> bool>,
    ) -> Result<Bytes, RpcError> {
        let waiter = Arc::new(Waiter::default());
        let stream = self.begin(&waiter).map_err(|reason| RpcError::disconnected(reason, false))?;
        let frame = Outgoing::new(Header { stream, ..header }, body, Some(deadline));
        let ticket = self.write_half.push_wait(frame, Some(deadline)).inspect_err(|_| {
            self.leave(stream);
        })?;
        let outcome = loop {
            let ask_again_at = is_wanted.map(|_| Instant::now() + WANTED_INTERVAL);
            let until = ask_again_at.map_or(deadline, |at| at.min(deadline));
            if let Some(outcome) = waiter.wait(until) {
                break Some(outcome);
            }
            if until == deadline {
                break None;
            }
            if !is_wanted.is_none_or(|is_wanted| is_wanted()) {
                self.leave(stream);
                return Err(RpcError::GivenUp);
            }
        };
        match outcome {
            Some(Outcome::Response(response)) => Ok(response?),
            Some(Outcome::Ended(reason)) => {
                Err(RpcError::disconnected(reason, self.write_half.was_taken(ticket)))
            }
            None => {
                self.leave(stream);
                // The writer drops expired frames, so one that it has not taken stays unsent.
                Err(RpcError::DeadlineExceeded { sent: self.write_half.was_taken(ticket) })
            }
        }
    }

    /// Enters a call into the table; returns its stream id.
    fn begin(&self, waiter: &Arc<Waiter>) -> Result<u32, CloseReason> {
        let mut calls = self.calls.lock();
        if let Some(reason) = calls.ended {
            return Err(reason);
        }
        // Ids wrap after 2^32 calls. Skip those in use, and 0, which means none.
        let mut stream = calls.last_stream.wrapping_add(1);
        while stream == 0 || calls.waiting.contains_key(&stream) {
            stream = stream.wrapping_add(1);
        }
        calls.last_stream = stream;
        calls.waiting.insert(stream, waiter.clone());
        Ok(stream)
    }

    /// Delivers a response. Returns false if no call waits for it.
    fn complete(&self, stream: u32, response: Result<Bytes, Status>) -> bool {
        self.leave(stream).is_some_and(|waiter| {
            waiter.wake(Outcome::Response(response));
            true
        })
    }

    /// Closes the connection and fails every call that waits.
    fn end(&self, reason: CloseReason) {
        let reason = self.write_half.close(reason);
        let mut calls = self.calls.lock();
        calls.ended = Some(reason);
        let waiting = std::mem::take(&mut calls.waiting);
        drop(calls);
        for waiter in waiting.into_values() {
            waiter.wake(Outcome::Ended(reason));
        }
    }
}

#[derive(Debug)]
enum Outcome {
    Response(Result<Bytes, Status>),
    Ended(CloseReason),
}

#[derive(Debug, Default)]
struct Waiter {
    outcome: Mutex<Option<Outcome>>,
    ready: Condvar,
}

impl Waiter {
    fn wake(&self, outcome: Outcome) {
        *self.outcome.lock() = Some(outcome);
        self.ready.notify_one();
    }

    /// Returns `None` if the deadline passes first.
    fn wait(&self, deadline: Instant) -> Option<Outcome> {
        let mut outcome = self.outcome.lock();
        loop {
            if outcome.is_some() {
                return outcome.take();
            }
            let (guard, expired) = wait_until(&self.ready, outcome, Some(deadline));
            outcome = guard;
            if expired {
                return outcome.take();
            }
        }
    }
}
