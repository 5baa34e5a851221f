//! A request, as all steps of its path see it, and what one attempt at it can return.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Instant;

use squall_api::SessionError;
use squall_client::execute::ExecuteFailure;
use squall_client::latency::StageTimes;
use squall_kvserver_core::command::{Batch, Call};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use squall_kvserver_frontend::BatchKind;
use squall_raft::core::types::NodeId;

use super::failure::NO_LEADER;

#[derive(Clone)]
pub(crate) struct Request {
    pub batch: Arc<Batch>,
    pub kind: BatchKind,
    /// The id of a session, and the request's number in it. A group runs each number once, and
    /// returns the same replies to every repetition. `None` for a read, and for a write that must
    /// not be repeated.
    pub session: Option<(u128, u64)>,
    /// When the request has arrived, or when its latest wait for a leader has ended.
    pub received: Instant,
    /// The trace id, if the request is traced.
    pub trace: Option<NonZeroU64>,
}

impl Request {
    /// Creates a request that arrives now.
    pub fn new(kind: BatchKind, batch: impl Into<Arc<Batch>>) -> Self {
        Self { batch: batch.into(), kind, session: None, received: Instant::now(), trace: None }
    }

    /// Creates a read of one call in database 0.
    pub fn read(call: Call) -> Self {
        Self::new(BatchKind::Read, Batch { calls: vec![call], ..Batch::default() })
    }

    /// Creates a write of one call in database 0.
    pub fn write(call: Call) -> Self {
        Self::new(BatchKind::Write, Batch { calls: vec![call], ..Batch::default() })
    }

    /// Returns the same request with another batch.
    pub fn with_batch(&self, batch: Batch) -> Self {
        Self { batch: Arc::new(batch), ..*self }
    }

    #[inline]
    pub fn is_read(&self) -> bool {
        self.kind == BatchKind::Read
    }

    /// Whether it only opens a session. Each attempt at that needs a new id: a late copy would
    /// revive a forgotten session, in which an old request could run again.
    pub fn opens_session(&self) -> bool {
        self.batch.calls.is_empty() && matches!(self.session, Some((_, 1)))
    }
}

/// The result of a request that a group has taken.
#[derive(Debug, Default)]
pub(crate) struct Executed {
    pub outcome: BatchOutcome,
    /// The durations of a write's stages, if the leader still had them.
    pub times: Option<StageTimes>,
}

impl Executed {
    pub fn locked() -> Self {
        BatchOutcome::stopped(Vec::new(), Stop::Locked).into()
    }

    #[inline]
    pub fn is_locked(&self) -> bool {
        self.outcome.stop == Some(Stop::Locked)
    }

    /// Whether `request`, whose result this is, must wait for its turn at the leader.
    #[inline]
    pub fn must_queue(&self, request: &Request) -> bool {
        self.is_locked() && request.batch.waits_for_locks()
    }
}

impl From<BatchOutcome> for Executed {
    fn from(outcome: BatchOutcome) -> Self {
        Self { outcome, times: None }
    }
}

/// What a leader or a follower returns, and what the RPC between nodes carries.
pub(crate) type ExecuteResult = Result<Executed, ExecuteFailure>;

/// Waits for the result of a request that has joined a bundle of `Role`: the leader or a follower.
pub(super) type Finish<Role> = Box<dyn FnOnce(&Role, &Request) -> ExecuteResult + Send>;

/// The result of one attempt, by what it means for the next one. Only `Done` and `InDoubt` can have
/// had an effect. No variant says anything about earlier attempts.
#[derive(Debug)]
pub(crate) enum Attempt {
    Done(Executed),
    /// The group has split, and its children have the keys.
    StaleRoute,
    /// A key is locked. That lasts for long only while another partition has no leader.
    Locked,
    /// The attempt has reached no leader. `hint` is another node that may lead.
    NoLeader {
        hint: Option<NodeId>,
        failure: ExecuteFailure,
    },
    /// The write may have run, may run later, or may never run.
    InDoubt(ExecuteFailure),
    /// The group has forgotten the request's session, or has seen a later number in it.
    NoSession(SessionError),
    /// This attempt has not run, and the node does not repeat it in this group.
    Rejected(ExecuteFailure),
}

impl Attempt {
    /// For a caller that makes no further attempt.
    pub fn into_result(self) -> ExecuteResult {
        match self {
            Attempt::Done(executed) => Ok(executed),
            Attempt::StaleRoute | Attempt::Locked => Err(NO_LEADER),
            Attempt::NoSession(error) => Err(error.into()),
            Attempt::NoLeader { failure, .. }
            | Attempt::InDoubt(failure)
            | Attempt::Rejected(failure) => Err(failure),
        }
    }
}
