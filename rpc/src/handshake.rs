//! The handshake: identities and the rules of admission. Used by client and server.
//!
//! The client sends a hello. The server responds with its own, or with a goaway and a reason. Both
//! sides apply the same checks.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;

use crate::error::CloseReason;
use crate::frame::{FrameReader, Header, Kind};
use crate::proto::rpc::goaway::Code;
use crate::proto::rpc::{Goaway, Hello};
use crate::stream::{TimedStream, write_all};

/// The newest protocol version this crate speaks. The frame layout has a version of its own.
pub const PROTOCOL_VERSION: u32 = 1;
/// The oldest protocol version this crate speaks.
pub const PROTOCOL_VERSION_MIN: u32 = 1;

/// Bounds the memory that a peer can claim before admission.
const HELLO_BYTES_MAX: usize = 4 << 10;
/// Protects against a peer that requests a flood of heartbeats.
const HEARTBEAT_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Also applies to a peer without an idle timeout.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(10);
const HEARTBEATS_PER_IDLE_TIMEOUT: u32 = 3;
/// The start of a TLS server's response to plain text.
const TLS_ALERT: [u8; 2] = [21, 3];

/// The identity that this side sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalIdentity {
    /// Zero in a client that does not know the cluster. The id grants admission, so a server
    /// reveals it only to admitted peers.
    pub cluster_id: [u8; 16],
    /// Its node id; 0: not a member (a client, a tool).
    pub node_id: u64,
    /// The release's feature level, defined by the application; 0: unknown.
    pub feature_level: u32,
}

/// The identity of an admitted peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerIdentity {
    /// Its node id; 0: not a member of the cluster.
    pub node_id: u64,
    /// Whether the peer sent this cluster's id. The handler decides if a client needs it.
    pub knows_cluster: bool,
    /// The remote address.
    pub addr: SocketAddr,
    /// The newest protocol version that both sides speak.
    pub protocol_version: u32,
    /// The release's feature level, defined by the application; 0: unknown.
    pub feature_level: u32,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) code: Code,
    pub(crate) message: String,
}

impl Refusal {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Refusal {
        Refusal { code, message: message.into() }
    }
}

pub(crate) fn heartbeat_interval(hello: &Hello) -> Duration {
    match hello.idle_timeout_ms {
        0 => HEARTBEAT_INTERVAL_MAX,
        ms => (Duration::from_millis(ms.into()) / HEARTBEATS_PER_IDLE_TIMEOUT)
            .clamp(HEARTBEAT_INTERVAL_MIN, HEARTBEAT_INTERVAL_MAX),
    }
}

pub(crate) fn send_hello(
    stream: &TimedStream,
    local: &LocalIdentity,
    idle_timeout: Duration,
) -> Result<(), CloseReason> {
    let hello = Hello {
        cluster_id: Bytes::copy_from_slice(&local.cluster_id),
        node_id: local.node_id,
        protocol_version: PROTOCOL_VERSION,
        protocol_version_min: PROTOCOL_VERSION_MIN,
        idle_timeout_ms: u32::try_from(idle_timeout.as_millis()).unwrap_or(u32::MAX),
        feature_level: local.feature_level,
    };
    send(stream, Kind::Hello, &hello)
}

pub(crate) fn send_goaway(stream: &TimedStream, refusal: &Refusal) -> Result<(), CloseReason> {
    send(stream, Kind::Goaway, &goaway(refusal))
}

pub(crate) fn goaway(refusal: &Refusal) -> Goaway {
    Goaway { code: refusal.code.into(), message: refusal.message.clone() }
}

fn send(stream: &TimedStream, kind: Kind, message: &impl Message) -> Result<(), CloseReason> {
    let body = message.encode_to_vec();
    write_all(stream, &[&Header::new(kind, &body).encode(), &body]).map(drop)
}

/// The peer's first frame.
#[derive(Debug)]
pub(crate) enum Opening {
    Hello(Hello),
    Goaway(Goaway),
}

/// Reads the first frame by `deadline`, then restores the reader's normal limits.
pub(crate) fn receive_opening(
    reader: &mut FrameReader<TimedStream>,
    deadline: Instant,
    body_bytes_max: usize,
) -> Result<Opening, CloseReason> {
    reader.set_body_bytes_max(HELLO_BYTES_MAX.min(body_bytes_max));
    reader.source_mut().read_until(deadline);
    let opening = receive(reader).map_err(|reason| match reason {
        CloseReason::IdleTimeout => CloseReason::HandshakeTimeout,
        // In TLS 1.3 a server rejects a certificate after the client has ended its handshake.
        CloseReason::Io(std::io::ErrorKind::InvalidData) => CloseReason::Tls,
        CloseReason::BadMagic(magic) if magic.to_le_bytes().starts_with(&TLS_ALERT) => {
            CloseReason::Tls
        }
        other => other,
    })?;
    reader.source_mut().end_read_deadline()?;
    reader.set_body_bytes_max(body_bytes_max);
    Ok(opening)
}

fn receive(reader: &mut FrameReader<TimedStream>) -> Result<Opening, CloseReason> {
    let header = reader.read_header()?;
    let body = reader.read_body(&header)?;
    let undecodable = |_| CloseReason::BadMessage(header.kind);
    match header.kind {
        Kind::Hello => Ok(Opening::Hello(Hello::decode(body).map_err(undecodable)?)),
        Kind::Goaway => Ok(Opening::Goaway(Goaway::decode(body).map_err(undecodable)?)),
        kind => Err(CloseReason::UnexpectedFrame(kind)),
    }
}

