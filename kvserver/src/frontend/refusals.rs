//! Runs the rest of a pipeline whose batch was refused for lack of memory or disk space.
//!
//! A refused batch has not run, so its parts are ordinary requests. That works with a leader of any
//! release, and lets reads bypass the log.

use std::sync::Arc;

use squall_kvserver_core::command::prelude::*;
use squall_kvserver_core::command::{Batch, Call, PENDING, Shortage};

use super::{BackendError, Connection};

impl Connection<'_> {
    /// Returns the replies of a batch that has failed with `error`.
    #[cold]
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn execute_rest(&mut self, batch: &Batch, error: BackendError) -> Vec<Frame> {
        let shortage = match error {
            BackendError::OutOfMemory(_) => Some(Shortage::Memory),
            BackendError::DiskFull(_) => Some(Shortage::Disk),
            _ => None,
        };
        let (error, count) = (Frame::from(error), batch.calls.len());
        let Some(shortage) = shortage.filter(|shortage| shortage.divides(&batch.calls)) else {
            return vec![error; count];
        };
        // As in Redis, a write after a deletion finds the memory that the deletion has freed.
        let parts = batch
            .calls
            .chunk_by(|call, next| !shortage.may_end_with(call) || shortage.may_end_with(next));
        let mut replies = Vec::with_capacity(count);
        for part in parts {
            let mut done = if part.len() < count {
                self.execute_part(batch, part.to_vec())
            } else {
                let admitted = part.iter().filter(|call| !shortage.refuses(call));
                let mut done = self.execute_part(batch, admitted.cloned().collect()).into_iter();
                let reply = |call| if shortage.refuses(call) { None } else { done.next() };
                part.iter().map(reply).map(|reply| reply.unwrap_or(error.clone())).collect()
            };
            // Everything after a postponed call is postponed, too.
            if let Some(at) = done.iter().position(|reply| *reply == PENDING) {
                replies.extend(done.drain(..at));
                replies.resize(count, PENDING);
                break;
            }
            replies.append(&mut done);
        }
        replies
    }

    fn execute_part(&mut self, whole: &Batch, calls: Vec<Call>) -> Vec<Frame> {
        self.execute(&Arc::new(Batch { script_steps: whole.script_steps, ..self.batch(calls) }))
    }
}
