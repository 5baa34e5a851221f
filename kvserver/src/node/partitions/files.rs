//! The files of a node's groups.
//!
//! ```text
//! node-<id>/wal/, snapshots/            the root
//! node-<id>/group-<g>/wal/, snapshots/  a partition; its files have the cluster id XOR g
//! node-<id>/journal/                    the last second of the partitions' logs
//! node-<id>/partition-<hex>-<hex>       a marker: the partition, and the incarnation of its log;
//!                                       then `-<hex>` with its epoch, unless that is 0
//! node-<id>/retired-<g>                 a marker: the group has split, and was deleted
//! node-<id>/vacated-<g>-<epoch>         a marker: the replica of this assignment was deleted
//! ```
//!
//! A replica's incarnation follows from the incarnation of the node's root and from its assignment,
//! so a partition's leader knows it. A log that was lost must not vote under it again. So the
//! marker precedes the first vote, a log that differs from its marker never starts, and the replica
//! of an assignment that was deleted is never created again.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use squall_api::partitions::{GroupId, Partition};
use squall_client::config::Settings;
use squall_raft::RaftError;
use squall_raft::core::types::{HardState, NodeId};
use squall_raft::group::Storage;
use squall_raft::wal::Identity;

use crate::node::replica::Repair;
use crate::node::{marker, options};

const PARTITION_MARKER: &str = "partition-";
const RETIRED_MARKER: &str = "retired-";
const VACATED_MARKER: &str = "vacated-";

/// Returns the file of a group in a backup's directory.
pub(crate) fn part_path(dir: &Path, group: GroupId) -> PathBuf {
    dir.join(format!("group-{group}.snap"))
}

/// The open files of a group that does not run yet.
pub(crate) struct Stored {
    pub partition: Partition,
    /// The epoch of the replica's assignment.
    pub epoch: u64,
    pub storage: Storage,
    pub repair: Repair,
}

impl Stored {
    pub fn has_snapshot(&self) -> bool {
        // The group's start reports a directory that cannot be listed.
        self.storage.snapshots.list().map_or(true, |snapshots| !snapshots.is_empty())
    }

    /// Whether a restore has written its oldest snapshot: the first leader binds incarnations.
    pub fn is_restored(&self) -> bool {
        let snapshots = &self.storage.snapshots;
        let oldest = snapshots.list().ok().and_then(|mut all| all.pop());
        let reader = oldest.and_then(|meta| snapshots.open_reader(meta).ok());
        reader.is_some_and(|own| own.members().iter().all(|(_, member, _)| member.incarnation == 0))
    }

    /// Whether the group has run on this node, which shows that its parent was sealed.
    pub fn has_run(&self) -> bool {
        self.storage.recovered.hard_state != HardState::default()
    }
}

/// Returns the directory of a group, within its node's directory.
pub(crate) fn group_dir(node_dir: &Path, group: GroupId) -> PathBuf {
    if group.is_root() { node_dir.into() } else { node_dir.join(format!("group-{group}")) }
}

/// Returns what a group's files record as their owner, so that a misplaced directory is refused.
pub(crate) fn identity(cluster_id: u128, group: GroupId, node_id: NodeId) -> Identity {
    Identity { cluster_id: (cluster_id ^ u128::from(u8::from(group))).to_be_bytes(), node_id }
}

/// A partition that the node has created.
pub(crate) struct Marker {
    pub partition: Partition,
    pub incarnation: u64,
    /// The epoch of the replica's assignment.
    pub epoch: u64,
}

impl Marker {
    fn name(&self) -> String {
        let partition = u64::from_be_bytes(self.partition.encode());
        let epoch = if self.epoch == 0 { String::new() } else { format!("-{:x}", self.epoch) };
        format!("{PARTITION_MARKER}{partition:016x}-{:016x}{epoch}", self.incarnation)
    }

    fn parse(name: &str) -> Option<Self> {
        let parts = name.strip_prefix(PARTITION_MARKER)?.split('-');
        let mut numbers = parts.map(|digits| u64::from_str_radix(digits, 16).ok());
        let partition = Partition::decode(numbers.next()??.to_be_bytes())?;
        let (incarnation, epoch) = (numbers.next()??, numbers.next().unwrap_or(Some(0))?);
        Some(Self { partition, incarnation, epoch })
    }

    /// Returns the markers in a node's directory, by group.
    pub fn list(node_dir: &Path) -> io::Result<Vec<Self>> {
        let mut names = marker::list(node_dir, PARTITION_MARKER)?;
        names.sort();
        Ok(names.iter().filter_map(|name| Self::parse(name)).collect())
    }

    pub fn create(&self, node_dir: &Path) -> io::Result<()> {
        marker::create(node_dir, &self.name())
    }
}

/// What the markers in a node's directory say about one group.
#[derive(Default)]
pub(crate) struct OnDisk {
    pub marker: Option<Marker>,
    /// The epoch of the last assignment whose files the node has deleted, or begun to.
    pub vacated: Option<u64>,
    pub is_retired: bool,
}

