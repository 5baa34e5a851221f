//! Sends requests to a group's leader, the small writes in bundles.
//!
//! The leader's response to a write usually arrives before this node has its effects. The write
//! only counts itself here; the commands that need those effects wait in [`Forwarder::catch_up`].

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_client::execute::ExecuteFailure;
use squall_fiber::offload_if;
use squall_kvserver_core::command::LONG_COST;
use squall_rpc::{Client, Method};

use super::failure;
use super::read_index::LEADER_TIMEOUT;
use super::types::{ExecuteResult, Request};
use super::wire::{Forwarded, request_to_wire, response_from_wire, send, send_bundle};
use crate::node::bundler::Bundler;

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

#[derive(Default)]
pub(super) struct Forwarder {
    /// Bundles the encoded write requests.
    writes: Bundler<Bytes, Result<Forwarded, ExecuteFailure>>,
    /// The forwarded writes that have succeeded.
    writes_completed: AtomicU64,
    /// How many of them [`Self::catch_up`] has waited for. At most `writes_completed`.
    writes_awaited: AtomicU64,
}

/// The leader of a group, for one request.
pub(super) struct Destination<'a> {
    pub client: Arc<Client>,
    pub group: GroupId,
    /// The group's feature level.
    pub level: u32,
    /// Ends the wait for the response when it returns false.
    pub may_still_lead: &'a dyn Fn() -> bool,
}

impl Forwarder {
    /// Sends a request, and waits for its replies. With `bundled_bytes`, it joins a bundle.
    #[inline(always)] // A frame of its own would deepen the stack of every connection.
    pub fn forward(
        &self,
        to: &Destination,
        request: &Request,
        bundled_bytes: Option<usize>,
    ) -> ExecuteResult {
        let Destination { ref client, group, level, may_still_lead: is_wanted } = *to;
        let is_long = request.batch.cost() >= LONG_COST;
        let message = offload_if(is_long, || request_to_wire(request, group, level));
        let result = match bundled_bytes {
            Some(bytes) => {
                let method = Method::KV_EXECUTE_BUNDLE.of_group(group.into());
                let send_all =
                    |requests| send_bundle(client, (method, requests), LEADER_TIMEOUT, is_wanted);
                let forwarded = self.writes.execute(message.1.clone(), bytes, send_all);
                finish_forwarded(forwarded, request, message, is_wanted)
            }
            None => send(client, request, message, LEADER_TIMEOUT, is_wanted),
        };
        if result.is_ok() && !request.is_read() {
            self.writes_completed.fetch_add(1, Relaxed);
        }
        result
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

/// Returns the result of a write that was forwarded in a bundle.
#[inline(never)] // Its frame would deepen the stack of every connection.
fn finish_forwarded(
    forwarded: Option<Result<Forwarded, ExecuteFailure>>,
    request: &Request,
    message: (Method, Bytes),
    is_wanted: &dyn Fn() -> bool,
) -> ExecuteResult {
    match forwarded.ok_or_else(failure::lost_bundle)?? {
        Forwarded::Response(response) => response_from_wire(response, request),
        // The write has run, so no failure of this call may say otherwise.
        Forwarded::Held(holder) => send(&holder, request, message, LEADER_TIMEOUT, is_wanted)
            .map_err(|failure| ExecuteFailure::Indefinite(failure.to_string())),
    }
}
