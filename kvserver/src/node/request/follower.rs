//! Executes a request while another node leads: reads this node's state, or forwards the request.
//!
//! The leader's response to a forwarded write usually arrives before the commit does. The write
//! only counts itself here; the commands that need its effect on this node wait for it in
//! [`Follower::catch_up`].

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::features;
use squall_client::execute::{
    ExecuteFailure, Executed, Origin, Request, by_names, decode_response, needs_upgrade,
    session_to_wire,
};
use squall_fiber::offload_if;
use squall_kvserver_core::command::{Batch, LONG_COST, flag};
use squall_raft::core::types::{Index, NodeId};
use squall_resp::Frame;
use squall_rpc::proto::kv::BatchRequest;
use squall_rpc::{Method, proto};

use super::bundles;
use super::failure::{self, NO_LEADER, from_read_error, from_unserved};
use super::read_index::{self, LEADER_TIMEOUT, ReadIndex, ReadIndexes, ReadPoint, may_still_lead};
use super::rpc::{Forwarded, send, send_bundle};
use crate::node::bundler::Bundler;
use crate::node::oneshot;
use crate::node::replica::{Query, Served, Unserved};
use crate::node::shared::Shared;

/// Short, because a node that lags or is cut off must stay diagnosable.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// What the encoding of a batch usually needs beyond its arguments.
const BATCH_HEAD_BYTES: usize = 32;

/// Why this node's state may lack acknowledged writes.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stale {
    #[error("the node has no leader")]
    NoLeader,
    #[error("no majority has confirmed the leader in time")]
    Unconfirmed,
    #[error("the node has not caught up with its leader")]
    Lagging,
}

pub(crate) struct Follower {
    shared: Arc<Shared>,
    value_bytes_max: u64,
    read_indexes: ReadIndexes,
    reads: Bundler<Arc<Batch>, Result<Option<Served>, ExecuteFailure>>,
    /// Of encoded requests.
    writes: Bundler<Bytes, Result<Forwarded, ExecuteFailure>>,
    /// The forwarded writes that have succeeded.
    writes_completed: AtomicU64,
    /// How many of them [`Self::catch_up`] has waited for. At most `writes_completed`.
    writes_awaited: AtomicU64,
}

impl Follower {
    pub(super) fn start(shared: Arc<Shared>, value_bytes_max: u64) -> Self {
        Self {
            value_bytes_max,
            read_indexes: ReadIndexes::start(shared.clone()),
            reads: Bundler::default(),
            writes: Bundler::default(),
            writes_completed: AtomicU64::new(0),
            writes_awaited: AtomicU64::new(0),
            shared,
        }
    }

