//! Why a node cannot start or had to stop, and whether a restart can help.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use squall_client::config::ConfigError;
use squall_kvserver_core::store::Unreadable;
use squall_raft::RaftError;
use squall_raft::core::types::NodeId;
use squall_raft::snapshot::SnapshotError;
use squall_raft::wal::WalError;
use squall_rpc::RpcError;

/// Why a node cannot start, or had to stop.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum NodeError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("node {id}: cannot listen on {address} for {purpose}: {source}; {}", remedy(source))]
    Listen { id: NodeId, address: SocketAddr, purpose: &'static str, source: io::Error },
    /// The data directory is unusable or damaged.
    #[error("node {id}: data in {}: {source}", dir.display())]
    Data { id: NodeId, dir: PathBuf, source: RaftError },
    /// The RPC layer refuses the settings.
    #[error("node {id}: {source}")]
    Rpc { id: NodeId, source: RpcError },
    /// The system cannot supply random numbers, set up a port or resolve the node's name.
    #[error("node {id}: {source}")]
    System { id: NodeId, source: io::Error },
    /// The group stopped because of the disk, a bug or the node's removal.
    #[error("node {id} had to stop: {source}")]
    Stopped { id: NodeId, source: Arc<RaftError> },
}

/// Returns what to do about a port that cannot be bound.
fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrNotAvailable => {
            "run the node on the host that has this address, or set `listen`"
        }
        io::ErrorKind::PermissionDenied => "choose a port from 1024 up",
        _ => "is another process using the port?",
    }
}

impl NodeError {
    /// Returns whether a restart would fail in the same way.
    pub fn is_permanent(&self) -> bool {
        match self {
            NodeError::System { .. } => false,
            // The host may get the address later, as during its boot.
            NodeError::Listen { source, .. } => source.kind() != io::ErrorKind::AddrNotAvailable,
            NodeError::Config(_) | NodeError::Rpc { .. } => true,
            // The next start repairs what it can, and reports the rest.
            NodeError::Stopped { source, .. } => {
                matches!(**source, RaftError::Evicted | RaftError::Apply { .. })
            }
            NodeError::Data { source, .. } => is_permanent_at_start(source),
        }
    }

    /// Returns whether the node stopped because it is not a member.
    pub fn is_removed(&self) -> bool {
        matches!(self, NodeError::Stopped { source, .. } if matches!(**source, RaftError::Evicted))
    }

    /// Returns whether the node stopped because its state differs from the majority's, or has lost
    /// cold values. Its next start repairs it.
    pub fn is_diverged(&self) -> bool {
        let NodeError::Stopped { source, .. } = self else { return false };
        match &**source {
            RaftError::Diverged { .. } | RaftError::StateLost { .. } => true,
            RaftError::Apply { source, .. } => {
                source.get_ref().is_some_and(|it| it.is::<Unreadable>())
            }
            _ => false,
        }
    }
}

fn is_permanent_at_start(error: &RaftError) -> bool {
    match error {
        RaftError::Log(WalError::Io { source, .. })
        | RaftError::Snapshot(SnapshotError::Io { source, .. }) => {
            use io::ErrorKind::{AlreadyExists, NotADirectory, NotFound, PermissionDenied};
            matches!(source.kind(), AlreadyExists | NotADirectory | NotFound | PermissionDenied)
        }
        RaftError::Log(WalError::NoSpace { .. })
        | RaftError::Snapshot(SnapshotError::NoSpace { .. })
        | RaftError::Spawn(_)
        | RaftError::Random(_) => false,
        _ => true,
    }
}
