//! The network: TCP connections over links with latency, loss, and cuts.
//!
//! Segments of a connection arrive in order, after the link's latency. Loss appears as
//! retransmission delay. Segments stall while the link is cut or the target has no power, and for a
//! random backoff afterwards. Connections do not delay each other.
//!
//! After a power loss a host responds to segments of its old connections with a reset. Until then
//! the peer notices nothing.

use super::address::{Address, Port};
use super::{HostId, NetworkEvent, ObjectId, State, Waiters};
use crate::trace::{Event, Passage, SegmentKind};
use squall_hook::{Errno, Result};
use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

pub(crate) type ConnectionId = u64;

/// Limit on bytes in flight or unread, per direction.
const WINDOW_BYTES: usize = 256 << 10;
/// Initial retransmission timeout.
const RETRANSMIT: Duration = Duration::from_millis(200);
/// Maximum backoff after a link heals.
const RESUME_MAX: Duration = Duration::from_secs(2);

/// One direction between two hosts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Link {
    pub(crate) cut: bool,
    pub(crate) latency: Duration,
    /// The probability that a segment needs a retransmission.
    pub(crate) loss: f64,
}

#[derive(Debug)]
pub(crate) enum Segment {
    Open,
    Accept,
    Data(Vec<u8>),
    Finish,
    Reset,
}

impl Segment {
    fn event(&self, connection: ConnectionId, to: usize, what: Passage) -> Event {
        let (kind, bytes) = match self {
            Segment::Open => (SegmentKind::Open, 0),
            Segment::Accept => (SegmentKind::Accept, 0),
            Segment::Data(bytes) => (SegmentKind::Data, bytes.len() as u32),
            Segment::Finish => (SegmentKind::Finish, 0),
            Segment::Reset => (SegmentKind::Reset, 0),
        };
        Event::Segment { connection, to, what, kind, bytes }
    }
}

/// One side of a connection.
#[derive(Debug, Default)]
pub(crate) struct End {
    pub(crate) host: HostId,
    /// The host's boot count when this end was created.
    boot: u32,
    pub(crate) address: Address,
    /// The connection is established.
    pub(crate) open: bool,
    /// No descriptor refers to this end.
    closed: bool,
    pub(crate) unread: VecDeque<u8>,
    /// FIN received.
    pub(crate) finished: bool,
    pub(crate) sent_finish: bool,
    /// `SHUT_RD` was called.
    pub(crate) read_shut: bool,
    /// The pending `SO_ERROR`.
    pub(crate) error: Option<i32>,
    /// The connection was reset.
    pub(crate) broken: bool,
    /// Bytes that this side has sent and the other has not read.
    unconsumed: usize,
    /// Earliest arrival of the next segment from this side, which keeps the order.
    next_arrival: u64,
    /// Segments *to* this side that wait for the link or the host.
    stalled: VecDeque<Segment>,
    stalled_since: u64,
    pub(crate) waiters: Waiters,
}

impl End {
    pub(crate) fn space(&self) -> usize {
        WINDOW_BYTES.saturating_sub(self.unconsumed)
    }

    pub(crate) fn wake(&mut self) {
        self.waiters.wake();
    }
}

#[derive(Debug)]
pub(crate) struct Connection {
    /// The client's end and the server's end.
    pub(crate) ends: [End; 2],
    port: Port,
    /// Segments in the event queue.
    in_flight: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Listener {
    pub(crate) backlog: VecDeque<ConnectionId>,
    pub(crate) limit: usize,
    /// It then refuses connections, and `accept` fails.
    pub(crate) is_shut_down: bool,
    pub(crate) waiters: Waiters,
}

impl State {
    pub(crate) fn link(&self, from: HostId, to: HostId) -> Link {
        if from == to {
            return Link { cut: false, latency: Duration::from_micros(30), loss: 0.0 };
        }
        self.links[from * self.hosts.len() + to]
    }

    pub(crate) fn host_at(&self, ip: Ipv4Addr) -> Option<HostId> {
        self.hosts.iter().position(|host| host.ip == ip)
    }

