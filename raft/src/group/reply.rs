//! Results for clients. Every proposal and read completes exactly once, even if the group fails.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::core::types::NodeId;
use crate::core::{ChangeError, TransferError};

/// The error of a proposal. Except for `Indefinite`, the command is never applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum ProposeError {
    #[error("not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// Never returned if no other proposal is pending.
    #[error("{in_flight_bytes} bytes of proposals are in flight, the limit is {limit} bytes")]
    Overloaded { in_flight_bytes: usize, limit: usize },
    #[error("the command has {bytes} bytes, the limit is {limit} bytes")]
    TooLarge { bytes: usize, limit: usize },
    #[error("the raft group has stopped")]
    Stopped,
    /// The command is in the log, but leadership was lost or the group stopped. It is applied at
    /// most once, possibly later.
    #[error("the outcome is not known")]
    Indefinite,
}

impl ProposeError {
    /// Returns whether the command will never be applied, so that a retry is safe.
    #[must_use]
    pub fn is_definite(&self) -> bool {
        !matches!(self, ProposeError::Indefinite)
    }
}

/// The error of a membership change or leadership transfer. `Change` and `Transfer` have no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum MemberError {
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(transparent)]
    Transfer(#[from] TransferError),
    #[error("the raft group has stopped")]
    Stopped,
    /// The change started, but leadership was lost or the group stopped.
    #[error("the outcome is not known; look at the members")]
    Indefinite,
    /// The transfer timed out.
    #[error("node {to} did not take over")]
    NotTaken { to: NodeId },
}

/// The error of a read. A retry is always safe.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum ReadError {
    #[error("not the leader")]
    NotLeader { leader: Option<NodeId> },
    #[error("the raft group has stopped")]
    Stopped,
}

/// The error of a snapshot request. The log still has all entries.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum TakeSnapshotError {
    #[error("this node has no state yet")]
    Nothing,
    #[error("{reason}")]
    Failed { reason: String, disk_full: bool },
    #[error("the raft group has stopped")]
    Stopped,
}

type Callback<O, E> = Box<dyn FnOnce(Result<O, E>) + Send>;

/// Bytes of pending proposals.
#[derive(Debug, Default)]
pub(super) struct InFlight(AtomicUsize);

impl InFlight {
    pub fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// Counts a proposal until it completes.
pub(super) struct Permit {
    in_flight: Arc<InFlight>,
    bytes: usize,
}

impl Permit {
    /// Fails with the bytes in flight. A single proposal may exceed `limit`, or it could never
    /// run.
    pub fn acquire(in_flight: &Arc<InFlight>, bytes: usize, limit: usize) -> Result<Permit, usize> {
        let fits = |now: usize| {
            (now == 0 || now.saturating_add(bytes) <= limit).then(|| now.saturating_add(bytes))
        };
        in_flight.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, fits)?;
        Ok(Permit { in_flight: Arc::clone(in_flight), bytes })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.in_flight.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Completes one proposal. Dropping it reports an error, so that no client waits forever.
pub(super) struct ProposeReply<O> {
    callback: Option<Callback<O, ProposeError>>,
    /// Once in the log, the command may commit without this node's knowledge.
    in_log: bool,
    permit: Option<Permit>,
    /// The command as its proposer has parsed it.
    pub parsed: Option<Box<dyn Any + Send>>,
    /// The requests of clients that the command has; at least 1.
    pub requests: u64,
}

impl<O> ProposeReply<O> {
    pub fn new(callback: impl FnOnce(Result<O, ProposeError>) + Send + 'static) -> ProposeReply<O> {
        ProposeReply {
            callback: Some(Box::new(callback)),
            in_log: false,
            permit: None,
            parsed: None,
            requests: 1,
        }
    }

    pub fn hold(&mut self, permit: Permit) {
        self.permit = Some(permit);
    }

    pub fn entered_log(&mut self) {
        self.in_log = true;
    }

    pub fn answer(mut self, result: Result<O, ProposeError>) {
        self.call(result);
    }

    fn call(&mut self, result: Result<O, ProposeError>) {
        // Release first: the callback may trigger the client's next proposal.
        self.permit = None;
        if let Some(callback) = self.callback.take() {
            callback(result);
        }
    }
}

impl<O> Drop for ProposeReply<O> {
    fn drop(&mut self) {
        let error = if self.in_log { ProposeError::Indefinite } else { ProposeError::Stopped };
        self.call(Err(error));
    }
}

/// Like [`ProposeReply`], for a read.
pub(super) struct ReadReply<O> {
    callback: Option<Callback<O, ReadError>>,
}

impl<O> ReadReply<O> {
    pub fn new(callback: impl FnOnce(Result<O, ReadError>) + Send + 'static) -> ReadReply<O> {
        ReadReply { callback: Some(Box::new(callback)) }
    }

    pub fn answer(mut self, result: Result<O, ReadError>) {
        if let Some(callback) = self.callback.take() {
            callback(result);
        }
    }
}

impl<O> Drop for ReadReply<O> {
    fn drop(&mut self) {
        if let Some(callback) = self.callback.take() {
            callback(Err(ReadError::Stopped));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_dropped_reply_says_whether_the_command_can_have_been_applied() {
        let (results, answers) = mpsc::channel();
        let reply =
            |results: mpsc::Sender<_>| ProposeReply::<()>::new(move |r| results.send(r).unwrap());
        drop(reply(results.clone()));
        assert_eq!(answers.recv().unwrap(), Err(ProposeError::Stopped));
        let mut logged = reply(results);
        logged.entered_log();
        drop(logged);
        assert_eq!(answers.recv().unwrap(), Err(ProposeError::Indefinite));
    }

    #[test]
    fn proposals_are_limited_by_bytes_but_one_always_passes() {
        let in_flight = Arc::new(InFlight::default());
        let large = Permit::acquire(&in_flight, 500, 100).ok().unwrap();
        assert_eq!(Permit::acquire(&in_flight, 1, 100).err(), Some(500));
        drop(large);
        let _small = Permit::acquire(&in_flight, 60, 100).ok().unwrap();
        assert_eq!(Permit::acquire(&in_flight, 60, 100).err(), Some(60));
        assert!(Permit::acquire(&in_flight, 40, 100).is_ok());
        assert_eq!(in_flight.bytes(), 60);
    }
}
