//! What the front end needs from the node behind it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_resp::Frame;

use super::{Reply, ServerInfo, StoreFigures};
use crate::change_feed::{Compacted, Filter, Page};
use crate::command::{Batch, Call};
use crate::latency::StageTimes;

/// What executes the commands of the store, in a program with a store of its own. It serves
/// database 0, and no command blocks.
pub trait Backend: Send + Sync {
    /// Executes a batch of validated commands in order, and returns a reply for each. `read_only` says that
    /// none of them writes. The reads must be linearizable.
    ///
    /// # Errors
    /// [`BackendError`], which then answers each command of the batch.
    ///
    /// # Blocking
    /// Until the batch is executed or cannot be.
    fn execute(
        &self,
        session: &mut ClientSession,
        batch: Vec<Vec<Bytes>>,
        read_only: bool,
    ) -> Result<Vec<Reply>, BackendError>;

    /// The changes that follow revision `seen`, as [`History::read`](crate::history::History::read) tells them, from this node.
    ///
    /// # Errors
    /// [`Compacted`].
    ///
    /// # Blocking
    /// Up to `wait`.
    fn changes(
        &self,
        seen: u64,
        filter: &Filter,
        count_max: usize,
        wait: Duration,
    ) -> Result<Page, Compacted>;

    /// What `INFO` tells.
    fn info(&self) -> ServerInfo;
}

/// Why a batch has no replies. Its text is the error reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    /// No leader was found in time. The batch was not executed.
    #[error("CLUSTERDOWN no leader")]
    NoLeader,
    /// The node is shutting down. The batch was not executed.
    #[error("CLUSTERDOWN the node is stopping")]
    Stopping,
    /// There is more to do than the node takes on. The batch was not executed.
    #[error("TRYAGAIN the node is overloaded: {0}")]
    Overloaded(String),
    /// The batch was proposed, but its fate is not known: it may or may not have been executed, or be
    /// executed later.
    #[error("UNCERTAIN the command may or may not have been executed: {0}")]
    Uncertain(String),
    /// The batch was refused. It was not executed.
    #[error("ERR {0}")]
    Refused(String),
    /// The batch may take memory, of which too much is taken. It was not executed.
    #[error("OOM {0}")]
    OutOfMemory(String),
    /// The batch may take room on disk, of which there is none. It was not executed.
    #[error("DISKFULL {0}")]
    DiskFull(String),
}

/// What the backend is told about a connection, and may remember with it.
#[derive(Clone, Debug)]
pub struct ClientSession {
    /// The connection's number on this node, as `CLIENT ID` tells it.
    pub id: u64,
    /// The client's address.
    pub peer: SocketAddr,
    /// The backend's own: the id of the connection's replicated session, 0 until the backend sets it.
    pub client_id: u128,
    /// The backend's own: the number of the last request of that session.
    pub seq: u64,
    /// When the batch that is to be executed arrived, or the one before it was done, whichever was later.
    pub received: Instant,
    /// Set by the backend: how long the stages of the last batch took, if it knows.
    pub times: Option<StageTimes>,
}

/// A node of a cluster. The defaults are those of a [`Backend`], which stands alone.
pub(crate) trait Cluster: Send + Sync {
    /// As [`Backend::execute`]. While a request waits, `session` names it.
    fn execute(
        &self,
        session: &mut ClientSession,
        batch: Arc<Batch>,
        read_only: bool,
    ) -> Result<Vec<Frame>, BackendError>;

    fn changes(
        &self,
        database: u8,
        seen: u64,
        filter: &Filter,
        count_max: usize,
        wait: Duration,
    ) -> Result<Page, Compacted>;

    fn info(&self) -> ServerInfo;

    fn figures(&self) -> StoreFigures;

    /// Repeats or cancels a request that waits. `None`: the cluster has forgotten it.
    fn repeat(
        &self,
        _session: (u128, u64),
        _batch: Arc<Batch>,
    ) -> Result<Option<Frame>, BackendError> {
        Ok(None)
    }

    /// Frees the session of a request that has waited.
    fn release(&self, _session: &mut ClientSession) {}

    /// Sends a request to the hubs of the other nodes, and returns their responses if it `waits`.
    fn broadcast(&self, _request: &Frame, _waits: bool) -> Vec<Frame> {
        Vec::new()
    }

    /// Returns the last committed index, or `None` without a leader.
    fn committed_index(&self) -> Option<u64> {
        Some(0)
    }

    /// Returns why the store is full, if it is.
    fn memory_refusal(&self) -> Option<String> {
        None
    }

    fn has_leader(&self) -> bool {
        false
    }

    /// Writes a snapshot.
    fn save(&self) -> Result<(), String> {
        Err("this server takes no snapshots".into())
    }
}

impl Cluster for Arc<dyn Backend> {
    fn execute(
        &self,
        session: &mut ClientSession,
        batch: Arc<Batch>,
        read_only: bool,
    ) -> Result<Vec<Frame>, BackendError> {
        if batch.database != 0
            || batch.calls.iter().flat_map(Call::all).any(|call| call.spec.name == "select")
        {
            return Err(BackendError::Refused("DB index is out of range".into()));
        }
        Ok(Backend::execute(&**self, session, batch.flatten(), read_only)?
            .into_iter()
            .map(Frame::from)
            .collect())
    }

    fn changes(
        &self,
        _: u8,
        seen: u64,
        filter: &Filter,
        count_max: usize,
        wait: Duration,
    ) -> Result<Page, Compacted> {
        Backend::changes(&**self, seen, filter, count_max, wait)
    }

    fn info(&self) -> ServerInfo {
        Backend::info(&**self)
    }

    fn figures(&self) -> StoreFigures {
        let (machine, mut figures) = (self.info().machine, StoreFigures::default());
        (figures.bytes, figures.keys[0]) =
            (machine.store_bytes, (machine.keys as usize, machine.expiring_keys as usize));
        figures
    }
}
