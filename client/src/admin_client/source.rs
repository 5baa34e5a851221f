//! Gives the backup process the cluster's committed entries and snapshots.
//!
//! Entries come from the leader, which has them first. Snapshots come from a follower, because
//! writing one takes CPU time.

use std::io::{self, Read};
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::{Buf, Bytes};
use squall_archive::{ArchiveError, LogPiece, LogRequest, Snapshot, Source};
use squall_raft::snapshot::FileChecksum;
use squall_rpc::proto::kv::{BackupRequest, BackupResponse, CommittedRequest, CommittedResponse};
use squall_rpc::{Method, RpcError, StatusCode};

use super::snapshots::SNAPSHOT_TIMEOUT;
use super::{AdminClient, AdminError};
use crate::{ClusterConfig, explain};

/// Short, because the next leader may compact the entries while a frozen one is being called.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);

/// A cluster as the [`Source`] of an archive.
pub struct ClusterSource {
    admin: AdminClient,
    /// The leader, as of the last response.
    leader: Option<u64>,
    /// The snapshots that have failed in a row. Each attempt uses the next node.
    attempts: usize,
}

impl ClusterSource {
    /// Creates a source, which connects on first use.
    #[must_use]
    pub fn new(config: &ClusterConfig, timeout: Duration) -> Self {
        Self { admin: AdminClient::new(config, timeout), leader: None, attempts: 0 }
    }

    fn call(&mut self, id: u64, request: LogRequest) -> Result<CommittedResponse, ArchiveError> {
        let LogRequest { after, offset, confirm, stored } = request;
        let (archive, stored) = stored.map(|it| (it.archive, it.index)).unzip();
        let archive = archive.unwrap_or_default();
        let request = CommittedRequest { after, offset, confirm, stored, archive };
        let response = self.admin.nodes.call(id, Method::KV_COMMITTED, &request, LOG_TIMEOUT);
        response.map_err(|error| match error {
            RpcError::Remote(status) if status.code == StatusCode::Unimplemented => {
                ArchiveError::Source(format!("node {id} leads, and needs an upgrade for backups"))
            }
            error => node_failed(id, error),
        })
    }

    /// The nodes compact their logs at different times.
    fn read_elsewhere(&mut self, leader: u64, request: LogRequest) -> Option<CommittedResponse> {
        let others = self.admin.nodes.ids().into_iter().filter(|id| *id != leader);
        let mut responses =
            others.filter_map(|id| self.call(id, LogRequest { confirm: false, ..request }).ok());
        responses.find(|response| Some(response.last) > request.after)
    }

    /// Prefers an active voter that does not lead. A learner may be at another site.
    fn choose_node(&mut self, index_min: u64) -> Result<u64, ArchiveError> {
        let members = self.admin.members().map_err(source_failed)?;
        let (leaders, mut followers): (Vec<_>, Vec<_>) = members.iter().partition(|it| it.leads);
        followers.retain(|it| it.part == "voter" && it.recently_active && it.matched >= index_min);
        let turn = self.attempts % (followers.len() + 1);
        let chosen = followers.get(turn).or(leaders.first());
        chosen.map(|member| member.id).ok_or(ArchiveError::Source("there is no leader".into()))
    }
}

impl Source for ClusterSource {
    fn read_log(&mut self, request: LogRequest) -> Result<LogPiece, ArchiveError> {
        let leader = match self.leader.take() {
            Some(leader) => leader,
            None => {
                self.admin.nodes.find_leader().map_err(|it| ArchiveError::Source(it.message))?
            }
        };
        let mut response = self.call(leader, request)?;
        self.leader = response.leads.then_some(leader);
        if response.is_compacted
            && let Some(other) = self.read_elsewhere(leader, request)
        {
            response = CommittedResponse { committed: response.committed, ..other };
        }
        let cluster_id = <[u8; 16]>::try_from(&response.cluster_id[..]);
        let malformed = |_| ArchiveError::Source("a response has no cluster id".into());
        Ok(LogPiece {
            cluster_id: u128::from_be_bytes(cluster_id.map_err(malformed)?),
            committed: response.committed,
            confirmed: response.confirmed,
            is_compacted: response.is_compacted,
            previous: NonZeroU64::new(response.previous),
            last: response.last,
            fingerprint: NonZeroU64::new(response.fingerprint),
            until_ms: response.until_ms,
            skew_ms: response.skew_ms,
            records: response.records,
            total_bytes: response.total_bytes,
            incarnations: response.incarnations,
        })
    }

    fn snapshot(&mut self, index_min: u64) -> Result<Snapshot<'_>, ArchiveError> {
        let id = self.choose_node(index_min)?;
        self.attempts += 1;
        let begin = BackupRequest { any_node: true, ..BackupRequest::default() };
        let BackupResponse { backup_id, index, total_bytes, .. } = (self.admin.nodes)
            .call(id, Method::KV_BACKUP, &begin, SNAPSHOT_TIMEOUT)
            .map_err(|error| node_failed(id, error))?;
        if index < index_min {
            return Err(ArchiveError::Source(format!("node {id} lacks entry {index_min}")));
        }
        self.leader = None;
        let time_ms = self.read_log(LogRequest::END)?.until_ms;
        let request = BackupRequest { backup_id, offset: 0, any_node: true };
        let content = Chunks {
            source: self,
            id,
            request,
            total_bytes,
            chunk: Bytes::new(),
            checksum: FileChecksum::default(),
        };
        Ok(Snapshot { index, time_ms, bytes: total_bytes, content: Box::new(content) })
    }
}

/// Reads a node's snapshot file.
struct Chunks<'a> {
    source: &'a mut ClusterSource,
    id: u64,
    /// For the next chunk.
    request: BackupRequest,
    total_bytes: u64,
    /// What is received, and not read yet.
    chunk: Bytes,
    checksum: FileChecksum,
}

impl Chunks<'_> {
    fn fetch(&mut self) -> Result<(), ArchiveError> {
        let fetched = self.source.admin.fetch_chunk(self.id, &self.request);
        self.chunk = fetched.map_err(|error| node_failed(self.id, error))?;
        self.request.offset += self.chunk.len() as u64;
        self.checksum.update(&self.chunk);
        let is_last = self.request.offset >= self.total_bytes;
        if self.chunk.is_empty() || (is_last && !self.checksum.is_intact()) {
            return Err(ArchiveError::Source(format!(
                "the snapshot of node {} is damaged",
                self.id
            )));
        }
        if is_last {
            // A read at the end releases the file. Otherwise the node does that later.
            let _ = self.source.admin.fetch_chunk(self.id, &self.request);
            self.source.attempts = 0;
        }
        Ok(())
    }
}

impl Read for Chunks<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() && self.request.offset < self.total_bytes {
            self.fetch().map_err(io::Error::other)?;
        }
        (&mut self.chunk).reader().read(out)
    }
}

fn node_failed(id: u64, source: RpcError) -> ArchiveError {
    source_failed(AdminError::Node { id, source })
}

fn source_failed(error: AdminError) -> ArchiveError {
    ArchiveError::Source(explain(&error))
}
