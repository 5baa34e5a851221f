//! What distinguishes the groups of a process that has several.

use std::fmt;
use std::sync::Arc;

use squall_fiber::sync::Semaphore;
use squall_hook::Builder;

use crate::core::Membership;
use crate::core::types::{NodeId, SnapshotMeta};

/// Options of [`Group::start_with`](super::Group::start_with).
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct StartOptions {
    /// Names the group in logs and in the names of its tasks, unless it is 0.
    pub group: u8,
    /// Pins the tasks to this worker, modulo their number.
    pub worker: Option<usize>,
    /// The state machine has this state already.
    pub seed: Option<Seed>,
    /// See [`Raft::vote_by_incarnation`](crate::core::Raft::vote_by_incarnation).
    pub votes_by_incarnation: bool,
    /// The members that the group is known to have, if its own files do not show them. A member
    /// that has lost its snapshot discards its log only if another voter can replace it.
    pub expected_members: Membership,
    /// The member holds a permit while it writes a snapshot, so groups that share a disk take
    /// turns.
    pub snapshot_turns: Option<Arc<Semaphore>>,
    /// The bytes of compacted entries that stay in memory for
    /// [readers](super::GroupHandle::hold_entries). Default: `snapshot_log_bytes`.
    pub held_bytes_max: Option<u64>,
    /// A snapshot is not due before log and spills have grown by this share of the state's size.
    #[doc(hidden)]
    pub snapshot_log_percent: u64,
}

/// A state in memory that takes the place of a group's first snapshot. All members must have the
/// same one.
///
/// The member then writes that snapshot. A start before it is durable needs the seed again: without
/// it, the member loses its log, and receives the leader's state.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Seed {
    /// The log continues after this entry.
    pub position: SnapshotMeta,
    /// The first configuration.
    pub members: Membership,
}

impl Seed {
    /// Creates the seed of a group that continues after `position`.
    #[must_use]
    pub fn new(position: SnapshotMeta, members: Membership) -> Seed {
        Seed { position, members }
    }
}

/// Names a member in logs, and places its tasks.
#[derive(Clone, Copy)]
pub(super) struct MemberName {
    pub id: NodeId,
    pub group: u8,
    pub worker: Option<usize>,
}

impl MemberName {
    /// Dumps and profiles show the fiber names, so scripts depend on them.
    pub fn task(self, task: &str) -> Builder {
        let Self { id, group, worker } = self;
        let task = task.replace(' ', "-");
        let builder = Builder::new().name(match group {
            0 => format!("raft-{id}-{task}"),
            _ => format!("raft-{id}-group-{group}-{task}"),
        });
        match worker {
            Some(worker) => builder.worker(worker),
            None => builder,
        }
    }
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.group {
            0 => write!(f, "node {}", self.id),
            group => write!(f, "node {} in group {group}", self.id),
        }
    }
}