pub(crate) fn check_hello(
    local: &LocalIdentity,
    hello: &Hello,
    addr: SocketAddr,
) -> Result<PeerIdentity, Refusal> {
    let Ok(cluster_id) = <[u8; 16]>::try_from(&hello.cluster_id[..]) else {
        let message = format!("a cluster id has 16 bytes, not {}", hello.cluster_id.len());
        return Err(Refusal::new(Code::BadHello, message));
    };
    // Checked on both sides, so either may be the client that does not know the cluster's id.
    let unknowing = |node_id: u64, cluster_id: [u8; 16]| node_id == 0 && cluster_id == [0; 16];
    if cluster_id != local.cluster_id
        && !unknowing(hello.node_id, cluster_id)
        && !unknowing(local.node_id, local.cluster_id)
    {
        // Reveal none of the local id: a part would allow offline guessing of the password.
        let message =
            format!("this is not cluster {}…, or the password is another", start(&cluster_id));
        return Err(Refusal::new(Code::WrongCluster, message));
    }
    if hello.node_id != 0 && hello.node_id == local.node_id {
        let message = format!("node id {} is taken: it is mine", local.node_id);
        return Err(Refusal::new(Code::WrongNode, message));
    }
    let protocol_version = hello.protocol_version.min(PROTOCOL_VERSION);
    if protocol_version < PROTOCOL_VERSION_MIN.max(hello.protocol_version_min) {
        let message = format!(
            "protocol versions {}-{} are spoken here, not {}-{}",
            PROTOCOL_VERSION_MIN,
            PROTOCOL_VERSION,
            hello.protocol_version_min,
            hello.protocol_version
        );
        return Err(Refusal::new(Code::IncompatibleVersion, message));
    }
    let knows_cluster = cluster_id == local.cluster_id;
    let Hello { node_id, feature_level, .. } = *hello;
    Ok(PeerIdentity { node_id, knows_cluster, addr, protocol_version, feature_level })
}

/// Enough of an id to tell two apart.
fn start(id: &[u8; 16]) -> String {
    format!("{:08x}", u128::from_be_bytes(*id) >> 96)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: LocalIdentity =
        LocalIdentity { cluster_id: [7; 16], node_id: 1, feature_level: 3 };

    fn hello(cluster_id: &[u8], node_id: u64) -> Hello {
        Hello {
            cluster_id: Bytes::copy_from_slice(cluster_id),
            node_id,
            protocol_version: PROTOCOL_VERSION,
            protocol_version_min: PROTOCOL_VERSION_MIN,
            idle_timeout_ms: 0,
            feature_level: 5,
        }
    }

    fn refusal_of(local: &LocalIdentity, hello: &Hello) -> Option<Code> {
        check_hello(local, hello, SocketAddr::from(([127, 0, 0, 1], 1)))
            .err()
            .map(|refusal| refusal.code)
    }

    #[test]
    fn members_and_clients_of_the_cluster_are_admitted() {
        assert_eq!(refusal_of(&LOCAL, &hello(&[7; 16], 2)), None);
        assert_eq!(refusal_of(&LOCAL, &hello(&[7; 16], 0)), None);
    }

    #[test]
    fn only_a_client_may_be_ignorant_of_the_cluster() {
        assert_eq!(refusal_of(&LOCAL, &hello(&[0; 16], 0)), None);
        assert_eq!(refusal_of(&LOCAL, &hello(&[0; 16], 2)), Some(Code::WrongCluster));
        let ignorant = LocalIdentity { cluster_id: [0; 16], node_id: 0, feature_level: 0 };
        assert_eq!(refusal_of(&ignorant, &hello(&[7; 16], 2)), None);
    }

    #[test]
    fn strangers_are_refused_with_the_reason() {
        assert_eq!(refusal_of(&LOCAL, &hello(&[8; 16], 2)), Some(Code::WrongCluster));
        assert_eq!(refusal_of(&LOCAL, &hello(&[8; 16], 0)), Some(Code::WrongCluster));
        assert_eq!(refusal_of(&LOCAL, &hello(&[7; 15], 2)), Some(Code::BadHello));
        assert_eq!(refusal_of(&LOCAL, &hello(&[7; 16], 1)), Some(Code::WrongNode));
    }

    #[test]
    fn versions_that_do_not_overlap_are_refused() {
        let newer = Hello { protocol_version: 9, ..hello(&[7; 16], 2) };
        assert_eq!(refusal_of(&LOCAL, &newer), None);
        let too_new = Hello { protocol_version_min: 9, ..newer };
        assert_eq!(refusal_of(&LOCAL, &too_new), Some(Code::IncompatibleVersion));
        let too_old = Hello { protocol_version: 0, protocol_version_min: 0, ..hello(&[7; 16], 2) };
        assert_eq!(refusal_of(&LOCAL, &too_old), Some(Code::IncompatibleVersion));
    }

    #[test]
    fn several_heartbeats_fit_the_idle_timeout() {
        let interval =
            |idle_timeout_ms| heartbeat_interval(&Hello { idle_timeout_ms, ..hello(&[], 0) });
        assert_eq!(interval(3_000), Duration::from_secs(1));
        assert_eq!(interval(0), HEARTBEAT_INTERVAL_MAX);
        assert_eq!(interval(1), HEARTBEAT_INTERVAL_MIN);
        assert_eq!(interval(u32::MAX), HEARTBEAT_INTERVAL_MAX);
    }
}
