//! Decides which scripts to try as reads, which need no entry in the log.
//!
//! Most scripts do not declare whether they write. The node tries a script as a read until it has
//! written once. A wrong guess costs time only: `command/unlogged.rs` stops the run.

use squall_kvserver_core::command::{Batch, Call, NeedsLog, flag};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};

use crate::FrontEnd;

/// Remembers the script that has ended a read by its attempt to write.
pub(super) fn note_need_of_log(front: &FrontEnd, batch: &Batch, outcome: &BatchOutcome) {
    if outcome.stop == Some(Stop::NeedsLog(NeedsLog::Writes))
        && let Some(stopped) = batch.calls.get(outcome.replies.len())
    {
        // Of a transaction, any script may be the one that writes.
        for script in stopped.all().filter(|call| call.runs_script()) {
            front.script_history.record_write(script);
        }
    }
}

pub(super) fn is_worth_a_try(front: &FrontEnd, batch: &Batch) -> bool {
    if !front.cluster.executor.runs_scripts_as_reads()
        || !batch.all_calls().all(Call::may_run_unlogged)
    {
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
    let may_be_refused =
        batch.has(flag::MAY_REPLICATE) && front.cluster.executor.memory_refusal().is_some();
    !may_be_refused
}
