//! Both sides of the RPC `KV_PARTITIONS`.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use squall_api::partitions::{DatabaseSize, NodeReport, PartitionsRequest, ReplicaReport};
use squall_raft::core::types::NodeId;
use squall_raft::core::{PeerStatus, ProgressState};
use squall_rpc::{Method, UNTRACED};

use super::Partitions;
use super::lifecycle::Summary;
use crate::node::parallel::in_parallel;
use crate::node::request::Replica;

const TIMEOUT: Duration = Duration::from_secs(1);
/// With less free space a node cannot begin another log. Idle replicas do not notice that.
const FREE_BYTES_MIN: u64 = 1 << 20;
/// For how long a node gets no replica after it has failed to create one.
const REFUSAL_NOTICE: Duration = Duration::from_secs(30);
/// How many keys of a stranded lock a report names.
const STRANDED_KEYS_MAX: usize = 3;

impl Partitions {
    /// Serves a request. Blocks for the replicas, and for a change until the root has it. A request
    /// from a `peer` is meant for the root's leader, and is not forwarded.
    pub fn serve(&self, request: &[u8], peer: Option<NodeId>) -> serde_json::Result<Bytes> {
        let response = match (serde_json::from_slice(request)?, peer) {
            (PartitionsRequest::Report, _) => serde_json::to_vec(&self.report()),
            (PartitionsRequest::Split(split), _) => serde_json::to_vec(&self.plan(split)),
            (PartitionsRequest::PreviewSplit(split), _) => {
                serde_json::to_vec(&self.preview_split(split))
            }
            (PartitionsRequest::Preview(change), None) => serde_json::to_vec(&self.preview(change)),
            (PartitionsRequest::Preview(change), Some(_)) => {
                serde_json::to_vec(&self.preview_as_leader(&change))
            }
            (PartitionsRequest::Overview, None) => serde_json::to_vec(&self.overview()),
            (PartitionsRequest::Overview, Some(_)) => serde_json::to_vec(&self.own_overview()),
            (PartitionsRequest::Operate(change), None) => serde_json::to_vec(&self.operate(change)),
            (PartitionsRequest::Operate(change), Some(_)) => {
                serde_json::to_vec(&self.operate_as_leader(&change))
            }
        };
        response.map(Bytes::from)
    }

    /// Describes this node's replicas. Blocks for their Raft loops, and for the disk.
    pub fn report(&self) -> NodeReport {
        let root = &self.table.root().shared;
        let own = self.settings().nodes.get(&root.id).cloned().unwrap_or_default();
        let (map, layout) = root.gauges.map_and_layout();
        let Summary { vacated, refused_at, .. } = self.summary.lock().clone();
        let free_bytes = self.disk_free_bytes();
        NodeReport {
            node_id: root.id,
            incarnation: self.factory.incarnation,
            workers: squall_fiber::worker_count(),
            is_stopping: self.node.is_stopping(),
            lacks_disk: free_bytes.is_some_and(|bytes| bytes < FREE_BYTES_MIN)
                || refused_at.is_some_and(|at| at.elapsed() < REFUSAL_NOTICE),
            capacity_bytes: self.capacity_bytes(free_bytes),
            map: (*map).clone(),
            layout: (*layout).clone(),
            rack: own.rack,
            site: own.site,
            settings: self.settings_of_file(),
            vacated,
            replicas: self.table.replicas().filter_map(|replica| self.describe(&replica)).collect(),
            crossings: self.node.front_state.crossings.report_for(self.table.may_cross()),
        }
    }

    fn capacity_bytes(&self, free_bytes: Option<u64>) -> Option<u64> {
        let memory = &self.table.root().leader.memory;
        // A cache makes room by itself.
        let by_memory = memory.configured_bytes_max().filter(|_| memory.eviction_order().is_none());
        // A replica needs space for two snapshots.
        let held_bytes = self.table.machine_stats().store_bytes;
        // Logs and spills give way on a short disk.
        let running = self.table.replicas().filter(|one| !one.shared.group.is_stopping());
        let growth_bytes: u64 = running.map(|one| one.shared.group.disk_use().growth_bytes).sum();
        let by_disk = free_bytes.map(|free_bytes| held_bytes + (free_bytes + growth_bytes) / 2);
        by_disk.into_iter().chain(by_memory.map(NonZeroU64::get)).min()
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
        let needs_snapshot = |it: &&PeerStatus| matches!(it.state, ProgressState::Snapshot { .. });
        // Apart, so that the lock is not held while `is_saved` waits for the disk.
        let is_prepared = self.summary.lock().prepared == Some(replica.group_id());
        let contended = shared.gauges.contention.lock().worst();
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
            reads: shared.gauges.reads(),
            bytes: stats.bytes,
            databases: sizes.filter(|size| size.keys > 0).collect(),
            is_prepared,
            stranded: self
                .table
                .stranded_locks(shared, STRANDED_KEYS_MAX)
                .pop()
                .map(|(_, lock)| lock),
            contended,
            is_sealed: placement.is_sealed(),
            is_saved: replica.is_saved(),
            is_disk_full: status.disk_full,
            is_joining: shared.node.gauges.of(replica.group_id()).is_remote.load(Relaxed),
            transfers: shared.transport.copies.transfers(),
            need_snapshot: status
                .raft
                .peers
                .iter()
                .filter(needs_snapshot)
                .map(|it| it.id)
                .collect(),
            last_write_ms: match shared.gauges.log_time_ms() {
                0 => 0,
                time_ms => time_ms.saturating_add_signed(shared.gauges.skew_ms().saturating_neg()),
            },
        })
    }

    /// Returns the reports of the members that respond, with this node's.
    pub fn reports(&self) -> BTreeMap<NodeId, NodeReport> {
        let members = self.table.root().shared.members.get();
        let reports = in_parallel(members.ids().collect(), &|| true, |id, _| self.report_of(id));
        reports.into_iter().flatten().map(|report| (report.node_id, report)).collect()
    }

    /// Returns `None` if the node does not respond, or its release has no partitions.
    pub(super) fn report_of(&self, id: NodeId) -> Option<NodeReport> {
        let root = &self.table.root().shared;
        if id == root.id {
            return Some(self.report());
        }
        self.call(id, &PartitionsRequest::Report, TIMEOUT)
    }

    /// Returns `None` if this node leads the root, or reaches no other that does.
    pub(super) fn call_root_leader<R: DeserializeOwned>(
        &self,
        request: &PartitionsRequest,
        timeout: Duration,
    ) -> Option<R> {
        let root = &self.table.root().shared;
        root.group.unquiesce();
        self.call(root.unless_lost(root.leader())?, request, timeout)
    }

    fn call<R: DeserializeOwned>(
        &self,
        id: NodeId,
        request: &PartitionsRequest,
        timeout: Duration,
    ) -> Option<R> {
        let client = self.table.root().shared.peers.client(id)?;
        let request = serde_json::to_vec(request).ok()?.into();
        let response =
            client.call_while(Method::KV_PARTITIONS, request, timeout, UNTRACED, &|| true);
        serde_json::from_slice(&response.ok()?).ok()
    }
}
