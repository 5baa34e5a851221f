//! Runs the rest of a refused batch for callers that do not divide it themselves: `KvClient`, and
//! nodes of earlier releases. The RPC service calls it on the leader.
//!
//! The batch stays one entry with one reply for each call, so a retry gets the session's replies
//! whichever attempt has run. A placeholder takes the position of each refused call. Replicas of
//! every release execute it alike: it fails, and changes nothing.

use squall_client::execute::{ExecuteFailure, Executed, Request};
use squall_kvserver_core::command::{Batch, Shortage, flag};
use squall_kvserver_frontend::BackendError;
use squall_resp::Frame;

use super::leader::Leader;
use crate::node::replica::Gauges;

/// The reply to a retry that is admitted after an attempt with placeholders has run.
const EARLIER_REFUSAL: Frame =
    Frame::error("TRYAGAIN the command was not executed: memory or disks were full");
/// Memory and disks may both be full.
const SHORTAGES_MAX: usize = 2;

/// As [`Leader::execute`], but a shortage fails only the calls that need space.
pub(crate) fn execute_admitted(
    leader: &Leader,
    gauges: &Gauges,
    request: &Request<Batch>,
) -> Result<Executed<Frame>, ExecuteFailure> {
    let mut result = leader.execute(request);
    let mut refusal_reply = EARLIER_REFUSAL;
    for _ in 0..SHORTAGES_MAX {
        let Err(refusal) = &result else { break };
        let Some(batch) = with_placeholders(&request.commands, refusal, gauges.level()) else {
            break;
        };
        refusal_reply = BackendError::from(refusal.clone()).into();
        result = leader.execute(&Request { commands: batch.into(), ..request.clone() });
    }
    let mut executed = result?;
    for reply in &mut executed.replies {
        if Shortage::is_placeholder_reply(reply) {
            *reply = refusal_reply.clone();
        }
    }
    Ok(executed)
}

/// Replaces the calls that `refusal` concerns. Returns `None` if the batch must fail as a whole.
#[cold]
fn with_placeholders(batch: &Batch, refusal: &ExecuteFailure, level: u32) -> Option<Batch> {
    let shortage = match refusal {
        ExecuteFailure::OutOfMemory(_) => Shortage::Memory,
        ExecuteFailure::DiskFull(_) => Shortage::Disk,
        _ => return None,
    };
    let placeholder = Shortage::placeholder();
    // The later steps of an import would publish a key that lacks a part.
    let is_import = batch.has(flag::IMPORT);
    if is_import || !shortage.divides(&batch.calls) || placeholder.level() > level {
        return None;
    }
    let mut batch = batch.clone();
    for call in &mut batch.calls {
        if shortage.refuses(call) {
            *call = placeholder.clone();
        }
    }
    Some(batch)
}
