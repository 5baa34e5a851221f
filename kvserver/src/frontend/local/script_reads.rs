//! Decides which scripts to try as reads, which need no entry in the log.
//!
//! Most scripts do not declare whether they write. The node tries a script as a read until it has
//! written once. A wrong guess costs time only: `command/unlogged.rs` stops the run.

use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use std::collections::BTreeMap;
use std::sync::Arc;

use squall_kvserver_core::command::{Batch, NeedsLog};

use super::prelude::*;
use crate::frontend::BackendError;

/// A longer history starts again.
const SCRIPTS_MAX: usize = 50_000;

/// Whether scripts of this node's clients have written, by a checksum of text, digest or name.
#[derive(Default)]
pub(crate) struct ScriptHistory(Mutex<BTreeMap<u32, bool>>);

impl ScriptHistory {
    fn is_worth_a_try(&self, script: &Call) -> bool {
        if script.spec.has(flag::READONLY) {
            return true;
        }
        let key = crc32c::crc32c(&script.args[1]);
        let has_written = lock(&self.0).get(&key).copied();
        // The first `EVAL` of a text loads it, which needs the log anyway.
        if has_written.is_none() && script.spec.has(flag::SCRIPT_TEXT) {
            self.record(script, false);
            return false;
        }
        has_written != Some(true)
    }

    fn record(&self, script: &Call, has_written: bool) {
        let (key, history) = (crc32c::crc32c(&script.args[1]), &mut *lock(&self.0));
        if history.len() >= SCRIPTS_MAX {
            history.clear();
        }
        *history.entry(key).or_default() |= has_written;
    }
}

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
    let outcome = connection.submit(batch.clone(), true)?;
    let Some(Stop::NeedsLog(reason)) = outcome.stop else { return Ok(Some(outcome)) };
    if reason == NeedsLog::Writes
        && let Some(call) = batch.calls.get(outcome.replies.len())
    {
        call.all().filter(|call| call.runs_script()).for_each(|call| history.record(call, true));
    }
    connection.trace_parent = parent;
    Ok(None)
}
