//! The admin port's listener: one HTTP request per connection, in a task of its own.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use squall_hook::spawn_named;
use squall_kvserver_frontend::audit::{Actor, Entrance, Event, Line, Outcome as Audited};
use squall_rpc::listener::AcceptWaker;
use squall_rpc::tls::{Admission, Stream};

use super::http::{self, Outcome, Request, Response, Status};
use super::parts::Admin;
use super::slots::{Slot, Slots};
use super::{access, console_api, pages, probes};

/// The time that a client has to send its request, and again to read the response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed `accept`, as when descriptors have run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

pub(crate) struct AdminServer {
    address: SocketAddr,
    accept_waker: AcceptWaker,
    is_stopping: Arc<AtomicBool>,
}

impl AdminServer {
    pub fn start(listener: TcpListener, admin: Arc<Admin>) -> io::Result<Self> {
        let listener = Arc::new(listener);
        let server = Self {
            address: listener.local_addr()?,
            accept_waker: AcceptWaker::new(&listener),
            is_stopping: Arc::default(),
        };
        let is_stopping = server.is_stopping.clone();
        spawn_named("admin-accept", move || accept(&listener, &admin, &is_stopping));
        Ok(server)
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting. Requests in progress run to completion.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.accept_waker.wake();
    }
}

fn accept(listener: &TcpListener, admin: &Arc<Admin>, is_stopping: &AtomicBool) {
    let slots = Arc::<Slots>::default();
    for id in 0..u64::MAX {
        let accepted = listener.accept();
        if is_stopping.load(Ordering::Relaxed) {
            return;
        }
        let Ok((stream, peer)) = accepted else {
            std::thread::sleep(ACCEPT_RETRY);
            continue;
        };
        let stream = Arc::new(Stream::new(stream));
        let slot = slots.admit(id, stream.clone(), peer.ip());
        let connection = Connection { admin: admin.clone(), stream, peer, slot };
        spawn_named(format!("admin-request addr={peer}"), move || {
            if let Err(error) = connection.serve() {
                log::debug!("admin client {peer}: {error}");
            }
        });
        // A request that has arrived is read before later connections can displace it.
        std::thread::yield_now();
    }
}

struct Connection {
    admin: Arc<Admin>,
    stream: Arc<Stream>,
    peer: SocketAddr,
    slot: Slot,
}

impl Connection {
    fn serve(&self) -> io::Result<()> {
        let request = http::within(CLIENT_TIMEOUT, &self.stream, |stream| {
            if let Some(tls) = &self.admin.config.settings.tls {
                stream.accept(tls, Admission::Anybody, Instant::now() + CLIENT_TIMEOUT)?;
            }
            http::read_request(stream, |bytes| self.slot.reserve(bytes))
        })?;
        match request.and_then(|request| self.admit_and_respond(&request)) {
            Ok(Outcome::Streamed) => self.stream.end(),
            Ok(Outcome::Respond(response)) | Err(response) => {
                http::within(CLIENT_TIMEOUT, &self.stream, |stream| response.write_to(stream))
            }
        }
    }

    fn admit_and_respond(&self, request: &Request) -> Result<Outcome, Response> {
        let Admin { config, transition, node, partitions, directory, .. } = &*self.admin;
        if let Some(response) = probes::get(&partitions.table, directory, &request.path) {
            return Ok(Outcome::Respond(response));
        }
        access::check(&config.settings, transition, node.id, self.peer.ip(), request)
            .inspect_err(|response| self.audit_refusal(response))?;
        if pages::is_probe(&request.path) {
            return self.respond(request);
        }
        self.slot.busy(|| self.respond(request)).ok_or_else(Response::busy)?
    }

    fn audit_refusal(&self, response: &Response) {
        let Some(audit) = &self.admin.node.front_state.audit else { return };
        let code = if response.status == Status::Unauthorized { "NOAUTH" } else { "DENIED" };
        let actor = Actor::at(self.peer, Entrance::Admin);
        audit.add(Line::new(Event::Refusal, actor, Audited::Refused(code.into())));
    }

    fn respond(&self, request: &Request) -> Result<Outcome, Response> {
        match &request.body {
            Some(body) => console_api::serve(&self.admin, &self.stream, self.peer, body),
            None => {
                Ok(Outcome::Respond(pages::get(&self.admin, &request.path, request.metrics_format)))
            }
        }
    }
}
