//! Carries published messages and other requests of the front end to all other members, outside
//! the log. Delivery is at most once.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use squall_hook::spawn_named;
use squall_raft::core::types::NodeId;
use squall_resp::Frame;
use squall_rpc::{Client, Method, RpcError};

use super::executor::Executor;
use crate::lock;

const TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Broadcast {
    /// Members that have missed a response. They still receive, but no client waits for them.
    silent: Arc<Mutex<BTreeSet<NodeId>>>,
}

fn call(client: &Client, body: Bytes) -> Result<Bytes, RpcError> {
    client.call_while(Method::KV_BROADCAST, body, TIMEOUT, 0, &|| true)
}

pub(super) fn encode(frame: &Frame) -> Bytes {
    let mut body = Vec::new();
    squall_raft::offload_if(frame.encoded_bytes_min() >= 1 << 20, || {
        frame.encode_lossless(&mut body)
    });
    body.into()
}

impl Broadcast {
    /// Sends `request`, and returns the responses if `waits`.
    pub fn send(&self, executor: &Executor, request: &Frame, waits: bool) -> Vec<Frame> {
        let (body, members, mut responses) =
            (encode(request), executor.disk_admission.members(), Vec::new());
        for (id, client) in members.ids().filter_map(|id| Some((id, executor.peers.get(id)?))) {
            if !waits || lock(&self.silent).contains(&id) {
                let _ = client.notify(Method::KV_BROADCAST, body.clone());
                continue;
            }
            match call(&client, body.clone()) {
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
        if !lock(&self.silent).insert(id) {
            return;
        }
        let (peers, silent) = (executor.peers.clone(), self.silent.clone());
        spawn_named(format!("broadcast-probe-{id}"), move || {
            while let Some(client) = peers.get(id)
                && !matches!(
                    call(&client, encode(&Frame::EMPTY)),
                    Ok(_) | Err(RpcError::Closed | RpcError::Remote(_))
                )
            {
                std::thread::sleep(PROBE_INTERVAL);
            }
            lock(&silent).remove(&id);
        });
    }
}
