//! Serves the RPCs that execute commands: those of `KvClient`, and those that followers forward.
//!
//! It makes one attempt as the leader. The sender finds the leader, and retries. In a store with
//! partitions, the node routes the batch of a client itself.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use squall_api::features;
use squall_api::limits::Limits;
use squall_client::execute::ExecuteFailure;
use squall_fiber::offload_if;
use squall_kvserver_core::command::{Batch, Call, Local, flag, is_large_message};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use squall_kvserver_core::store::AnySetting;
use squall_kvserver_frontend::{
    BackendError, BatchKind, ClientSession, Completed, FrontEnd, TraceParent,
};
use squall_resp::Frame;
use squall_rpc::proto::kv::{BatchRequest, BundleRequest, BundleResponse, ExecuteRequest};
use squall_rpc::{CallContext, Method, PeerIdentity, Status, proto};

use super::audit::RpcAudit;
use super::failure::failed;
use super::held::HeldResponses;
use crate::node::admin::Admin;
use crate::node::context::NodeContext;
use crate::node::request::{
    ExecuteResult, Extent, Replica, Request, SpanQueue, Write, admit_rest, response_to_wire,
};
use crate::node::routing::Dispatcher;

/// The responses of a bundle have at most this size together, which every node accepts.
const BUNDLE_RESPONSE_BYTES_MAX: usize = 4 << 20;

pub(super) struct ExecuteService {
    node: Arc<NodeContext>,
    dispatcher: Dispatcher,
    front_end: Arc<FrontEnd>,
    spans: Option<Arc<SpanQueue>>,
    limits: Limits,
    held: HeldResponses,
    audit: Arc<RpcAudit>,
}

/// What both RPCs carry.
struct Decoded {
    client_id: Bytes,
    seq: u64,
    read_only: bool,
    /// The error is the reason for refusing the request.
    batch: Result<Batch, String>,
}

impl ExecuteService {
    pub fn new(admin: &Admin, audit: Arc<RpcAudit>) -> Self {
        Self {
            node: admin.node.clone(),
            dispatcher: admin.dispatcher.clone(),
            front_end: admin.front_end.clone(),
            spans: admin.spans.clone(),
            limits: admin.config.settings.limits(),
            held: HeldResponses::default(),
            audit,
        }
    }

    pub fn serve(
        &self,
        replica: &Replica,
        context: &CallContext,
        body: Bytes,
    ) -> Result<Bytes, Status> {
        let received = Instant::now();
        let method = context.method.of_group(0);
        let decoded = offload_if(is_large_message(body.len()), || match method {
            Method::KV_EXECUTE => self.decode_commands(body, received),
            _ => decode_batch(body),
        })?;
        let request = match decoded.into_request(received, NonZeroU64::new(context.trace_id)) {
            Ok(request) => request,
            Err(reason) => return Ok(failure_response(ExecuteFailure::Refused(reason))),
        };
        if let Some(response) = request.session.and_then(|id| self.held.take(id)) {
            return Ok(response);
        }
        let execute = || self.execute(replica, context, &request);
        let result = if self.audit.is_on() && context.peer.node_id == 0 {
            let takes = self.dispatcher.routes_clients() || replica.shared.is_leader();
            let result = self.audit.execute(context.peer.addr, &request, takes, execute);
            if result.is_ok() && request.batch.has(flag::LUA) {
                // A script's flush gets its line when this node applies the entry.
                self.dispatcher.table.handles().for_each(|handle| handle.catch_up());
            }
            result
        } else {
            execute()
        };
        self.audit.write_script_flushes();
        Ok(self.encode_response(result, &request.batch, method))
    }

    /// Serves the writes that a follower has bundled, with one log entry.
    pub fn serve_bundle(&self, replica: &Replica, body: Bytes) -> Result<Bytes, Status> {
        let received = Instant::now();
        let BundleRequest { requests } = proto::decode(body)?;
        let decode = |body| {
            let request = decode_batch(body)?.into_request(received, None).map_err(failed)?;
            // The follower has chosen the requests, and has checked the feature level.
            if request.session.is_none() || request.is_read() {
                return Err(failed("a bundle has only writes with sessions"));
            }
            Ok(Write { request, parsed: received, has_turn: false })
        };
        let writes: Vec<Write> = requests.into_iter().map(decode).collect::<Result<_, Status>>()?;
        let results = replica.leader.write_forwarded(&writes);
        self.audit.write_script_flushes();

        let mut bundle = BundleResponse::default();
        let mut bytes_left = BUNDLE_RESPONSE_BYTES_MAX;
        for (position, (write, result)) in (0..).zip(writes.iter().zip(results)) {
            let mut response =
                self.encode_response(result, &write.request.batch, Method::KV_EXECUTE_BATCH);
            if let Some(id) = write.request.session.filter(|_| response.len() > bytes_left) {
                self.held.hold(id, std::mem::take(&mut response));
                bundle.held.push(position);
            }
            bytes_left -= response.len();
            bundle.responses.push(response);
        }
        Ok(proto::encode(&bundle))
    }

