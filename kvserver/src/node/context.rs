//! What a node has once, whatever its groups are. `shared.rs` has what it has for each group.

use std::sync::Arc;

use squall_api::features;
use squall_api::partitions::GroupId;
use squall_kvserver_frontend::SharedState;
use squall_raft::core::types::NodeId;
use squall_raft::wal::Journal;

use super::bundler::{Bundler, SharedWaves};
use super::cluster::{Broadcast, Clock, FeatureLevels, Members, Origins, Peers, Sites};
use super::notify::Notify;
use super::replica::{NodeGauges, TierSlot};

/// How many groups of a node write a snapshot at once. More would take disk and cores from the
/// logs.
pub(super) const SNAPSHOT_WRITERS_MAX: usize = 2;

pub(super) struct NodeContext {
    pub id: NodeId,
    /// All nodes of the cluster. The root group has them as its members, and keeps this current.
    pub members: Arc<Members>,
    /// The connections to those nodes, which the root group uses, too.
    pub peers: Arc<Peers>,
    pub front_state: Arc<SharedState>,
    pub gauges: NodeGauges,
    pub sites: Arc<Sites>,
    pub origins: Arc<Origins>,
    pub clock: Arc<Clock>,
    pub levels: FeatureLevels,
    /// Empty until the node has a `hot_bytes_max`.
    pub tier: TierSlot,
    /// Wakes the tasks that follow the groups. It counts each change of the root's map or layout,
    /// of the routes, of a node's site, and of a group's members, leader or scope. It also counts
    /// each start and end of a replica, each seal, and the children that other nodes report.
    pub changes: Arc<Notify>,
    pub waves: SharedWaves,
    /// For the logs of the partitions. The root syncs its own.
    pub journal: Arc<Journal>,
}

impl NodeContext {
    /// Whether the node has begun to stop.
    pub fn is_stopping(&self) -> bool {
        self.front_state.is_stopping()
    }

    /// Returns the cluster's feature level, which the root group records.
    pub fn level(&self) -> u32 {
        self.gauges.of(GroupId::ROOT).own.level()
    }

    /// Whether the cluster's feature level may admit partitions. A new node is at the first level
    /// until it has caught up, so the levels of its peers count, too.
    pub fn may_have_partitions(&self) -> bool {
        self.level().max(self.levels.lowest_known()) >= features::PARTITIONS
    }

    /// Returns the log time of the latest entry of any group.
    pub fn latest_log_time_ms(&self) -> u64 {
        self.gauges.iter().map(|gauges| gauges.log_time_ms()).max().unwrap_or(0)
    }

    /// Creates a bundler for the writes of a group. Those of a partition leave in waves.
    pub fn write_bundler<Q, R>(&self, group: GroupId) -> Bundler<Q, R> {
        Bundler::new((!group.is_root()).then(|| self.waves.clone()))
    }

    /// Creates a sender with its own record of the members that do not respond.
    pub fn new_broadcast(&self) -> Broadcast {
        let Self { peers, members, sites, front_state, .. } = self;
        Broadcast::new(front_state.owner, peers.clone(), members.clone(), sites.clone())
    }
}
