//! Both sides of the RPC `KV_PARTITIONS`.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use squall_api::partitions::{
    DatabaseSize, NodeReport, Overview, PartitionsRequest, ReplicaReport,
};
use squall_raft::core::types::NodeId;
use squall_rpc::{Method, UNTRACED};

use super::Partitions;
use crate::node::routing::{Replica, in_parallel};

const TIMEOUT: Duration = Duration::from_secs(1);

impl Partitions {
    /// Serves a request. Blocks for the replicas, and for a split until the root has the plan.
    pub fn serve(&self, request: &[u8]) -> serde_json::Result<Bytes> {
        let response = match serde_json::from_slice(request)? {
            PartitionsRequest::Report => serde_json::to_vec(&self.report()),
            PartitionsRequest::Split(split) => serde_json::to_vec(&self.plan(split)),
            PartitionsRequest::Overview => serde_json::to_vec(&self.overview()),
            PartitionsRequest::Operate(_) => serde_json::to_vec(&()),
        };
        response.map(Bytes::from)
    }

    /// Returns the balancer's view. Blocks for the root's leader, or else for the other nodes.
    pub fn overview(&self) -> Overview {
        Overview::default()
    }

    /// Returns the view of the balancer's last round, if this node runs it. Does not block.
    #[allow(dead_code)]
    pub fn latest_overview(&self) -> Option<std::sync::Arc<Overview>> {
        None
    }

    /// Describes this node's replicas. Blocks for their Raft loops, and for the disk.
    pub fn report(&self) -> NodeReport {
        let root = &self.replicas.root().shared;
        NodeReport {
            node_id: root.id,
            workers: squall_fiber::current_metrics().workers.len(),
            is_stopping: root.front_state.is_stopping(),
            map: (*root.gauges.placement().map).clone(),
            replicas: self.replicas.all().filter_map(|replica| self.describe(replica)).collect(),
            crossings: root.front_state.crossings.report(),
            ..NodeReport::default()
        }
    }

    /// Returns `None` for a replica that has stopped.
    fn describe(&self, replica: &Replica) -> Option<ReplicaReport> {
        let shared = &replica.shared;
        let status = shared.group.status()?;
        let members = &status.raft.membership;
        let (voters, learners) = members.ids().partition(|id| members.is_voter(*id));
        let (placement, stats) = (shared.gauges.placement(), shared.gauges.store_stats());
        let sizes = (0..).zip(stats.databases.iter().zip(shared.gauges.database_bytes()));
        let sizes = sizes.map(|(database, (stats, bytes))| DatabaseSize {
            database,
            keys: stats.keys as u64,
            bytes,
        });
        // Apart, so that the lock is not held while `is_saved` waits for the disk.
        let is_prepared = *self.prepared.lock() == Some(replica.group_id());
        Some(ReplicaReport {
            partition: shared.partition,
            leader: shared.unless_lost(status.raft.leader),
            term: status.raft.term,
            applied: shared.group.applied(),
            voters,
            learners,
            is_changing_members: members.is_joint()
                || status.raft.membership_index > status.raft.committed,
            shared_version: placement.shared_version,
            revision: stats.revision,
            bytes: stats.bytes,
            databases: sizes.filter(|size| size.keys > 0).collect(),
            is_prepared,
            is_sealed: placement.is_sealed(),
            is_saved: replica.is_saved(),
            is_disk_full: status.disk_full,
            is_joining: false,
            transfers: Vec::new(),
        })
    }

    /// Returns the reports of the members that respond, with this node's.
    pub fn reports(&self) -> BTreeMap<NodeId, NodeReport> {
        let members = self.replicas.root().shared.members.get();
        let reports = in_parallel(members.ids().collect(), &|| true, |id, _| self.report_of(id));
        reports.into_iter().flatten().map(|report| (report.node_id, report)).collect()
    }

    /// Returns `None` if the node does not respond, or its release has no partitions.
    pub(super) fn report_of(&self, id: NodeId) -> Option<NodeReport> {
        let root = &self.replicas.root().shared;
        if id == root.id {
            return Some(self.report());
        }
        let request = serde_json::to_vec(&PartitionsRequest::Report).ok()?.into();
        let client = root.peers.client(id)?;
        let response =
            client.call_while(Method::KV_PARTITIONS, request, TIMEOUT, UNTRACED, &|| true);
        serde_json::from_slice(&response.ok()?).ok()
    }
}
