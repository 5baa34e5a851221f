//! Runs the rest of a pipeline whose batch was refused for lack of memory or disk space.
//!
//! A refused batch has not run, so its parts are ordinary requests. That works with a leader of any
//! release, and lets reads bypass the log.

use std::sync::Arc;

use squall_kvserver_core::command::{Batch, Call, Shortage};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_resp::Frame;

use super::Connection;
use crate::BackendError;

impl Connection<'_> {
    /// Returns the outcome of a batch that has failed with `error`.
    #[cold]
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn execute_despite_shortage(
        &mut self,
        batch: &Batch,
        shortage: Shortage,
        error: BackendError,
    ) -> BatchOutcome {
        let error = Frame::from(error);
        if !shortage.divides(&batch.calls) {
            return BatchOutcome::complete(vec![error; batch.calls.len()]);
        }
        // As in Redis, a write after a deletion finds the memory that the deletion has freed. So a
        // part ends after each run of calls that may end the shortage.
        let parts: Vec<&[Call]> = batch
            .calls
            .chunk_by(|call, next| !shortage.may_end_with(call) || shortage.may_end_with(next))
            .collect();
        if parts.len() == 1 {
            return self.execute_admitted(batch, shortage, &error);
        }
        let mut outcome = BatchOutcome::default();
        for part in parts {
            // If this is refused, too, it has only one part.
            let mut of_part = self.execute_part(batch, part.to_vec());
            outcome.replies.append(&mut of_part.replies);
            outcome.stop = of_part.stop;
            // Everything after a postponed call is postponed, too.
            if outcome.stop.is_some() {
                break;
            }
        }
        outcome
    }

    /// Executes the calls that the shortage does not refuse. The reply to the others is `error`.
    fn execute_admitted(
        &mut self,
        batch: &Batch,
        shortage: Shortage,
        error: &Frame,
    ) -> BatchOutcome {
        let admitted = batch.calls.iter().filter(|call| !shortage.refuses(call));
        let mut outcome = self.execute_part(batch, admitted.cloned().collect());
        let mut admitted_replies = std::mem::take(&mut outcome.replies).into_iter();
        for call in &batch.calls {
            if shortage.refuses(call) {
                outcome.replies.push(error.clone());
            } else if let Some(reply) = admitted_replies.next() {
                outcome.replies.push(reply);
            } else {
                debug_assert!(outcome.stop.is_some());
                break;
            }
        }
        outcome
    }

    fn execute_part(&mut self, whole: &Batch, calls: Vec<Call>) -> BatchOutcome {
        let Batch { may_postpone, trial_steps, .. } = *whole;
        let batch = Batch { may_postpone, trial_steps, ..self.batch(calls) };
        self.execute_each(&self.part(Arc::new(batch), None))
    }
}
