//! Handles the RPCs of peers and clients.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use squall_api::limits::Limits;
use squall_client::execute::{ExecuteFailure, Executed, Request};
use squall_fiber::offload_if;
use squall_kvserver_core::command::{self, Batch, Call, flag};
use squall_raft::group::{IncomingError, SnapshotHeader};
use squall_resp::Frame;
use squall_rpc::proto::kv::{BatchRequest, ExecuteRequest};
use squall_rpc::proto::raft::message::Body;
use squall_rpc::proto::raft::{MessageBatch, SnapshotChunkRequest, SnapshotChunkResponse};
use squall_rpc::{CallContext, Handler, Method, PeerIdentity, Status, StatusCode, proto};

use super::admin::Admin;
use super::backup::{self, Backups};
use super::execute_rpc::response_to_wire;
use super::executor::Executor;
use super::inbox::{Carrier, Inbox};
use super::origin::Origin;
use super::{broadcast, follower_reads, members, presence, wire};
use crate::features;
use crate::frontend::{BackendError, Completed};
use crate::trace_parent::TraceParent;

pub(super) struct Service {
    pub executor: Executor,
    pub admin: Arc<Admin>,
    pub limits: Limits,
    pub backups: Backups,
    pub members: members::Members,
    pub inbox: Inbox,
    /// The RPC layer's limit on a response.
    pub response_bytes_max: usize,
    /// Set if the cluster has a password: local clients must then know the handshake id too.
    pub has_password: bool,
}

impl Handler for Service {
    fn admit(&self, peer: &PeerIdentity) -> Result<(), String> {
        if peer.node_id != 0 {
            // The handshake has checked the cluster id. Raft checks membership, because the current
            // leader may have joined while this node was down.
            if peer.node_id == self.executor.group.id() {
                return Err(format!("this is node {} itself", peer.node_id));
            }
            self.executor.levels.record(peer.node_id, peer.feature_level);
            return Ok(());
        }
        let local = peer.addr.ip().to_canonical().is_loopback();
        if peer.knows_cluster || (local && !self.has_password) {
            return Ok(());
        }
        Err("a client must know the cluster's id and password, which are in its configuration file"
            .into())
    }

    fn call(&self, context: &CallContext, body: Bytes) -> Result<Bytes, Status> {
        let is_node = context.peer.node_id != 0;
        if is_node && context.method != Method::KV_INSPECT && self.refuses(context.peer.node_id) {
            return Err(Status::new(StatusCode::Failed, "the nodes started from different states"));
        }
        match context.method {
            Method::KV_EXECUTE => self.execute(context, body),
            Method::KV_EXECUTE_BATCH if is_node => self.execute(context, body),
            Method::KV_BROADCAST if is_node => {
                let (frontend, from) = (&self.executor.frontend, context.peer.node_id);
                Ok(broadcast::encode(&self.inbox.receive(frontend, from, Carrier::Call, body)))
            }
            Method::KV_PRESENCE if is_node => Ok(presence::respond(&self.executor, &body)),
            Method::KV_MEMBERS | Method::KV_MEMBERS_FORCED => {
                let is_forced = context.method == Method::KV_MEMBERS_FORCED;
                let request = proto::decode(body)?;
                Ok(proto::encode(&self.members.serve(&self.executor, &request, is_forced)))
            }
            Method::KV_READ_INDEX => Ok(proto::encode(&follower_reads::respond(&self.executor))),
            Method::KV_COMPACT => Ok(proto::encode(&backup::compact(&self.executor.group)?)),
            Method::KV_BACKUP => {
                let request = proto::decode(body)?;
                Ok(proto::encode(&self.backups.serve(&self.executor.group, &request)?))
            }
            Method::KV_INSPECT => {
                let inquiry = serde_json::from_slice(&body).map_err(|error| error.to_string());
                let response = inquiry.and_then(|inquiry| self.admin.inspect(&inquiry));
                response
                    .map(Bytes::from)
                    .map_err(|problem| Status::new(StatusCode::Failed, problem))
            }
            Method::RAFT_SNAPSHOT_CHUNK => self.snapshot_chunk(context.peer.node_id, body),
            method => {
                Err(Status::new(StatusCode::Unimplemented, format!("unknown method {method}")))
            }
        }
    }

