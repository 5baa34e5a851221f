//! Follower reads: the node gets a read index from the leader, then reads its own state.
//!
//! One request is in flight at a time, and it serves all readers that were waiting.

use std::iter;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use squall_client::execute::{ExecuteFailure, failure_from_wire, from_rpc_error};
use squall_hook::spawn_named;
use squall_raft::core::types::Index;
use squall_raft::group::GroupHandle;
use squall_raft::planted::{PlantedBug, planted};
use squall_rpc::proto::kv::{ReadIndexRequest, ReadIndexResponse};
use squall_rpc::{Method, RpcError, StatusCode, proto};

use super::execute_rpc::failure_to_wire;
use super::executor::{Executor, REQUEST_TIMEOUT, from_read_error, leads};
use super::oneshot;
use super::state_machine::{Query, ReplicatedMachine};
use super::transport::Peers;

/// How long a follower may take to apply the read index before its reads are forwarded.
const CATCH_UP_MAX: Duration = Duration::from_millis(100);

/// The state that a read must observe.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadPoint {
    pub index: Index,
    /// The leader's log time, so that all nodes agree on what has expired.
    pub now_ms: u64,
}

/// `None` means that the read must be forwarded.
type Outcome = Result<Option<ReadPoint>, ExecuteFailure>;

/// The outcome, and the leader's index even if this node has not applied it.
type Response = (Outcome, Option<Index>);

/// A handle of the task that requests read indexes. The task ends with the last handle.
#[derive(Clone)]
pub(super) struct FollowerReads {
    requests: Sender<oneshot::Sender<Response>>,
}

impl FollowerReads {
    pub fn start(group: GroupHandle<ReplicatedMachine>, peers: Arc<Peers>) -> Self {
        let (requests, queue) = mpsc::channel();
        spawn_named(format!("follower-reads-{}", group.id()), move || {
            serve(&queue, &group, &peers)
        });
        Self { requests }
    }

    /// Waits for a read point that is newer than this call and that this node has applied.
    pub fn next_read_point(&self) -> Outcome {
        let (reader, outcome) = oneshot::pair();
        let _ = self.requests.send(reader);
        outcome.wait().map_or(Err(ExecuteFailure::Stopped), |(outcome, _)| outcome)
    }

    /// Waits until `deadline` for a read index that is newer than this call.
    pub fn next_index(&self, deadline: Instant) -> Option<Index> {
        let (reader, response) = oneshot::pair();
        let _ = self.requests.send(reader);
        response.wait_until(deadline)?.1
    }
}

fn serve(
    requests: &Receiver<oneshot::Sender<Response>>,
    group: &GroupHandle<ReplicatedMachine>,
    peers: &Peers,
) {
    while let Ok(first) = requests.recv() {
        // Later readers need the next request: this one may miss writes that precede them.
        let mut readers: Vec<_> = iter::once(first).chain(requests.try_iter()).collect();
        let fetched = fetch_read_point(group, peers);
        let index = fetched.iter().flatten().next().map(|point| point.index);
        let outcome = fetched.map(|point| point.filter(|point| catches_up(group, point.index)));
        if planted(PlantedBug::ReadJoinsOldQuestion) {
            readers.extend(requests.try_iter());
        }
        for reader in readers {
            reader.send((outcome.clone(), index));
        }
    }
}

pub(super) fn fetch_read_point(group: &GroupHandle<ReplicatedMachine>, peers: &Peers) -> Outcome {
    let leader = group.soft_state().leader;
    let Some((id, client)) = leader.and_then(|id| Some((id, peers.get(id)?))) else {
        return Err(ExecuteFailure::NotLeader { leader });
    };
    let body = proto::encode(&ReadIndexRequest {});
    let outcome =
        client.call_while(Method::KV_READ_INDEX, body, REQUEST_TIMEOUT, 0, &leads(group, id));
    let body = match outcome {
        Ok(body) => body,
        // A leader of an earlier release can still serve forwarded reads.
        Err(RpcError::Remote(status)) if status.code == StatusCode::Unimplemented => {
            return Ok(None);
        }
        Err(error) => return Err(from_rpc_error(error)),
    };
    let undecodable = |_| ExecuteFailure::Indefinite("the answer cannot be understood".into());
    let ReadIndexResponse { index, now_ms, error } = proto::decode(body).map_err(undecodable)?;
    error.map_or(Ok(Some(ReadPoint { index, now_ms })), |error| Err(failure_from_wire(error)))
}

/// Returns whether this node applies `index` within [`CATCH_UP_MAX`].
fn catches_up(group: &GroupHandle<ReplicatedMachine>, index: Index) -> bool {
    let (sender, reached) = mpsc::sync_channel(1);
    group.read_at(index, Query::default(), move |result| {
        let _ = sender.send(result.is_ok());
    });
    reached.recv_timeout(CATCH_UP_MAX).unwrap_or(false)
}

/// Serves a follower's request. Blocks until leadership is confirmed or lost.
pub(super) fn respond(executor: &Executor) -> ReadIndexResponse {
    let index = executor.group.read_index().map_err(from_read_error);
    match index.and_then(|index| Ok((index, executor.now_ms()?))) {
        Ok((index, now_ms)) => ReadIndexResponse { index, now_ms, error: None },
        Err(error) => {
            let error = failure_to_wire(&error);
            ReadIndexResponse { error: Some(error), ..ReadIndexResponse::default() }
        }
    }
}
