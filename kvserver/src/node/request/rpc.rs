//! The nodes' part of the RPC that executes commands: forwarding a request, and encoding a result.
//!
//! The types, and the part that clients also need, are in `squall_client::execute`.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use squall_api::SessionError;
use squall_client::execute::{
    ExecuteFailure, Executed, decode_response, from_rpc_error, with_released_types,
};
use squall_client::latency::StageTimes;
use squall_resp::Frame;
use squall_rpc::proto::kv::execute_error::Kind;
use squall_rpc::proto::kv::{BundleRequest, BundleResponse, ExecuteError, ExecuteResponse};
use squall_rpc::{Client, Method, UNTRACED, proto};

use super::failure::{self, NO_LEADER};

/// Space for the digits of a number or a length, which `Frame::encoded_bytes_min` leaves out.
const DIGITS_BYTES: usize = 24;

/// Sends an encoded request to the leader, and waits for the replies while `is_wanted`.
pub(super) fn send(
    client: &Client,
    (method, body): (Method, Bytes),
    trace: Option<NonZeroU64>,
    timeout: Duration,
    is_wanted: &dyn Fn() -> bool,
) -> Result<Executed<Frame>, ExecuteFailure> {
    let trace_id = trace.map_or(UNTRACED, NonZeroU64::get);
    let response = client.call_while(method, body, timeout, trace_id, is_wanted);
    decode_response(response.map_err(from_rpc_error)?)
}

/// What the leader returns for a request of a bundle.
pub(super) enum Forwarded {
    /// An encoded [`ExecuteResponse`].
    Response(Bytes),
    /// The response did not fit. This leader returns it for the same request, sent alone.
    Held(Arc<Client>),
}

/// As [`send`], for the encoded requests of a bundle.
pub(super) fn send_bundle(
    client: &Arc<Client>,
    (method, requests): (Method, Vec<Bytes>),
    timeout: Duration,
    is_wanted: &dyn Fn() -> bool,
) -> Vec<Result<Forwarded, ExecuteFailure>> {
    let count = requests.len();
    // The bundle may have waited for an earlier one until the leader was replaced.
    if !is_wanted() {
        return failure::for_each(count, &NO_LEADER);
    }
    let body = proto::encode(&BundleRequest { requests });
    let response = client
        .call_while(method, body, timeout, UNTRACED, is_wanted)
        .map_err(from_rpc_error)
        .and_then(|body| proto::decode(body).map_err(|_| failure::lost_bundle()));
    let BundleResponse { responses, held } = match response {
        Ok(response) => response,
        Err(failure) => return failure::for_each(count, &failure),
    };
    let result = |(position, response)| {
        if held.contains(&position) {
            return Ok(Forwarded::Held(Arc::clone(client)));
        }
        Ok(Forwarded::Response(response))
    };
    (0..).zip(responses).map(result).collect()
}

/// Encodes the result of a request that arrived by `method`.
pub(crate) fn response_to_wire(
    result: Result<Executed<Frame>, ExecuteFailure>,
    method: Method,
) -> ExecuteResponse {
    match result {
        Ok(Executed { replies, times }) => ExecuteResponse {
            replies: replies.into_iter().map(|reply| reply_to_wire(reply, method)).collect(),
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