    fn notify(&self, context: &CallContext, body: Bytes) {
        let from = context.peer.node_id;
        if context.method == Method::KV_BROADCAST && from != 0 {
            if !self.refuses(from) {
                self.inbox.receive(&self.executor.frontend, from, Carrier::OneWay, body);
            }
            return;
        }
        if context.method != Method::RAFT_MESSAGES || from == 0 {
            log::warn!("{} sent {}, which it may not", context.peer.addr, context.method);
            return;
        }
        let batch: MessageBatch = match proto::decode(body) {
            Ok(batch) => batch,
            Err(error) => {
                log::warn!("node {from} sent malformed messages: {error}");
                return;
            }
        };
        if !self.admits(from, &batch) {
            return;
        }
        self.executor.peers.introduce(from, &batch.sender_address);
        self.executor.disk_admission.note(from, batch.disk_full);
        let state = self.executor.group.soft_state();
        let leads = (state.leader == Some(from)).then_some(state.term);
        self.executor.clock.receive(from, batch.wall_ms, batch.log_time_ms, leads);
        for message in batch.messages {
            match wire::from_wire(message) {
                Some(message) => self.executor.group.receive(from, message),
                None => log::warn!(
                    "node {from} sent a message of a kind that this release does not know"
                ),
            }
        }
    }
}

impl Service {
    /// Returns whether the sender of `batch` has started from the same state as this node.
    fn admits(&self, from: u64, batch: &MessageBatch) -> bool {
        let (group, origins) = (&self.executor.group, &self.executor.peers.origins);
        let origin = Origin::from_wire(batch.group);
        let mut bodies = batch.messages.iter().filter_map(|message| message.body.as_ref());
        if bodies.any(|body| matches!(body, Body::Append(_) | Body::Heartbeat(_))) {
            origins.follow(&self.admin.dir, group, origin);
        }
        origins.admit(group.id(), from, origin)
    }

    fn refuses(&self, node: u64) -> bool {
        self.executor.peers.origins.refused().contains(&node)
    }

    fn execute(&self, context: &CallContext, body: Bytes) -> Result<Bytes, Status> {
        let (received, method, trace) =
            (Instant::now(), context.method, NonZeroU64::new(context.trace_id));
        let (client_id, seq, read_only, batch) =
            offload_if(command::is_large_message(body.len()), || {
                if method == Method::KV_EXECUTE {
                    let ExecuteRequest { client_id, seq, commands, read_only, .. } =
                        proto::decode(body)?;
                    let calls = commands
                        .into_iter()
                        .map(|command| self.admit_call(command.args, read_only, received));
                    let batch = calls
                        .collect::<Result<_, _>>()
                        .map(|calls| Batch { calls, ..Batch::default() });
                    return Ok((client_id, seq, read_only, batch));
                }
                let BatchRequest { client_id, seq, batch, read_only } = proto::decode(body)?;
                let batch = Batch::decode(&batch, &batch).ok_or_else(|| "a malformed batch".into());
                Ok::<_, Status>((client_id, seq, read_only, batch))
            })?;
        let request = session(&client_id, seq).and_then(|session| {
            Ok(Request { session, commands: batch?.into(), read_only, received, trace })
        });
        let result = request.map_err(ExecuteFailure::Refused).and_then(|request| {
            // A node of this level divides a refused batch itself; a client has no level.
            let result = match context.peer.feature_level {
                features::SAFEGUARDS.. => self.executor.execute_here(&request),
                _ => self.executor.execute_admitted(&request),
            };
            // A forwarding node counts its own clients, and a redirected client tries elsewhere.
            if context.peer.node_id == 0 && !matches!(result, Err(ExecuteFailure::NotLeader { .. }))
            {
                self.count(&context.peer, &request, &result);
            }
            result
        });
        let replies = result.as_ref().map_or(&[][..], |executed| &executed.replies);
        // Counted first: replies share their values, so their encoding can be of any size.
        let (count, mut bytes) =
            (replies.len(), replies.iter().map(Frame::encoded_bytes_min).sum());
        if bytes <= self.response_bytes_max {
            let response = offload_if(command::is_large_message(bytes), || {
                proto::encode(&response_to_wire(result, method))
            });
            bytes = response.len();
            if bytes <= self.response_bytes_max {
                return Ok(response);
            }
        } else {
            offload_if(true, || drop(result));
        }
        // Send error replies: the caller would retry a failure, with the same result.
        let text = format!(
            "ERR executed, but the replies have {} bytes together, and nodes pass on {} at most: \
             ask for less at once, or connect to the leader",
            bytes, self.response_bytes_max
        );
        let replies = vec![Frame::Error(text.into()); count];
        Ok(proto::encode(&response_to_wire(Ok(Executed { replies, times: None }), method)))
    }

