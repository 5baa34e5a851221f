//! One node: its Raft groups with their state machines, and the RPC, Redis and admin ports.
//!
//! A node uses no global state, so several can run in one process.

// Each part uses only those below it:
//
//   start       assembles the parts
//   service     the RPC port
//   admin       the admin port: console, status, metrics, history and the export of traces
//   gateway     what the Redis front end calls
//   directory   where clients reach the members, and whether this node is cut off
//   partitions  starts, splits, moves and deletes the replicas
//   options     the configuration of each layer
//   upkeep      background tasks of the replicas
//   routing     divides a request, and sends each part until its group has taken it
//   request     one attempt at a request in one group: to the leader, and into the log
//   remote      the leader, events and figures of a partition that the node lacks
//   shared      the handles of one replica, which all parts above use
//   context     the handles of the node
//   cluster     the other members: connections, clocks, disks and feature levels
//   replica     this node's state machine, and what its applier publishes
//   bundler, error, marker, notify, oneshot, parallel
mod admin;
mod bundler;
mod cluster;
mod context;
mod directory;
mod error;
mod gateway;
mod marker;
mod notify;
mod oneshot;
mod options;
mod parallel;
mod partitions;
mod remote;
mod replica;
mod request;
mod routing;
mod service;
mod shared;
mod start;
mod upkeep;

use std::path::Path;
use std::sync::Arc;

pub use squall_client::config::data_dir;
use squall_client::config::{ClusterConfig, ConfigFile, MemberAddress, NodeConfig};
pub use squall_client::execute::{ExecuteFailure, Executed, Request};
#[doc(hidden)]
pub use squall_kvserver_frontend::FixedWorkers;
use squall_kvserver_frontend::RedisServer;
use squall_kvserver_frontend::audit::Outcome;
use squall_raft::core::types::NodeId;
use squall_raft::group::Observer;

pub(crate) use self::cluster::REVISIONS_SKIPPED;
use self::context::NodeContext;
pub use self::error::NodeError;
pub use self::options::NodeOptions;
pub(crate) use self::partitions::{ChosenHotLimit, files};
pub(crate) use self::replica::is_diverged;
use self::shared::Shared;
use self::start::Parts;
pub use self::upkeep::reload_certificates;
#[cfg(test)]
pub(crate) use self::{admin::http, cluster::wire};

/// A running node.
pub struct Node {
    parts: Parts,
}

impl Node {
    /// Starts node `id` of the cluster, with its data below `data_dir` (in `node-<id>`).
    ///
    /// The [server's own settings](crate::config::ServerSettings) have their defaults; to read
    /// them from a file too, use [`Node::start_configured`].
    ///
    /// # Errors
    /// [`NodeError`]. A wrong configuration changes nothing on disk.
    ///
    /// # Blocking
    /// While the state is read from disk.
    pub fn start(config: &ClusterConfig, id: NodeId, data_dir: &Path) -> Result<Self, NodeError> {
        Self::start_with(config, id, data_dir, NodeOptions::default())
    }

    /// Starts a node like [`Node::start`], with an observer.
    pub fn start_observed(
        config: &ClusterConfig,
        id: NodeId,
        data_dir: &Path,
        observer: Option<Arc<dyn Observer>>,
    ) -> Result<Self, NodeError> {
        Self::start_with(config, id, data_dir, NodeOptions { observer, ..NodeOptions::default() })
    }

    /// Starts a node like [`Node::start`], with options.
    pub fn start_with(
        config: &ClusterConfig,
        id: NodeId,
        data_dir: &Path,
        options: NodeOptions,
    ) -> Result<Self, NodeError> {
        Self::start_configured(&config.clone().into(), id, data_dir, options)
    }

    /// Starts a node like [`Node::start`], with options and every setting of a file.
    pub fn start_configured(
        config: &ConfigFile,
        id: NodeId,
        data_dir: &Path,
        options: NodeOptions,
    ) -> Result<Self, NodeError> {
        Ok(Self { parts: start::start(config, id, data_dir, options)? })
    }