    /// Serves a read from this node's state if that is recent enough, and forwards it otherwise.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn read(
        &self,
        leader: NodeId,
        request: &Request<Batch>,
    ) -> Result<Executed<Frame>, ExecuteFailure> {
        match bundles::read(&self.reads, request, |batches| self.read_all(batches))? {
            // Only the leader can advance log time.
            Some(Err(Unserved::NeedsTick)) => self.forward(leader, request),
            Some(served) => {
                let replies = served.map_err(from_unserved)?.encode(&request.commands);
                Ok(Executed { replies, times: None })
            }
            // Only this node's applier can register the keys for its invalidations.
            None if is_from_tracking_client(&request.commands) => {
                Err(ExecuteFailure::Unreachable("this node lags behind".into()))
            }
            None => self.forward(leader, request),
        }
    }

    /// Runs reads on this node's state. Their results are `None` if it is not recent enough.
    fn read_all(&self, batches: Vec<Arc<Batch>>) -> Result<Vec<Option<Served>>, ExecuteFailure> {
        let group = &self.shared.group;
        let read_check = group.read_check();
        let ReadIndex::Applied(ReadPoint { index, now_ms }) = self.read_indexes.next()? else {
            return Ok(batches.iter().map(|_| None).collect());
        };
        read_check.saw(index);
        let query = Query {
            is_strict: true,
            wants_export_view: false,
            now_ms,
            value_bytes_max: self.value_bytes_max,
            batches,
            visitor: None,
        };
        let (sender, receiver) = oneshot::pair();
        group.read_at(index, query, move |result| sender.send(result.map_err(from_read_error)));
        let output = receiver.wait().unwrap_or(Err(ExecuteFailure::Stopped))?;
        Ok(output.results.into_iter().map(Some).collect())
    }

    /// Sends a request to the leader, and waits for its replies.
    #[inline(never)] // As `read`.
    pub(super) fn forward(
        &self,
        leader: NodeId,
        request: &Request<Batch>,
    ) -> Result<Executed<Frame>, ExecuteFailure> {
        let Some(client) = self.shared.peers.client(leader) else { return Err(NO_LEADER) };
        let batch = &*request.commands;
        let message = offload_if(batch.cost() >= LONG_COST, || self.encode(request));
        let is_wanted = &may_still_lead(&self.shared, leader);
        let result = match bundles::joining_bytes(&self.shared, request) {
            Some(bytes) => {
                let method = self.shared.method(Method::KV_EXECUTE_BUNDLE);
                let send_all =
                    |requests| send_bundle(&client, (method, requests), LEADER_TIMEOUT, is_wanted);
                let forwarded = self.writes.execute(message.1.clone(), bytes, send_all);
                finish_forwarded(forwarded, message, is_wanted)
            }
            None => send(&client, message, request.trace, LEADER_TIMEOUT, is_wanted),
        };
        if result.is_ok() && !request.read_only {
            self.writes_completed.fetch_add(1, Relaxed);
        }
        let leader_lacks_level =
            || self.shared.levels.common([leader]).is_some_and(|level| level < batch.level());
        match result {
            // A leader of an earlier release calls an unknown command malformed.
            Err(ExecuteFailure::Refused(_)) if leader_lacks_level() => {
                Err(ExecuteFailure::Refused(needs_upgrade(batch.level())))
            }
            result => result,
        }
    }

    /// Encodes a request for the RPC that every member has, if it can be.
    fn encode(&self, request: &Request<Batch>) -> (Method, Bytes) {
        let batch = &*request.commands;
        let level = self.shared.gauges.level().max(batch.level());
        if level < features::TYPES && self.shared.partition.group.is_root() {
            return by_names(request, batch.flatten(), Origin::Follower);
        }
        let (client_id, seq) = session_to_wire(request.session);
        let mut encoded = Vec::with_capacity(BATCH_HEAD_BYTES + batch.bytes());
        batch.encode(&mut encoded);
        let read_only = request.read_only;
        let message = BatchRequest { client_id, seq, batch: encoded.into(), read_only };
        (self.shared.method(Method::KV_EXECUTE_BATCH), proto::encode(&message))
    }

    /// Waits until this node has applied the writes that it has acknowledged to its clients. Gives
    /// up without a leader, and after [`CATCH_UP_TIMEOUT`].
    pub fn catch_up(&self) {
        let completed = self.writes_completed.load(Relaxed);
        if self.writes_awaited.load(Relaxed) >= completed {
            return;
        }
        if self.wait_until_current(Instant::now() + CATCH_UP_TIMEOUT) != Err(Stale::NoLeader) {
            self.writes_awaited.fetch_max(completed, Relaxed);
        }
    }

    /// Waits until this node has applied all that was committed before the call.
    pub fn wait_until_current(&self, deadline: Instant) -> Result<(), Stale> {
        let group = &self.shared.group;
        let (sender, applied) = mpsc::sync_channel(1);
        let on_applied = move |read: Result<_, _>| _ = sender.send(read.is_ok());
        let failure = if self.shared.leader().ok_or(Stale::NoLeader)? == self.shared.id {
            group.read_with(Query::barrier(), on_applied);
            Stale::Unconfirmed
        } else {
            let index = self.read_indexes.next_until(deadline).ok_or(Stale::Unconfirmed)?;
            group.read_at(index, Query::barrier(), on_applied);
            Stale::Lagging
        };
        let is_applied = applied.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        if is_applied == Ok(true) { Ok(()) } else { Err(failure) }
    }

    /// Returns `None` if no leader responds, and 0 if its release does not report the index.
    pub fn leaders_committed_index(&self) -> Option<Index> {
        let point = read_index::fetch(&self.shared).ok()?;
        Some(point.map_or(0, |point| point.index))
    }
}

/// Returns the result of a write that was forwarded in a bundle.
#[inline(never)] // Its frame would deepen the stack of every connection.
fn finish_forwarded(
    forwarded: Option<Result<Forwarded, ExecuteFailure>>,
    message: (Method, Bytes),
    is_wanted: &dyn Fn() -> bool,
) -> Result<Executed<Frame>, ExecuteFailure> {
    match forwarded.ok_or_else(failure::lost_bundle)?? {
        Forwarded::Response(response) => decode_response(response),
        // The write has run, so no failure of this call may say otherwise.
        Forwarded::Held(holder) => send(&holder, message, None, LEADER_TIMEOUT, is_wanted)
            .map_err(|failure| ExecuteFailure::Indefinite(failure.to_string())),
    }
}

fn is_from_tracking_client(batch: &Batch) -> bool {
    // Scripts also have a caller for their permissions, which the leader can check.
    batch.caller.as_ref().is_some_and(|caller| caller.tracks_reads || !batch.has(flag::LUA))
}
