//! Runs the rest of a pipeline whose batch was refused for lack of memory or disk space.
//!
//! A refused batch has not run, so its parts are ordinary requests. That works with a leader of any
//! release, and lets reads bypass the log.

use squall_kvserver_core::state_machine::BatchOutcome;
use std::sync::Arc;

use squall_kvserver_core::command::prelude::*;
use squall_kvserver_core::command::{Batch, Call, Shortage};

use super::{BackendError, Connection};

impl Connection<'_> {
    /// Returns the replies of a batch that has failed with `error`.
    #[cold]
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn execute_rest(&mut self, batch: &Batch, error: BackendError) -> BatchOutcome {
        let shortage = match error {
            BackendError::OutOfMemory(_) => Some(Shortage::Memory),
            BackendError::DiskFull(_) => Some(Shortage::Disk),
            _ => None,
        };
        let (error, count) = (Frame::from(error), batch.calls.len());
        let Some(shortage) = shortage.filter(|shortage| shortage.divides(&batch.calls)) else {
            return BatchOutcome::complete(vec![error; count]);
        };
        // As in Redis, a write after a deletion finds the memory that the deletion has freed.
        let parts = batch
            .calls
            .chunk_by(|call, next| !shortage.may_end_with(call) || shortage.may_end_with(next));
        let mut replies = Vec::with_capacity(count);
        for part in parts {
            let stop = if part.len() < count {
                let mut done = self.execute_part(batch, part.to_vec());
                replies.append(&mut done.replies);
                done.stop
            } else {
                let admitted = part.iter().filter(|call| !shortage.refuses(call));
                let done = self.execute_part(batch, admitted.cloned().collect());
                let mut admitted_replies = done.replies.into_iter();
                replies.extend(part.iter().map_while(|call| {
                    if shortage.refuses(call) {
                        Some(error.clone())
                    } else {
                        admitted_replies.next()
                    }
                }));
                done.stop
            };
            // Everything after a postponed call is postponed, too.
            if let Some(stop) = stop {
                return BatchOutcome::stopped(replies, stop);
            }
        }
        BatchOutcome::complete(replies)
    }

    fn execute_part(&mut self, whole: &Batch, calls: Vec<Call>) -> BatchOutcome {
        let Batch { may_postpone, trial_steps, .. } = *whole;
        self.execute(&Arc::new(Batch { may_postpone, trial_steps, ..self.batch(calls) }))
    }
}
