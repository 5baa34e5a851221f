//! The messages of the protocol. Each step is a request in a partition's log.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_raft_core::types::{Index, Term};

use super::Claim;

/// Names one attempt at a request. A node that tries again uses a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AttemptId {
    /// Unique in the cluster.
    pub nonce: u128,
    /// The partition that decides whether the attempt commits.
    pub home: GroupId,
    /// The highest epoch that the node has seen in any partition.
    pub epoch: u64,
}

/// An entry in the log of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub group: GroupId,
    pub term: Term,
    pub index: Index,
}

/// What becomes of a Lock that conflicts with another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfLocked {
    Fail,
    /// Its node locks in the order of the groups, so the wait cannot be part of a cycle.
    Wait,
    /// It adds to a lock that its attempt has here. It fails, but not for the requests in the
    /// leader's queue: they may wait for that lock.
    Overtake,
}

/// Who sends a Finish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runner {
    ClientsNode,
    /// The client's node is late, and may still want the replies.
    Home,
}

/// A [`Position`] in a step is a *need*: a restore that has the step must have that entry, too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A further Lock of the same attempt adds its keys, and renews the lease.
    Lock {
        attempt: AttemptId,
        claim: Claim,
        lease_ms: u64,
        if_locked: IfLocked,
        /// What all pieces may add to the memory of the client's user.
        added_bytes: u64,
        /// The leader first reads the cold values of the keys, and refuses if one is lost.
        uses_values: bool,
    },
    /// Goes to the home, with the home's piece. `pieces` are those of the other partitions.
    Commit {
        attempt: AttemptId,
        time_ms: u64,
        locks: Vec<Position>,
        pieces: BTreeMap<GroupId, Bytes>,
    },
    /// Goes to each other partition, with its piece.
    Finish { attempt: AttemptId, time_ms: u64, commit: Position, runner: Runner },
    /// Has the home drop the outboxes whose pieces have all run.
    Forget { attempts: Vec<AttemptId>, finishes: Vec<Position> },
    /// Removes the lock of an attempt that never commits. Without the home's `decision`, its node
    /// has sent no Commit that can run.
    Release { attempt: AttemptId, decision: Option<Position> },
    /// Has the home end an attempt, unless that has committed.
    Resolve { attempt: AttemptId },
}

impl Step {
    pub fn into_needs(self) -> Vec<Position> {
        match self {
            Step::Commit { locks: needs, .. } | Step::Forget { finishes: needs, .. } => needs,
            Step::Finish { commit, .. } => vec![commit],
            Step::Release { decision, .. } => Vec::from_iter(decision),
            Step::Lock { .. } | Step::Resolve { .. } => Vec::new(),
        }
    }

    /// Returns the attempt of a step that comes with a piece, and the log time at which that runs.
    pub fn piece(&self) -> Option<(AttemptId, u64)> {
        match *self {
            Step::Commit { attempt, time_ms, .. } | Step::Finish { attempt, time_ms, .. } => {
                Some((attempt, time_ms))
            }
            _ => None,
        }
    }
}

/// What a step has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The attempt has its lock.
    Granted,
    /// Another lock conflicts with it.
    Busy,
    /// The step's piece runs.
    Run,
    /// An earlier step has run this partition's piece.
    Committed,
    /// The attempt has nothing in this partition. At its home, it will not commit from now on.
    Gone,
}

/// The reply to a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    pub verdict: Verdict,
    /// The step's entry, and its log time.
    pub position: Position,
    pub time_ms: u64,
    /// The partition's epoch.
    pub epoch: u64,
    /// The leader has found the store beyond its limit on memory, which a script must know.
    pub is_full: bool,
}
