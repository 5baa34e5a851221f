//! Creates the data directories of a new cluster from a backup, one group at a time.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use squall_api::partitions::{GENERATION_SHIFT, Layout, Partition, PartitionMap};
use squall_client::config::data_dir;
use squall_kvserver_core::state_machine::KvStateMachine;
use squall_kvserver_core::store;
use squall_raft::core::Membership;
use squall_raft::core::types::{NodeId, SnapshotMeta};
use squall_raft::snapshot::{SnapshotOptions, SnapshotStore};

use super::parts::{Part, Parts};
use super::seats::{plan_layout, unsplit_layout};
use super::{BackupError, BackupInfo, REVISIONS_SKIPPED, at};
use crate::config::{ClusterConfig, ConfigFile};
use crate::node::{ChosenHotLimit, files};

/// Creates the data directories of `nodes` below `data` from a backup, which is a file or a
/// directory. All nodes of the new cluster must start from the same backup. `config` has no
/// racks, so the cluster later moves the replicas that share one.
///
/// # Errors
/// [`BackupError`]; partial results are removed.
///
/// # Blocking
/// Until everything is durable.
pub fn restore(
    file: &Path,
    config: &ClusterConfig,
    nodes: &[NodeId],
    data: &Path,
) -> Result<BackupInfo, BackupError> {
    restore_as(file, &config.clone().into(), nodes, data)
}

/// Fails unless the directories of `nodes` below `data` are empty or absent.
#[doc(hidden)]
pub fn check_destination(nodes: &[NodeId], data: &Path) -> Result<(), BackupError> {
    for dir in nodes.iter().map(|id| data_dir(data, *id)) {
        let is_empty = match fs::read_dir(&dir) {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => true,
            Err(error) => return Err(at("list", &dir)(error)),
        };
        if !is_empty {
            return Err(BackupError::NotEmpty { dir });
        }
    }
    Ok(())
}

/// As [`restore`], with the racks and the standby site of the `new` cluster's file.
#[doc(hidden)]
pub fn restore_as(
    file: &Path,
    new: &ConfigFile,
    nodes: &[NodeId],
    data: &Path,
) -> Result<BackupInfo, BackupError> {
    let config = &new.without_standby();
    let dirs: Vec<(NodeId, PathBuf)> = nodes.iter().map(|id| (*id, data_dir(data, *id))).collect();
    check_destination(nodes, data)?;
    let parts = Parts::verified(file)?;
    let info = parts.info();
    if info.cluster_id == config.settings.cluster_id {
        let mut proposal = [0; 16];
        getrandom::fill(&mut proposal)
            .map_err(|error| at("draw an id for", file)(io::Error::other(error.to_string())))?;
        let proposal = u128::from_be_bytes(proposal);
        return Err(BackupError::SameCluster { file: file.to_owned(), proposal });
    }
    let restore = Restore { parts: &parts, config, dirs: &dirs };
    let restored = if parts.partitions.is_empty() {
        restore.whole(&parts.root, new)
    } else {
        restore.all(new)
    };
    if restored.is_err() {
        for (_, dir) in &dirs {
            let _ = fs::remove_dir_all(dir);
        }
    }
    restored.map(|()| info)
}

struct Restore<'a> {
    parts: &'a Parts,
    config: &'a ClusterConfig,
    dirs: &'a [(NodeId, PathBuf)],
}

