//! Serves the RPC `KV_RECOVERY`. `rebuild.rs` and `takeover.rs` explain the two procedures.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use squall_api::features;
use squall_api::partitions::{GroupId, LogEnd, LogEnds, RecoveryRequest, Takeover};
use squall_archive::record_head;
use squall_client::execute::needs_upgrade;
use squall_kvserver_core::state_machine::Entry;
use squall_raft::RaftError;
use squall_raft::core::types::{EntryKind, Index, NodeId, Term};

use super::{Partitions, rebuild, rewind, takeover};
use crate::node::request::Replica;

/// The data of the entries that share a response.
const ENTRIES_BYTES_MAX: usize = 1 << 20;

impl Partitions {
    /// Blocks for the Raft loops, and for the disk.
    pub fn serve_recovery(&self, body: &[u8]) -> io::Result<Bytes> {
        let mut parts = body.splitn(2, |byte| *byte == b'\n');
        let request = serde_json::from_slice(parts.next().unwrap_or_default())?;
        let dir = &self.factory.startup.dir;
        match request {
            RecoveryRequest::LogEnds => {}
            RecoveryRequest::Entries { group, after } => return self.read_entries(group, after),
            RecoveryRequest::Stage { group, index, offset, total_bytes } => {
                let part = parts.next().unwrap_or_default();
                rebuild::stage(dir, (group, index), offset, total_bytes, part)?;
                return Ok(Bytes::new());
            }
            RecoveryRequest::Unlock { group, is_forced } => {
                let stranded = self.table.stranded_locks(&self.running(group)?.shared, usize::MAX);
                let (attempts, locks): (Vec<_>, Vec<_>) = stranded.into_iter().unzip();
                if is_forced {
                    log::warn!("an operator drops {} locks of partition {group}", locks.len());
                    self.table.drop_locks(group, attempts).map_err(io::Error::other)?;
                }
                return Ok(serde_json::to_vec(&locks)?.into());
            }
            RecoveryRequest::Fence(_) if self.node.levels.own() < features::RECOVERIES => {
                return Err(io::Error::other(needs_upgrade(features::RECOVERIES)));
            }
            RecoveryRequest::Fence(takeover) => self.node.origins.fence(takeover)?,
            RecoveryRequest::Needs { group } => {
                let needs = rewind::read_needs(&self.running(group)?.shared);
                let needs =
                    needs.ok_or_else(|| io::Error::other("its log has changed; try again"))?;
                return Ok(serde_json::to_vec(&needs)?.into());
            }
            RecoveryRequest::Rewind { takeover, groups } => {
                self.check_fence(takeover)?;
                let mut own = groups.into_iter().filter(|it| self.table.replica(it.0).is_some());
                own.try_for_each(|(group, stop)| rewind::order(dir, group, stop))?;
                self.restart();
                return Ok(Bytes::new());
            }
            RecoveryRequest::TakeOver { takeover, survivors, groups } => {
                self.take_over(takeover, &survivors, &groups)?;
                return Ok(Bytes::new());
            }
        }
        Ok(serde_json::to_vec(&self.log_ends())?.into())
    }

    fn log_ends(&self) -> LogEnds {
        let end_of = |replica: Arc<Replica>| {
            let shared = &replica.shared;
            let has_state = shared.gauges.placement().partition.group == replica.group_id();
            let is_member = shared.members.get().contains(shared.id);
            let last = shared.group.log_tail(None, 0).filter(|_| has_state && is_member)?.last;
            let current_term = shared.group.soft_state().term;
            Some((replica.group_id(), LogEnd { term: last.term, index: last.index, current_term }))
        };
        let takeovers = self.table.node.origins.takeovers();
        let groups = self.table.replicas().filter_map(end_of).collect();
        LogEnds { takeovers, level: Some(self.logged_level()), groups }
    }

    /// After a restart without a leader, a node cannot apply the last entries of its log.
    fn logged_level(&self) -> u32 {
        let root = &self.table.root().shared;
        let tail = root.group.log_tail(Some(root.group.applied()), ENTRIES_BYTES_MAX);
        let unapplied = tail.and_then(|tail| tail.entries).unwrap_or_default();
        let commands = unapplied.iter().filter(|entry| entry.kind == EntryKind::Command);
        let requests = commands.flat_map(|entry| Entry::decode_all(&entry.data)).flatten();
        requests.filter_map(|request| request.proposal.level).fold(root.gauges.level(), u32::max)
    }

    fn running(&self, group: GroupId) -> io::Result<Arc<Replica>> {
        let replica = self.table.replica(group);
        replica.ok_or_else(|| io::Error::other(format!("the node has no replica of group {group}")))
    }

    fn read_entries(&self, group: GroupId, after: Index) -> io::Result<Bytes> {
        let tail = self.running(group)?.shared.group.log_tail(Some(after), ENTRIES_BYTES_MAX);
        let entries = tail.and_then(|tail| tail.entries);
        let entries = entries.ok_or_else(|| io::Error::other("the log has been compacted"))?;
        let record = |entry| [&record_head(entry)[..], &entry.data].concat();
        Ok(Vec::from_iter(entries.iter().flat_map(record)).into())
    }

    fn take_over(
        &self,
        takeover: Takeover,
        survivors: &[NodeId],
        groups: &BTreeMap<GroupId, Term>,
    ) -> io::Result<()> {
        let root = &self.table.root().shared;
        self.check_fence(takeover)?;
        for (&group, &term) in groups {
            let replica = self.running(group)?;
            let members = takeover::sole_voter(&replica.shared.members.get(), root.id, survivors);
            let members = members.ok_or_else(|| io::Error::other("the node is no member"))?;
            let log_time_ms = replica.shared.gauges.log_time_ms();
            takeover::order(&self.factory.startup.dir, group, (term, log_time_ms), &members)?;
        }
        self.restart();
        Ok(())
    }

    fn check_fence(&self, takeover: Takeover) -> io::Result<()> {
        match self.node.origins.is_fenced_by(takeover) {
            true => Ok(()),
            false => Err(io::Error::other("another takeover has begun meanwhile")),
        }
    }

    fn restart(&self) {
        let reason = "it takes part in a takeover, which drops the lost nodes' writes".into();
        self.fail(Arc::new(RaftError::StateLost { reason }));
    }
}
