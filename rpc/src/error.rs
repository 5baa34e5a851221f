//! Errors of connections ([`CloseReason`]), of handlers ([`Status`]) and of calls ([`RpcError`]).
//!
//! [`RpcError::definitely_not_executed`] tells a caller whether a retry is safe.

use std::io;
use std::time::Duration;

use crate::frame::Kind;
use crate::proto::rpc::{goaway, status};
use crate::runtime::Rounded;
use crate::write_half::OUTGOING_BYTES;

/// Why a connection ended. The first reason wins; later ones are consequences of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the variants and fields")]
pub enum CloseReason {
    #[error("closed by this side")]
    Local,
    #[error("closed by the peer")]
    PeerClosed,
    #[error("connection failed: {0}")]
    Io(io::ErrorKind),
    /// The peer took no byte for `write_stall_timeout`.
    #[error("the peer accepts no data")]
    WriteStalled,
    /// Nothing arrived for `idle_timeout`, not even a heartbeat.
    #[error("nothing heard from the peer within the idle timeout")]
    IdleTimeout,
    #[error("the peer did not introduce itself in time")]
    HandshakeTimeout,
    #[error("no encrypted connection: the peer speaks no TLS, or a certificate is not trusted")]
    Tls,
    /// The log has the peer's explanation.
    #[error("refused by the peer: {}", refusal(*.0))]
    Refused(goaway::Code),
    #[error("peer refused: {}", refusal(*.0))]
    PeerRefused(goaway::Code),
    #[error("the connection ended {got} bytes into a frame part of {expected}")]
    Truncated { got: usize, expected: usize },
    /// The peer speaks another protocol, or a frame boundary was lost.
    #[error("bad magic number {0:#010x}: not a peer of this protocol")]
    BadMagic(u32),
    #[error("unknown frame version {0}")]
    UnknownVersion(u8),
    #[error("corrupt frame header: checksum {computed:#010x}, announced {announced:#010x}")]
    CorruptHeader { computed: u32, announced: u32 },
    #[error("corrupt frame body: checksum {computed:#010x}, announced {announced:#010x}")]
    CorruptBody { computed: u32, announced: u32 },
    #[error("unknown frame kind {0}")]
    UnknownKind(u8),
    #[error("frame body of {announced} bytes, the limit is {limit} (body_bytes_max)")]
    BodyTooLong { announced: usize, limit: usize },
    /// A well-formed frame at the wrong moment or in the wrong direction.
    #[error("unexpected {} frame", .0.name())]
    UnexpectedFrame(Kind),
    #[error("undecodable {} frame", .0.name())]
    BadMessage(Kind),
}

/// Turns a name of the wire format, such as `WRONG_CLUSTER`, into words.
fn in_words(name: &str) -> String {
    name.to_lowercase().replace('_', " ")
}

fn refusal(code: goaway::Code) -> String {
    match code {
        // The id in the handshake depends on both.
        goaway::Code::WrongCluster => "wrong cluster id or password".into(),
        code => in_words(code.as_str_name()),
    }
}

impl CloseReason {
    /// Returns the label for metrics and logs.
    pub const fn name(self) -> &'static str {
        match self {
            CloseReason::Local => "local",
            CloseReason::PeerClosed => "peer_closed",
            CloseReason::Io(_) => "io",
            CloseReason::WriteStalled => "write_stalled",
            CloseReason::IdleTimeout => "idle_timeout",
            CloseReason::HandshakeTimeout => "handshake_timeout",
            CloseReason::Tls => "tls",
            CloseReason::Refused(_) => "refused",
            CloseReason::PeerRefused(_) => "peer_refused",
            CloseReason::Truncated { .. } => "truncated",
            CloseReason::BadMagic(_) => "bad_magic",
            CloseReason::UnknownVersion(_) => "unknown_version",
            CloseReason::CorruptHeader { .. } => "corrupt_header",
            CloseReason::CorruptBody { .. } => "corrupt_body",
            CloseReason::UnknownKind(_) => "unknown_kind",
            CloseReason::BodyTooLong { .. } => "body_too_long",
            CloseReason::UnexpectedFrame(_) => "unexpected_frame",
            CloseReason::BadMessage(_) => "bad_message",
        }
    }

    /// Returns whether the peer violated the protocol or the network corrupted its bytes.
    pub const fn is_misbehaviour(self) -> bool {
        match self {
            CloseReason::Local
            | CloseReason::PeerClosed
            | CloseReason::Io(_)
            | CloseReason::WriteStalled
            | CloseReason::IdleTimeout
            | CloseReason::HandshakeTimeout
            | CloseReason::Tls
            | CloseReason::Refused(_)
            | CloseReason::PeerRefused(_) => false,
            CloseReason::Truncated { .. }
            | CloseReason::BadMagic(_)
            | CloseReason::UnknownVersion(_)
            | CloseReason::CorruptHeader { .. }
            | CloseReason::CorruptBody { .. }
            | CloseReason::UnknownKind(_)
            | CloseReason::BodyTooLong { .. }
            | CloseReason::UnexpectedFrame(_)
            | CloseReason::BadMessage(_) => true,
        }
    }
}