    fn count(
        &self,
        peer: &PeerIdentity,
        request: &Request<Batch>,
        result: &Result<Executed<Frame>, ExecuteFailure>,
    ) {
        let (replies, times) = match result {
            Ok(executed) => (&executed.replies, &executed.times),
            Err(failure) => (&vec![BackendError::from(failure.clone()).into()], &None),
        };
        let (calls, took) = (&request.commands.calls, request.received.elapsed());
        let client = &|| format!("KvClient ({})", peer.addr.ip());
        self.admin.front_end.count(&Completed { calls, replies, took, times, client });
        if let (Some(id), Some(exporter)) = (request.trace, &self.executor.exporter)
            && exporter.admit().is_some()
        {
            exporter.record(
                request,
                &TraceParent { trace_id: id.get().into(), span_id: 0 },
                took,
                result.as_ref().map(|executed| &executed.replies[..]),
            );
        }
    }

    /// Validates a command as the Redis front end does, before it enters the log.
    fn admit_call(
        &self,
        args: Vec<Bytes>,
        read_only: bool,
        received: Instant,
    ) -> Result<Call, String> {
        let checked = Call::find(args).and_then(|call| {
            call.check_limits(&self.limits).and_then(|()| call.check()).map(|()| call)
        });
        let call = checked.map_err(|reply| {
            if let Frame::Error(text) = reply { text } else { "invalid command".into() }
        })?;
        self.executor.frontend.key_use.touch_requested(&call, received);
        let spec = call.spec;
        // Connections refuse the steps of an import, which only this port serves.
        let is_import_step = spec.has(flag::IMPORT) && spec.has(flag::WRITE) && !read_only;
        if spec.runs_in_store() && read_only && !call.is_query() {
            Err(format!("'{}' writes", spec.name))
        } else if is_import_step || (spec.runs_in_store() && !spec.has(flag::LOOPBACK)) {
            Ok(call)
        } else {
            Err(format!("'{}' concerns a connection only", spec.word))
        }
    }

    fn snapshot_chunk(&self, from: u64, body: Bytes) -> Result<Bytes, Status> {
        let chunk: SnapshotChunkRequest = proto::decode(body)?;
        let bad = |problem: &str| Status::new(StatusCode::BadRequest, problem);
        if from == 0 || chunk.from != from {
            return Err(bad("only a node sends snapshots, and only its own"));
        }
        let group = &self.executor.group;
        let header = SnapshotHeader {
            from,
            to: group.id(),
            term: chunk.term,
            snapshot: wire::meta_from_wire(
                chunk.meta.ok_or_else(|| bad("a chunk without its snapshot"))?,
            ),
            total_bytes: chunk.total_bytes,
        };
        let term = group.soft_state().term;
        let skip =
            |accepted| Ok(proto::encode(&SnapshotChunkResponse { term, next_offset: 0, accepted }));
        if term > chunk.term {
            return skip(false);
        }
        if group.applied() >= header.snapshot.index {
            // The last response was lost, or the log has caught up meanwhile.
            return skip(true);
        }
        let store = || {
            let mut next_offset = group.begin_snapshot(header)?;
            if next_offset == chunk.offset && !chunk.data.is_empty() {
                next_offset =
                    group.snapshot_chunk(&header, chunk.offset, &chunk.data, chunk.data_crc)?;
            }
            let accepted = chunk.done && next_offset == header.total_bytes;
            if accepted {
                group.finish_snapshot(&header)?;
            }
            Ok(SnapshotChunkResponse { term, next_offset, accepted })
        };
        let response = store().map_err(|error: IncomingError| {
            log::warn!("the snapshot from node {from} is rejected: {error}");
            Status::new(StatusCode::Failed, error.to_string())
        })?;
        Ok(proto::encode(&response))
    }
}

fn session(client_id: &[u8], seq: u64) -> Result<Option<(u128, u64)>, String> {
    match (client_id, seq) {
        ([], 0) => Ok(None),
        ([], _) => Err("a request number without a client id".into()),
        (_, 0) => Err("request numbers begin at 1".into()),
        (id, seq) => Ok(Some((
            u128::from_be_bytes(id.try_into().map_err(|_| "a client id has 16 bytes")?),
            seq,
        ))),
    }
}
