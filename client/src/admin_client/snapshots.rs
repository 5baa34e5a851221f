//! The requests for which a node takes a snapshot: compaction and backup.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use bytes::Bytes;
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
    pub fn backup(
        &mut self,
        node: Option<u64>,
        out: &mut dyn Write,
        mut progress: impl FnMut(BackupProgress) -> bool,
    ) -> Result<BackupProgress, AdminError> {
        let id = match node {
            Some(id) => id,
            None => self.wait_for_leader()?,
        };
        let node_failed = |source| AdminError::Node { id, source };
        let begin = BackupRequest { any_node: node.is_some(), ..BackupRequest::default() };
        let BackupResponse { backup_id, index, total_bytes, .. } = self
            .nodes
            .call(id, Method::KV_BACKUP, &begin, SNAPSHOT_TIMEOUT)
            .map_err(node_failed)?;
        let mut received = BackupProgress { node: id, index, bytes: 0, total_bytes };
        while progress(received) {
            let request = BackupRequest { backup_id, offset: received.bytes, any_node: true };
            let chunk = self.fetch_chunk(id, &request).map_err(node_failed)?;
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