/// Why a request failed at the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatusCode {
    /// The request is invalid; nothing was executed.
    BadRequest,
    /// The peer does not know the method; nothing was executed.
    Unimplemented,
    /// The peer has no capacity; nothing was executed.
    Overloaded,
    /// The peer is shutting down; nothing was executed.
    ShuttingDown,
    /// The deadline had passed before the peer began; nothing was executed.
    Expired,
    /// The handler failed; part of the request may have been executed.
    Failed,
    /// A code that this side does not know: the peer is newer.
    Unknown,
}

impl StatusCode {
    fn to_wire(self) -> status::Code {
        match self {
            StatusCode::BadRequest => status::Code::BadRequest,
            StatusCode::Unimplemented => status::Code::Unimplemented,
            StatusCode::Overloaded => status::Code::Overloaded,
            StatusCode::ShuttingDown => status::Code::ShuttingDown,
            StatusCode::Expired => status::Code::Expired,
            StatusCode::Failed => status::Code::Failed,
            StatusCode::Unknown => status::Code::Unspecified,
        }
    }

    fn from_wire(code: status::Code) -> StatusCode {
        match code {
            status::Code::BadRequest => StatusCode::BadRequest,
            status::Code::Unimplemented => StatusCode::Unimplemented,
            status::Code::Overloaded => StatusCode::Overloaded,
            status::Code::ShuttingDown => StatusCode::ShuttingDown,
            status::Code::Expired => StatusCode::Expired,
            status::Code::Failed => StatusCode::Failed,
            status::Code::Unspecified => StatusCode::Unknown,
        }
    }
}

const STATUS_MESSAGE_CHARS_MAX: usize = 1_000;

/// A peer's error response. The handler guarantees what the code says about execution.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {message}", in_words(.code.to_wire().as_str_name()))]
pub struct Status {
    /// Says whether anything was executed.
    pub code: StatusCode,
    /// For people; never to be parsed.
    pub message: String,
}

impl Status {
    /// Creates a status.
    pub fn new(code: StatusCode, message: impl Into<String>) -> Status {
        Status { code, message: message.into() }
    }

    pub(crate) fn to_wire(&self) -> crate::proto::rpc::Status {
        // The frame must stay below every peer's size limit.
        let message = self.message.chars().take(STATUS_MESSAGE_CHARS_MAX).collect();
        crate::proto::rpc::Status { code: self.code.to_wire().into(), message }
    }

    pub(crate) fn from_wire(wire: crate::proto::rpc::Status) -> Status {
        Status { code: StatusCode::from_wire(wire.code()), message: wire.message }
    }
}

