//! A node's part in the recovery of a partition that has lost its quorum.
//!
//! `kvctl` makes a state for the partition, and *stages* it at one node. The root then replaces all
//! assignments of the partition by one at that node, which begins its replica with the staged
//! state. The other nodes delete theirs, and the balancer makes new copies.
//!
//! The state becomes a snapshot whose index and term are above all that the partition has had. So
//! other nodes, watchers and archives take it for a later state whose log they have missed.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use squall_api::partitions::{GENERATION_SHIFT, GroupId, Rebuild};
use squall_raft::core::Membership;
use squall_raft::core::types::{Index, SnapshotMeta};
use squall_raft::snapshot::{SnapshotOptions, SnapshotReader, SnapshotStore};

use super::factory::Factory;
use super::{files, target_membership};
use crate::node::marker;

fn prefix(group: GroupId) -> String {
    format!("staged-{group}-")
}

fn staged_path(dir: &Path, group: GroupId, index: Index) -> PathBuf {
    dir.join(format!("{}{index}", prefix(group)))
}

/// Stores a part of a staged file. The first part removes what earlier attempts have left, and the
/// last one makes the file durable and verifies it.
pub(super) fn stage(
    dir: &Path,
    (group, index): (GroupId, Index),
    offset: u64,
    total_bytes: u64,
    part: &[u8],
) -> io::Result<()> {
    if offset == 0 {
        remove_staged(dir, group)?;
    }
    let path = staged_path(dir, group, index);
    let file = File::options().write(true).create(offset == 0).mode(0o600).open(&path)?;
    file.write_all_at(part, offset)?;
    if offset.saturating_add(part.len() as u64) >= total_bytes {
        file.sync_all()?;
        File::open(dir)?.sync_all()?;
        SnapshotReader::open(&path)?.finish()?;
    }
    Ok(())
}

pub(super) fn remove_staged(dir: &Path, group: GroupId) -> io::Result<()> {
    marker::list(dir, &prefix(group))?.iter().try_for_each(|name| fs::remove_file(dir.join(name)))
}

impl Factory {
    /// Makes the staged state the snapshot of a replica that has not started, if there is one. This
    /// node is its only member. After a crash, call it again.
    pub fn install_staged(&self, group: GroupId, rebuild: Rebuild) -> io::Result<()> {
        let (startup, Rebuild { epoch, index }) = (&self.startup, rebuild);
        let path = staged_path(&startup.dir, group, index);
        if !path.try_exists()? {
            return Ok(());
        }
        let id = startup.identity.node_id;
        let members = Membership::bootstrap([(id, startup.address.encode())])
            .bound(&[(id, target_membership::incarnation(self.incarnation, epoch))]);
        let identity = files::identity(self.file.cluster.settings.cluster_id, group, id);
        let dir = files::group_dir(&startup.dir, group).join("snapshots");
        let snapshots = SnapshotStore::open(&dir, identity, SnapshotOptions::default())?;
        let meta = SnapshotMeta { index, term: epoch << GENERATION_SHIFT };
        if !snapshots.list()?.contains(&meta) {
            let (mut state, mut out) =
                (SnapshotReader::open(&path)?, snapshots.create(meta, &members)?);
            io::copy(&mut state, &mut out)?;
            state.finish()?;
            out.finish()?;
            log::warn!("node {id} starts partition {group} again, from a recovered state");
        }
        Ok(())
    }
}
