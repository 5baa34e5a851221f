//! What the node reports about itself and the cluster: for `INFO`, health checks and discovery.

use std::time::Instant;

use squall_api::status::TierStatus;
use squall_kvserver_core::command::Batch;
use squall_kvserver_core::store::DatabaseStats;

use crate::change_feed::SlotRange;
use crate::{Leaders, PartitionInfo, ServerInfo, StoreStats, Topology};

/// For how long a node has had no leader, once that is longer than an ordinary election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderLoss {
    /// Health checks fail, and a request that finds no leader ends its connection.
    Recent,
    /// Also longer than `leader_wait_timeout_ms`. Clients that only wait are disconnected, too.
    Lasting,
}

pub trait Status: Send + Sync {
    fn info(&self) -> ServerInfo;

    fn store_stats(&self) -> StoreStats;

    /// Counts the keys of database 0 in these slots, which are those of whole partitions.
    fn keyspace_of(&self, slots: &[SlotRange]) -> DatabaseStats;

    /// Returns this node's view of each partition; none before the first split.
    fn partitions(&self) -> Vec<PartitionInfo>;

    /// Returns `None` if this node keeps all values in memory.
    fn tiers(&self) -> Option<TierStatus>;

    /// Whether this node lacks the space to write its log.
    fn is_disk_full(&self) -> bool;

    /// Whether this node is at the standby site.
    fn is_standby(&self) -> bool;

    /// Returns the feature level whose commands the cluster accepts, or soon will.
    fn expected_level(&self) -> u32;

    /// Returns the version of Redis that has those commands.
    fn redis_version(&self) -> &'static str {
        squall_api::features::redis_version(self.expected_level())
    }

    /// Whether any partition has a leader.
    fn has_leader(&self) -> bool;

    /// Returns `None` unless this node is cut off, and for as long as an ordinary election takes. A
    /// partition that is down for all nodes does not count, while others serve.
    fn leader_loss(&self) -> Option<LeaderLoss>;

    /// As [`Self::leader_loss`], for the partition that runs `batch`.
    fn leader_loss_for(&self, batch: &Batch) -> Option<LeaderLoss>;

    /// Returns the members' addresses, for the Sentinel port and the cluster port.
    fn topology(&self) -> Topology;

    /// As [`Self::topology`], where each of `leaders` is named only if it has responded after
    /// `since`. Waits for their elections.
    fn confirmed_topology(&self, leaders: Leaders, since: Instant) -> Topology;
}
