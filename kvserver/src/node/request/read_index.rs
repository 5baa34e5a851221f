//! Both sides of the RPC with which a follower gets a read index from the leader.
//!
//! One request is in flight at a time, and it serves all readers that were waiting.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use squall_client::execute::{ExecuteFailure, failure_from_wire, from_rpc_error};
use squall_hook::spawn_named;
use squall_kvserver_frontend::LeaderLoss;
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::{Index, NodeId, Term};
use squall_rpc::proto::kv::{ReadIndexRequest, ReadIndexResponse};
use squall_rpc::{Method, RpcError, StatusCode, proto};

use super::failure::from_read_error;
use super::wire::failure_to_wire;
use crate::node::cluster::Purpose;
use crate::node::oneshot;
use crate::node::replica::Barrier;
use crate::node::shared::Shared;

/// The timeout of a call to the leader; long enough for a write of 64 MiB on a slow disk.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a follower may take to apply the read index before its reads are forwarded.
const CATCH_UP_MAX: Duration = Duration::from_millis(100);

/// The state that a read must observe.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadPoint {
    pub index: Index,
    /// The leader's log time, so that all nodes agree on what has expired.
    pub now_ms: u64,
}

/// What a reader gets from a leader that has responded.
#[derive(Debug, Clone, Copy)]
pub(super) enum ReadIndex {
    /// This node has applied the index, so it can serve the read.
    Applied(ReadPoint),
    /// This node lags behind the index.
    Unapplied(Index),
    /// The leader's release has no read indexes. It still serves forwarded reads.
    Unsupported,
}

type Response = Result<ReadIndex, ExecuteFailure>;

/// The handle of the task that requests read indexes. The task ends when it is dropped.
pub(super) struct ReadIndexes {
    readers: Sender<oneshot::Sender<Response>>,
}

impl ReadIndexes {
    pub fn start(shared: Arc<Shared>) -> Self {
        let (readers, queue) = mpsc::channel();
        spawn_named(shared.task_name("follower-reads"), move || serve_readers(&queue, &shared));
        Self { readers }
    }

    /// Waits for a read index that is newer than this call.
    pub fn next(&self) -> Response {
        self.enqueue().wait().unwrap_or(Err(ExecuteFailure::Stopped))
    }

    /// As [`Self::next`], until `deadline`, and whether or not this node has applied the index.
    /// The index is 0 if the leader's release does not report it.
    pub fn next_until(&self, deadline: Instant) -> Option<Index> {
        match self.enqueue().wait_until(deadline)?.ok()? {
            ReadIndex::Applied(ReadPoint { index, .. }) | ReadIndex::Unapplied(index) => {
                Some(index)
            }
            ReadIndex::Unsupported => Some(0),
        }
    }

    fn enqueue(&self) -> oneshot::Receiver<Response> {
        let (reader, response) = oneshot::pair();
        // A failure drops the reader, which ends its wait.
        let _ = self.readers.send(reader);
        response
    }
}

fn serve_readers(queue: &Receiver<oneshot::Sender<Response>>, shared: &Shared) {
    while let Ok(first) = queue.recv() {
        // Later readers need the next request: this one may miss writes that precede them.
        let mut readers: Vec<_> = std::iter::once(first).chain(queue.try_iter()).collect();
        let response = fetch(shared).map(|point| match point {
            Some(point) if catches_up(shared, point.index) => ReadIndex::Applied(point),
            Some(point) => ReadIndex::Unapplied(point.index),
            None => ReadIndex::Unsupported,
        });
        if planted(Bug::ReadJoinsOldQuestion) {
            readers.extend(queue.try_iter());
        }
        for reader in readers {
            reader.send(response.clone());
        }
    }
}

/// Calls the leader. Returns `None` if its release has no read indexes.
pub(super) fn fetch(shared: &Shared) -> Result<Option<ReadPoint>, ExecuteFailure> {
    let leader = shared.leader();
    let no_leader = || ExecuteFailure::NotLeader { leader };
    let id = leader.ok_or_else(no_leader)?;
    let method = match planted(Bug::ReadJoinsOtherGroupsRound) {
        true => Method::KV_READ_INDEX,
        false => shared.method(Method::KV_READ_INDEX),
    };
    let message = (method, proto::encode(&ReadIndexRequest {}));
    let is_wanted = &may_still_lead(shared, id, shared.group.term());
    let called = shared.peers.call_briefly(id, message, LEADER_TIMEOUT, is_wanted);
    let body = match called.ok_or_else(no_leader)? {
        Ok(body) => body,
        Err(RpcError::Remote(status)) if status.code == StatusCode::Unimplemented => {
            return Ok(None);
        }
        Err(error) => return Err(from_rpc_error(error)),
    };
    let undecodable = |_| ExecuteFailure::Indefinite("the answer cannot be understood".into());
    let ReadIndexResponse { index, now_ms, error } = proto::decode(body).map_err(undecodable)?;
    match error {
        Some(error) => Err(failure_from_wire(error)),
        None => Ok(Some(ReadPoint { index, now_ms })),
    }
}

/// Returns a check that fails once this node knows a successor of the `leader` of `term`, or has
/// had no leader for long. It cancels calls to a frozen or partitioned leader, which would
/// otherwise wait for their timeout.
pub(super) fn may_still_lead(shared: &Shared, leader: NodeId, term: Term) -> impl Fn() -> bool {
    move || {
        let now = shared.group.soft_state();
        (now.term <= term || now.leader.is_none_or(|current| current == leader))
            && shared.leader_loss() != Some(LeaderLoss::Lasting)
    }
}

/// Returns whether this node applies `index` within [`CATCH_UP_MAX`].
fn catches_up(shared: &Shared, index: Index) -> bool {
    shared.barriers.wait(&shared.group, Barrier::At(index), Instant::now() + CATCH_UP_MAX)
}

/// Serves a follower's request. Blocks until leadership is confirmed or lost.
pub(crate) fn serve_read_index(shared: &Shared) -> ReadIndexResponse {
    let confirm = || {
        let index = shared.group.read_index()?;
        Ok(ReadIndexResponse { index, now_ms: shared.log_time_ms(Purpose::Observe)?, error: None })
    };
    confirm().unwrap_or_else(|error| ReadIndexResponse {
        error: Some(failure_to_wire(&from_read_error(error))),
        ..ReadIndexResponse::default()
    })
}
