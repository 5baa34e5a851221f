//! The requests for which a node takes a snapshot: compaction and backup.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_api::partitions::{GroupId, NodeReport, PartitionMap};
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
            if let Ok(BackupResponse { backup_id, total_bytes, .. }) = begun {
                // A read at the end closes the node's file.
                let end = BackupRequest { backup_id, offset: total_bytes, any_node: true };
                let _ = self.fetch_chunk(id, &end);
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
    /// [`AdminError::NotNow`] a later attempt may succeed, or find the group deleted.
    #[doc(hidden)]
    pub fn backup_group(
        &mut self,
        group: GroupId,
        node: Option<u64>,
        out: &mut dyn Write,
        progress: &mut dyn FnMut(BackupProgress) -> bool,
    ) -> Result<BackupProgress, AdminError> {
        let not_now = |error| AdminError::NotNow(format!("group {group}: {error}"));
        let mut id = node.map_or_else(|| self.wait_for_leader(), Ok)?;
        if node.is_none() && !group.is_root() {
            let report = self.partition_report(id).map_err(not_now)?;
            let leader = report.replica(group).and_then(|replica| replica.leader);
            id =
                leader.ok_or_else(|| AdminError::NotNow(format!("group {group} has no leader")))?;
        }
        let begun = self.begin_backup(id, group, node.is_some());
        match begun.and_then(|begun| self.receive_backup(id, &begun, out, progress)) {
            Err(error @ AdminError::Node { .. }) if !group.is_root() || self.is_splitting() => {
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

    /// Returns the limit that [`Self::new`] has received.
    #[doc(hidden)]
    pub fn timeout(&self) -> Duration {
        self.timeout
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
    fn receive_backup(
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

    fn wait_for_leader(&mut self) -> Result<u64, AdminError> {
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
