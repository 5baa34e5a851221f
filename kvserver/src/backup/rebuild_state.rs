//! Makes a state for a partition that has no quorum: from its best replica, from a file, or empty.
//! A recovery starts the partition with it, and a backup has it in the partition's place.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use squall_api::partitions::{GroupId, LogEnd, Partition, Survey};
use squall_client::kvctl::{RebuildSource, RebuildState};
use squall_kvserver_core::state_machine::{Entry, KvStateMachine, LogPosition};
use squall_raft::core::Membership;
use squall_raft::core::types::{EntryKind, Index, NodeId, SnapshotMeta};
use squall_raft::snapshot::{SnapshotOptions, SnapshotStore};

use super::parts::Part;
use super::{BackupError, REVISIONS_SKIPPED, at};
use crate::admin_client::{AdminClient, AdminError};
use crate::node::files;
use crate::script_stack;

/// More entries than a lost leader can have had beyond those of a survivor.
const ENTRIES_SKIPPED: Index = 1 << 32;

/// The state of a partition, in memory.
pub(super) struct State {
    machine: KvStateMachine,
    last: SnapshotMeta,
    cluster_id: u128,
    /// The node that it comes from, if it is that of a replica.
    pub node: Option<NodeId>,
}

impl State {
    /// Returns one without keys, and with the shared state of the `root`.
    pub fn empty(root: &Part, partition: Partition) -> Result<Self, BackupError> {
        let root = Self::load(root)?;
        Ok(Self { machine: root.machine.empty_partition(partition), ..root })
    }

    fn load(part: &Part) -> Result<Self, BackupError> {
        let (cluster_id, index, term) = (part.info.cluster_id, part.info.index, part.info.term);
        let machine = part.load(cluster_id, &mut |_| ())?;
        Ok(Self { machine, last: SnapshotMeta { index, term }, cluster_id, node: None })
    }

    /// Returns the state at the end of the best log of the nodes that respond, if any has one. It
    /// has the entries that are not known to be committed, whose clients may have got a reply.
    pub fn of_best_replica(
        admin: &mut AdminClient,
        group: GroupId,
        dir: &Path,
    ) -> Result<Option<Self>, BackupError> {
        let reports = admin.partition_reports()?;
        let mut ends = Vec::<(LogEnd, NodeId)>::new();
        for id in reports.values().filter(|it| it.replica(group).is_some()).map(|it| it.node_id) {
            ends.extend(admin.log_ends(id)?.groups.get(&group).map(|end| (*end, id)));
        }
        let Some((end, node)) = ends.into_iter().max() else { return Ok(None) };
        let part = fetch(admin, group, Some(node), dir)?;
        let mut state = Self { node: Some(node), ..Self::load(&part)? };
        let is_sealed = |state: &Self| state.machine.store().placement().is_sealed();
        let replay = || {
            while state.last.index < end.index && !is_sealed(&state) {
                state.apply_next(admin, group, node)?;
            }
            Ok::<_, BackupError>(())
        };
        script_stack::run(replay).map_err(at("replay in", dir))??;
        fs::remove_file(&part.file).map_err(at("remove", &part.file))?;
        if is_sealed(&state) {
            let problem = format!("partition {group} has split; recover its new partitions");
            return Err(AdminError::NotNow(problem).into());
        }
        Ok(Some(state))
    }

    fn apply_next(
        &mut self,
        admin: &mut AdminClient,
        group: GroupId,
        node: NodeId,
    ) -> Result<(), BackupError> {
        let records = admin.log_records(node, group, self.last.index)?;
        let entries = squall_archive::decode_records(self.last.index, records);
        let changed = || AdminError::NotNow(format!("the log of node {node} has changed"));
        for entry in entries.filter(|all| !all.is_empty()).ok_or_else(changed)? {
            self.last = entry.position();
            if entry.kind == EntryKind::Command {
                let position = LogPosition { index: entry.index, term: entry.term };
                let malformed =
                    |error| AdminError::Refused(format!("entry {}: {error}", entry.index));
                for request in Entry::decode_all(&entry.data).map_err(malformed)? {
                    // An error means that every replica skips the request.
                    let _ = self.machine.apply_entry(&request, position, None);
                    drop(self.machine.take_notifications());
                    self.machine.flush_changes(|_| ());
                }
            }
        }
        Ok(())
    }

    /// Returns the Unix time of its last write; `None` if it has none.
    pub fn last_write_ms(&self) -> Option<u64> {
        let time_ms = Some(self.machine.stored_stats().log_time_ms).filter(|ms| *ms > 0)?;
        Some(time_ms.saturating_add_signed(self.machine.skew_ms().saturating_neg()))
    }

    /// Writes it as a snapshot file into the new directory `dir`.
    pub fn write(&self, dir: &Path) -> Result<PathBuf, BackupError> {
        let group = self.machine.store().placement().partition.group;
        let identity = files::identity(self.cluster_id, group, self.node.unwrap_or(0));
        let snapshots = SnapshotStore::open(dir, identity, SnapshotOptions::default())?;
        let mut out = snapshots.create(self.last, &Membership::of_voters([1]))?;
        self.machine.view().write_snapshot(&mut out).map_err(at("write a snapshot in", dir))?;
        Ok(out.finish()?)
    }
}

/// Makes the state with which a partition starts again, as a file below `dir`. Returns `None` if it
/// is to come from a replica, and none responds.
///
/// Its index and its revision exceed all that the partition has had: no partition has logged or
/// changed more than once in each microsecond since 1970.
#[doc(hidden)]
pub fn rebuild_state(
    admin: &mut AdminClient,
    partition: Partition,
    source: RebuildSource,
    dir: &Path,
) -> Result<Option<RebuildState>, BackupError> {
    let (group, root) = (partition.group, fetch(admin, GroupId::ROOT, None, dir)?);
    let mut state = match source {
        RebuildSource::Empty => State::empty(&root, partition)?,
        RebuildSource::File(file) => State::load(&Part::verified(file)?)?,
        RebuildSource::Replica => match State::of_best_replica(admin, group, dir)? {
            Some(state) => state,
            None => return Ok(None),
        },
    };
    if (state.cluster_id, state.machine.store().placement().partition)
        != (root.info.cluster_id, partition)
    {
        let problem = format!("that is no state of partition {group} of this cluster");
        return Err(AdminError::Refused(problem).into());
    }
    let reports = admin.partition_reports()?;
    let known = Survey::of(reports.values()).furthest(group).map_or(0, |it| it.applied);
    let earlier = root.placement.layout().rebuilds.get(&group).map_or(0, |it| it.index);
    let unix_us = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_micros() as u64);
    let index = unix_us.max(state.last.index.max(known).max(earlier) + ENTRIES_SKIPPED);
    let behind = (index + root.info.content.revision).saturating_sub(state.machine.revision());
    state.machine.skip_revisions(behind.max(REVISIONS_SKIPPED));
    Ok(Some(RebuildState {
        file: state.write(&dir.join("rebuilt"))?,
        index,
        node: state.node,
        keys: state.machine.stats(0).keys,
        last_write_ms: state.last_write_ms(),
    }))
}

fn fetch(
    admin: &mut AdminClient,
    group: GroupId,
    node: Option<NodeId>,
    dir: &Path,
) -> Result<Part, BackupError> {
    let path = dir.join(format!("fetched-{group}"));
    let mut out = BufWriter::new(File::create(&path).map_err(at("create", &path))?);
    admin.backup_group(group, node, &mut out, &mut |_| true)?;
    out.flush().map_err(at("write", &path))?;
    Part::verified(&path)
}