/// Why a call, or the start of a client or server, failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the variants and fields")]
pub enum RpcError {
    /// The caller's fault: a setting that cannot work. Nothing was started.
    #[error("rpc setting {setting}: {problem}")]
    BadConfig { setting: &'static str, problem: String },
    #[error("cannot listen on {addr}: {kind}")]
    Bind { addr: std::net::SocketAddr, kind: io::ErrorKind },
    /// The caller's fault: the body is longer than a frame may be. Not sent.
    #[error("body of {bytes} bytes, the limit is {limit} (body_bytes_max)")]
    BodyTooLong { bytes: usize, limit: usize },
    /// The peer reads too slowly. Not sent.
    #[error("{queued} of {limit} bytes are queued for the peer (queue_bytes_max)")]
    Full { queued: usize, limit: usize },
    /// There is no connection, and the next attempt is not due yet. Not sent.
    #[error("peer unavailable ({cause}), next attempt in {}", Rounded(*.retry_after))]
    Unavailable { retry_after: Duration, cause: CloseReason },
    /// The connection ended before the request was handed to the network. Not executed.
    #[error("not sent: {0}")]
    NotSent(CloseReason),
    /// The connection ended after the request was sent. The outcome is unknown.
    #[error("sent, but no answer: {0}")]
    OutcomeUnknown(CloseReason),
    /// The connection was closed because of invalid bytes.
    #[error("the peer misbehaved: {reason}")]
    PeerMisbehaved { reason: CloseReason, sent: bool },
    /// If `sent` is false, the request will never be sent.
    #[error("deadline exceeded ({})", if *.sent { "sent, outcome unknown" } else { "never sent" })]
    DeadlineExceeded { sent: bool },
    /// The caller cancelled the call. The outcome is unknown.
    #[error("given up before an answer came")]
    GivenUp,
    #[error("refused by the peer: {0}")]
    Remote(#[from] Status),
    #[error("this client is closed")]
    Closed,
}

impl RpcError {
    /// Returns whether the request was not and will not be executed, so that a retry is safe.
    pub fn definitely_not_executed(&self) -> bool {
        match self {
            RpcError::BadConfig { .. }
            | RpcError::Bind { .. }
            | RpcError::BodyTooLong { .. }
            | RpcError::Full { .. }
            | RpcError::Unavailable { .. }
            | RpcError::NotSent(_)
            | RpcError::Closed => true,
            RpcError::OutcomeUnknown(_) | RpcError::GivenUp => false,
            RpcError::PeerMisbehaved { sent, .. } | RpcError::DeadlineExceeded { sent } => !sent,
            RpcError::Remote(status) => {
                !matches!(status.code, StatusCode::Failed | StatusCode::Unknown)
            }
        }
    }

    /// Returns whether the peer runs, but does not accept this side's cluster id, password or
    /// certificate.
    #[doc(hidden)]
    pub fn is_auth_failure(&self) -> bool {
        let (RpcError::Unavailable { cause, .. }
        | RpcError::NotSent(cause)
        | RpcError::OutcomeUnknown(cause)) = self
        else {
            return false;
        };
        matches!(cause, CloseReason::Refused(goaway::Code::WrongCluster) | CloseReason::Tls)
    }

    pub(crate) fn disconnected(reason: CloseReason, sent: bool) -> RpcError {
        if reason.is_misbehaviour() {
            RpcError::PeerMisbehaved { reason, sent }
        } else if sent {
            RpcError::OutcomeUnknown(reason)
        } else {
            RpcError::NotSent(reason)
        }
    }

    pub(crate) fn check_body(bytes: usize, limit: usize) -> Result<(), RpcError> {
        if bytes > limit { Err(RpcError::BodyTooLong { bytes, limit }) } else { Ok(()) }
    }

    /// Checks that the longest frame fits the queue; else it would wait forever.
    pub(crate) fn check_queue(
        setting: &'static str,
        queue_bytes: usize,
        body_bytes: usize,
    ) -> Result<(), RpcError> {
        if queue_bytes < body_bytes.saturating_add(OUTGOING_BYTES) {
            let problem = format!(
                "{queue_bytes} is less than one frame of body_bytes_max ({body_bytes}) takes"
            );
            return Err(RpcError::BadConfig { setting, problem });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_that_may_have_been_sent_has_an_unknown_outcome() {
        let misbehaved = CloseReason::BadMagic(1);
        for (error, not_executed) in [
            (RpcError::disconnected(CloseReason::PeerClosed, false), true),
            (RpcError::disconnected(CloseReason::PeerClosed, true), false),
            (RpcError::disconnected(misbehaved, false), true),
            (RpcError::disconnected(misbehaved, true), false),
            (RpcError::DeadlineExceeded { sent: false }, true),
            (RpcError::DeadlineExceeded { sent: true }, false),
            (RpcError::GivenUp, false),
            (Status::new(StatusCode::Overloaded, "").into(), true),
            (Status::new(StatusCode::Failed, "").into(), false),
            (Status::new(StatusCode::Unknown, "").into(), false),
        ] {
            assert_eq!(error.definitely_not_executed(), not_executed, "{error}");
        }
    }

    #[test]
    fn a_status_survives_the_wire_and_a_newer_peers_code_is_unknown() {
        let status = Status::new(StatusCode::Expired, "late");
        assert_eq!(Status::from_wire(status.to_wire()), status);
        let newer = crate::proto::rpc::Status { code: 999, message: String::new() };
        assert_eq!(Status::from_wire(newer).code, StatusCode::Unknown);
    }
}
