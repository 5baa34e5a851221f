//! Passes a group's log to its fork: first from the archive, and then from the cluster.

use std::ops::ControlFlow::{Break, Continue};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use squall_api::partitions::GroupId;
use squall_archive::{
    Archive, ArchiveError, Fingerprint, Lineage, LogPiece, LogRequest, Source, decode_records,
    fingerprint,
};
use squall_client::admin_client::ClusterSource;
use squall_client::kvctl::replayer::Fork;
use squall_raft_core::types::{Entry, Index};

use crate::cli::Cluster;
use crate::cli::output::Progress;

/// An undo outlasts a failover, and an archive that lags by its usual interval.
const OUTAGE_MIN: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub struct Feed<'a> {
    archive: Archive,
    cluster_id: u128,
    source: ClusterSource,
    /// Of the fork's last entry, if this feed has passed it.
    last: Option<Fingerprint>,
    /// The newest entry of the group that this feed knows of.
    newest: Index,
    outage_max: Duration,
    line: &'a Progress,
}

impl<'a> Feed<'a> {
    pub fn new(
        cluster: &Cluster,
        archive: &Archive,
        lineage: &Lineage,
        group: GroupId,
        line: &'a Progress,
    ) -> Self {
        Self {
            archive: archive.of_group(group),
            cluster_id: lineage.root().cluster_id().unwrap_or_default(),
            source: ClusterSource::of_group(&cluster.config, cluster.timeout, group),
            last: None,
            newest: 0,
            outage_max: cluster.timeout.max(OUTAGE_MIN),
            line,
        }
    }

    fn pass(&mut self, fork: &mut dyn Fork, entries: &[Entry]) -> Result<(), ArchiveError> {
        fork.apply(entries)?;
        let last = entries.iter().rfind(|entry| entry.index == fork.last_index());
        self.last = last.map(fingerprint).or(self.last);
        let (index, left) = (fork.last_index(), self.newest.saturating_sub(fork.last_index()));
        Ok(self.line.show(format_args!("replayed up to entry {index}, {left} to go"))?)
    }

    /// Stops at a gap, whose entries the nodes may still have.
    pub fn read_archive(&mut self, fork: &mut dyn Fork) -> Result<(), ArchiveError> {
        let archive = self.archive.of_group(fork.group());
        let mut names = archive.log_names(self.cluster_id, fork.last_index())?;
        names.retain(|name| name.last > name.after);
        self.newest = names.last().map_or(0, |name| name.last).max(self.newest);
        let ended = archive.read_log(&names, |name, object| {
            if name.after > fork.last_index() || fork.has_split() {
                return Break(Ok(()));
            }
            match object.and_then(|object| self.pass(fork, &object.entries)) {
                Ok(()) => Continue(()),
                Err(error) => Break(Err(error)),
            }
        });
        ended.break_value().unwrap_or(Ok(()))
    }

    /// Passes every write that was acknowledged before this call.
    pub fn catch_up(&mut self, fork: &mut dyn Fork) -> Result<()> {
        let (mut goal, mut advanced_at) = (None, Instant::now());
        while !fork.has_split() && goal.is_none_or(|goal| fork.last_index() < goal) {
            let after = fork.last_index();
            let problem = match self.read_cluster(after, goal.is_none()) {
                Ok(piece) if piece.is_compacted => {
                    self.read_archive(fork)?;
                    self.check_for_gap(fork, after)?;
                    format!("neither the archive nor a node has entry {}", after + 1)
                }
                Ok(piece) => {
                    self.check_history(&piece)?;
                    goal = goal.or(piece.confirmed);
                    self.newest = piece.committed.max(self.newest);
                    let entries = decode_records(after, piece.records);
                    self.pass(fork, &entries.context("a node has sent a malformed log")?)?;
                    if goal.is_some_and(|goal| fork.last_index() >= goal) {
                        break;
                    }
                    "its log does not advance".into()
                }
                Err(ArchiveError::Retired) => {
                    self.read_archive(fork)?;
                    "it has split, and the archive lacks its last entries".into()
                }
                Err(error) => error.to_string(),
            };
            if fork.last_index() > after {
                advanced_at = Instant::now();
            } else if advanced_at.elapsed() < self.outage_max {
                std::thread::sleep(RETRY_PAUSE);
            } else {
                bail!("group {}: {problem}; it is safe to repeat the command", fork.group());
            }
        }
        Ok(())
    }

    /// Fails if the fork is still at `after`, although the archive continues further on.
    fn check_for_gap(&self, fork: &dyn Fork, after: u64) -> Result<()> {
        let is_stuck = fork.last_index() == after && !fork.has_split();
        if is_stuck && let Some(next) = self.archive.log_names(self.cluster_id, after)?.first() {
            ensure!(
                next.after <= after,
                "the archive of group {} has a gap after entry {after}, which no undo can cross; \
                 `kvctl restore --into-cluster` copies keys from before it",
                fork.group()
            );
        }
        Ok(())
    }

    /// Returns a piece with whole records.
    fn read_cluster(&mut self, after: u64, confirm: bool) -> Result<LogPiece, ArchiveError> {
        let request = LogRequest { after: Some(after), confirm, ..LogRequest::END };
        let piece = self.source.read_log(request)?;
        let mut records = piece.records.to_vec();
        while (records.len() as u64) < piece.total_bytes {
            let offset = records.len() as u64;
            let part = self.source.read_log(LogRequest { offset, confirm: false, ..request })?;
            if part.total_bytes != piece.total_bytes || part.records.is_empty() {
                return Err(ArchiveError::Source(format!(
                    "no node has all of entry {}",
                    after + 1
                )));
            }
            records.extend_from_slice(&part.records);
        }
        Ok(LogPiece { records: records.into(), ..piece })
    }

    fn check_history(&self, piece: &LogPiece) -> Result<()> {
        ensure!(
            piece.cluster_id == self.cluster_id
                && self.last.zip(piece.previous).is_none_or(|(own, theirs)| own == theirs),
            "the cluster does not continue this archive; `kvctl restore --into-cluster` copies \
             keys from any archive"
        );
        Ok(())
    }
}
