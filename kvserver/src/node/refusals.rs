//! Runs the rest of a refused batch for callers that do not divide it themselves: `KvClient`, and
//! nodes of earlier releases. Called by `service.rs` on the leader.
//!
//! The batch stays one entry with one reply for each call, so a retry gets the session's replies
//! whichever attempt has run. A placeholder takes the position of each refused call. Replicas of
//! every release execute it alike: it fails, and changes nothing.

use squall_client::execute::{ExecuteFailure, Executed, Request};
use squall_kvserver_core::command::{Batch, Shortage, flag};
use squall_resp::Frame;

use super::executor::Executor;
use crate::frontend::BackendError;

/// For a retry that is admitted after an attempt with placeholders has run.
const EARLIER_REFUSAL: Frame =
    Frame::error("TRYAGAIN the command was not executed: memory or disks were full");

impl Executor {
    /// As [`Self::execute_here`], but a shortage fails only the calls that need space.
    pub fn execute_admitted(
        &self,
        request: &Request<Batch>,
    ) -> Result<Executed<Frame>, ExecuteFailure> {
        let (mut result, mut error) = (self.execute_here(request), EARLIER_REFUSAL);
        // Memory and disks may both be full.
        for _ in 0..2 {
            let Err(refusal) = &result else { break };
            let Some(commands) = self.with_placeholders(&request.commands, refusal) else { break };
            error = BackendError::from(refusal.clone()).into();
            result = self.execute_here(&Request { commands: commands.into(), ..request.clone() });
        }
        for reply in result.iter_mut().flat_map(|executed| &mut executed.replies) {
            if Shortage::is_placeholder_reply(reply) {
                *reply = error.clone();
            }
        }
        result
    }

    #[cold]
    fn with_placeholders(&self, batch: &Batch, refusal: &ExecuteFailure) -> Option<Batch> {
        let shortage = match refusal {
            ExecuteFailure::OutOfMemory(_) => Shortage::Memory,
            ExecuteFailure::DiskFull(_) => Shortage::Disk,
            _ => return None,
        };
        let placeholder = Shortage::placeholder();
        // The later steps of an import would publish a key that lacks a part.
        let is_import = batch.has(flag::IMPORT);
        if is_import || !shortage.divides(&batch.calls) || placeholder.level() > self.gauges.level()
        {
            return None;
        }
        let mut batch = batch.clone();
        let refused = batch.calls.iter_mut().filter(|call| shortage.refuses(call));
        refused.for_each(|call| *call = placeholder.clone());
        Some(batch)
    }
}
