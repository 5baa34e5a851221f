//! The trait [`Backend`], with which a program puts the front end before a store of its own.
//! `kvserver/tests/in_process/own_backend.rs` is such a program.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use squall_kvserver_core::command::{Batch, Call, Local};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_resp::{Frame, Reply};

use crate::change_feed::{Compacted, Filter, Page, Selection};
use crate::cluster::{SingleStore, cluster_of};
use crate::{
    BackendError, BatchKind, ClientSession, FrontEnd, FrontEndOptions, NodeLimits, ServerInfo,
    SharedState, StoreStats,
};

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

impl FrontEnd {
    /// Creates a front end for `backend`.
    pub fn new(backend: Arc<dyn Backend>, options: FrontEndOptions) -> Self {
        let shared = Arc::new(SharedState::new(Default::default(), options.password.as_ref()));
        Self::of_cluster(
            cluster_of(Arc::new(Standalone(backend))),
            shared,
            options,
            NodeLimits::default(),
        )
    }
}

/// A [`Backend`] as a cluster without other nodes, users, sessions or snapshots.
struct Standalone(Arc<dyn Backend>);

impl SingleStore for Standalone {
    fn execute(
        &self,
        session: &mut ClientSession,
        batch: &Batch,
        kind: BatchKind,
    ) -> Result<BatchOutcome, BackendError> {
        let selects = |call: &Call| call.spec.is(Local::Select);
        if batch.database != 0 || batch.all_calls().any(selects) {
            return Err(BackendError::Refused("DB index is out of range".into()));
        }
        let replies = self.0.execute(session, batch.flatten(), kind == BatchKind::Read)?;
        Ok(BatchOutcome::complete(replies.into_iter().map(Frame::from).collect()))
    }

    fn changes(&self, selection: &Selection, seen: u64, wait: Duration) -> Result<Page, Compacted> {
        self.0.changes(seen, selection.filter, selection.count_max, wait)
    }

    fn committed_index(&self) -> u64 {
        0
    }

    fn has_leader(&self) -> bool {
        false
    }

    fn info(&self) -> ServerInfo {
        self.0.info()
    }

    fn store_stats(&self) -> StoreStats {
        let machine = self.0.info().machine;
        let mut stats = StoreStats { bytes: machine.store_bytes, ..StoreStats::default() };
        stats.databases[0].keys = machine.keys as usize;
        stats.databases[0].expiring_keys = machine.expiring_keys as usize;
        stats
    }

    fn save(&self) -> Result<(), String> {
        Err("this server takes no snapshots".into())
    }
}
