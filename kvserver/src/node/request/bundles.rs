//! Which requests share a bundle with those of other clients.
//!
//! The members of a bundle get their results together. So a request stays alone if it is large or
//! may take long, and if it needs an entry of its own: for a trace, or for a feature level.

use std::sync::Arc;

use squall_api::features;
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Call, flag};

use super::failure;
use super::types::Request;
use crate::node::bundler::{Bundler, REQUEST_BYTES_MAX, Ticket};
use crate::node::shared::Shared;

/// What a request takes in an entry besides its arguments.
const REQUEST_HEAD_BYTES: usize = 32;
/// What a script counts in addition, which bounds the time of a bundle's trials.
const SCRIPT_BYTES: usize = 512;

/// Returns the size of a write that should join a bundle at this node.
pub(super) fn joining_bytes(shared: &Shared, request: &Request) -> Option<usize> {
    // Bundles in flight may never commit on full disks, and a refusal must not wait for them.
    write_bytes(request, shared.gauges.level()).filter(|_| !shared.disks.may_block_writes())
}

/// Returns the size of a write that a bundle may have in a cluster at `level`.
#[inline]
pub(super) fn write_bytes(request: &Request, level: u32) -> Option<usize> {
    let batch = &*request.batch;
    let is_supported =
        level >= features::SAFEGUARDS && (level >= features::LEVEL || batch.level() <= level);
    // The session makes a member that is in doubt independent of the others: it retries alone.
    if !is_supported || request.session.is_none() || request.is_read() {
        return None;
    }
    let mut script_bytes = 0;
    if batch.has(flag::LUA | flag::LINEAR) {
        if batch.calls.iter().any(|call| may_run_long(call, batch)) {
            return None;
        }
        script_bytes = SCRIPT_BYTES * batch.calls.iter().filter(|call| call.has(flag::LUA)).count();
    }
    small_bytes(request, script_bytes)
}

/// Returns the size of a read that is quick enough for a bundle.
#[inline]
fn read_bytes(request: &Request) -> Option<usize> {
    let is_quick = |call: &Call| call.spec.has(flag::FAST) && call.inner.is_empty();
    small_bytes(request, 0).filter(|_| request.batch.calls.iter().all(is_quick))
}

/// Has `read_all` run a read, together with others if it is quick. It returns a result for each.
#[inline]
pub(super) fn read<R>(
    bundler: &Bundler<Arc<Batch>, Result<R, ExecuteFailure>>,
    request: &Request,
    read_all: impl FnOnce(Vec<Arc<Batch>>) -> Result<Vec<R>, ExecuteFailure>,
) -> Result<R, ExecuteFailure> {
    let run = |batches: Vec<_>| each_result(batches.len(), read_all(batches));
    let batch = Arc::clone(&request.batch);
    let result = match read_bytes(request) {
        Some(bytes) => bundler.execute(batch, bytes, run),
        None => run(vec![batch]).next(),
    };
    or_lost(result)
}

type ReadAll<Reader, R> = fn(&Reader, Vec<Arc<Batch>>) -> Result<Vec<R>, ExecuteFailure>;

/// As [`read`], without the wait. Returns `None` if the read cannot join a bundle.
pub(super) fn begin_read<Reader: Send + Sync + 'static, R: Send + 'static>(
    bundler: &Bundler<Arc<Batch>, Result<R, ExecuteFailure>>,
    request: &Request,
    reader: &Arc<Reader>,
    read_all: ReadAll<Reader, R>,
) -> Option<Ticket<Result<R, ExecuteFailure>>> {
    let runner = || {
        let reader = Arc::clone(reader);
        move |batches: Vec<_>| each_result(batches.len(), read_all(&reader, batches))
    };
    let bytes = read_bytes(request)?;
    Some(bundler.join(Arc::clone(&request.batch), bytes, runner))
}

/// Returns the results of `count` reads that have succeeded or failed together.
fn each_result<R>(
    count: usize,
    all: Result<Vec<R>, ExecuteFailure>,
) -> impl Iterator<Item = Result<R, ExecuteFailure>> {
    let mut results = all.map(Vec::into_iter);
    (0..count).map(move |_| match &mut results {
        Ok(results) => results.next().ok_or_else(failure::lost_bundle),
        Err(failure) => Err(failure.clone()),
    })
}

/// Makes a failure of the result that a bundle lacks.
#[inline]
pub(super) fn or_lost<R>(result: Option<Result<R, ExecuteFailure>>) -> Result<R, ExecuteFailure> {
    result.unwrap_or_else(|| Err(failure::lost_bundle()))
}

fn small_bytes(request: &Request, extra_bytes: usize) -> Option<usize> {
    let bytes = REQUEST_HEAD_BYTES + request.batch.bytes() + extra_bytes;
    (bytes <= REQUEST_BYTES_MAX && request.trace.is_none()).then_some(bytes)
}

/// Only a script's first trial is short. Transactions and `FUNCTION` have no trials.
fn may_run_long(call: &Call, batch: &Batch) -> bool {
    let is_first_trial = batch.trial_steps.is_some_and(|steps| steps <= Batch::FIRST_TRIAL_STEPS)
        && !call.is_transaction()
        && call.spec.word != "function";
    if call.has(flag::LUA) && !call.spec.has(flag::ACROSS) {
        !is_first_trial
    } else {
        call.has(flag::LINEAR)
    }
}