    /// Lets operators change the program's logger, whose filter is now `filter`: `apply` receives
    /// each new one, in the syntax of `RUST_LOG`. It must not wait.
    pub fn control_log(&self, filter: String, apply: impl Fn(&str) + Send + 'static) {
        self.context().front_state.log_filter.connect(filter, Box::new(apply));
    }

    /// For benchmarks and tests: the number of workers in use no longer follows the load.
    #[doc(hidden)]
    pub fn fix_workers(&self, workers: FixedWorkers) {
        self.context().front_state.workers.fix(workers);
    }

    /// Blocks until the node has stopped, by [`Node::stop`] or by a failure.
    ///
    /// # Errors
    /// [`NodeError::Stopped`]: the process should exit with it, and start again if the node
    /// [has diverged](NodeError::is_diverged).
    pub fn wait(&self) -> Result<(), NodeError> {
        let stopped = |source| NodeError::Stopped { id: self.context().id, source };
        let result = self.parts.partitions.wait();
        if let Err(error) = &result {
            self.close_audit_log(Outcome::Failed(error.to_string()));
        }
        result.map_err(stopped)
    }

    /// Stops gracefully: transfers leadership, drains requests and closes the files.
    ///
    /// # Blocking
    /// For some seconds at most.
    pub fn stop(&self) {
        let Parts { partitions, rpc, redis_servers, admin, history } = &self.parts;
        let NodeContext { id, front_state, .. } = &*partitions.node;
        partitions.transfer_leaderships();
        partitions.table.replicas().for_each(|replica| replica.shared.change_feed.close());
        front_state.set_stopping();
        // Only the groups' stop ends the wait for a leader that is cut off, or for a full disk.
        RedisServer::stop_all(redis_servers, || partitions.stop());
        admin.stop();
        history.save();
        rpc.shutdown_with(|| partitions.stop());
        self.close_audit_log(Outcome::Ok);
        log::info!("node {id} has stopped");
    }

    fn close_audit_log(&self, outcome: Outcome) {
        if let Some(audit) = &self.context().front_state.audit {
            audit.close(outcome);
        }
    }

    /// Returns the members that may have left this node behind in a takeover: those at other sites,
    /// those that do not answer this leader, and all while there is no leader.
    #[doc(hidden)]
    pub fn members_out_of_sight(&self) -> Vec<MemberAddress> {
        let NodeContext { id, sites, members, peers, .. } = self.context();
        let root = self.root();
        let has_leader = root.unless_lost(root.leader()).is_some();
        let followers = root.group.status().map(|status| status.raft.peers).unwrap_or_default();
        let is_silent =
            |other| followers.iter().any(|peer| peer.id == other && !peer.recent_active);
        let is_out_of_sight = |other: &NodeId| {
            other != id && (!has_leader || is_silent(*other) || sites.of(*other) != sites.of(*id))
        };
        let members = members.get();
        members.ids().filter(is_out_of_sight).filter_map(|other| peers.address(other)).collect()
    }

    /// Whether the node has data from before the takeover with this number, and took no part in it.
    #[doc(hidden)]
    pub fn has_missed_takeover(&self, number: u16) -> bool {
        self.context().origins.takeovers() < number && !cluster::has_no_data(&self.root().group)
    }

    fn context(&self) -> &NodeContext {
        &self.parts.partitions.node
    }

    fn root(&self) -> &Shared {
        &self.parts.partitions.table.root().shared
    }
}

/// Formats a node's addresses for display.
pub fn describe(config: &ClusterConfig, node: &NodeConfig) -> String {
    let scheme = if config.settings.tls.is_some() { "https" } else { "http" };
    format!(
        "node {}: Redis {}, peers {}, admin {scheme}://{}/status",
        node.id,
        node.redis_address(),
        node.rpc_address(),
        node.admin_address()
    )
}
