//! Requests and results in the RPC between nodes. There, an outcome is one frame for each call.
//!
//! The part that clients also need is in `squall_client::execute`.

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_api::{SessionError, features};
use squall_client::execute::{
    self, ExecuteFailure, Origin, by_names, decode_response, from_rpc_error, session_to_wire,
    with_released_types,
};
use squall_client::latency::StageTimes;
use squall_kvserver_core::command::Batch;
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_frontend::BatchKind;
use squall_raft::core::types::NodeId;
use squall_resp::Frame;
use squall_rpc::proto::kv::execute_error::Kind;
use squall_rpc::proto::kv::{
    BatchRequest, BundleRequest, BundleResponse, ExecuteError, ExecuteResponse,
};
use squall_rpc::{Client, Method, UNTRACED, proto};

use super::failure;
use super::types::{ExecuteResult, Executed, Request};

/// Space for the digits of a number or a length, which `Frame::encoded_bytes_min` leaves out.
const DIGITS_BYTES: usize = 24;
/// What the encoding of a batch usually needs beyond its arguments.
const BATCH_HEAD_BYTES: usize = 32;

/// Encodes a request for the RPC that every member has, if it can be.
pub(super) fn request_to_wire(request: &Request, group: GroupId, level: u32) -> (Method, Bytes) {
    let (batch, read_only) = (&*request.batch, request.is_read());
    if level.max(batch.level()) < features::TYPES && group.is_root() {
        let head =
            execute::Request::<()> { read_only, ..execute::Request::of(request.session, ()) };
        return by_names(&head, batch.flatten(), Origin::Follower);
    }
    let (client_id, seq) = session_to_wire(request.session);
    let mut encoded = Vec::with_capacity(BATCH_HEAD_BYTES + batch.bytes());
    batch.encode(&mut encoded);
    let message = BatchRequest { client_id, seq, batch: encoded.into(), read_only };
    (Method::KV_EXECUTE_BATCH.of_group(group.into()), proto::encode(&message))
}

/// Decodes the leader's response to `request`.
pub(super) fn response_from_wire(response: Bytes, request: &Request) -> ExecuteResult {
    let execute::Executed { replies, times } = decode_response(response)?;
    let outcome = match request.kind {
        BatchKind::Read => BatchOutcome::decode_read(replies, &request.batch),
        BatchKind::Write => BatchOutcome::decode(replies, &request.batch),
    };
    Ok(Executed { outcome, times })
}

/// Sends the `message` of a request to the leader, and waits for the outcome while `is_wanted`.
pub(super) fn send(
    client: &Client,
    request: &Request,
    (method, body): (Method, Bytes),
    timeout: Duration,
    is_wanted: &dyn Fn() -> bool,
) -> ExecuteResult {
    let trace_id = request.trace.map_or(UNTRACED, NonZeroU64::get);
    let response = client.call_while(method, body, timeout, trace_id, is_wanted);
    response_from_wire(response.map_err(from_rpc_error)?, request)
}

/// What the leader returns for a request of a bundle.
pub(super) enum Forwarded {
    /// An encoded [`ExecuteResponse`].
    Response(Bytes),
    /// The response did not fit. This leader returns it for the same request, sent alone.
    Held(NodeId),
}

/// Has `call` send the encoded requests of a bundle to `leader`, and returns a result for each.
pub(super) fn send_bundle(
    leader: NodeId,
    requests: Vec<Bytes>,
    call: impl FnOnce(Bytes) -> Result<Bytes, ExecuteFailure>,
) -> Vec<Result<Forwarded, ExecuteFailure>> {
    let count = requests.len();
    let response = call(proto::encode(&BundleRequest { requests }))
        .and_then(|body| proto::decode(body).map_err(|_| failure::lost_bundle()));
    let BundleResponse { responses, held } = match response {
        Ok(response) => response,
        Err(failure) => return failure::for_each(count, &failure),
    };
    let result = |(position, response)| {
        if held.contains(&position) {
            return Ok(Forwarded::Held(leader));
        }
        Ok(Forwarded::Response(response))
    };
    (0..).zip(responses).map(result).collect()
}

/// Encodes the result of a `batch` that arrived by `method`.
pub(crate) fn response_to_wire(
    result: ExecuteResult,
    batch: &Batch,
    method: Method,
) -> ExecuteResponse {
    match result {
        Ok(Executed { outcome, times }) => ExecuteResponse {
            replies: outcome
                .encode(batch)
                .into_iter()
                .map(|it| reply_to_wire(it, method))
                .collect(),
            error: None,
            stage_us: times.map_or_else(Vec::new, StageTimes::to_wire),
        },
        Err(failure) => {
            ExecuteResponse { error: Some(failure_to_wire(&failure)), ..ExecuteResponse::default() }
        }
    }
}

fn reply_to_wire(reply: Frame, method: Method) -> Bytes {
    let reply = if method == Method::KV_EXECUTE { with_released_types(reply) } else { reply };
    let mut out = Vec::with_capacity(reply.encoded_bytes_min() + DIGITS_BYTES);
    reply.encode_lossless(&mut out);
    out.into()
}

pub(super) fn failure_to_wire(failure: &ExecuteFailure) -> ExecuteError {
    let (kind, leader_id) = match failure {
        ExecuteFailure::NotLeader { leader: Some(leader) } => (Kind::NotLeader, *leader),
        ExecuteFailure::NotLeader { leader: None }
        | ExecuteFailure::Unreachable(_)
        | ExecuteFailure::Stopped => (Kind::NoLeader, 0),
        ExecuteFailure::Indefinite(_) => (Kind::Indefinite, 0),
        ExecuteFailure::Overloaded(_) => (Kind::Overloaded, 0),
        ExecuteFailure::OutOfMemory(_) => (Kind::OutOfMemory, 0),
        ExecuteFailure::DiskFull(_) => (Kind::DiskFull, 0),
        ExecuteFailure::Session(SessionError::Expired { .. }) => (Kind::SessionExpired, 0),
        ExecuteFailure::Session(SessionError::Stale { .. }) | ExecuteFailure::Refused(_) => {
            (Kind::BadRequest, 0)
        }
    };
    ExecuteError { kind: kind.into(), message: failure.to_string(), leader_id }
}
