//! Datagrams: UDP between hosts, and Unix sockets within one.
//!
//! UDP datagrams can be delayed, reordered, duplicated or silently lost. Unix datagrams arrive
//! immediately and in order.

use super::address::{Address, Port};
use super::{Attempt, HostId, Kind, NetworkEvent, ObjectId, Queue, State, Stop, Waiters};
use crate::trace::{Event, Passage, SegmentKind};
use squall_hook::{Errno, Result};
use std::collections::VecDeque;
use std::net::SocketAddrV4;

/// Unread datagrams per socket. Beyond this UDP drops, and Unix senders wait.
const INBOX_MAX: usize = 256;
/// The largest UDP payload over IPv4.
const BYTES_MAX: usize = 65_507;

#[derive(Debug, Default)]
pub(crate) struct Datagrams {
    pub(crate) unix: bool,
    pub(crate) port: Option<Port>,
    pub(crate) address: Address,
    /// Set by `connect`: the default destination, and the only accepted UDP source.
    pub(crate) peer: Option<Destination>,
    pub(crate) inbox: VecDeque<(Address, Vec<u8>)>,
    pub(crate) waiters: Waiters,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Destination {
    pub(crate) host: HostId,
    pub(crate) port: Port,
    pub(crate) address: Address,
}

impl Datagrams {
    pub(crate) fn new(unix: bool) -> Self {
        Self { unix, address: Address::unbound(unix), ..Self::default() }
    }
}

impl State {
    pub(crate) fn datagrams(&mut self, object: ObjectId) -> Option<&mut Datagrams> {
        match &mut self.objects.get_mut(object)?.kind {
            Kind::Datagrams(socket) => Some(socket),
            _ => None,
        }
    }

    pub(crate) fn destination(&self, from: HostId, address: Address) -> Result<Destination> {
        let (host, port) = match &address {
            Address::Inet(inet) if inet.ip().is_loopback() => (from, Port::Udp(inet.port())),
            Address::Inet(inet) => {
                let host = self.host_at(*inet.ip());
                (host.ok_or(Errno(libc::ENETUNREACH))?, Port::Udp(inet.port()))
            }
            Address::Unix(path) => (from, Port::Unix(self.hosts[from].disk.find(path)?)),
        };
        Ok(Destination { host, port, address })
    }

    pub(crate) fn send_datagram(
        &mut self,
        host: HostId,
        object: ObjectId,
        bytes: &[u8],
        to: Option<Destination>,
    ) -> Attempt<usize> {
        if bytes.len() > BYTES_MAX {
            return Err(Errno(libc::EMSGSIZE).into());
        }
        let socket = self.datagrams(object).ok_or(Errno::NOTSOCK)?;
        let Some(to) = to.or_else(|| socket.peer.clone()) else {
            let errno = if socket.unix { libc::ENOTCONN } else { libc::EDESTADDRREQ };
            return Err(Errno(errno).into());
        };
        if socket.unix {
            let from = socket.address.clone();
            let refused = Errno(libc::ECONNREFUSED);
            let target = *self.listeners.get(&(to.host, to.port)).ok_or(refused)?;
            let inbox = self.datagrams(target).ok_or(refused)?;
            if inbox.inbox.len() >= INBOX_MAX {
                return Err(Stop::Wait(Queue::Object(target)));
            }
            inbox.inbox.push_back((from, bytes.to_vec()));
            inbox.waiters.wake();
            return Ok(bytes.len());
        }
        if socket.port.is_none() {
            self.bind_udp(host, object, 0)?;
        }
        let link = self.link(host, to.host);
        let Some(Datagrams { address: Address::Inet(own), .. }) = self.datagrams(object) else {
            return Err(Errno::INVAL.into());
        };
        let own = *own;
        let loops = matches!(&to.address, Address::Inet(inet) if inet.ip().is_loopback());
        let ip = match own.ip() {
            ip if !ip.is_unspecified() => *ip,
            _ if loops => core::net::Ipv4Addr::LOCALHOST,
            _ => self.hosts[host].ip,
        };
        let from = SocketAddrV4::new(ip, own.port());
        let lost = link.cut || (link.loss > 0.0 && self.random.network.chance(link.loss));
        let doubled = !lost && link.loss > 0.0 && self.random.network.chance(link.loss / 4.0);
        let what = if lost { Passage::Lost } else { Passage::Sent };
        self.record_datagram(to.host, what, bytes.len());
        for _ in 0..usize::from(!lost) + usize::from(doubled) {
            let at = self.now + self.random.network.skewed(link.latency).as_nanos() as u64;
            let (to, port, bytes) = (to.host, to.port, bytes.to_vec());
            self.schedule(at, NetworkEvent::Datagram { from, to, port, bytes });
        }
        Ok(bytes.len())
    }

    pub(crate) fn arrive_datagram(
        &mut self,
        from: SocketAddrV4,
        to: HostId,
        port: Port,
        bytes: Vec<u8>,
    ) {
        let object = self.listeners.get(&(to, port)).copied().filter(|_| self.hosts[to].up);
        let taken = object.and_then(|object| self.datagrams(object)).is_some_and(|socket| {
            let from = Address::Inet(from);
            let wanted = socket.peer.as_ref().is_none_or(|peer| peer.address == from);
            let takes = wanted && socket.inbox.len() < INBOX_MAX;
            if takes {
                socket.inbox.push_back((from, bytes.clone()));
                socket.waiters.wake();
            }
            takes
        });
        self.record_datagram(to, if taken { Passage::Arrived } else { Passage::Lost }, bytes.len());
    }

    fn record_datagram(&mut self, to: HostId, what: Passage, bytes: usize) {
        let (kind, bytes) = (SegmentKind::Datagram, bytes as u32);
        self.record_world(Event::Segment { connection: u64::MAX, to, what, kind, bytes });
    }

    /// Binds a UDP socket to `port`, or to a free port if it is 0.
    pub(crate) fn bind_udp(&mut self, host: HostId, object: ObjectId, port: u16) -> Result<()> {
        let port = match port {
            0 => self.free_port(host, Port::Udp),
            port if self.listeners.contains_key(&(host, Port::Udp(port))) => {
                return Err(Errno(libc::EADDRINUSE));
            }
            port => port,
        };
        let socket = self.datagrams(object).ok_or(Errno::NOTSOCK)?;
        if let Address::Inet(address) = &mut socket.address {
            address.set_port(port);
        }
        socket.port = Some(Port::Udp(port));
        self.listeners.insert((host, Port::Udp(port)), object);
        Ok(())
    }
}
