//! Released functions of [`Sessions`], which take and return [`Reply`]. No node calls them.

use alloc::vec::Vec;

use squall_api::SessionError;
use squall_resp::{Frame, Reply};

use crate::state_machine::sessions::Sessions;

/// The table's decision on a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Execute it, then [`Sessions::record`] its replies.
    Execute,
    /// It was executed before; these were the replies.
    Repeat(Vec<Reply>),
}

impl Sessions {
    /// Decides about request `seq` of a client at log time `now_ms`.
    ///
    /// # Errors
    /// [`SessionError`]; the request must not be executed.
    pub fn admit(
        &mut self,
        client_id: u128,
        seq: u64,
        now_ms: u64,
    ) -> Result<Admission, SessionError> {
        Ok(match self.cached_replies(client_id, seq, now_ms)? {
            Some(replies) => Admission::Repeat(Reply::all(replies)),
            None => Admission::Execute,
        })
    }

    /// Caches the replies of an executed request, and evicts the oldest sessions beyond the limits.
    pub fn record(&mut self, client_id: u128, seq: u64, now_ms: u64, replies: &[Reply]) {
        let replies: Vec<Frame> = replies.iter().cloned().map(Frame::from).collect();
        self.cache_replies(client_id, seq, now_ms, &replies);
    }
}
