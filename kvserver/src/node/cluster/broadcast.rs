//! Carries published messages and other requests of the front end to all other members, outside
//! the log. Delivery is at most once. `inbox.rs` is the receiving side.
//!
//! Standby nodes receive them, too, but the active site never waits for their responses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_hook::spawn_named;
use squall_kvserver_core::command::Owner;
use squall_kvserver_frontend::VACANCY_RELIED_ON;
use squall_kvserver_frontend::sync::StdMutex;
use squall_raft::core::types::NodeId;
use squall_resp::Frame;
use squall_rpc::{Client, Method, RpcError, UNTRACED};

use super::inbox::{Stamp, VACANT, encode_broadcast};
use super::members::Members;
use super::peers::Peers;
use super::sites::Sites;

const TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Broadcast {
    /// This node, and the run of its process for a [`Stamp`].
    own: Owner,
    peers: Arc<Peers>,
    members: Arc<Members>,
    sites: Arc<Sites>,
    /// The holder sends.
    links: Arc<StdMutex<BTreeMap<NodeId, Link>>>,
}

#[derive(Default)]
struct Link {
    /// The member has missed a response, and a task probes it. It still receives, but no client
    /// waits for it.
    is_silent: bool,
    /// The member is a standby node, and this one is not.
    is_remote: bool,
    /// The number of the latest [`Stamp`].
    stamp: u64,
    /// The member guarantees that it has no subscribers until then.
    vacant_until: Option<Instant>,
}

impl Link {
    fn is_vacant(&self, now: Instant) -> bool {
        self.vacant_until.is_some_and(|until| now < until)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Notify,
    Call,
    CallInOrder,
}

impl Broadcast {
    pub fn new(own: Owner, peers: Arc<Peers>, members: Arc<Members>, sites: Arc<Sites>) -> Self {
        Self { own, peers, members, sites, links: Arc::default() }
    }

    /// Whether another member may have subscribers.
    pub fn may_have_subscribers(&self) -> bool {
        let now = Instant::now();
        let is_vacant = |id| self.links.lock().get(&id).is_some_and(|link| link.is_vacant(now));
        self.members.get().ids().any(|id| !is_vacant(id) && self.peers.client(id).is_some())
    }

    /// Sends `request`, and does not wait.
    pub fn notify(&self, request: &Frame) {
        self.send(request, Mode::Notify);
    }

    /// Sends `request`, and returns the responses of the members that are awaited.
    pub fn call(&self, request: &Frame) -> Vec<Frame> {
        self.send(request, Mode::Call)
    }

    /// As [`Self::call`], for published messages: the request overtakes no earlier one, and skips
    /// the members without subscribers.
    pub fn call_in_order(&self, request: &Frame) -> Vec<Frame> {
        self.send(request, Mode::CallInOrder)
    }

    fn send(&self, request: &Frame, mode: Mode) -> Vec<Frame> {
        let encoded = Bytes::from(encode_broadcast(request));
        let body = |number| match mode {
            Mode::CallInOrder => Stamp { run: self.own.run, number }.append_to(&encoded),
            Mode::Call | Mode::Notify => encoded.clone(),
        };
        let mut responses = Vec::new();
        let is_active = !self.sites.is_standby(self.own.node_id);
        for id in self.members.get().ids() {
            let Some(client) = self.peers.client(id) else { continue };
            let is_remote = is_active && self.sites.is_standby(id);
            let mut links = self.links.lock();
            let link = links.entry(id).or_default();
            if std::mem::replace(&mut link.is_remote, is_remote) && !is_remote {
                // After a switch, as after a silence, calls wait for the one-way messages.
                link.stamp += 1;
            }
            let sent_at = Instant::now();
            if mode == Mode::CallInOrder && link.is_vacant(sent_at) {
                continue;
            }
            if mode == Mode::Notify || link.is_silent || is_remote {
                // Under the lock, so that the stamps ascend on the connection.
                let sent = client.notify(Method::KV_BROADCAST, body(link.stamp + 1));
                if sent.is_ok() && mode == Mode::CallInOrder {
                    link.stamp += 1;
                }
                continue;
            }
            let stamp = link.stamp;
            drop(links);
            match call(&client, body(stamp)) {
                Ok(mut response) => {
                    responses.extend(Frame::decode(&mut response));
                    if response == VACANT {
                        let until = Some(sent_at + VACANCY_RELIED_ON);
                        self.links.lock().entry(id).or_default().vacant_until = until;
                    }
                }
                // A member of an earlier release has no subscribers.
                Err(RpcError::Remote(_)) => {}
                Err(_) => self.mark_silent(id),
            }
        }
        responses
    }

    /// Counts a member as silent until it responds.
    fn mark_silent(&self, id: NodeId) {
        let was_silent =
            std::mem::replace(&mut self.links.lock().entry(id).or_default().is_silent, true);
        if was_silent {
            return;
        }
        let peers = self.peers.clone();
        let links = self.links.clone();
        spawn_named(format!("broadcast-probe-{id}"), move || {
            while stays_silent(&peers, id) {
                std::thread::sleep(PROBE_INTERVAL);
            }
            if let Some(link) = links.lock().get_mut(&id) {
                link.is_silent = false;
                link.stamp += 1;
            }
        });
    }
}

/// Probes a member. The probing also ends when this node stops.
fn stays_silent(peers: &Peers, id: NodeId) -> bool {
    let Some(client) = peers.client(id) else { return false };
    let response = call(&client, encode_broadcast(&Frame::EMPTY).into());
    !matches!(response, Ok(_) | Err(RpcError::Closed | RpcError::Remote(_)))
}

fn call(client: &Client, body: Bytes) -> Result<Bytes, RpcError> {
    client.call_while(Method::KV_BROADCAST, body, TIMEOUT, UNTRACED, &|| true)
}
