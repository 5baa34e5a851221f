//! Runs the batches of a connection.

use std::sync::Arc;

use bytes::Bytes;
use squall_kvserver_core::command::{Batch, Merge};
use squall_kvserver_core::state_machine::BatchOutcome;

use super::error::BackendError;
use super::routing::Route;
use super::session::ClientSession;
use crate::change_feed::SlotRange;
use crate::trace_parent::TraceParent;

/// How the cluster executes a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchKind {
    /// As a linearizable read, outside the log.
    Read,
    /// As an entry of the log.
    Write,
}

/// Checked calls that run as one request: a whole batch, or what one partition has of a pipeline.
pub struct Part {
    pub batch: Arc<Batch>,
    pub kind: BatchKind,
    /// Where [`Routing::divide`](super::Routing::divide) has put the calls. Without a route, the
    /// executor finds their partitions.
    pub route: Option<Route>,
}

/// Tells a request that finds no leader whether to try again.
pub type IsWanted<'a> = &'a dyn Fn() -> bool;

/// For a request that has no client that could leave.
pub(crate) const ALWAYS_WANTED: IsWanted = &|| true;

pub trait Executor: Send + Sync {
    /// Executes a part, within the client's `trace` if there is one. While a request is blocked or
    /// uncertain, `session` names it. A pipeline stops with `Stop::Divided` where it must be
    /// divided again.
    fn execute(
        &self,
        session: &mut ClientSession,
        part: &Part,
        trace: Option<&TraceParent>,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, BackendError>;

    /// As [`Self::execute`], for the parts of a pipeline, in parallel. Each must have a route.
    /// Returns a result for each.
    fn execute_parts(
        &self,
        session: &mut ClientSession,
        parts: &[Part],
        is_wanted: IsWanted,
    ) -> Vec<Result<BatchOutcome, BackendError>>;

    /// Executes one read of all keys, on the partitions that have any of `slots`.
    fn read_in_slots(
        &self,
        session: &mut ClientSession,
        batch: Arc<Batch>,
        slots: &[SlotRange],
        merge: Merge,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, BackendError>;

    /// Repeats or cancels a request that is blocked or uncertain. `None`: the cluster has forgotten
    /// it.
    fn repeat(
        &self,
        session: (u128, u64),
        batch: Arc<Batch>,
    ) -> Result<Option<BatchOutcome>, BackendError>;

    /// Frees the session of such a request, once its result is known.
    fn release(&self, session: &mut ClientSession);

    /// Waits, for a limited time, until this node has applied the writes of its clients.
    fn catch_up(&self);

    /// Returns the leader's encoded users, if they are newer than `version`.
    fn users_after(&self, version: u64, is_wanted: IsWanted)
    -> Result<Option<Bytes>, BackendError>;

    /// Whether [`Self::execute`] accepts scripts in a [`BatchKind::Read`].
    fn runs_scripts_as_reads(&self) -> bool;

    /// Returns why the store is full, if it is.
    fn memory_refusal(&self) -> Option<String>;
}
