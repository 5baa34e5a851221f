//! Gives the backup process one group's committed entries and snapshots.
//!
//! Entries come from the leader, which has them first. Snapshots come from a follower, because
//! writing one takes CPU time. A partition that has split may have no leader, because the nodes
//! delete it; any node that still has its last entries serves them.

use std::io::{self, Read};
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use squall_api::partitions::{GroupId, SealPoint};
use squall_archive::{ArchiveError, LogPiece, LogRequest, Snapshot, Source};
use squall_raft::snapshot::FileChecksum;
use squall_rpc::proto::kv::{BackupRequest, BackupResponse, CommittedRequest, CommittedResponse};
use squall_rpc::{Method, RpcError, StatusCode};

use super::snapshots::SNAPSHOT_TIMEOUT;
use super::{AdminClient, AdminError};
use crate::{ClusterConfig, explain};

/// Short, because the next leader may compact the entries while a frozen one is being called.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);
/// The wait for a node that does not respond, and may have the last entries of a partition.
const LAST_ENTRIES_TIMEOUT: Duration = Duration::from_secs(10);

/// A group of a cluster as the [`Source`] of an archive.
pub struct ClusterSource {
    admin: AdminClient,
    group: GroupId,
    /// The group is a partition, and a node has reported its split.
    has_split: bool,
    /// Since when no node that responds has had further entries of that partition.
    stalled_since: Option<Instant>,
    /// The leader, as of the last response.
    leader: Option<u64>,
    /// The snapshots that have failed in a row. Each attempt uses the next node.
    attempts: usize,
}

impl ClusterSource {
    /// Creates the root's source, which connects on first use.
    #[must_use]
    pub fn new(config: &ClusterConfig, timeout: Duration) -> Self {
        Self::of_group(config, timeout, GroupId::ROOT)
    }

    /// Creates the source of any group.
    #[must_use]
    pub fn of_group(config: &ClusterConfig, timeout: Duration, group: GroupId) -> Self {
        let admin = AdminClient::new(config, timeout);
        Self { admin, group, has_split: false, stalled_since: None, leader: None, attempts: 0 }
    }

    fn call_group(
        &mut self,
        id: u64,
        group: GroupId,
        request: LogRequest,
    ) -> Result<CommittedResponse, RpcError> {
        let LogRequest { after, offset, confirm, stored } = request;
        let (archive, stored) = stored.map(|it| (it.archive, it.index)).unzip();
        let archive = archive.unwrap_or_default();
        let request =
            CommittedRequest { after, offset, confirm, stored, archive, knows_splits: true };
        self.admin.nodes.call(
            id,
            Method::KV_COMMITTED.of_group(group.into()),
            &request,
            LOG_TIMEOUT,
        )
    }

    fn call(&mut self, id: u64, request: LogRequest) -> Result<CommittedResponse, ArchiveError> {
        self.call_group(id, self.group, request).map_err(|error| match error {
            RpcError::Remote(status) if status.code == StatusCode::Unimplemented => {
                ArchiveError::Source(format!("node {id} leads, and needs an upgrade for backups"))
            }
            error => node_failed(id, error),
        })
    }

    /// Returns `None` for a partition that has split.
    fn find_leader(&mut self) -> Result<Option<u64>, ArchiveError> {
        if self.has_split {
            return Ok(None);
        }
        // A partition needs this too, for the addresses of new members.
        let of_root = self.admin.nodes.find_leader().map_err(|it| ArchiveError::Source(it.message));
        if self.group.is_root() {
            return of_root.map(Some);
        }
        let probe = LogRequest { confirm: false, ..LogRequest::END };
        for id in self.admin.nodes.ids() {
            let Ok(root) = self.call_group(id, GroupId::ROOT, probe) else { continue };
            self.has_split = seals(&root)?.iter().any(|seal| seal.parent == self.group);
            if self.has_split {
                return Ok(None);
            }
            if self.call(id, probe).is_ok_and(|response| response.leads) {
                return Ok(Some(id));
            }
        }
        of_root.and(Err(no_leader()))
    }

    fn read_anywhere(&mut self, request: LogRequest) -> Result<CommittedResponse, ArchiveError> {
        let leader = match self.leader.take() {
            Some(leader) => Some(leader),
            None => self.find_leader()?,
        };
        let Some(leader) = leader else { return self.read_last_entries(request) };
        let mut response = self.call(leader, request)?;
        self.leader = response.leads.then_some(leader);
        if response.is_compacted
            && let Some(other) = self.read_elsewhere(leader, request)
        {
            response = CommittedResponse { committed: response.committed, ..other };
        }
        Ok(response)
    }

    /// Reads from any node that has further entries of a partition that has split.
    fn read_last_entries(
        &mut self,
        request: LogRequest,
    ) -> Result<CommittedResponse, ArchiveError> {
        let mut failure = None;
        for id in self.admin.nodes.ids() {
            match self.call_group(id, self.group, LogRequest { confirm: false, ..request }) {
                Ok(response) if Some(response.last) > request.after => {
                    self.stalled_since = None;
                    return Ok(response);
                }
                Ok(_) | Err(RpcError::Remote(_)) => {}
                Err(error) => failure = Some(node_failed(id, error)),
            }
        }
        let stalled_since = self.stalled_since.get_or_insert_with(Instant::now);
        let failure = failure.filter(|_| stalled_since.elapsed() < LAST_ENTRIES_TIMEOUT);
        Err(failure.unwrap_or(ArchiveError::Retired))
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
        // A partition has the root's members, but its own leader and log.
        let (leader, matched_min) = match self.group.is_root() {
            true => (members.iter().find(|it| it.leads).map(|it| it.id), index_min),
            false => (self.find_leader()?, 0),
        };
        let mut followers = Vec::from_iter(members.iter().filter(|it| Some(it.id) != leader));
        followers.retain(|it| it.part == "voter" && (it.recently_active || it.leads));
        followers.retain(|it| it.matched >= matched_min);
        let turn = self.attempts % (followers.len() + 1);
        followers.get(turn).map(|member| member.id).or(leader).ok_or_else(no_leader)
    }
}

impl Source for ClusterSource {
    fn read_log(&mut self, request: LogRequest) -> Result<LogPiece, ArchiveError> {
        let response = self.read_anywhere(request)?;
        let cluster_id = <[u8; 16]>::try_from(&response.cluster_id[..]);
        let malformed = |_| ArchiveError::Source("a response has no cluster id".into());
        Ok(LogPiece {
            cluster_id: u128::from_be_bytes(cluster_id.map_err(malformed)?),
            seals: seals(&response)?,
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
            .call(id, Method::KV_BACKUP.of_group(self.group.into()), &begin, SNAPSHOT_TIMEOUT)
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

fn seals(response: &CommittedResponse) -> Result<Vec<SealPoint>, ArchiveError> {
    let malformed = || ArchiveError::Source("a response has malformed splits".into());
    SealPoint::decode_all(&response.seals).ok_or_else(malformed)
}

fn no_leader() -> ArchiveError {
    ArchiveError::Source("there is no leader".into())
}

fn node_failed(id: u64, source: RpcError) -> ArchiveError {
    source_failed(AdminError::Node { id, source })
}

fn source_failed(error: AdminError) -> ArchiveError {
    ArchiveError::Source(explain(&error))
}
