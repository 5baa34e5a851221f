//! One group's connections to one peer, and which message or call takes which.
//!
//! The Raft messages of all groups share one connection, the root's, so that they leave in one
//! write. The partitions' brief calls share another. A connection opens at its first use, so a
//! partition normally has none of its own. One that sends many bytes, as to a peer that catches up,
//! takes its own for a while: the heartbeats of the others must not queue behind those bytes.
//!
//! A large entry takes long to encode and to transmit. So a fiber of its own sends it on the
//! group's own connection, and the group's later appends queue behind it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use squall_api::partitions::{GroupId, PARTITIONS_MAX};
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
/// Entries from this size on, together, make a partition leave the shared connection.
const HEAVY_BYTES_MIN: usize = 64 << 10;
/// A queued batch from this size on is encoded on the blocking pool.
const OFFLOAD_BYTES_MIN: usize = LARGE_BYTES_MIN / 8;
/// Appends keep to the group's own connection for this long after large entries, so that none
/// overtakes those.
const BULK_TIME: Duration = Duration::from_secs(30);
/// Raft repeats a probe after each heartbeat. A large one is sent at most this often.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);
const QUEUED_BATCHES_MAX: usize = 1024;
/// A partition's calls on the shared connection. The peer serves 1,024 at a time, so stuck
/// partitions cannot fill it.
const SHARED_CALLS_MAX: usize = 1024 / PARTITIONS_MAX;

pub(super) struct Peer {
    id: NodeId,
    /// The RPC method of the group's Raft messages.
    method: Method,
    /// One-way messages take its first connection, calls its second.
    pub client: Arc<Client>,
    /// The connections for requests to partitions that this node lacks, and for their watchers.
    /// Either kind of traffic could fill a connection. Only the root group's connections are used,
    /// so a pair of nodes has one of each.
    pub forwarding: Arc<Client>,
    pub watching: Arc<Client>,
    /// The connection for requests that wait for a lock. However many they are, they must not keep
    /// back the step that ends it.
    pub queueing: Arc<Client>,
    /// The connection that the partitions share for brief calls. Only the root's is used.
    brief: Client,
    shared_calls: Mutex<SharedCalls>,
    /// The connection for large entries.
    bulk_client: Client,
    /// The holder sends.
    bulk: StdMutex<Bulk>,
}

/// The places that a partition has taken on the shared connection.
#[derive(Default)]
struct SharedCalls {
    running: usize,
    /// The calls without a response since the latest one with a response. The peer may still be
    /// serving them.
    unanswered: usize,
}

/// The state of sending large entries.
#[derive(Default)]
struct Bulk {
    /// `Some` while the sending fiber runs.
    queue: Option<VecDeque<MessageBatch>>,
    /// The latest large entries; forgotten after [`BULK_TIME`].
    latest: Option<LargeAppend>,
    /// When entries last had [`HEAVY_BYTES_MIN`]; forgotten after [`BULK_TIME`].
    heavy_at: Option<Instant>,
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
            queueing: Arc::new(client(1)?),
            brief: client(1)?,
            shared_calls: Mutex::default(),
            bulk_client: client(1)?,
            bulk: StdMutex::default(),
        })
    }

    pub fn set_endpoints(&self, endpoints: Vec<Endpoint>) {
        self.clients().into_iter().for_each(|client| client.set_endpoints(endpoints.clone()));
    }

    pub fn close(&self) {
        self.clients().into_iter().for_each(Client::close);
    }

    fn clients(&self) -> [&Client; 6] {
        [
            &self.client,
            &self.forwarding,
            &self.watching,
            &self.queueing,
            &self.brief,
            &self.bulk_client,
        ]
    }

    /// Makes a partition's call on the shared connection of `of_root`, or on its own if it has too
    /// many there. The request and the response must be small.
    pub fn call_briefly(
        &self,
        of_root: &Peer,
        call: impl FnOnce(&Client) -> Result<Bytes, RpcError>,
    ) -> Result<Bytes, RpcError> {
        let mut calls = self.shared_calls.lock();
        let is_shared = calls.running + calls.unanswered < SHARED_CALLS_MAX;
        calls.running += usize::from(is_shared);
        drop(calls);
        let result = call(if is_shared { &of_root.brief } else { &self.client });
        let mut calls = self.shared_calls.lock();
        calls.running -= usize::from(is_shared);
        match result {
            Ok(_) => calls.unanswered = 0,
            Err(_) => calls.unanswered += usize::from(is_shared),
        }
        result
    }

    /// Sends messages in batches that have the other fields of `header`. `of_root` is the root's
    /// handle of the same peer.
    pub fn send(
        self: &Arc<Self>,
        of_root: &Peer,
        header: &MessageBatch,
        messages: Vec<Message>,
    ) -> Sent {
        let bytes: usize = messages.iter().map(entry_bytes).sum();
        let is_large = bytes >= LARGE_BYTES_MIN;
        let mut bulk = self.bulk.lock();
        bulk.latest.take_if(|latest| latest.queued_at.elapsed() >= BULK_TIME);
        bulk.heavy_at.take_if(|at| at.elapsed() >= BULK_TIME);
        if bytes >= HEAVY_BYTES_MIN {
            bulk.heavy_at = Some(Instant::now());
        }
        if !is_large && bulk.latest.is_none() && bulk.queue.is_none() {
            let client = if bulk.heavy_at.is_some() { &self.client } else { &of_root.client };
            drop(bulk);
            return self.notify(client, &batch(header, messages));
        }

        let (appends, others): (Vec<_>, Vec<_>) =
            messages.into_iter().partition(|message| AppendId::of(message).is_some());
        if !others.is_empty() {
            // Raft repeats heartbeats and votes.
            let _ = self.notify(&of_root.client, &batch(header, others));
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
            return self.notify(&self.bulk_client, &batch(header, appends));
        }
        self.enqueue(&mut bulk, header, appends)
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
            if let Err(error) = self.bulk_client.notify(self.method, body) {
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
