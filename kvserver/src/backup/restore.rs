//! Creates the data directories of a new cluster from a backup, one group at a time.

use std::path::{Path, PathBuf};
use std::{fs, io};

use squall_api::partitions::{Partition, PartitionMap};
use squall_client::config::data_dir;
use squall_kvserver_core::state_machine::KvStateMachine;
use squall_kvserver_core::store;
use squall_raft::core::Membership;
use squall_raft::core::types::{NodeId, SnapshotMeta};
use squall_raft::snapshot::{SnapshotOptions, SnapshotStore};

use super::parts::{Part, Parts};
use super::{BackupError, BackupInfo, REVISIONS_SKIPPED, at};
use crate::config::ClusterConfig;
use crate::node::files;

/// Creates the data directories of `nodes` below `data` from a backup, which is a file or a
/// directory. All nodes of the new cluster must start from the same backup.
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
    let dirs: Vec<(NodeId, PathBuf)> = nodes.iter().map(|id| (*id, data_dir(data, *id))).collect();
    for (_, dir) in &dirs {
        let is_empty = match fs::read_dir(dir) {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => true,
            Err(error) => return Err(at("list", dir)(error)),
        };
        if !is_empty {
            return Err(BackupError::NotEmpty { dir: dir.clone() });
        }
    }
    let parts = Parts::verified(file)?;
    let info = parts.info();
    if info.cluster_id == config.settings.cluster_id {
        let mut proposal = [0; 16];
        getrandom::fill(&mut proposal)
            .map_err(|error| at("draw an id for", file)(io::Error::other(error.to_string())))?;
        let proposal = u128::from_be_bytes(proposal);
        return Err(BackupError::SameCluster { file: file.to_owned(), proposal });
    }
    let restore = Restore { config, dirs: &dirs };
    let restored =
        if parts.partitions.is_empty() { restore.whole(&parts.root) } else { restore.all(&parts) };
    if restored.is_err() {
        for (_, dir) in &dirs {
            let _ = fs::remove_dir_all(dir);
        }
    }
    restored.map(|()| info)
}

struct Restore<'a> {
    config: &'a ClusterConfig,
    dirs: &'a [(NodeId, PathBuf)],
}

impl Restore<'_> {
    /// Restores a store without partitions. A split that was only planned is dropped.
    fn whole(&self, part: &Part) -> Result<(), BackupError> {
        let mut machine = self.load(part)?;
        machine.place(Partition::UNSPLIT, &PartitionMap::default());
        machine.skip_revisions(REVISIONS_SKIPPED);
        self.write(part, &machine)
    }

    fn all(&self, parts: &Parts) -> Result<(), BackupError> {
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
            let has_scope = |part: &&Part| part.placement.partition.scope == partition.scope;
            let part = parts.partitions.iter().find(has_scope).expect("the map has their scopes");
            let mut machine = load(part)?;
            machine.place(partition, &parts.map);
            machine.skip_revisions(REVISIONS_SKIPPED);
            self.write(part, &machine)?;
        }
        // Last, so that no interruption leaves a root whose partitions would start empty.
        let mut root = load(&parts.root)?;
        root.place(parts.root.placement.partition, &parts.map);
        root.skip_revisions(REVISIONS_SKIPPED + u64::from(fingerprint(parts)));
        self.write(&parts.root, &root)
    }

    /// Loading proves that a node can start from it, and reorders it by the new hash key.
    fn load(&self, part: &Part) -> Result<KvStateMachine, BackupError> {
        part.load(self.config.settings.cluster_id, &mut |_| ())
    }

    /// Gives each node the files of one group.
    fn write(&self, part: &Part, machine: &KvStateMachine) -> Result<(), BackupError> {
        let settings = &self.config.settings;
        let members = Membership::bootstrap(self.config.initial_members());
        let meta = SnapshotMeta { index: part.info.index, term: part.info.term };
        let partition = machine.store().placement().partition;
        for (node_id, node_dir) in self.dirs {
            let dir = &files::group_dir(node_dir, partition.group);
            let identity = files::identity(settings.cluster_id, partition.group, *node_id);
            let snapshots =
                SnapshotStore::open(&dir.join("snapshots"), identity, SnapshotOptions::default())?;
            let mut out = snapshots.create(meta, &members)?;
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

/// Identifies the moments of the partitions. A node derives its origin from the root's snapshot
/// alone, and two backups may have the same root. So the root's revision, which no client sees,
/// also advances by this number.
fn fingerprint(parts: &Parts) -> u32 {
    parts.partitions.iter().fold(0, |checksum, part| {
        let BackupInfo { index, term, content, .. } = part.info;
        let group = u8::from(part.placement.partition.group).into();
        let fields = [group, index, term, content.log_time_ms, content.revision, content.keys];
        crc32c::crc32c_append(checksum, fields.map(u64::to_le_bytes).as_flattened())
    })
}