    fn connection(&self, id: ConnectionId) -> Option<&Connection> {
        self.connections.get(id as usize)?.as_deref()
    }

    #[inline]
    fn connection_mut(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.connections.get_mut(id as usize)?.as_deref_mut()
    }

    fn open_connections(&self) -> impl Iterator<Item = (ConnectionId, &Connection)> {
        (0..)
            .zip(&self.connections)
            .filter_map(|(id, connection)| Some((id, connection.as_deref()?)))
    }

    #[inline]
    pub(crate) fn end(&mut self, connection: ConnectionId, side: usize) -> Option<&mut End> {
        Some(&mut self.connection_mut(connection)?.ends[side])
    }

    pub(crate) fn open_connection(
        &mut self,
        from: HostId,
        address: Address,
    ) -> Result<ConnectionId> {
        let (to, port, own) = match &address {
            Address::Inet(inet) => {
                let (own_ip, to) = match inet.ip().is_loopback() {
                    true => (Ipv4Addr::LOCALHOST, Some(from)),
                    false => (self.hosts[from].ip, self.host_at(*inet.ip())),
                };
                let own = Address::Inet(SocketAddrV4::new(own_ip, self.free_port(from, Port::Tcp)));
                (to.ok_or(Errno(libc::EHOSTUNREACH))?, Port::Tcp(inet.port()), own)
            }
            Address::Unix(path) => {
                (from, Port::Unix(self.hosts[from].disk.find(path)?), Address::unbound(true))
            }
        };
        let id = self.add_connection([(from, own), (to, address)], port);
        self.transmit(id, 0, Segment::Open);
        Ok(id)
    }

    fn add_connection(&mut self, ends: [(HostId, Address); 2], port: Port) -> ConnectionId {
        let id = self.connections.len() as ConnectionId;
        let end = |(host, address): (HostId, Address)| End {
            host,
            boot: self.hosts[host].boot,
            address,
            ..End::default()
        };
        let ends = ends.map(end);
        self.connections.push(Some(Box::new(Connection { ends, port, in_flight: 0 })));
        id
    }

    /// Creates an established local connection for `socketpair`.
    pub(crate) fn connect_within(&mut self, host: HostId) -> ConnectionId {
        let end = || (host, Address::unbound(true));
        let id = self.add_connection([end(), end()], Port::Unnamed(0));
        for side in 0..2 {
            if let Some(end) = self.end(id, side) {
                end.open = true;
            }
        }
        id
    }

    /// Allocates an ephemeral port.
    pub(crate) fn free_port(&mut self, host: HostId, kind: fn(u16) -> Port) -> u16 {
        loop {
            let port = self.hosts[host].next_port;
            self.hosts[host].next_port = if port == u16::MAX { 32_768 } else { port + 1 };
            if !self.listeners.contains_key(&(host, kind(port))) {
                return port;
            }
        }
    }

    fn transmit(&mut self, id: ConnectionId, side: usize, segment: Segment) {
        let Some(connection) = self.connection(id) else { return };
        let link = self.link(connection.ends[side].host, connection.ends[1 - side].host);
        let mut latency = self.random.network.skewed(link.latency);
        let mut pause = RETRANSMIT;
        while link.loss > 0.0 && self.random.network.chance(link.loss) && pause < RESUME_MAX {
            latency += pause;
            pause *= 2;
        }
        self.transmit_after(id, side, segment, latency);
    }

    fn transmit_after(
        &mut self,
        id: ConnectionId,
        side: usize,
        segment: Segment,
        latency: Duration,
    ) {
        let now = self.now;
        let Some(connection) = self.connection_mut(id) else { return };
        let end = &mut connection.ends[side];
        let arrival = (now + latency.as_nanos() as u64).max(end.next_arrival);
        end.next_arrival = arrival + 1;
        connection.in_flight += 1;
        self.record_world(segment.event(id, 1 - side, Passage::Sent));
        self.schedule(arrival, NetworkEvent::Arrival { connection: id, to: 1 - side, segment });
    }

