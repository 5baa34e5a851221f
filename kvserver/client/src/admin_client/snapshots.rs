//! The requests for which a node takes a snapshot: compaction and backup.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::partitions::{AssignmentState, GroupId, NodeReport, PartitionMap, ReplicaReport};
use squall_rpc::proto::kv::{BackupRequest, BackupResponse, CompactRequest, CompactResponse};
use squall_rpc::{Method, RpcError};

use super::{AdminClient, AdminError, RETRY_PAUSE};

pub(super) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);
/// Attempts per backup chunk, for transient errors.
const CHUNK_ATTEMPTS: u32 = 5;

/// The result of [`AdminClient::compact`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compaction {
    /// The last log entry that the snapshot includes.
    pub snapshot_index: u64,
    /// The size of the snapshot.
    pub snapshot_bytes: u64,
    /// The log's size on disk before the compaction.
    pub log_bytes_before: u64,
    /// The log's size on disk after it.
    pub log_bytes: u64,
}

/// The progress of a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupProgress {
    /// The node that sends the backup.
    pub node: u64,
    /// The last log entry that the backup includes.
    pub index: u64,
    /// Bytes received so far.
    pub bytes: u64,
    /// The size of the backup.
    pub total_bytes: u64,
}

impl AdminClient {
    /// Makes a node take a snapshot and compact its log. Waits up to an hour for the snapshot.
    /// With partitions it does so for each group; the sizes are sums, and the index is the root's.
    pub fn compact(&mut self, id: u64) -> Result<Compaction, AdminError> {
        let CompactResponse { snapshot_index, snapshot_bytes, log_bytes_before, log_bytes } = self
            .nodes
            .call(id, Method::KV_COMPACT, &CompactRequest {}, SNAPSHOT_TIMEOUT)
            .map_err(|source| AdminError::Node { id, source })?;
        Ok(Compaction { snapshot_index, snapshot_bytes, log_bytes_before, log_bytes })
    }

    /// Writes a snapshot to `out`, without verifying it. Unless `node` is given it comes from the
    /// leader, and includes every write acknowledged before this call. Waits up to an hour for the
    /// snapshot, then calls `progress` for each chunk; `false` cancels.
    ///
    /// A store with partitions has no single snapshot, and gives [`AdminError::Refused`].
    pub fn backup(
        &mut self,
        node: Option<u64>,
        out: &mut dyn Write,
        mut progress: impl FnMut(BackupProgress) -> bool,
    ) -> Result<BackupProgress, AdminError> {
        let id = node.map_or_else(|| self.wait_for_leader(), Ok)?;
        let begun = self.begin_backup(id, GroupId::ROOT, node.is_some());
        // After the snapshot, so that no seal can come between the two.
        let report = match self.partition_report(id) {
            Ok(report) => report,
            // Its release has no partitions.
            Err(AdminError::Refused(_)) => NodeReport::default(),
            Err(error) => return Err(begun.err().unwrap_or(error)),
        };
        if report.replica(GroupId::ROOT).is_some_and(|root| root.is_sealed) {
            if let Ok(begun) = &begun {
                self.discard_backup(id, begun);
            }
            return Err(AdminError::Refused(
                "the store has partitions, so its backup is a directory and no single file; use \
                 `kvctl snapshot save`"
                    .into(),
            ));
        }
        self.receive_backup(id, &begun?, out, &mut progress)
    }

    /// As [`Self::backup`], for one group, which may have passed its keys on. After
    /// [`AdminError::NotNow`] a later attempt may succeed, or find the group deleted. A
    /// partition that `node` lacks comes from any node that has its data.
    #[doc(hidden)]
    pub fn backup_group(
        &mut self,
        group: GroupId,
        node: Option<u64>,
        out: &mut dyn Write,
        progress: &mut dyn FnMut(BackupProgress) -> bool,
    ) -> Result<BackupProgress, AdminError> {
        let not_now = |error| AdminError::NotNow(format!("group {group}: {error}"));
        let asked = node.map_or_else(|| self.wait_for_leader(), Ok)?;
        self.learn_address(asked);
        let id = if group.is_root() {
            asked
        } else {
            let report = self.partition_report(asked).map_err(not_now)?;
            self.find_sender(group, &report, node.is_some())?
        };
        let begun = self.begin_backup(id, group, node.is_some());
        // The node may have deleted the replica since its report, and created an empty one.
        if !group.is_root()
            && let Ok(empty @ BackupResponse { index: 0, .. }) = &begun
        {
            self.discard_backup(id, empty);
            return Err(AdminError::NotNow(format!("node {id} has no data of group {group} yet")));
        }
        match begun.and_then(|begun| self.receive_backup(id, &begun, out, progress)) {
            Err(error @ AdminError::Node { .. }) if !group.is_root() || self.has_splits() => {
                Err(not_now(error))
            }
            result => result,
        }
    }

    /// Returns the map that the root's leader has.
    #[doc(hidden)]
    pub fn partition_map(&mut self) -> Result<PartitionMap, AdminError> {
        let leader = self.wait_for_leader()?;
        match self.partition_report(leader) {
            // Its release has no partitions.
            Err(AdminError::Refused(_)) => Ok(PartitionMap::default()),
            report => Ok(report?.map),
        }
    }

