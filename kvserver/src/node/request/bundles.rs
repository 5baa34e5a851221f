//! Which requests share a bundle with those of other clients.
//!
//! The members of a bundle get their results together. So a request stays alone if it is large or
//! may take long, and if it needs an entry of its own: for a trace, or for a feature level.

use std::sync::Arc;

use squall_api::features;
use squall_client::execute::{ExecuteFailure, Request};
use squall_kvserver_core::command::{Batch, Call, flag};

use super::failure;
use crate::node::bundler::{Bundler, REQUEST_BYTES_MAX};

/// What a request takes in an entry besides its arguments.
const REQUEST_HEAD_BYTES: usize = 32;

/// Returns the size of a write that may join a bundle in a cluster at `level`.
pub(crate) fn write_bytes(request: &Request<Batch>, level: u32) -> Option<usize> {
    let batch = &*request.commands;
    let is_supported =
        level >= features::SAFEGUARDS && (level >= features::LEVEL || batch.level() <= level);
    // The session makes a member that is in doubt independent of the others: it retries alone.
    let may_join = is_supported && request.session.is_some() && !may_run_long_script(batch);
    small_bytes(request).filter(|_| may_join && !request.read_only)
}

/// Has `read_all` run a read, together with others if it is quick. It returns a result for each.
#[inline]
pub(super) fn read<R>(
    bundler: &Bundler<Arc<Batch>, Result<R, ExecuteFailure>>,
    request: &Request<Batch>,
    read_all: impl FnOnce(Vec<Arc<Batch>>) -> Result<Vec<R>, ExecuteFailure>,
) -> Result<R, ExecuteFailure> {
    let run = |batches: Vec<_>| {
        let count = batches.len();
        match read_all(batches) {
            Ok(results) => results.into_iter().map(Ok).collect(),
            Err(failure) => failure::for_each(count, &failure),
        }
    };
    let batch = Arc::clone(&request.commands);
    let is_quick =
        batch.calls.iter().all(|call| call.spec.has(flag::FAST) && call.inner.is_empty());
    let result = match small_bytes(request).filter(|_| is_quick) {
        Some(bytes) => bundler.execute(batch, bytes, run),
        None => run(vec![batch]).pop(),
    };
    result.unwrap_or_else(|| Err(failure::lost_bundle()))
}

fn small_bytes(request: &Request<Batch>) -> Option<usize> {
    let bytes = REQUEST_HEAD_BYTES + request.commands.bytes();
    (bytes <= REQUEST_BYTES_MAX && request.trace.is_none()).then_some(bytes)
}

/// Only a script's first trial is short, and a transaction has no trials.
fn may_run_long_script(batch: &Batch) -> bool {
    let is_first_trial = batch.trial_steps.is_some_and(|steps| steps <= Batch::FIRST_TRIAL_STEPS);
    let may_run_long =
        |call: &Call| call.has(flag::LUA) && (call.is_transaction() || !is_first_trial);
    batch.calls.iter().any(may_run_long)
}