    /// Refers the sender to the `leader` of a group that this node lacks.
    pub fn refer(&self, method: Method, body: Bytes, leader: Option<u64>) -> Result<Bytes, Status> {
        let response = failure_response(ExecuteFailure::NotLeader { leader });
        if method != Method::KV_EXECUTE_BUNDLE {
            return Ok(response);
        }
        let BundleRequest { requests } = proto::decode(body)?;
        let responses = vec![response; requests.len()];
        Ok(proto::encode(&BundleResponse { responses, held: Vec::new() }))
    }

    /// Decodes commands that are given by their names.
    fn decode_commands(&self, body: Bytes, received: Instant) -> Result<Decoded, Status> {
        let ExecuteRequest { client_id, seq, commands, read_only, .. } = proto::decode(body)?;
        let admit = || {
            let mut calls = Vec::new();
            for command in commands {
                let call = self.parse_call(command.args)?;
                self.node.front_state.key_use.touch_requested(&call, received);
                check_kind(&call, read_only)?;
                calls.push(call);
            }
            Ok(Batch { calls, ..Batch::default() })
        };
        Ok(Decoded { client_id, seq, read_only, batch: admit() })
    }

    /// Validates a command as the Redis front end does, before it enters the log.
    fn parse_call(&self, args: Vec<Bytes>) -> Result<Call, String> {
        let parse = || {
            let call = Call::find(args)?;
            call.check_limits(&self.limits)?;
            call.check()?;
            Ok(call)
        };
        parse().map_err(|reply| match reply {
            Frame::Error(text) => text.into_owned(),
            _ => "invalid command".into(),
        })
    }

    fn execute(
        &self,
        replica: &Replica,
        context: &CallContext,
        request: &Request,
    ) -> ExecuteResult {
        let peer = &context.peer;
        let result = if context.method == Method::KV_EXECUTE {
            self.execute_by_names(peer, request)
        } else if context.method.of_group(0) == Method::KV_EXECUTE_IN_TURN {
            replica.leader.execute_in_turn(request)
        } else {
            execute_as_leader(replica, peer, request)
        };
        // A forwarding node counts its own clients, and a redirected client tries elsewhere.
        let is_client = peer.node_id == 0;
        if is_client && !matches!(result, Err(ExecuteFailure::NotLeader { .. })) {
            self.record(peer, request, &result);
        }
        result
    }

    /// Executes the request of a `KvClient`, or of a node that knows nothing of partitions.
    fn execute_by_names(&self, peer: &PeerIdentity, request: &Request) -> ExecuteResult {
        let connection = &mut ClientSession::new(0, peer.addr);
        let may_cross = &|| self.dispatcher.table.may_cross();
        self.node.front_state.crossings.count_each(&request.batch.calls, 0, may_cross);
        // Until the first split, the client finds the leader by itself, which spares it a hop.
        if !self.dispatcher.routes_clients() {
            let executed = execute_as_leader(self.dispatcher.table.root(), peer, request)?;
            if executed.outcome.stop != Some(Stop::Moved) {
                self.dispatcher.share_changes(request, connection, &|| true)?;
                return Ok(executed);
            }
        }
        Ok(self.dispatcher.execute_for_client(request, connection)?.into())
    }

    /// Adds a client's request to the statistics and the traces.
    fn record(&self, peer: &PeerIdentity, request: &Request, result: &ExecuteResult) {
        let (replies, times) = match result {
            Ok(executed) => (&executed.outcome.replies, &executed.times),
            Err(failure) => (&vec![BackendError::from(failure.clone()).into()], &None),
        };
        let calls = &request.batch.calls;
        let took = request.received.elapsed();
        let client = &|| format!("KvClient ({})", peer.addr.ip());
        self.front_end.count(&Completed { calls, replies, took, times, client });
        if let Some(id) = request.trace
            && let Some(spans) = &self.spans
            && spans.admit().is_some()
        {
            let parent = TraceParent { trace_id: id.get().into(), span_id: 0 };
            spans.record(
                request,
                &parent,
                took,
                result.as_ref().map(|executed| &executed.outcome.replies[..]),
            );
        }
    }

