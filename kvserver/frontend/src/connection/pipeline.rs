//! Collects consecutive commands of the store, runs them as one batch, and writes their replies.

use std::sync::Arc;

use bytes::Bytes;
use squall_kvserver_core::command::{Batch, Call, flag};
use squall_resp::Frame;

use super::Connection;
use super::publish::publish;
use crate::Division;

/// The pipeline is drained at either limit, even if more requests have arrived.
pub(crate) const BATCH_COMMANDS_MAX: usize = 1024;
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// With cold values, a short write can bring a large value into memory until the next snapshot.
const BATCH_VALUE_WRITES_MAX: usize = 32;
/// A connection keeps the allocation of a batch with up to this many calls.
const SPARE_CALLS_MAX: usize = 16;

/// Checked calls that have not run yet.
#[derive(Default)]
pub(super) struct Pipeline {
    /// Invariant: all publish, or none does, because plain messages bypass the log.
    calls: Vec<Call>,
    /// The size of their arguments. A call with inner calls counts as a full batch.
    bytes: usize,
    /// Memory for the next batch. Invariant: it is not shared, and has no calls.
    spare_batch: Option<Arc<Batch>>,
}

impl Pipeline {
    pub fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    fn is_full(&self) -> bool {
        self.calls.len() >= BATCH_COMMANDS_MAX || self.bytes >= BATCH_BYTES_MAX
    }

    fn accepts(&self, call: &Call) -> bool {
        self.calls.first().is_none_or(|first| publishes(first) == publishes(call))
    }

    fn push(&mut self, call: Call) {
        debug_assert!(self.accepts(&call) && self.calls.len() < BATCH_COMMANDS_MAX);
        self.bytes += if call.inner.is_empty() {
            call.args.iter().map(Bytes::len).sum()
        } else {
            BATCH_BYTES_MAX
        };
        if self.calls.capacity() == 0 {
            // Most clients send one call at a time, and keep this memory while they are idle.
            self.calls.reserve_exact(1);
        }
        self.calls.push(call);
    }

    pub fn take(&mut self) -> Vec<Call> {
        self.bytes = 0;
        std::mem::take(&mut self.calls)
    }

    /// As `Arc::new`, in the memory of an earlier batch.
    #[inline]
    fn share(&mut self, batch: Batch) -> Arc<Batch> {
        let mut shared = self.spare_batch.take().unwrap_or_default();
        *Arc::make_mut(&mut shared) = batch;
        shared
    }
}

/// Returns what a call counts for the cold values that it may change.
#[inline(never)]
fn bytes_for_values(call: &Call) -> usize {
    if !call.is_query() && call.uses_values() {
        BATCH_BYTES_MAX / BATCH_VALUE_WRITES_MAX
    } else {
        0
    }
}

fn publishes(call: &Call) -> bool {
    call.spec.has(flag::PUBSUB)
}

impl Connection<'_> {
    pub fn add_to_pipeline(&mut self, call: Call) {
        if !self.pipeline.accepts(&call) {
            self.drain_pipeline();
        }
        // Monitors must see the commands of a script before the client's next one.
        let must_run_now = call.spec.has(flag::LUA) && self.front.shared.is_monitored();
        if self.front.shared.has_tier.load(std::sync::atomic::Ordering::Relaxed) {
            self.pipeline.bytes += bytes_for_values(&call);
        }
        self.pipeline.push(call);
        if self.pipeline.is_full() || must_run_now {
            self.drain_pipeline();
        }
    }

    /// Executes the collected calls and writes their replies. The calls after a `Stop` have not
    /// run, and become the next batch: the store has postponed them, or a split has divided them.
    pub fn drain_pipeline(&mut self) {
        match self.pipeline.calls.first() {
            None => return,
            Some(first) if publishes(first) => return self.drain_messages(),
            Some(_) => {}
        }
        let mut calls = self.pipeline.take();
        self.audit_start(&calls);
        while !calls.is_empty() && !self.has_left {
            if let Err(error) = self.confirm_access(&calls) {
                self.audit_failure(&error);
                return self.reply_to(&calls, vec![error; calls.len()]);
            }
            let route = match self.front.cluster.routing.divide(self.database, &calls) {
                Division::Whole(route) => route,
                Division::Parts(parts) => return self.drain_divided(calls, parts),
            };
            let has_scripts = calls.iter().any(|call| call.spec.has(flag::LUA));
            let batch = self.shared_batch(calls, has_scripts);
            let part = self.part(batch, route);
            let result = self.send_to_cluster(&part);
            let mut outcome = self.outcome_of_each(&part, result);
            let batch = part.batch;
            if has_scripts {
                self.finish_postponed(&batch, &mut outcome);
            }
            let (done, rest) = batch.calls.split_at(outcome.replies.len());
            self.reply_to(done, outcome.replies);
            if self.has_failed() {
                return;
            }
            calls = rest.to_vec();
            self.recycle(batch);
        }
    }

    /// Publishes the collected messages, which bypass the log.
    #[inline(never)] // As `shared_batch`.
    fn drain_messages(&mut self) {
        let calls = self.pipeline.take();
        if !self.has_left {
            self.wait_for_logged_messages(&calls);
            self.reply_to(&calls, publish(self.front, &calls));
            self.recycle_calls(calls);
        }
    }

    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn shared_batch(&mut self, calls: Vec<Call>, has_scripts: bool) -> Arc<Batch> {
        let batch = self.pipelined_batch(calls, has_scripts);
        self.pipeline.share(batch)
    }

    #[inline]
    pub(super) fn pipelined_batch(&self, calls: Vec<Call>, has_scripts: bool) -> Batch {
        Batch {
            may_postpone: has_scripts || calls.len() > 1,
            trial_steps: has_scripts.then_some(Batch::FIRST_TRIAL_STEPS),
            ..self.batch(calls)
        }
        .with_may_cross(has_scripts && self.may_cross())
    }

    /// Keeps the allocations of a batch that has ended. Hundreds of connections would otherwise
    /// free theirs together, which overflows the allocator's cache.
    #[inline(never)] // As `shared_batch`.
    fn recycle(&mut self, mut batch: Arc<Batch>) {
        let Some(Batch { calls, .. }) = Arc::get_mut(&mut batch) else { return };
        self.recycle_calls(std::mem::take(calls));
        self.pipeline.spare_batch = Some(batch);
    }

    #[inline(always)] // It is most of `recycle`.
    fn recycle_calls(&mut self, mut calls: Vec<Call>) {
        debug_assert!(self.pipeline.is_empty());
        calls.drain(..).for_each(|call| self.parser.recycle(call.args));
        if calls.capacity() <= SPARE_CALLS_MAX {
            self.pipeline.calls = calls;
        }
    }

    /// Counts calls that have ended in the statistics, and writes their replies.
    #[inline]
    pub(super) fn reply_to(&mut self, calls: &[Call], replies: Vec<Frame>) {
        debug_assert_eq!(calls.len(), replies.len());
        self.record(calls, &replies);
        for (call, reply) in calls.iter().zip(replies) {
            self.send_reply_to(call, reply);
        }
    }
}
