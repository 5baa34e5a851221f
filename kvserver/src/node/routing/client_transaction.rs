//! Runs the batch of a `KvClient` as one transaction, because one of its commands crosses slots.
//!
//! The client may repeat its request at any node, and the transaction must run once. So a node
//! first uses up the client's number with a batch that only echoes a [`Reservation`]. The sessions
//! keep that reply, and only the node that gets its own reservation back runs the transaction.

use std::iter;

use squall_api::partitions::GroupId;
use squall_kvserver_core::command::{Batch, Call, guarded};
use squall_kvserver_frontend::{BackendError, ClientSession};
use squall_raft::bugs::{Bug, planted};
use squall_resp::Frame;

use super::dispatch::Dispatcher;
use super::routes::Target;
use super::table::RoutingTable;
use crate::node::request::Request;

/// The reply to each command of a request that another attempt has reserved.
pub(super) const RESERVED: Frame = Frame::error(
    "UNCERTAIN the command may or may not have been executed: the reply to its transaction across \
     partitions is lost",
);

/// Unique to one attempt at a request.
pub(super) struct Reservation(u128);

impl Reservation {
    const PREFIX: &str = "reserved ";

    pub fn new(table: &RoutingTable) -> Self {
        Self(table.attempts.next(table.node.front_state.owner, GroupId::ROOT).nonce)
    }

    fn text(&self) -> String {
        format!("{}{:x}", Self::PREFIX, self.0)
    }

    pub fn call(&self) -> Call {
        Call::of("echo", &[self.text().into()])
    }

    pub fn is_echoed_by(&self, reply: &Frame) -> bool {
        Self::is_any(reply)
            && (*reply == Frame::bulk(self.text()) || planted(Bug::ReservationIgnored))
    }

    pub fn is_any(reply: &Frame) -> bool {
        matches!(reply, Frame::Bulk(text) if text.starts_with(Self::PREFIX.as_bytes()))
    }
}

/// Returns the batch as a request that the node numbers, as for a Redis client. Transactions cannot
/// be nested.
fn as_transaction(request: &Request) -> Option<Request> {
    let transaction = match &request.batch.calls[..] {
        [only] if only.is_transaction() => only.clone(),
        calls if calls.iter().any(Call::is_transaction) => return None,
        calls => guarded(request.batch.database, iter::empty(), calls.to_vec()).ok()?,
    };
    let calls = vec![transaction];
    let batch = Batch { calls, has_sought_scripts: true, ..Batch::default() }.with_may_cross(true);
    Some(Request { session: None, ..request.with_batch(batch) })
}

impl Dispatcher {
    /// Whether a batch must and can run as one transaction.
    pub(super) fn needs_reservation(&self, request: &Request, widest: Target) -> bool {
        !request.is_read()
            && matches!(widest, Target::Refused(_))
            && as_transaction(request).is_some_and(|it| self.must_cross(widest, &it))
    }

    /// Returns a reply for each call of a reserved request. A failure becomes an error reply, since
    /// a retry would only find the number used.
    pub(super) fn run_client_transaction(
        &self,
        request: &Request,
        connection: &mut ClientSession,
    ) -> Vec<Frame> {
        let calls = &request.batch.calls;
        let transaction = as_transaction(request).expect("only a transaction is reserved");
        let reply = match self.execute_across(&transaction, connection, &|| true) {
            Ok(mut outcome) => outcome.replies.pop().unwrap_or(RESERVED),
            Err(failure) => BackendError::from(failure).into(),
        };
        match reply {
            Frame::Array(replies) if !calls[0].is_transaction() => replies,
            reply => vec![reply; calls.len()],
        }
    }
}
