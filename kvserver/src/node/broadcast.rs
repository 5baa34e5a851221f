//! Carries published messages and other requests of the front end to all other members, outside
//! the log. Delivery is at most once.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use squall_hook::spawn_named;
use squall_raft::core::types::NodeId;
use squall_resp::Frame;
use squall_rpc::{Client, Method, RpcError};

use super::executor::Executor;
use super::inbox::Stamp;
use crate::lock;

const TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Broadcast {
    links: Arc<Mutex<BTreeMap<NodeId, Link>>>,
}

#[derive(Default)]
struct Link {
    /// The member has missed a response. It still receives, but no client waits for it.
    is_silent: bool,
    /// The number of the latest [`Stamp`].
    stamp: u64,
}

fn call(client: &Client, body: Bytes) -> Result<Bytes, RpcError> {
    client.call_while(Method::KV_BROADCAST, body, TIMEOUT, 0, &|| true)
}

pub(super) fn encode(frame: &Frame) -> Bytes {
    let mut body = Vec::new();
    squall_fiber::offload_if(frame.encoded_bytes_min() >= 1 << 20, || {
        frame.encode_lossless(&mut body)
    });
    body.into()
}

impl Broadcast {
    /// Sends `request`, and returns the responses if `waits`.
    pub fn send(&self, executor: &Executor, request: &Frame, waits: bool) -> Vec<Frame> {
        self.send_to_all(executor, request, waits, None)
    }

    /// Sends `request`, and returns the responses. It overtakes no earlier one; see `inbox.rs`.
    pub fn send_in_order(&self, executor: &Executor, request: &Frame) -> Vec<Frame> {
        self.send_to_all(executor, request, true, Some(executor.frontend.owner.run))
    }

    /// `run` is that of the stamp, if the request gets one.
    fn send_to_all(
        &self,
        executor: &Executor,
        request: &Frame,
        waits: bool,
        run: Option<u64>,
    ) -> Vec<Frame> {
        let (encoded, members, mut responses) =
            (encode(request), executor.disk_admission.members(), Vec::new());
        let body = |number| {
            run.map_or_else(|| encoded.clone(), |run| Stamp { run, number }.append_to(&encoded))
        };
        for (id, client) in members.ids().filter_map(|id| Some((id, executor.peers.get(id)?))) {
            let mut links = lock(&self.links);
            let link = links.entry(id).or_default();
            if !waits || link.is_silent {
                // Under the lock, so that the stamps ascend on the connection.
                let sent = client.notify(Method::KV_BROADCAST, body(link.stamp + 1));
                link.stamp += u64::from(sent.is_ok() && run.is_some());
                continue;
            }
            let stamp = link.stamp;
            drop(links);
            match call(&client, body(stamp)) {
                Ok(mut response) => responses.extend(Frame::decode(&mut response)),
                // A member of an earlier release has no subscribers.
                Err(RpcError::Remote(_)) => {}
                Err(_) => self.probe(executor, id),
            }
        }
        responses
    }

    /// Counts a member as silent until it responds.
    fn probe(&self, executor: &Executor, id: NodeId) {
        if std::mem::replace(&mut lock(&self.links).entry(id).or_default().is_silent, true) {
            return;
        }
        let (peers, links) = (executor.peers.clone(), self.links.clone());
        spawn_named(format!("broadcast-probe-{id}"), move || {
            while let Some(client) = peers.get(id)
                && !matches!(
                    call(&client, encode(&Frame::EMPTY)),
                    Ok(_) | Err(RpcError::Closed | RpcError::Remote(_))
                )
            {
                std::thread::sleep(PROBE_INTERVAL);
            }
            lock(&links).entry(id).and_modify(|link| {
                *link = Link { is_silent: false, stamp: link.stamp + 1 };
            });
        });
    }
}
