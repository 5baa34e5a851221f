//! What all Redis connections of a node use: its settings, the cluster, and the shared state.

use std::sync::Arc;
use std::time::Instant;

use squall_resp::Frame;

use super::settings::{Config, FrontEndOptions, NodeLimits, Tunable};
use super::shared::{CommandLogs, HotKeys, ScriptHistory};
use super::{BroadcastRequest, Clients, Cluster, Completed, SharedState};
use crate::sync::StdMutex;

/// How many other nodes have responded to a broadcast.
pub(super) struct ReplicaCount {
    pub counted_at: Instant,
    pub replicas: usize,
}

/// The state that all Redis connections of a node share.
pub struct FrontEnd {
    options: FrontEndOptions,
    pub(super) cluster: Cluster,
    pub(super) shared: Arc<SharedState>,
    pub(super) config: Config,
    pub(super) command_logs: CommandLogs,
    pub(super) hot_keys: HotKeys,
    pub(super) script_history: ScriptHistory,
    /// For `min-replicas-to-write`. Held during the broadcast, so that one connection counts.
    pub(super) replicas: StdMutex<Option<ReplicaCount>>,
}

impl FrontEnd {
    #[doc(hidden)]
    pub fn of_cluster(
        cluster: Cluster,
        shared: Arc<SharedState>,
        options: FrontEndOptions,
        node: NodeLimits,
    ) -> Self {
        shared.clients.memory.set_default_limit(options.output_bytes_max);
        Self {
            config: Config::new(&options, node),
            options,
            cluster,
            shared,
            command_logs: CommandLogs::default(),
            hot_keys: HotKeys::default(),
            script_history: ScriptHistory::default(),
            replicas: StdMutex::default(),
        }
    }

    /// Returns the options that it was created with.
    pub fn options(&self) -> &FrontEndOptions {
        &self.options
    }

    /// Returns the connected clients.
    pub fn clients(&self) -> &Clients {
        &self.shared.clients
    }

    /// Counts the commands of all connections.
    pub fn commands_total(&self) -> u64 {
        self.shared.stats.commands_total()
    }

    /// Whether the node can serve clients, or soon will: it is neither cut off nor stopping.
    pub(super) fn is_available(&self) -> bool {
        !self.shared.is_stopping() && self.cluster.status.leader_loss().is_none()
    }

    /// Counts a request that came through the RPC port.
    #[doc(hidden)]
    pub fn count(&self, request: &Completed) {
        self.shared.stats.count_activity(request);
        if self.is_slow(request.took.as_micros() as u64) {
            self.shared.stats.count_slow(request);
        }
    }

    /// Whether a request reaches the threshold of the slow log. As in Redis, -1 turns that off.
    #[inline]
    pub(super) fn is_slow(&self, took_us: u64) -> bool {
        let threshold_us = u64::try_from(self.config.get(Tunable::SlowLogThresholdUs));
        threshold_us.is_ok_and(|threshold_us| took_us >= threshold_us)
    }

    /// Executes requests on all nodes. Returns the results that arrive for each, this node's first.
    pub(super) fn broadcast<'a>(
        &self,
        requests: impl IntoIterator<Item = BroadcastRequest<'a>>,
    ) -> Vec<Vec<Frame>> {
        self.broadcast_with(|broadcast| self.cluster.broadcaster.broadcast(broadcast), requests)
    }

    /// As [`Self::broadcast`], but the requests overtake no earlier ones of this function.
    pub(super) fn broadcast_in_order<'a>(
        &self,
        requests: impl IntoIterator<Item = BroadcastRequest<'a>>,
    ) -> Vec<Vec<Frame>> {
        self.broadcast_with(
            |broadcast| self.cluster.broadcaster.broadcast_in_order(broadcast),
            requests,
        )
    }

    pub(super) fn broadcast_with<'a>(
        &self,
        send_to_others: impl FnOnce(&Frame) -> Vec<Frame>,
        requests: impl IntoIterator<Item = BroadcastRequest<'a>>,
    ) -> Vec<Vec<Frame>> {
        let requests: Vec<Frame> = requests.into_iter().map(BroadcastRequest::encode).collect();
        if requests.is_empty() {
            return Vec::new();
        }
        let mut results_by_request = vec![Vec::new(); requests.len()];
        let broadcast = Frame::Array(requests);
        let own_response = self.shared.respond(&broadcast);
        let other_responses = send_to_others(&broadcast);
        for response in std::iter::once(own_response).chain(other_responses) {
            let Frame::Array(response) = response else { continue };
            for (results, result) in results_by_request.iter_mut().zip(response) {
                results.push(result);
            }
        }
        results_by_request
    }
}