    pub(crate) fn arrive(&mut self, id: ConnectionId, to: usize, segment: Segment) {
        let Some(connection) = self.connection_mut(id) else { return };
        connection.in_flight -= 1;
        let (source, target) = (connection.ends[1 - to].host, connection.ends[to].host);
        let is_down = self.link(source, target).cut || !self.hosts[target].up;
        let now = self.now;
        let Some(end) = self.end(id, to) else { return };
        let stalls = is_down || !end.stalled.is_empty();
        let what = if stalls { Passage::Stalled } else { Passage::Arrived };
        let event = segment.event(id, to, what);
        if stalls {
            if end.stalled.is_empty() {
                end.stalled_since = now;
            }
            end.stalled.push_back(segment);
            self.record_world(event);
            return;
        }
        self.record_world(event);
        self.deliver(id, to, segment);
        self.forget_if_over(id);
    }

    fn deliver(&mut self, id: ConnectionId, to: usize, segment: Segment) {
        let Some(connection) = self.connection(id) else { return };
        let end = &connection.ends[to];
        let is_gone = end.closed || end.boot != self.hosts[end.host].boot;
        if end.broken && !is_gone {
            return; // It was in flight when the connection was reset.
        }
        match segment {
            // A rebooted host may be listening again.
            Segment::Open => self.handle_open(id),
            Segment::Reset => self.break_end(id, to),
            _ if is_gone => self.transmit(id, to, Segment::Reset),
            Segment::Accept => {
                let Some(end) = self.end(id, to) else { return };
                end.open = true;
                end.wake();
            }
            Segment::Data(bytes) => {
                let Some(end) = self.end(id, to) else { return };
                if !end.read_shut {
                    end.unread.extend(bytes);
                }
                end.wake();
            }
            Segment::Finish => {
                let Some(end) = self.end(id, to) else { return };
                end.finished = true;
                end.wake();
            }
        }
    }

    /// Handles a SYN.
    fn handle_open(&mut self, id: ConnectionId) {
        let Some(connection) = self.connection(id) else { return };
        let (host, port) = (connection.ends[1].host, connection.port);
        let boot = self.hosts[host].boot;
        let object = self.listeners.get(&(host, port)).copied();
        let listener = object.and_then(|object| self.listener(object));
        let Some(listener) = listener.filter(|listener| !listener.is_shut_down) else {
            return self.transmit(id, 1, Segment::Reset);
        };
        if listener.backlog.len() >= listener.limit {
            // Linux drops the SYN, and the client retransmits it.
            let retry = Duration::from_secs(1);
            return self.transmit_after(id, 0, Segment::Open, retry);
        }
        listener.backlog.push_back(id);
        listener.waiters.wake();
        let Some(end) = self.end(id, 1) else { return };
        (end.open, end.closed, end.boot) = (true, false, boot);
        self.transmit(id, 1, Segment::Accept);
    }

    fn break_end(&mut self, id: ConnectionId, side: usize) {
        let Some(end) = self.end(id, side) else { return };
        let errno = if end.open { libc::ECONNRESET } else { libc::ECONNREFUSED };
        end.error = Some(errno);
        end.broken = true;
        end.open = false;
        end.wake();
    }

    pub(crate) fn reset_connections_of(&mut self, host: HostId) {
        let is_selected = |[one, other]: &[End; 2]| {
            one.open
                && other.open
                && one.host != other.host
                && (one.host == host || other.host == host)
        };
        let selected =
            self.open_connections().filter(|(_, connection)| is_selected(&connection.ends));
        for id in selected.map(|(id, _)| id).collect::<Vec<_>>() {
            self.break_end(id, 0);
            self.break_end(id, 1);
        }
    }

    /// Sends as many bytes as the window allows, and returns the count.
    pub(crate) fn send_bytes(&mut self, id: ConnectionId, side: usize, bytes: &[u8]) -> usize {
        let Some(end) = self.end(id, side) else { return 0 };
        let count = end.space().min(bytes.len());
        if count > 0 {
            end.unconsumed += count;
            self.transmit(id, side, Segment::Data(bytes[..count].to_vec()));
        }
        count
    }

