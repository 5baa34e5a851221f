//! Decides which scripts to try as reads, which need no entry in the log.
//!
//! Most scripts do not declare whether they write. The node tries a script as a read until it has
//! written once. A wrong guess costs time only: `command/unlogged.rs` stops the run.

use std::sync::Arc;

use squall_kvserver_core::command::{Batch, Call, NeedsLog, flag};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};

use super::Connection;
use crate::{BackendError, BatchKind, FrontEnd};

impl Connection<'_> {
    /// Executes a batch with scripts as a read. Returns `None`, without effect, if it needs the
    /// log.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn try_as_read(
        &mut self,
        batch: &Arc<Batch>,
    ) -> Result<Option<BatchOutcome>, BackendError> {
        let front = self.front;
        if !is_worth_a_try(front, batch) {
            return Ok(None);
        }
        let trace_parent = self.trace_parent;
        let outcome = self.send_to_cluster(Arc::clone(batch), BatchKind::Read)?;
        if !matches!(outcome.stop, Some(Stop::NeedsLog(_))) {
            return Ok(Some(outcome));
        }
        self.note_need_of_log(batch, &outcome);
        // The read has taken it, and the write that follows belongs to the same trace.
        self.trace_parent = trace_parent;
        Ok(None)
    }

    /// Remembers the script that has ended a read by its attempt to write.
    pub(super) fn note_need_of_log(&self, batch: &Batch, outcome: &BatchOutcome) {
        if outcome.stop == Some(Stop::NeedsLog(NeedsLog::Writes))
            && let Some(stopped) = batch.calls.get(outcome.replies.len())
        {
            // Of a transaction, any script may be the one that writes.
            for script in stopped.all().filter(|call| call.runs_script()) {
                self.front.script_history.record_write(script);
            }
        }
    }
}

pub(super) fn is_worth_a_try(front: &FrontEnd, batch: &Batch) -> bool {
    if !front.cluster.runs_scripts_as_reads() || !batch.all_calls().all(Call::may_run_unlogged) {
        return false;
    }
    // No early exit, so that the history learns all new texts of a pipeline at once.
    let mut all_may_be_reads = true;
    for script in batch.all_calls().filter(|call| call.runs_script()) {
        all_may_be_reads &= front.script_history.is_worth_a_try(script);
    }
    if !all_may_be_reads {
        return false;
    }
    // Only the leader's entry says that the store is full, which refuses some scripts at once.
    let may_be_refused = batch.has(flag::MAY_REPLICATE) && front.cluster.memory_refusal().is_some();
    !may_be_refused
}
