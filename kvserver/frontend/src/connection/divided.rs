//! Runs a pipeline whose calls belong to several partitions: one batch for each, in parallel.
//!
//! The calls of a partition keep their order, and so do the replies. A call that needs several
//! partitions runs alone, after all earlier ones.
//!
//! A partition may postpone calls, to bound the memory of replies. The replies of others then wait
//! here, and only the partition of the next reply runs, so that bound holds for each.

use std::sync::Arc;

use squall_kvserver_core::command::{Call, flag};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_resp::Frame;

use super::Connection;
use crate::{Division, Part, Selected};

/// A call of the pipeline whose reply is not written yet.
struct Unanswered {
    /// `None` while it is in a batch.
    call: Option<Call>,
    reply: Option<Frame>,
}

impl Connection<'_> {
    /// Executes calls whose access is confirmed, beginning with `next`, and writes their replies.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn drain_divided(&mut self, calls: Vec<Call>, mut next: Vec<Selected>) {
        let unanswered = |call| Unanswered { call: Some(call), reply: None };
        let mut pipeline = Vec::from_iter(calls.into_iter().map(unanswered));
        loop {
            self.run_selected(&mut pipeline, next);
            let answered = pipeline.iter().take_while(|next| next.reply.is_some()).count();
            let done = pipeline.drain(..answered).filter_map(|done| done.call.zip(done.reply));
            let (calls, replies): (Vec<_>, Vec<_>) = done.unzip();
            if !calls.is_empty() {
                self.reply_to(&calls, replies);
            }
            if pipeline.is_empty() || self.has_left || self.has_failed() {
                // Some calls have run, although their replies are never written.
                for (call, reply) in pipeline.into_iter().filter_map(|it| it.call.zip(it.reply)) {
                    self.audit_calls(&[call], &[reply]);
                }
                return;
            }
            next = self.select_from_rest(&mut pipeline);
        }
    }

    /// Divides the calls that have no reply yet. Refuses them all if the user has lost access while
    /// earlier calls ran.
    fn select_from_rest(&mut self, pipeline: &mut [Unanswered]) -> Vec<Selected> {
        let open = Vec::from_iter((0..pipeline.len()).filter(|at| pipeline[*at].reply.is_none()));
        let calls = Vec::from_iter(open.iter().filter_map(|at| pipeline[*at].call.take()));
        let refusal = self.confirm_access(&calls).inspect_err(|it| self.audit_failure(it)).err();
        let mut next = match self.front.cluster.routing.divide(self.database, &calls) {
            _ if refusal.is_some() => Vec::new(),
            Division::Whole(route) => {
                vec![Selected { route, positions: (0..open.len()).collect() }]
            }
            Division::Parts(parts) => parts,
        };
        let has_waiting_replies = open.len() < pipeline.len();
        if has_waiting_replies {
            next.truncate(1);
        }
        for position in next.iter_mut().flat_map(|selected| &mut selected.positions) {
            *position = open[*position];
        }
        for (at, call) in open.into_iter().zip(calls) {
            pipeline[at] = Unanswered { call: Some(call), reply: refusal.clone() };
        }
        next
    }

    fn run_selected(&mut self, pipeline: &mut [Unanswered], next: Vec<Selected>) {
        let part_of = |Selected { route, positions }: &Selected| {
            let calls = Vec::from_iter(positions.iter().filter_map(|at| pipeline[*at].call.take()));
            let has_scripts = calls.iter().any(|call| call.spec.has(flag::LUA));
            self.part(Arc::new(self.pipelined_batch(calls, has_scripts)), *route)
        };
        let parts = Vec::from_iter(next.iter().map(part_of));
        let outcomes = self.execute_parts(&parts);
        for ((Part { batch, .. }, mut outcome), Selected { positions, .. }) in
            parts.into_iter().zip(outcomes).zip(next)
        {
            self.finish_postponed(&batch, &mut outcome);
            let mut replies = outcome.replies.into_iter();
            for (at, call) in positions.into_iter().zip(Arc::unwrap_or_clone(batch).calls) {
                pipeline[at] = Unanswered { call: Some(call), reply: replies.next() };
            }
        }
    }

    fn execute_parts(&mut self, parts: &[Part]) -> Vec<BatchOutcome> {
        // A trace follows one batch.
        if parts.len() <= 1 || self.trace_parent.is_some() {
            return parts.iter().map(|part| self.execute_each(part)).collect();
        }
        let mut results = Vec::new();
        // The first failure decides whether the connection ends.
        let _ = self.while_connected(|executor, session, is_wanted| {
            results = executor.execute_parts(session, parts, is_wanted);
            results.iter().find_map(|result| result.as_ref().err()).cloned().map_or(Ok(()), Err)
        });
        parts.iter().zip(results).map(|(part, result)| self.outcome_of_each(part, result)).collect()
    }
}