    /// Opens the peer's send window by `count` bytes.
    pub(crate) fn bytes_read(&mut self, id: ConnectionId, side: usize, count: usize) {
        if let Some(other) = self.end(id, 1 - side) {
            other.unconsumed = other.unconsumed.saturating_sub(count);
            other.wake();
        }
    }

    pub(crate) fn finish_sending(&mut self, id: ConnectionId, side: usize) {
        let Some(end) = self.end(id, side) else { return };
        if !end.sent_finish && !end.broken {
            end.sent_finish = true;
            end.wake();
            self.transmit(id, side, Segment::Finish);
        }
    }

    pub(crate) fn close_end(&mut self, id: ConnectionId, side: usize, abruptly: bool) {
        let Some(end) = self.end(id, side) else { return };
        if end.closed {
            // The host lost power, so it sends nothing.
            return;
        }
        end.closed = true;
        end.wake();
        if end.broken {
        } else if abruptly || !end.unread.is_empty() || !end.open {
            end.broken = true;
            self.transmit(id, side, Segment::Reset);
        } else {
            self.finish_sending(id, side);
        }
        self.forget_if_over(id);
    }

    fn forget_if_over(&mut self, id: ConnectionId) {
        let is_over = self.connection(id).is_some_and(|connection| {
            let over = |end: &End| end.closed && end.stalled.is_empty();
            connection.in_flight == 0 && connection.ends.iter().all(over)
        });
        if is_over {
            self.connections[id as usize] = None;
        }
    }

    pub(crate) fn forget_connections_of(&mut self, host: HostId) {
        self.listeners.retain(|(of, _), _| *of != host);
        for connection in self.connections.iter_mut().flatten() {
            for end in connection.ends.iter_mut().filter(|end| end.host == host) {
                (end.closed, end.open) = (true, false);
                end.unread.clear();
            }
        }
        let ids: Vec<ConnectionId> = self.open_connections().map(|(id, _)| id).collect();
        ids.into_iter().for_each(|id| self.forget_if_over(id));
    }

    /// Schedules the delivery of stalled segments on the selected links.
    pub(crate) fn resume_traffic(&mut self, is_healed: impl Fn(HostId, HostId) -> bool) {
        let healed: Vec<(ConnectionId, usize)> = self
            .open_connections()
            .flat_map(|(id, connection)| [(id, 0, connection), (id, 1, connection)])
            .filter(|(_, to, connection)| {
                let [source, target] = [&connection.ends[1 - to], &connection.ends[*to]];
                !target.stalled.is_empty() && is_healed(source.host, target.host)
            })
            .map(|(id, to, _)| (id, to))
            .collect();
        for (id, to) in healed {
            let now = self.now;
            let Some(end) = self.end(id, to) else { continue };
            let outage = Duration::from_nanos(now - end.stalled_since).min(RESUME_MAX);
            let pause = self.random.network.duration(Duration::ZERO..outage);
            let at = now + pause.as_nanos() as u64;
            self.schedule(at, NetworkEvent::Resumption { connection: id, to });
        }
    }

    /// Delivers stalled segments, unless the link is down again.
    pub(crate) fn resume(&mut self, id: ConnectionId, to: usize) {
        let Some(connection) = self.connection(id) else { return };
        let (source, target) = (connection.ends[1 - to].host, connection.ends[to].host);
        if self.link(source, target).cut || !self.hosts[target].up {
            return;
        }
        let Some(end) = self.end(id, to) else { return };
        for segment in core::mem::take(&mut end.stalled) {
            self.record_world(segment.event(id, to, Passage::Arrived));
            self.deliver(id, to, segment);
        }
        self.forget_if_over(id);
    }

    pub(crate) fn listener(&mut self, object: ObjectId) -> Option<&mut Listener> {
        match &mut self.objects.get_mut(object)?.kind {
            super::Kind::Listener { listener, .. } => Some(listener),
            _ => None,
        }
    }
}