    /// Returns whether any node that responds reports a split in progress.
    #[doc(hidden)]
    pub fn is_splitting(&mut self) -> bool {
        let reports = self.partition_reports().unwrap_or_default();
        reports.values().any(|report| report.map.current().is_some())
    }

    /// Returns whether a split has ever begun. The split that made the root refuse a snapshot may
    /// have ended since the refusal.
    fn has_splits(&mut self) -> bool {
        let reports = self.partition_reports().unwrap_or_default();
        reports.values().any(|report| !report.map.splits.is_empty())
    }

    /// Returns the limit that [`Self::new`] has received.
    #[doc(hidden)]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns a partition's leader or, with `any_node`, a node that has its data. The node of
    /// `first` precedes the others.
    fn find_sender(
        &mut self,
        group: GroupId,
        first: &NodeReport,
        any_node: bool,
    ) -> Result<u64, AdminError> {
        let sender = |report: &NodeReport| match report.replica(group)? {
            ReplicaReport { is_joining: true, .. } => None,
            _ if any_node => Some(report.node_id),
            replica => replica.leader,
        };
        let by_holders = || {
            holders(first, group).into_iter().find_map(|id| {
                self.learn_address(id);
                sender(&self.partition_report(id).ok()?)
            })
        };
        let lacking = if any_node { "replica that responds" } else { "leader" };
        let found = sender(first).or_else(by_holders);
        found.ok_or_else(|| AdminError::NotNow(format!("group {group} has no {lacking}")))
    }

    /// The file may lack a member. If no node lists it, the call to it fails.
    pub(super) fn learn_address(&mut self, id: u64) {
        if self.nodes.address(id).is_none() {
            let _ = self.members();
        }
    }

    /// A read at the end closes the node's file.
    fn discard_backup(&mut self, id: u64, begun: &BackupResponse) {
        let BackupResponse { backup_id, total_bytes, .. } = *begun;
        let _ =
            self.fetch_chunk(id, &BackupRequest { backup_id, offset: total_bytes, any_node: true });
    }

    fn begin_backup(
        &mut self,
        id: u64,
        group: GroupId,
        any_node: bool,
    ) -> Result<BackupResponse, AdminError> {
        let begin = BackupRequest { any_node, ..BackupRequest::default() };
        self.nodes
            .call(id, Method::KV_BACKUP.of_group(group.into()), &begin, SNAPSHOT_TIMEOUT)
            .map_err(|source| AdminError::Node { id, source })
    }

    /// A node numbers the backups of all its groups together, so the chunks name no group.
    pub(super) fn receive_backup(
        &mut self,
        id: u64,
        begun: &BackupResponse,
        out: &mut dyn Write,
        progress: &mut dyn FnMut(BackupProgress) -> bool,
    ) -> Result<BackupProgress, AdminError> {
        let BackupResponse { backup_id, index, total_bytes, .. } = *begun;
        let mut received = BackupProgress { node: id, index, bytes: 0, total_bytes };
        while progress(received) {
            let request = BackupRequest { backup_id, offset: received.bytes, any_node: true };
            let chunk =
                self.fetch_chunk(id, &request).map_err(|source| AdminError::Node { id, source })?;
            if chunk.is_empty() {
                return Ok(received);
            }
            out.write_all(&chunk)?;
            received.bytes += chunk.len() as u64;
        }
        Err(AdminError::Output(io::ErrorKind::Interrupted.into()))
    }

    /// Returns an empty chunk at the end of the backup.
    pub(super) fn fetch_chunk(
        &mut self,
        id: u64,
        request: &BackupRequest,
    ) -> Result<Bytes, RpcError> {
        let mut attempt = 1;
        loop {
            match self.nodes.call(id, Method::KV_BACKUP, request, self.timeout) {
                Ok(BackupResponse { data, .. }) => return Ok(data),
                // The node's own refusal is final.
                Err(error @ RpcError::Remote(_)) => return Err(error),
                Err(error) if attempt == CHUNK_ATTEMPTS => return Err(error),
                Err(_) => std::thread::sleep(RETRY_PAUSE),
            }
            attempt += 1;
        }
    }

    pub(super) fn wait_for_leader(&mut self) -> Result<u64, AdminError> {
        let started = Instant::now();
        loop {
            match self.nodes.find_leader() {
                Ok(leader) => return Ok(leader),
                Err(last) if started.elapsed() >= self.timeout => {
                    let waited = started.elapsed();
                    return Err(AdminError::NoLeader { waited, last: last.message });
                }
                Err(_) => std::thread::sleep(RETRY_PAUSE),
            }
        }
    }
}

/// Returns the nodes that have a seat in a partition, those that join last. There are none without
/// a layout, when every node has the partition.
pub(super) fn holders(report: &NodeReport, group: GroupId) -> Vec<u64> {
    let mut partitions = report.map.splits.iter().flat_map(|split| &split.children);
    let partition = partitions.find(|partition| partition.group == group);
    let seats = partition.and_then(|partition| report.layout.assignments(group, partition.parent));
    let mut seats = seats.unwrap_or_default().to_vec();
    seats.sort_by_key(|seat| seat.state == AssignmentState::Joining);
    seats.iter().map(|seat| seat.node).collect()
}
