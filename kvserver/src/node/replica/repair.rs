//! Replaces the state of a node that differs from the majority, as a comparison finds.
//!
//! The node writes a marker and stops. Its next start discards the snapshots and the log, and the
//! leader sends the state again. The restart also ends all that came from the wrong state: client
//! caches, change feeds and snapshot transfers. The vote floor keeps elections safe meanwhile, as
//! after disk damage (`wal/repair.rs` in `squall-raft`).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use squall_raft::RaftError;
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::Role;
use squall_raft::core::types::{Index, NodeId};
use squall_raft::group::Storage;

use super::raft_adapter::{RaftGroup, stop_group};
use crate::node::error::NodeError;
use crate::node::marker;

const MARKER: &str = "diverged";
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Returns whether the node with the directory `dir` is known to have a wrong state.
pub(crate) fn is_diverged(dir: &Path) -> io::Result<bool> {
    Ok(!marker::list(dir, MARKER)?.is_empty())
}

pub(crate) struct Repair {
    dir: PathBuf,
    /// This run of the node began by discarding a wrong state.
    pub has_discarded: bool,
    /// The entry at which the running node differs.
    diverged_at: OnceLock<Index>,
}

impl Repair {
    /// Discards the contents of `storage` if the previous run has requested that.
    pub fn start(id: NodeId, dir: &Path, storage: &mut Storage) -> Result<Self, NodeError> {
        let system = |source| NodeError::System { id, source };
        let data = |source| NodeError::Data { id, dir: dir.into(), source };
        let has_discarded = is_diverged(dir).map_err(system)?;
        if has_discarded {
            log::warn!("node {id} discards its inconsistent data, and copies the leader's data");
            if !planted(Bug::DivergedStateKept) {
                storage.forget().map_err(data)?;
            }
            marker::remove(dir, MARKER).map_err(system)?;
        }
        Ok(Self { dir: dir.into(), has_discarded, diverged_at: OnceLock::new() })
    }

    /// Marks the data as wrong, and stops the group.
    pub fn request(&self, group: &RaftGroup, index: Index) {
        log::error!(
            "node {}: at entry {index} its state differs from the majority's, so it stops serving",
            group.id()
        );
        let _ = self.diverged_at.set(index);
        // `outcome` retries after a failure, which must not delay the stop.
        let _ = marker::create(&self.dir, MARKER);
        if group.soft_state().role == Role::Leader {
            // The successor then has every entry that this node discards. Without one, the other
            // nodes hold an election.
            let _ = group.transfer_leadership(None);
        }
        stop_group(group);
    }

    /// Fails if the group has stopped for a repair. Blocks until the marker is durable, because a
    /// start without it would serve the wrong state.
    pub fn outcome(&self) -> Result<(), RaftError> {
        let Some(&index) = self.diverged_at.get() else { return Ok(()) };
        while let Err(error) = marker::create(&self.dir, MARKER) {
            log::error!("cannot mark the data in {} as wrong: {error}", self.dir.display());
            std::thread::sleep(RETRY_PAUSE);
        }
        Err(RaftError::Diverged { index })
    }
}