impl OnDisk {
    pub fn list(node_dir: &Path) -> io::Result<BTreeMap<GroupId, Self>> {
        let mut all = BTreeMap::<GroupId, Self>::new();
        for marker in Marker::list(node_dir)? {
            let own = all.entry(marker.partition.group).or_default();
            if own.epoch_of_files().is_none_or(|epoch| epoch < marker.epoch) {
                own.marker = Some(marker);
            }
        }
        for (group, epoch) in vacated_assignments(node_dir)? {
            all.entry(group).or_default().vacated = Some(epoch);
        }
        for group in retired_groups(node_dir)? {
            all.entry(group).or_default().is_retired = true;
        }
        Ok(all)
    }

    pub fn epoch_of_files(&self) -> Option<u64> {
        self.marker.as_ref().map(|marker| marker.epoch)
    }
}

/// Creates the empty log of a restored partition, and returns the marker for it.
pub(crate) fn create_log(
    node_dir: &Path,
    settings: &Settings,
    node_id: NodeId,
    partition: Partition,
) -> Result<Marker, RaftError> {
    let identity = identity(settings.cluster_id, partition.group, node_id);
    let wal = options::wal(settings, options::share_of(partition));
    let storage =
        Storage::open_replica(&group_dir(node_dir, partition.group), identity, wal, false)?;
    Ok(Marker { partition, incarnation: storage.recovered.incarnation, epoch: 0 })
}

/// Removes the log of a partition that has no marker. A rebuild's snapshot stays.
pub(super) fn remove_log(node_dir: &Path, group: GroupId) -> io::Result<()> {
    let dir = group_dir(node_dir, group).join("wal");
    squall_fiber::run_blocking(move || fs::remove_dir_all(dir))
}

/// Returns the groups that the node has deleted.
pub(crate) fn retired_groups(node_dir: &Path) -> io::Result<Vec<GroupId>> {
    let group = |name: &String| GroupId::new(name[RETIRED_MARKER.len()..].parse().ok()?);
    Ok(marker::list(node_dir, RETIRED_MARKER)?.iter().filter_map(group).collect())
}

/// Deletes a group whose files are closed. After an error or a crash, call it again.
pub(super) fn retire(node_dir: &Path, group: GroupId) -> io::Result<()> {
    marker::create(node_dir, &format!("{RETIRED_MARKER}{group}"))?;
    delete(node_dir, group)
}

/// Returns, by group, the epoch of the last assignment whose replica the node has deleted or begun
/// to.
pub(crate) fn vacated_assignments(node_dir: &Path) -> io::Result<BTreeMap<GroupId, u64>> {
    let assignment = |name: &String| {
        let (group, epoch) = name[VACATED_MARKER.len()..].split_once('-')?;
        Some((GroupId::new(group.parse().ok()?)?, epoch.parse().ok()?))
    };
    let mut assignments =
        Vec::from_iter(marker::list(node_dir, VACATED_MARKER)?.iter().filter_map(assignment));
    assignments.sort_unstable();
    Ok(assignments.into_iter().collect())
}

/// As [`retire`], for the replica of an assignment. A later assignment may create the group again.
pub(super) fn vacate(node_dir: &Path, group: GroupId, epoch: u64) -> io::Result<()> {
    let prefix = format!("{VACATED_MARKER}{group}-");
    let name = format!("{prefix}{epoch}");
    marker::create(node_dir, &name)?;
    delete(node_dir, group)?;
    let earlier = marker::list(node_dir, &prefix)?.into_iter().filter(|other| *other != name);
    earlier.into_iter().try_for_each(|other| marker::remove(node_dir, &other))
}

fn delete(node_dir: &Path, group: GroupId) -> io::Result<()> {
    assert!(!group.is_root(), "the root's directory is that of the whole node");
    let dir = group_dir(node_dir, group);
    match squall_fiber::run_blocking(move || fs::remove_dir_all(dir)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    for own in Marker::list(node_dir)?.iter().filter(|own| own.partition.group == group) {
        marker::remove(node_dir, &own.name())?;
    }
    Ok(())
}

/// Raises the commit index of each parent to the seal at which a child's log begins. A child
/// without a snapshot then gets its state again even if the parent never has another leader.
pub(super) fn note_committed_seals(mut groups: Vec<&mut Stored>) {
    let is_unsaved = |it: &&&mut Stored| !it.partition.group.is_root() && !it.has_snapshot();
    let seal_of = |child: &&mut Stored| (child.partition.parent, child.storage.recovered.snapshot);
    for (parent, seal) in Vec::from_iter(groups.iter().filter(is_unsaved).map(seal_of)) {
        let Some(parent) = groups.iter_mut().find(|it| it.partition.group == parent) else {
            continue;
        };
        let log = &mut parent.storage.recovered;
        if log.entries.iter().any(|entry| entry.position() == seal) {
            log.hard_state.commit = log.hard_state.commit.max(seal.index);
        }
    }
}
