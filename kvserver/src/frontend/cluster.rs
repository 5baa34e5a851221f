//! The interface between the front end and the node.

use squall_kvserver_core::state_machine::BatchOutcome;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::command::{Batch, Call, Local};
use squall_resp::{Frame, Reply};

use super::{ServerInfo, StoreFigures};
use crate::change_feed::{Compacted, Filter, Page};
use crate::latency::StageTimes;
use crate::trace_parent::TraceParent;

/// Executes commands for a program with its own store. Only database 0 exists, and nothing blocks.
pub trait Backend: Send + Sync {
    /// Executes a batch of validated commands in order, and returns a reply for each. `read_only`
    /// says that none of them writes. The reads must be linearizable.
    ///
    /// # Errors
    /// [`BackendError`], which becomes the reply to each command of the batch.
    ///
    /// # Blocking
    /// Until the batch is executed or cannot be.
    fn execute(
        &self,
        session: &mut ClientSession,
        batch: Vec<Vec<Bytes>>,
        read_only: bool,
    ) -> Result<Vec<Reply>, BackendError>;

    /// Reads this node's change feed; see [`crate::change_feed::ChangeFeed::read`].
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

    /// Returns the values for `INFO`.
    fn info(&self) -> ServerInfo;
}

/// The failure of a batch, worded as the error reply. Except for `Uncertain`, it did not run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    /// No leader was found in time.
    #[error("CLUSTERDOWN no leader")]
    NoLeader,
    /// The node is shutting down.
    #[error("CLUSTERDOWN the node is stopping")]
    Stopping,
    /// The node has too many requests in progress.
    #[error("TRYAGAIN the node is overloaded: {0}")]
    Overloaded(String),
    /// The batch was proposed. It may have run, may run later, or may never run.
    #[error("UNCERTAIN the command may or may not have been executed: {0}")]
    Uncertain(String),
    /// Another cause, which the text names.
    #[error("ERR {0}")]
    Refused(String),
    /// The batch may grow the store, which is at its memory limit.
    #[error("OOM {0}")]
    OutOfMemory(String),
    /// The batch needs disk space, and none is free.
    #[error("DISKFULL {0}")]
    DiskFull(String),
}

/// The backend's state for one connection.
#[derive(Clone, Debug)]
pub struct ClientSession {
    /// The reply of `CLIENT ID`.
    pub id: u64,
    /// The client's address.
    pub peer: SocketAddr,
    /// Set by the backend: the id of the replicated session; initially 0.
    pub client_id: u128,
    /// Set by the backend: the number of the session's last request.
    pub seq: u64,
    /// When the current batch arrived or the previous one finished, whichever was later.
    pub received: Instant,
    /// Set by the backend: the stage durations of the last batch, if known.
    pub times: Option<StageTimes>,
}

/// Tells a request that finds no leader whether to try again.
pub(crate) type IsWanted<'a> = &'a dyn Fn() -> bool;

/// A node of a cluster. The defaults serve a standalone [`Backend`].
pub(crate) trait Cluster: Send + Sync {
    /// As [`Backend::execute`]. While a request waits, `session` names it.
    fn execute(
        &self,
        session: &mut ClientSession,
        batch: Arc<Batch>,
        read_only: bool,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, BackendError>;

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

    /// As [`Self::execute`], within a client's trace.
    fn execute_traced(
        &self,
        session: &mut ClientSession,
        batch: Arc<Batch>,
        read_only: bool,
        is_wanted: IsWanted,
        _parent: &TraceParent,
    ) -> Result<BatchOutcome, BackendError> {
        self.execute(session, batch, read_only, is_wanted)
    }

    /// Repeats or cancels a request that waits. `None`: the cluster has forgotten it.
    fn repeat(
        &self,
        _session: (u128, u64),
        _batch: Arc<Batch>,
    ) -> Result<Option<BatchOutcome>, BackendError> {
        Ok(None)
    }

    /// Frees the session of a request that has waited.
    fn release(&self, _session: &mut ClientSession) {}

    /// Sends a request to the hubs of the other nodes, and returns their responses if it `waits`.
    fn broadcast(&self, _request: &Frame, _waits: bool) -> Vec<Frame> {
        Vec::new()
    }

    /// As a [`Self::broadcast`] that waits, for messages: they arrive in order, or not at all.
    fn publish(&self, _request: &Frame) -> Vec<Frame> {
        Vec::new()
    }

    /// Waits, for a limited time, until this node has applied the writes of its clients.
    fn catch_up(&self) {}

    /// Returns the last committed index, or `None` without a leader.
    fn committed_index(&self) -> Option<u64> {
        Some(0)
    }

    /// Returns why the store is full, if it is.
    fn memory_refusal(&self) -> Option<String> {
        None
    }

    /// Returns the leader's encoded users, if they are newer than `version`.
    fn users_after(&self, _version: u64, _: IsWanted) -> Result<Option<Bytes>, BackendError> {
        Ok(None)
    }

    /// Whether [`Self::execute`] accepts scripts in a batch of reads.
    fn runs_scripts_as_reads(&self) -> bool {
        false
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
        _: IsWanted,
    ) -> Result<BatchOutcome, BackendError> {
        let selects = |call: &Call| call.spec.is(Local::Select);
        if batch.database != 0 || batch.all_calls().any(selects) {
            return Err(BackendError::Refused("DB index is out of range".into()));
        }
        let replies = Backend::execute(&**self, session, batch.flatten(), read_only)?;
        Ok(BatchOutcome::complete(replies.into_iter().map(Frame::from).collect()))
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
        figures.bytes = machine.store_bytes;
        figures.keys[0] = (machine.keys as usize, machine.expiring_keys as usize);
        figures
    }
}
