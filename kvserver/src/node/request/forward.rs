//! Sends requests to a group's leader, the small writes in bundles.
//!
//! The leader's response to a write usually arrives before this node has its effects. The write
//! only counts itself here; the commands that need those effects wait in [`Forwarder::catch_up`].

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_client::execute::{ExecuteFailure, from_rpc_error};
use squall_fiber::offload_if;
use squall_kvserver_core::command::LONG_COST;
use squall_raft::core::types::NodeId;
use squall_rpc::Method;

use super::failure::{self, NO_LEADER};
use super::read_index::LEADER_TIMEOUT;
use super::types::{ExecuteResult, Request};
use super::wire::{Forwarded, request_to_wire, response_from_wire, send, send_bundle};
use crate::node::bundler::Bundler;
use crate::node::cluster::Peers;
use crate::node::context::NodeContext;

/// Short, because a node that lags or is cut off must stay diagnosable.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Why this node may lack the effects of acknowledged writes.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stale {
    #[error("the node has no leader")]
    NoLeader,
    #[error("no majority has confirmed the leader in time")]
    Unconfirmed,
    #[error("the node has not caught up with its leader")]
    Lagging,
}

pub(super) struct Forwarder {
    /// Bundles the encoded write requests.
    pub writes: Bundler<Bytes, Result<Forwarded, ExecuteFailure>>,
    /// The forwarded writes that have succeeded, and the bundles that have a response.
    writes_completed: AtomicU64,
    /// How many of them [`Self::catch_up`] has waited for. At most `writes_completed`.
    writes_awaited: AtomicU64,
}

/// The leader of a group, for one request.
pub(super) struct Destination<'a> {
    pub peers: &'a Peers,
    pub leader: NodeId,
    pub group: GroupId,
    /// The group's feature level.
    pub level: u32,
    /// Ends the wait for the response when it returns false.
    pub may_still_lead: &'a dyn Fn() -> bool,
}

impl Destination<'_> {
    /// Sends a request by itself.
    fn send(&self, node: NodeId, request: &Request, message: (Method, Bytes)) -> ExecuteResult {
        let client = self.peers.request_client(node, self.group).ok_or(NO_LEADER)?;
        send(&client, request, message, LEADER_TIMEOUT, self.may_still_lead)
    }

    /// Returns the result of a write that was forwarded in a bundle.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub fn finish(
        &self,
        forwarded: Option<Result<Forwarded, ExecuteFailure>>,
        request: &Request,
        message: (Method, Bytes),
    ) -> ExecuteResult {
        match forwarded.ok_or_else(failure::lost_bundle)?? {
            Forwarded::Response(response) => response_from_wire(response, request),
            // The write has run, so no failure of this call may say otherwise.
            Forwarded::Held(holder) => self
                .send(holder, request, message)
                .map_err(|failure| ExecuteFailure::Indefinite(failure.to_string())),
        }
    }
}

impl Forwarder {
    pub fn new(node: &NodeContext, group: GroupId) -> Self {
        let writes = node.write_bundler(group);
        Self { writes, writes_completed: AtomicU64::new(0), writes_awaited: AtomicU64::new(0) }
    }

    /// Sends a request, and waits for its replies. With `bundled_bytes`, it joins a bundle.
    #[inline(always)] // A frame of its own would deepen the stack of every connection.
    pub fn forward(
        &self,
        to: &Destination,
        request: &Request,
        bundled_bytes: Option<usize>,
    ) -> ExecuteResult {
        let is_long = request.batch.cost() >= LONG_COST;
        let Destination { group, level, .. } = *to;
        let message = offload_if(is_long, || request_to_wire(request, group, level));
        if let Some(bytes) = bundled_bytes {
            let send_all = |requests| self.send_bundle(to, requests);
            let forwarded = self.writes.execute(message.1.clone(), bytes, send_all);
            return to.finish(forwarded, request, message);
        }
        let result = to.send(to.leader, request, message);
        self.count(result, request)
    }

    /// Sends a request that has met a lock, to wait for its turn at the leader.
    pub fn queue(&self, to: &Destination, request: &Request) -> ExecuteResult {
        let client = to.peers.queueing_client(to.leader).ok_or(NO_LEADER)?;
        let (_, body) = request_to_wire(request, to.group, to.level);
        let message = (Method::KV_EXECUTE_IN_TURN.of_group(to.group.into()), body);
        self.count(send(&client, request, message, LEADER_TIMEOUT, to.may_still_lead), request)
    }

    #[inline]
    fn count(&self, result: ExecuteResult, request: &Request) -> ExecuteResult {
        if result.is_ok() && !request.is_read() {
            self.writes_completed.fetch_add(1, Relaxed);
        }
        result
    }

    pub fn send_bundle(
        &self,
        to: &Destination,
        requests: Vec<Bytes>,
    ) -> Vec<Result<Forwarded, ExecuteFailure>> {
        // The bundle may have waited for an earlier one until the leader was replaced.
        if !(to.may_still_lead)() {
            return failure::for_each(requests.len(), &NO_LEADER);
        }
        send_bundle(to.leader, requests, |body| {
            let message = (Method::KV_EXECUTE_BUNDLE.of_group(to.group.into()), body);
            let called =
                to.peers.call_briefly(to.leader, message, LEADER_TIMEOUT, to.may_still_lead);
            let response = called.ok_or(NO_LEADER)?.map_err(from_rpc_error)?;
            self.writes_completed.fetch_add(1, Relaxed);
            Ok(response)
        })
    }

    /// Calls `wait_until_current` with a deadline, unless no write has completed since the last
    /// time.
    pub fn catch_up(&self, wait_until_current: impl FnOnce(Instant) -> Result<(), Stale>) {
        let completed = self.writes_completed.load(Relaxed);
        if self.writes_awaited.load(Relaxed) >= completed {
            return;
        }
        if wait_until_current(Instant::now() + CATCH_UP_TIMEOUT) != Err(Stale::NoLeader) {
            self.writes_awaited.fetch_max(completed, Relaxed);
        }
    }
}
