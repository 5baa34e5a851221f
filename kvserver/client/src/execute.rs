//! The RPC that executes commands on the leader: its types, and the calling side's encoding.
//!
//! `KvClient` uses it, and so do nodes that forward requests. The server has the other side.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use squall_api::SessionError;
use squall_api::cost::is_large_message;
use squall_resp::Frame;
use squall_rpc::proto::kv::execute_error::Kind;
use squall_rpc::proto::kv::{Command, ExecuteError, ExecuteRequest, ExecuteResponse};
use squall_rpc::{Method, RpcError, StatusCode, proto};

use crate::Reply;
use crate::latency::StageTimes;
use crate::runtime::offload_if;

/// A batch of commands to be executed together.
#[derive(Clone, Debug)]
pub struct Request<Commands = Vec<Vec<Bytes>>> {
    /// The client id and sequence number; `None` for reads, and if the client does not retry.
    pub session: Option<(u128, u64)>,
    /// The validated commands.
    pub commands: Arc<Commands>,
    /// Whether no command writes.
    pub read_only: bool,
    /// When the request arrived.
    pub received: Instant,
    /// The trace id, if the request is traced.
    pub trace: Option<NonZeroU64>,
}

impl Request {
    /// Whether it only opens a session. Each attempt at that needs a new id: a late copy would
    /// revive a forgotten session, in which an old request could run again.
    pub fn opens_session(&self) -> bool {
        self.commands.is_empty() && matches!(self.session, Some((_, 1)))
    }

    /// Creates a request that arrives now.
    pub fn new(session: Option<(u128, u64)>, commands: Vec<Vec<Bytes>>, read_only: bool) -> Self {
        Self { read_only, ..Self::of(session, commands) }
    }
}

impl<Commands> Request<Commands> {
    /// Creates a write that arrives now.
    pub fn of(session: Option<(u128, u64)>, commands: impl Into<Arc<Commands>>) -> Self {
        let commands = commands.into();
        Self { session, commands, read_only: false, received: Instant::now(), trace: None }
    }
}

/// The result of a request.
#[derive(Debug)]
pub struct Executed<R = Reply> {
    /// One reply per command.
    pub replies: Vec<R>,
    /// The durations of a write's stages, if the leader still had them.
    pub times: Option<StageTimes>,
}

/// Why a request has no replies. Only an `Indefinite` attempt may have been executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExecuteFailure {
    /// Another node leads, or none does.
    #[error("not the leader")]
    NotLeader {
        /// The leader, if the responding node knows one.
        leader: Option<u64>,
    },
    /// The node or its leader cannot be reached.
    #[error("{0}")]
    Unreachable(String),
    /// The request may have been executed, or may be executed later.
    #[error("the outcome is not known: {0}")]
    Indefinite(String),
    /// Too many requests are in progress.
    #[error("{0}")]
    Overloaded(String),
    /// The session has expired, or the request is older than the session's latest.
    #[error("{0}")]
    Session(#[from] SessionError),
    /// The request is invalid.
    #[error("{0}")]
    Refused(String),
    /// The store is at its memory limit, and the request may need more.
    #[error("{0}")]
    OutOfMemory(String),
    /// Too few disks have free space.
    #[error("{0}")]
    DiskFull(String),
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopped,
}

/// Returns the refusal of a request that the cluster's feature level does not allow.
pub fn needs_upgrade(level: u32) -> String {
    format!(
        "this request needs feature level {level}: start every member with a release that has it, \
         and set no lower feature_level_max"
    )
}

/// Returns the client id and the sequence number; an empty id without a session.
pub fn session_to_wire(session: Option<(u128, u64)>) -> (Bytes, u64) {
    match session {
        Some((client_id, seq)) => (Bytes::copy_from_slice(&client_id.to_be_bytes()), seq),
        None => (Bytes::new(), 0),
    }
}

/// The client id of an import's session begins with these bytes, so the audit log of any node
/// recognizes each of its batches. A command for that purpose would change how a batch runs.
pub const IMPORT_ID_PREFIX: &[u8] = b"import";

/// The sender of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Client,
    /// A node that forwards its client's request.
    Follower,
}

/// Encodes a request in the form that every release understands.
pub fn by_names<C>(
    request: &Request<C>,
    commands: Vec<Vec<Bytes>>,
    origin: Origin,
) -> (Method, Bytes) {
    let (client_id, seq) = session_to_wire(request.session);
    let message = ExecuteRequest {
        client_id,
        seq,
        commands: commands.into_iter().map(|args| Command { args }).collect(),
        read_only: request.read_only,
        forwarded: origin == Origin::Follower,
        deadline_ms: 0,
    };
    (Method::KV_EXECUTE, proto::encode(&message))
}

/// Converts the reply to a request [`by_names`] to the types that clients of every release know.
#[inline]
pub fn with_released_types(reply: Frame) -> Frame {
    Reply::from(reply).into()
}

/// Returns the replies of a response, or the failure that it reports.
pub fn decode_response(response: Bytes) -> Result<Executed<Frame>, ExecuteFailure> {
    offload_if(is_large_message(response.len()), || response_from_wire(response))
}

fn response_from_wire(response: Bytes) -> Result<Executed<Frame>, ExecuteFailure> {
    let undecodable = || ExecuteFailure::Indefinite("the answer cannot be understood".into());
    let response: ExecuteResponse = proto::decode(response).map_err(|_| undecodable())?;
    if let Some(error) = response.error {
        return Err(failure_from_wire(error));
    }
    let decode = |mut bytes: Bytes| Frame::decode(&mut bytes).map_err(|_| undecodable());
    let times = StageTimes::from_wire(&response.stage_us);
    Ok(Executed {
        replies: response.replies.into_iter().map(decode).collect::<Result<_, _>>()?,
        times,
    })
}

/// Classifies a failed call by whether the request may have been executed.
pub fn from_rpc_error(error: RpcError) -> ExecuteFailure {
    match error {
        RpcError::BodyTooLong { .. } => ExecuteFailure::Refused(error.to_string()),
        RpcError::Remote(status) if status.code == StatusCode::Unimplemented => {
            ExecuteFailure::Refused(needs_upgrade(crate::features::TYPES))
        }
        RpcError::Closed => ExecuteFailure::Stopped,
        error if error.definitely_not_executed() => ExecuteFailure::Unreachable(error.to_string()),
        error => ExecuteFailure::Indefinite(error.to_string()),
    }
}

pub fn failure_from_wire(error: ExecuteError) -> ExecuteFailure {
    let kind = Kind::try_from(error.kind).unwrap_or(Kind::Unspecified);
    match kind {
        Kind::NotLeader => ExecuteFailure::NotLeader { leader: Some(error.leader_id) },
        Kind::NoLeader => ExecuteFailure::NotLeader { leader: None },
        Kind::Overloaded => ExecuteFailure::Overloaded(error.message),
        Kind::OutOfMemory => ExecuteFailure::OutOfMemory(error.message),
        Kind::DiskFull => ExecuteFailure::DiskFull(error.message),
        Kind::SessionExpired => ExecuteFailure::Session(SessionError::Expired { seq: 0 }),
        Kind::BadRequest => ExecuteFailure::Refused(error.message),
        // An unknown error from a newer release leaves the outcome open.
        Kind::Indefinite | Kind::Unspecified => ExecuteFailure::Indefinite(error.message),
    }
}