    /// Encodes a result within the RPC layer's limit.
    fn encode_response(&self, result: ExecuteResult, batch: &Batch, method: Method) -> Bytes {
        let bytes_max = self.limits.body_bytes_max();
        let replies = result.as_ref().map_or(&[][..], |executed| &executed.outcome.replies);
        // Counted first: replies share their values, so their encoding can be of any size.
        let bytes_min = replies.iter().map(Frame::encoded_bytes_min).sum();
        if bytes_min > bytes_max {
            offload_if(true, || drop(result));
            return too_large(batch, bytes_min, bytes_max, method);
        }
        let encode = || proto::encode(&response_to_wire(result, batch, method));
        let response = offload_if(is_large_message(bytes_min), encode);
        if response.len() > bytes_max {
            return too_large(batch, response.len(), bytes_max, method);
        }
        response
    }
}

fn execute_as_leader(replica: &Replica, peer: &PeerIdentity, request: &Request) -> ExecuteResult {
    let execute = |request: &Request| replica.leader.execute(request);
    // A node of this level divides a refused batch itself; a client has no level.
    if peer.feature_level >= features::SAFEGUARDS {
        return execute(request);
    }
    let level = replica.shared.gauges.level();
    let (mut executed, refusal) =
        admit_rest(request, execute(request), Extent::OneGroup, level, execute)?;
    refusal.explain(&mut executed.outcome, &request.batch);
    Ok(executed)
}

fn failure_response(failure: ExecuteFailure) -> Bytes {
    proto::encode(&response_to_wire(Err(failure), &Batch::default(), Method::KV_EXECUTE_BATCH))
}

impl Decoded {
    fn into_request(self, received: Instant, trace: Option<NonZeroU64>) -> Result<Request, String> {
        let session = match (&self.client_id[..], self.seq) {
            ([], 0) => None,
            ([], _) => return Err("a request number without a client id".into()),
            (_, 0) => return Err("request numbers begin at 1".into()),
            (id, seq) => {
                let id = id.try_into().map_err(|_| "a client id has 16 bytes")?;
                Some((u128::from_be_bytes(id), seq))
            }
        };
        let kind = if self.read_only { BatchKind::Read } else { BatchKind::Write };
        Ok(Request { batch: Arc::new(self.batch?), kind, session, received, trace })
    }
}

/// Decodes a batch that another node has validated.
fn decode_batch(body: Bytes) -> Result<Decoded, Status> {
    let BatchRequest { client_id, seq, batch, read_only } = proto::decode(body)?;
    let batch = Batch::decode(&batch, &batch).ok_or_else(|| "a malformed batch".into());
    Ok(Decoded { client_id, seq, read_only, batch })
}

/// Refuses the commands that only a connection can run, and a write among reads.
fn check_kind(call: &Call, read_only: bool) -> Result<(), String> {
    let spec = call.spec;
    // Connections refuse the steps of an import, which only this port serves.
    let is_import_step = !read_only
        && ((spec.has(flag::IMPORT) && spec.has(flag::WRITE)) || is_stored_setting(call));
    if spec.runs_in_store() && read_only && !call.is_query() {
        Err(format!("'{}' writes", spec.name))
    } else if is_import_step || (spec.runs_in_store() && !spec.has(flag::LOOPBACK)) {
        Ok(())
    } else {
        Err(format!("'{}' concerns a connection only", spec.word))
    }
}

/// Whether the store alone can execute a `CONFIG SET` or `ACL SETUSER`, as those of `kvctl import`.
/// A password must be a hash already, or it would enter the log.
fn is_stored_setting(call: &Call) -> bool {
    let is_stored = |name: &Bytes| str::from_utf8(name).ok().and_then(AnySetting::named).is_some();
    let has_password = |rule: &Bytes| matches!(rule[..], [b'>' | b'<', ..]);
    match (call.spec.action.local, &call.args[..]) {
        (Some(Local::ConfigSet), [_, _, name, _]) => is_stored(name),
        (Some(Local::AclSetuser), [_, _, _, rules @ ..]) => !rules.iter().any(has_password),
        _ => false,
    }
}

/// Encodes an error reply to each call. The caller would retry a failure, with the same result.
#[cold]
fn too_large(batch: &Batch, bytes: usize, bytes_max: usize, method: Method) -> Bytes {
    let text = format!(
        "ERR executed, but the replies have {bytes} bytes together, and nodes pass on {bytes_max} \
         at most: ask for less at once, or connect to the leader"
    );
    let replies = vec![Frame::Error(text.into()); batch.calls.len()];
    proto::encode(&response_to_wire(Ok(BatchOutcome::complete(replies).into()), batch, method))
}
