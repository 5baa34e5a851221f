//! The admin client: membership changes, leadership transfer, compaction and backups.

mod archives;
#[cfg(feature = "tools")]
mod inspect;
mod layout;
mod members;
mod nodes;
mod partition_members;
mod partitions;
mod recovery;
#[cfg(feature = "tools")]
mod seats;
#[cfg(feature = "tools")]
mod sites;
mod snapshots;
#[cfg(feature = "tools")]
mod source;
mod views;

use std::io;
use std::time::Duration;

use squall_rpc::RpcError;

use crate::config::{ClusterConfig, MemberAddress};
use crate::runtime::Rounded;
pub use members::MemberInfo;
use nodes::Nodes;
#[cfg(feature = "tools")]
#[doc(hidden)]
pub use seats::Seats;
pub use snapshots::{BackupProgress, Compaction};
#[cfg(feature = "tools")]
#[doc(hidden)]
pub use source::ClusterSource;
#[doc(hidden)]
pub use views::Views;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Why a request failed. Only after [`AdminError::Uncertain`] may the members have changed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants and fields")]
pub enum AdminError {
    #[error("no leader was found within {}; last error: {last}", Rounded(*.waited))]
    NoLeader { waited: Duration, last: String },
    /// The request is invalid.
    #[error("{0}")]
    Refused(String),
    /// The cluster was not ready for the change within the timeout.
    #[error("{0}")]
    NotNow(String),
    /// The outcome is unknown.
    #[error("{0}")]
    Uncertain(String),
    /// A node refused the request or did not respond.
    #[error("node {id}: {source}")]
    Node { id: u64, source: RpcError },
    #[error("cannot write the backup: {0}")]
    Output(#[from] io::Error),
    /// The RPC layer rejects the settings.
    #[error(transparent)]
    Rpc(#[from] RpcError),
}

/// A client that administers a cluster. It finds the leader and retries what had no effect.
///
/// # Errors
/// Each request fails with an [`AdminError`], which tells whether it may have taken effect.
///
/// # Blocking
/// Each request suspends the calling fiber or thread until it completes or times out. A change of
/// members then waits, for up to the timeout again, until every partition has it. Where the
/// balancer places the replicas, an addition or promotion concerns only the root.
pub struct AdminClient {
    nodes: Nodes,
    timeout: Duration,
    is_forced: bool,
    report_progress: fn(&str),
}

impl AdminClient {
    /// Creates a client, which connects on first use.
    #[must_use]
    pub fn new(config: &ClusterConfig, timeout: Duration) -> Self {
        Self { nodes: Nodes::new(config), timeout, is_forced: false, report_progress: |_| {} }
    }

    /// Makes [`promote`](Self::promote) and [`remove`](Self::remove) proceed even if no majority of
    /// the new voters responds. The cluster then stops until one does.
    #[must_use]
    pub fn with_force(mut self, is_forced: bool) -> Self {
        self.is_forced = is_forced;
        self
    }

    /// Names a node for an operator, by its last known address.
    #[doc(hidden)]
    pub fn describe(&self, id: u64) -> String {
        self.nodes.address(id).map_or_else(|| format!("node {id}"), MemberAddress::describe)
    }
}
