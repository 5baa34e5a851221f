//! Decides which scripts to try as reads, which need no entry in the log.
//!
//! Most scripts do not declare whether they write. The node tries a script as a read until it has
//! written once. A wrong guess costs time only: `command/unlogged.rs` stops the run.

use std::sync::Arc;

use squall_kvserver_core::command::{Batch, NeedsLog};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};

use super::prelude::*;
use crate::frontend::{BackendError, BatchKind};

/// Executes a batch with scripts as a read. Returns `None`, without effect, if it needs the log.
#[inline(never)] // Its frame would deepen the stack of every connection.
pub fn try_as_read(
    connection: &mut Connection,
    batch: &Arc<Batch>,
) -> Result<Option<BatchOutcome>, BackendError> {
    let (front, calls) = (connection.front, || batch.calls.iter().flat_map(Call::all));
    let history = &front.script_history;
    // Only the leader's entry says that the store is full, which refuses some scripts at once.
    let may_be_refused =
        || batch.has(flag::MAY_REPLICATE) && front.cluster.memory_refusal().is_some();
    // Counting visits every script, so the history learns all new texts of a pipeline at once.
    let is_read = front.cluster.runs_scripts_as_reads()
        && calls().all(Call::may_run_unlogged)
        && calls().filter(|call| call.runs_script() && !history.is_worth_a_try(call)).count() == 0
        && !may_be_refused();
    if !is_read {
        return Ok(None);
    }
    let parent = connection.trace_parent;
    let outcome = connection.send_to_cluster(batch.clone(), BatchKind::Read)?;
    let Some(Stop::NeedsLog(reason)) = outcome.stop else { return Ok(Some(outcome)) };
    if reason == NeedsLog::Writes
        && let Some(call) = batch.calls.get(outcome.replies.len())
    {
        call.all().filter(|call| call.runs_script()).for_each(|call| history.record_write(call));
    }
    connection.trace_parent = parent;
    Ok(None)
}
