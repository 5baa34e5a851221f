//! Gives the backup process one group's committed entries and snapshots.
//!
//! Entries come from the leader, which has them first. Snapshots come from a follower, because
//! writing one takes CPU time. A partition that has split may have no leader, because the nodes
//! delete it; any node that still has its last entries serves them.
//!
//! A node knows only the seals of its own partitions and of their ancestors. The root's source
//! collects all, so that the backup process finds every partition.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use squall_api::partitions::{GroupId, SealPoint, Stage};
use squall_archive::{ArchiveError, LogPiece, LogRequest, Snapshot, Source};
use squall_raft::snapshot::FileChecksum;
use squall_rpc::proto::kv::{BackupRequest, BackupResponse, CommittedRequest, CommittedResponse};
use squall_rpc::{Method, RpcError, StatusCode};

use super::snapshots::{SNAPSHOT_TIMEOUT, holders};
use super::{AdminClient, AdminError, MemberInfo};
use crate::{ClusterConfig, explain};

/// Short, because the next leader may compact the entries while a frozen one is being called.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);
/// The wait for a node that does not respond, and may have the last entries of a partition.
const LAST_ENTRIES_TIMEOUT: Duration = Duration::from_secs(10);
/// Requests no entries, so any member responds at once.
const PROBE: LogRequest = LogRequest { confirm: false, ..LogRequest::END };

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
    /// The nodes with a seat in the partition, as of the last search for its leader.
    holders: Vec<u64>,
    /// Those that any node has reported.
    seals: BTreeSet<SealPoint>,
    /// The root's entry up to which `seals` is complete.
    seals_complete_at: u64,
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
        Self {
            admin,
            group,
            has_split: false,
            stalled_since: None,
            leader: None,
            holders: Vec::new(),
            seals: BTreeSet::new(),
            seals_complete_at: 0,
            attempts: 0,
        }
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
        if let Ok(id) = of_root
            && let Ok(report) = self.admin.partition_report(id)
        {
            self.holders = holders(&report, self.group);
        }
        for id in self.ids() {
            let Ok(root) = self.call_group(id, GroupId::ROOT, PROBE) else { continue };
            self.has_split = seals(&root)?.iter().any(|seal| seal.parent == self.group);
            if self.has_split {
                return Ok(None);
            }
            if self.call(id, PROBE).is_ok_and(|response| response.leads) {
                return Ok(Some(id));
            }
        }
        of_root.and(Err(no_leader()))
    }

    /// Returns all nodes, the holders first. The group may have moved since those were known.
    fn ids(&self) -> Vec<u64> {
        let mut ids = self.admin.nodes.ids();
        ids.sort_by_key(|id| !self.holders.contains(id));
        ids
    }

    fn read_anywhere(&mut self, request: LogRequest) -> Result<CommittedResponse, ArchiveError> {
        if let Some(leader) = self.leader.take() {
            match self.call_group(leader, self.group, request) {
                Ok(response) => return Ok(self.accept(leader, request, response)),
                // It no longer leads, or its replica has moved.
                Err(RpcError::Remote(_)) => {}
                Err(error) => return Err(node_failed(leader, error)),
            }
        }
        let Some(leader) = self.find_leader()? else { return self.read_last_entries(request) };
        let response = self.call(leader, request)?;
        Ok(self.accept(leader, request, response))
    }

    /// Returns the leader's response, or that of a node which has the entries that it lacks.
    fn accept(
        &mut self,
        leader: u64,
        request: LogRequest,
        mut response: CommittedResponse,
    ) -> CommittedResponse {
        self.leader = response.leads.then_some(leader);
        if response.is_compacted
            && let Some(other) = self.read_elsewhere(leader, request)
        {
            response = CommittedResponse { committed: response.committed, ..other };
        }
        response
    }

    /// Collects the seals of all splits that the root has recorded up to entry `committed`. After a
    /// failure, the next call tries again.
    fn collect_seals(&mut self, committed: u64) -> Option<()> {
        if self.seals.is_empty() || committed <= self.seals_complete_at {
            return Some(());
        }
        let report = self.admin.partition_report(self.leader?).ok()?;
        let mut untried = self.admin.nodes.ids().into_iter();
        for split in report.map.splits.iter().filter(|split| split.stage > Stage::Planned) {
            while !self.seals.iter().any(|seal| seal.parent == split.parent) {
                if let Ok(response) = self.call_group(untried.next()?, GroupId::ROOT, PROBE) {
                    self.seals.extend(seals(&response).ok()?);
                }
            }
        }
        self.seals_complete_at = report.replica(GroupId::ROOT)?.applied;
        Some(())
    }

    /// Reads from any node that has further entries of a partition that has split.
    fn read_last_entries(
        &mut self,
        request: LogRequest,
    ) -> Result<CommittedResponse, ArchiveError> {
        let mut failure = None;
        for id in self.ids() {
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

    /// The nodes compact their logs at different times, and a moved replica begins with a snapshot.
    fn read_elsewhere(&mut self, leader: u64, request: LogRequest) -> Option<CommittedResponse> {
        let others = self.ids().into_iter().filter(|id| *id != leader);
        let mut responses =
            others.filter_map(|id| self.call(id, LogRequest { confirm: false, ..request }).ok());
        responses.find(|response| Some(response.last) > request.after)
    }

    /// Prefers an active voter that does not lead. A learner may be at another site.
    fn choose_node(&mut self, index_min: u64) -> Result<u64, ArchiveError> {
        let members = self.admin.members().map_err(source_failed)?;
        let is_active = |it: &&MemberInfo| it.recently_active || it.leads;
        let mut followers = Vec::from_iter(members.iter().filter(is_active));
        let leader = if self.group.is_root() {
            followers.retain(|it| it.part == "voter" && it.matched >= index_min);
            members.iter().find(|it| it.leads).map(|it| it.id)
        } else {
            let leader = self.find_leader()?.ok_or_else(no_leader)?;
            let report = self.admin.partition_report(leader).map_err(source_failed)?;
            let voters = &report.replica(self.group).ok_or_else(no_leader)?.voters;
            followers.retain(|it| voters.contains(&it.id));
            Some(leader)
        };
        followers.retain(|it| Some(it.id) != leader);
        let turn = self.attempts % (followers.len() + 1);
        followers.get(turn).map(|member| member.id).or(leader).ok_or_else(no_leader)
    }
}

impl Source for ClusterSource {
    fn read_log(&mut self, request: LogRequest) -> Result<LogPiece, ArchiveError> {
        let response = self.read_anywhere(request)?;
        let cluster_id = <[u8; 16]>::try_from(&response.cluster_id[..]);
        let malformed = |_| ArchiveError::Source("a response has no cluster id".into());
        self.seals.extend(seals(&response)?);
        if self.group.is_root() {
            self.collect_seals(response.committed);
        }
        Ok(LogPiece {
            cluster_id: u128::from_be_bytes(cluster_id.map_err(malformed)?),
            seals: self.seals.iter().copied().collect(),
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
        let LogPiece { confirmed, until_ms: time_ms, .. } = self.read_log(LogRequest::END)?;
        // Only a leader knows the time. A partition that has split meanwhile has none.
        confirmed.ok_or_else(no_leader)?;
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
