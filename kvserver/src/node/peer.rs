//! The connections to one peer, and which Raft message takes which. Used by the transport only.
//!
//! Messages normally share one connection. A large entry takes long to encode and to transmit, so
//! a fiber of its own sends it, later appends queue behind it, and heartbeats and votes take a
//! second connection meanwhile.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use squall_fiber::offload_if;
use squall_hook::spawn_named;
use squall_raft::core::types::{Index, NodeId, Term};
use squall_raft::core::{Body, Message};
use squall_raft::group::Sent;
use squall_rpc::proto::raft::MessageBatch;
use squall_rpc::{Client, ClientConfig, Endpoint, LocalIdentity, Method, RpcError, proto};

use super::wire;
use crate::lock;

/// Entries from this size on, together, are large.
const LARGE_BYTES_MIN: usize = 4 << 20;
/// Heartbeats keep to the second connection for this long after large entries.
const BYPASS_TIME: Duration = Duration::from_secs(30);
/// Raft repeats a probe after each heartbeat. A large one is sent at most this often.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);
const QUEUED_BATCHES_MAX: usize = 1024;

pub(super) struct Peer {
    id: NodeId,
    /// Raft's messages take its first connection, calls its second.
    pub client: Arc<Client>,
    bypass: Client,
    bulk: Mutex<Bulk>,
}

#[derive(Default)]
struct Bulk {
    /// `Some` while the sending fiber runs.
    queue: Option<VecDeque<MessageBatch>>,
    /// When the latest large entries were queued, and the term and index before them.
    latest: Option<(Instant, (Term, Index))>,
}

impl Peer {
    pub fn new(
        id: NodeId,
        endpoint: Endpoint,
        rpc: &ClientConfig,
        local: LocalIdentity,
    ) -> Result<Self, RpcError> {
        let client = |connections| {
            let rpc = ClientConfig { connections, expected_node_id: Some(id), ..rpc.clone() };
            Client::to(endpoint.clone(), rpc, local)
        };
        Ok(Self { id, client: Arc::new(client(2)?), bypass: client(1)?, bulk: Mutex::default() })
    }

    pub fn set_endpoints(&self, endpoints: Vec<Endpoint>) {
        self.client.set_endpoints(endpoints.clone());
        self.bypass.set_endpoints(endpoints);
    }

    pub fn close(&self) {
        self.client.close();
        self.bypass.close();
    }

    /// Sends messages in batches like `empty`.
    pub fn send(self: &Arc<Self>, empty: MessageBatch, messages: Vec<Message>) -> Sent {
        let batch = |messages: Vec<Message>| MessageBatch {
            messages: messages.into_iter().map(wire::to_wire).collect(),
            ..empty.clone()
        };
        let is_large = messages.iter().map(entry_bytes).sum::<usize>() >= LARGE_BYTES_MIN;
        let mut bulk = lock(&self.bulk);
        bulk.latest.take_if(|(at, _)| at.elapsed() >= BYPASS_TIME);
        if !is_large && bulk.latest.is_none() && bulk.queue.is_none() {
            drop(bulk);
            return self.notify(&self.client, &batch(messages));
        }
        let (appends, others): (Vec<_>, Vec<_>) =
            messages.into_iter().partition(|message| position(message).is_some());
        if !others.is_empty() {
            let others = batch(others);
            if self.notify(&self.bypass, &others) == Sent::Dropped {
                let _ = self.notify(&self.client, &others);
            }
        }
        let Some(first) = appends.first().and_then(position) else { return Sent::Queued };
        if is_large {
            if bulk.latest.is_some_and(|(at, sent)| sent == first && at.elapsed() < REPEAT_INTERVAL)
            {
                return Sent::Queued;
            }
            bulk.latest = Some((Instant::now(), first));
        }
        if bulk.queue.is_none() {
            if !is_large {
                return self.notify(&self.client, &batch(appends));
            }
            let peer = Arc::clone(self);
            spawn_named(format!("bulk-to-{}", self.id), move || peer.send_queued());
        }
        let queue = bulk.queue.get_or_insert_default();
        if queue.len() >= QUEUED_BATCHES_MAX {
            return Sent::Dropped;
        }
        // One frame each, to stay below the frame limit. Queued clock readings would be stale.
        queue.extend(appends.into_iter().map(|append| MessageBatch {
            wall_ms: 0,
            log_time_ms: 0,
            ..batch(vec![append])
        }));
        Sent::Queued
    }

    fn send_queued(&self) {
        loop {
            let mut bulk = lock(&self.bulk);
            let Some(batch) = bulk.queue.as_mut().and_then(VecDeque::pop_front) else {
                bulk.queue = None;
                return;
            };
            drop(bulk);
            let is_large = prost::Message::encoded_len(&batch) >= LARGE_BYTES_MIN / 8;
            let body = offload_if(is_large, || proto::encode(&batch));
            // The peer rejects the append after a lost one, and Raft repeats both.
            if let Err(error) = self.client.notify(Method::RAFT_MESSAGES, body) {
                log::debug!("entries for node {} are dropped: {error}", self.id);
            }
        }
    }

    fn notify(&self, client: &Client, batch: &MessageBatch) -> Sent {
        match client.notify(Method::RAFT_MESSAGES, proto::encode(batch)) {
            Ok(()) => Sent::Queued,
            Err(error) => {
                log::debug!("messages to node {} are dropped: {error}", self.id);
                Sent::Dropped
            }
        }
    }
}

fn entry_bytes(message: &Message) -> usize {
    let Body::Append { entries, .. } = &message.body else { return 0 };
    entries.iter().map(|entry| entry.data.len()).sum()
}

/// Identifies an append; `None` for other messages.
fn position(message: &Message) -> Option<(Term, Index)> {
    let Body::Append { prev_index, .. } = message.body else { return None };
    Some((message.term, prev_index))
}
