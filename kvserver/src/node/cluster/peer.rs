//! The connections to one peer, and which Raft message takes which.
//!
//! Messages normally share one connection. A large entry takes long to encode and to transmit, so
//! a fiber of its own sends it, later appends queue behind it, and heartbeats and votes take a
//! second connection meanwhile.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_api::partitions::GroupId;
use squall_fiber::offload_if;
use squall_hook::spawn_named;
use squall_kvserver_frontend::sync::StdMutex;
use squall_raft::core::types::{Index, NodeId, Term};
use squall_raft::core::{Body, Message};
use squall_raft::group::Sent;
use squall_rpc::proto::raft::MessageBatch;
use squall_rpc::{Client, ClientConfig, Endpoint, LocalIdentity, Method, RpcError, proto};

use super::wire;

/// Entries from this size on, together, are large.
const LARGE_BYTES_MIN: usize = 4 << 20;
/// A queued batch from this size on is encoded on the blocking pool.
const OFFLOAD_BYTES_MIN: usize = LARGE_BYTES_MIN / 8;
/// Heartbeats keep to the second connection for this long after large entries.
const BYPASS_TIME: Duration = Duration::from_secs(30);
/// Raft repeats a probe after each heartbeat. A large one is sent at most this often.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);
const QUEUED_BATCHES_MAX: usize = 1024;

pub(super) struct Peer {
    id: NodeId,
    /// The RPC method of the group's Raft messages.
    method: Method,
    /// Raft's messages take its first connection, calls its second.
    pub client: Arc<Client>,
    /// The connections for requests to partitions that this node lacks, and for their watchers.
    /// Either kind of traffic could fill a connection. Only the root group's connections are used,
    /// so a pair of nodes has one of each.
    pub forwarding: Arc<Client>,
    pub watching: Arc<Client>,
    /// The connection for the messages that must not wait behind large entries.
    bypass: Client,
    /// The holder sends.
    bulk: StdMutex<Bulk>,
}

/// The state of sending large entries.
#[derive(Default)]
struct Bulk {
    /// `Some` while the sending fiber runs.
    queue: Option<VecDeque<MessageBatch>>,
    /// The latest large entries; forgotten after [`BYPASS_TIME`].
    latest: Option<LargeAppend>,
}

struct LargeAppend {
    id: AppendId,
    queued_at: Instant,
}

/// Equal for an append and its repetitions.
#[derive(Clone, Copy, PartialEq, Eq)]
struct AppendId {
    term: Term,
    prev_index: Index,
}

impl AppendId {
    /// Returns `None` for other messages.
    fn of(message: &Message) -> Option<Self> {
        let Body::Append { prev_index, .. } = message.body else { return None };
        Some(Self { term: message.term, prev_index })
    }
}

impl Peer {
    pub fn new(
        id: NodeId,
        group: GroupId,
        endpoint: Endpoint,
        rpc: &ClientConfig,
        local: LocalIdentity,
    ) -> Result<Self, RpcError> {
        let client = |connections| {
            let rpc = ClientConfig { connections, expected_node_id: Some(id), ..rpc.clone() };
            Client::to(endpoint.clone(), rpc, local)
        };
        let method = Method::RAFT_MESSAGES.of_group(group.into());
        Ok(Self {
            id,
            method,
            client: Arc::new(client(2)?),
            forwarding: Arc::new(client(1)?),
            watching: Arc::new(client(1)?),
            bypass: client(1)?,
            bulk: StdMutex::default(),
        })
    }

    pub fn set_endpoints(&self, endpoints: Vec<Endpoint>) {
        self.clients().into_iter().for_each(|client| client.set_endpoints(endpoints.clone()));
    }

    pub fn close(&self) {
        self.clients().into_iter().for_each(Client::close);
    }

    fn clients(&self) -> [&Client; 4] {
        [&self.client, &self.forwarding, &self.watching, &self.bypass]
    }

