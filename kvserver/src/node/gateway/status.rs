//! Describes the node and the cluster to the front end.

use std::sync::Arc;
use std::time::Instant;

use squall_api::features;
use squall_api::status::TierStatus;
use squall_kvserver_core::command::{Batch, Footprint};
use squall_kvserver_core::store::DatabaseStats;
use squall_kvserver_frontend::change_feed::SlotRange;
use squall_kvserver_frontend::{
    LeaderLoss, Leaders, PartitionInfo, ServerInfo, Status, StoreStats, Topology,
};

use crate::node::directory::Directory;
use crate::node::request::GroupHandle;
use crate::node::routing::RoutingTable;
use crate::node::shared::reported_role;

pub(crate) struct NodeStatus {
    pub table: Arc<RoutingTable>,
    pub directory: Arc<Directory>,
    /// The part of the id that clients may know.
    pub cluster_id: String,
    pub redis_port: u16,
    pub started: Instant,
}

impl Status for NodeStatus {
    fn info(&self) -> ServerInfo {
        let status = self.table.root().shared.group.status();
        let info = ServerInfo {
            cluster_id: self.cluster_id.clone(),
            node_id: self.table.node.id,
            redis_port: self.redis_port,
            uptime_seconds: self.started.elapsed().as_secs(),
            raft_role: reported_role(status.as_ref()).name().into(),
            machine: self.table.machine_stats(),
            ..ServerInfo::default()
        };
        let Some(status) = status else { return info };
        ServerInfo {
            raft_term: status.raft.term,
            raft_leader: status.raft.leader,
            raft_members: status.raft.membership.to_string(),
            raft_commit_index: status.raft.committed,
            raft_applied_index: status.raft.applied,
            raft_first_index: status.raft.first_index,
            raft_last_index: status.raft.last_index,
            raft_log_bytes: status.log_disk_bytes,
            ..info
        }
    }

    fn store_stats(&self) -> StoreStats {
        self.table.store_stats()
    }

    fn keyspace_of(&self, slots: &[SlotRange]) -> DatabaseStats {
        let mut sum = DatabaseStats::default();
        for (range, group) in self.table.routes().slot_ranges(0) {
            if slots.iter().any(|slots| slots.contains(range.start())) {
                sum.add(&self.table.of(group).gauges().current().store_stats().databases[0]);
            }
        }
        sum
    }

    fn partitions(&self) -> Vec<PartitionInfo> {
        let describe = |handle: &GroupHandle| {
            let ((term, leader), stats) =
                (handle.leadership(), handle.gauges().current().store_stats());
            PartitionInfo {
                partition: handle.partition,
                leader,
                term,
                applied_index: handle.applied(),
                revision: stats.revision,
                keys: stats.databases.iter().map(|database| database.keys).sum(),
                bytes: stats.bytes,
            }
        };
        self.table.serving().filter(|_| self.table.routes().is_split()).map(describe).collect()
    }

    fn tiers(&self) -> Option<TierStatus> {
        self.table.node.gauges.tiers.status()
    }

    fn is_disk_full(&self) -> bool {
        let mut statuses =
            self.table.replicas().filter_map(|replica| replica.shared.group.status());
        statuses.any(|status| status.disk_full)
    }

    fn is_standby(&self) -> bool {
        self.table.node.sites.is_standby(self.table.node.id)
    }

    fn expected_level(&self) -> u32 {
        match self.table.node.level() {
            // The cluster is new, or this node has not replayed its log. Clients keep the version
            // for the life of their connection, so they get the one that is to be expected.
            features::LEVEL_FIRST => self.table.node.levels.lowest_known(),
            level => level,
        }
    }

    fn has_leader(&self) -> bool {
        self.table.nearest().leader().is_some()
    }

    fn leader_loss(&self) -> Option<LeaderLoss> {
        self.directory.leader_loss()
    }

    fn leader_loss_for(&self, batch: &Batch) -> Option<LeaderLoss> {
        let footprint = Footprint::of(&batch.calls, batch.database);
        let home = self.table.routes().home(&footprint, batch.database);
        self.table.of(home.group).leader_loss()
    }

    fn topology(&self) -> Topology {
        self.directory.topology()
    }

    fn confirmed_topology(&self, leaders: Leaders, since: Instant) -> Topology {
        self.directory.confirmed_topology(leaders, since)
    }
}