impl Restore<'_> {
    /// Restores a store without partitions. A split that was only planned is dropped.
    fn whole(&self, part: &Part, new: &ConfigFile) -> Result<(), BackupError> {
        let mut machine = self.load(part)?;
        machine.place(Partition::UNSPLIT, &PartitionMap::default());
        let layout = unsplit_layout(new, &part.placement.layout());
        machine.set_layout(&layout);
        machine.skip_revisions(REVISIONS_SKIPPED);
        self.write_hot_limits(&layout)?;
        self.write(part, &machine, &Membership::bootstrap(self.config.initial_members()))
    }

    fn all(&self, new: &ConfigFile) -> Result<(), BackupError> {
        let parts = self.parts;
        let part_of = |partition: Partition| {
            let has_scope = |part: &&Part| part.placement.partition.scope == partition.scope;
            parts.partitions.iter().find(has_scope).expect("the map has their scopes")
        };
        let with_size = |partition| (partition, part_of(partition).info.bytes);
        let sizes = Vec::from_iter(parts.map.partitions().into_iter().map(with_size));
        let layout = plan_layout(new, &parts.root.placement.layout(), &sizes);
        let version_of = |part: &Part| part.placement.shared_version;
        let newer = |a, b| if version_of(b) > version_of(a) { b } else { a };
        let newest = parts.partitions.iter().fold(&parts.root, newer);
        let shared = self.load(newest)?.store().encode_shared();
        let load = |part: &Part| {
            let mut machine = self.load(part)?;
            let source = store::SnapshotError::Damaged("the shared state cannot be understood");
            let malformed = BackupError::Content { file: newest.file.clone(), source };
            machine.adopt_shared(version_of(newest), &shared).ok_or(malformed).map(|()| machine)
        };
        for partition in parts.map.partitions() {
            let has_seat = |id| layout.groups[&partition.group].iter().any(|seat| seat.node == id);
            if !self.dirs.iter().any(|(id, _)| has_seat(*id)) {
                continue;
            }
            let holders = self.config.initial_members().filter(|(id, _)| has_seat(*id));
            let part = part_of(partition);
            let mut machine = load(part)?;
            machine.place(partition, &parts.map);
            machine.skip_revisions(REVISIONS_SKIPPED);
            self.write(part, &machine, &Membership::bootstrap(holders))?;
        }
        self.write_hot_limits(&layout)?;
        // Last, so that no interruption leaves a root whose partitions would start empty.
        let mut root = load(&parts.root)?;
        root.place(parts.root.placement.partition, &parts.map);
        root.set_layout(&layout);
        root.skip_revisions(REVISIONS_SKIPPED + u64::from(fingerprint(parts, &layout)));
        self.write(&parts.root, &root, &Membership::bootstrap(self.config.initial_members()))
    }

    /// A node must know its limit before it loads its data.
    fn write_hot_limits(&self, layout: &Layout) -> Result<(), BackupError> {
        for (id, dir) in self.dirs {
            if let Some(limit) = ChosenHotLimit::of(layout, *id) {
                let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
                let written = created.and_then(|()| ChosenHotLimit::write(Some(limit), dir));
                written.map_err(at("write in", dir))?;
            }
        }
        Ok(())
    }

    /// Loading proves that a node can start from it, and reorders it by the new hash key.
    fn load(&self, part: &Part) -> Result<KvStateMachine, BackupError> {
        self.parts.load(part, self.config.settings.cluster_id, &mut |_| ())
    }

    /// Gives the nodes among `members` the files of one group.
    fn write(
        &self,
        part: &Part,
        machine: &KvStateMachine,
        members: &Membership,
    ) -> Result<(), BackupError> {
        let settings = &self.config.settings;
        // The new seats have epoch 0, and so must the generation of their terms.
        let term = (part.info.term % (1 << GENERATION_SHIFT)).max(part.info.term.min(1));
        let meta = SnapshotMeta { index: part.info.index, term };
        let partition = machine.store().placement().partition;
        for (node_id, node_dir) in self.dirs.iter().filter(|(id, _)| members.contains(*id)) {
            let dir = &files::group_dir(node_dir, partition.group);
            let identity = files::identity(settings.cluster_id, partition.group, *node_id);
            let snapshots =
                SnapshotStore::open(&dir.join("snapshots"), identity, SnapshotOptions::default())?;
            let mut out = snapshots.create(meta, members)?;
            machine.view().write_snapshot(&mut out).map_err(at("write a snapshot in", dir))?;
            out.finish()?;
            drop(snapshots);
            if !partition.group.is_root() {
                let marker = files::create_log(node_dir, settings, *node_id, partition);
                let created = marker.map_err(io::Error::other).and_then(|own| own.create(node_dir));
                created.map_err(at("create a log in", dir))?;
            }
        }
        Ok(())
    }
}

/// Identifies the moments of the partitions, and their nodes. A node derives its origin from the
/// summary of the root's snapshot alone, which two restores may share. So the root's revision,
/// which no client sees, also advances by this number.
fn fingerprint(parts: &Parts, layout: &Layout) -> u32 {
    let nodes = layout.groups.values().flatten().flat_map(|seat| seat.node.to_le_bytes());
    parts.partitions.iter().fold(crc32c::crc32c(&Vec::from_iter(nodes)), |checksum, part| {
        let BackupInfo { index, term, content, .. } = part.info;
        let group = u8::from(part.placement.partition.group).into();
        let fields = [group, index, term, content.log_time_ms, content.revision, content.keys];
        crc32c::crc32c_append(checksum, fields.map(u64::to_le_bytes).as_flattened())
    })
}