    /// Sends messages in batches that have the other fields of `header`.
    pub fn send(self: &Arc<Self>, header: &MessageBatch, messages: Vec<Message>) -> Sent {
        let is_large = messages.iter().map(entry_bytes).sum::<usize>() >= LARGE_BYTES_MIN;
        let mut bulk = self.bulk.lock();
        bulk.latest.take_if(|latest| latest.queued_at.elapsed() >= BYPASS_TIME);
        if !is_large && bulk.latest.is_none() && bulk.queue.is_none() {
            drop(bulk);
            return self.notify(&self.client, &batch(header, messages));
        }

        let (appends, others): (Vec<_>, Vec<_>) =
            messages.into_iter().partition(|message| AppendId::of(message).is_some());
        if !others.is_empty() {
            self.send_past_entries(&batch(header, others));
        }
        let Some(id) = appends.first().and_then(AppendId::of) else { return Sent::Queued };
        if is_large {
            let is_repeated = bulk.latest.as_ref().is_some_and(|latest| {
                latest.id == id && latest.queued_at.elapsed() < REPEAT_INTERVAL
            });
            if is_repeated {
                return Sent::Queued;
            }
            bulk.latest = Some(LargeAppend { id, queued_at: Instant::now() });
        } else if bulk.queue.is_none() {
            return self.notify(&self.client, &batch(header, appends));
        }
        self.enqueue(&mut bulk, header, appends)
    }

    fn send_past_entries(&self, batch: &MessageBatch) {
        if self.notify(&self.bypass, batch) == Sent::Dropped {
            let _ = self.notify(&self.client, batch);
        }
    }

    /// Hands appends to the sending fiber, and starts it if none runs.
    fn enqueue(
        self: &Arc<Self>,
        bulk: &mut Bulk,
        header: &MessageBatch,
        appends: Vec<Message>,
    ) -> Sent {
        if bulk.queue.is_none() {
            let peer = Arc::clone(self);
            spawn_named(format!("bulk-to-{}", self.id), move || peer.send_queued());
        }
        let queue = bulk.queue.get_or_insert_default();
        if queue.len() >= QUEUED_BATCHES_MAX {
            return Sent::Dropped;
        }
        // Queued clock readings would be stale.
        let header = MessageBatch { wall_ms: 0, log_time_ms: 0, ..header.clone() };
        // One frame each, to stay below the frame limit.
        queue.extend(appends.into_iter().map(|append| batch(&header, vec![append])));
        Sent::Queued
    }

    fn send_queued(&self) {
        loop {
            let mut bulk = self.bulk.lock();
            let Some(batch) = bulk.queue.as_mut().and_then(VecDeque::pop_front) else {
                bulk.queue = None;
                return;
            };
            drop(bulk);
            let is_long = prost::Message::encoded_len(&batch) >= OFFLOAD_BYTES_MIN;
            let body = offload_if(is_long, || proto::encode(&batch));
            // The peer rejects the append after a lost one, and Raft repeats both.
            if let Err(error) = self.client.notify(self.method, body) {
                log::debug!("entries for node {} are dropped: {error}", self.id);
            }
        }
    }

    fn notify(&self, client: &Client, batch: &MessageBatch) -> Sent {
        match client.notify(self.method, proto::encode(batch)) {
            Ok(()) => Sent::Queued,
            Err(error) => {
                log::debug!("messages to node {} are dropped: {error}", self.id);
                Sent::Dropped
            }
        }
    }
}

fn batch(header: &MessageBatch, messages: Vec<Message>) -> MessageBatch {
    MessageBatch { messages: messages.into_iter().map(wire::to_wire).collect(), ..header.clone() }
}

fn entry_bytes(message: &Message) -> usize {
    let Body::Append { entries, .. } = &message.body else { return 0 };
    entries.iter().map(|entry| entry.data.len()).sum()
}
