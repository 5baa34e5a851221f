//! The errors of sessions, by which a node executes a retried request once.

/// A request that was not executed because of its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum SessionError {
    /// A later request of the session has run, so the client no longer waits for this one.
    #[error("request {seq} of the session is stale: request {last_seq} was executed")]
    Stale { seq: u64, last_seq: u64 },
    /// The session was evicted or never existed. An earlier attempt may have run.
    #[error("the session of request {seq} is not known; it has expired")]
    Expired { seq: u64 },
}
