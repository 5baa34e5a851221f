//! The output of the core. The crate documentation has the contract.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::membership::Membership;
use crate::message::Message;
use crate::types::{Entry, HardState, Index, NodeId, SnapshotMeta, Term};

/// A node's role in its term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Role {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

/// Volatile state that is of interest to clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct SoftState {
    pub role: Role,
    /// The current leader, if known. May be this node.
    pub leader: Option<NodeId>,
    pub term: Term,
}

/// A confirmed [`read_index`](crate::Raft::read_index).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadState {
    /// The argument of `read_index`.
    pub context: u64,
    /// The index that must be applied before the read.
    pub index: Index,
}

/// A request to read old entries for a peer; see [`take_fetches`](crate::Raft::take_fetches).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fetch {
    /// The node that lacks the entries.
    pub peer: NodeId,
    /// The result must begin here.
    pub first: Index,
    /// The result must end here, or earlier.
    pub last: Index,
}

/// One batch of work for the caller.
#[derive(Debug, Default)]
pub struct Ready {
    /// The argument for [`persisted`](crate::Raft::persisted); 0 if nothing needs the disk.
    pub seq: u64,
    /// The hard state to write, if it changed.
    pub hard_state: Option<HardState>,
    /// A snapshot from the leader replaces the whole log and state; written before `entries`.
    pub snapshot: Option<SnapshotMeta>,
    /// The current configuration, if it changed. It may be uncommitted.
    pub membership: Option<Arc<Membership>>,
    /// This node was removed, or has the wrong incarnation. Finish this batch, then stop.
    pub is_removed: bool,
    #[doc(hidden)]
    #[deprecated = "renamed to `is_removed`"]
    pub evicted: bool,
    /// Entries to write. They replace the log from their first index on.
    pub entries: Vec<Entry>,
    /// To be sent immediately.
    pub messages: Vec<Message>,
    /// To be sent when write `seq` is durable.
    pub messages_after_persist: Vec<Message>,
    /// Entries to apply, in order. All of them are durable on this node.
    pub committed: Vec<Entry>,
    /// Reads that may be served.
    pub read_states: Vec<ReadState>,
    /// The new soft state, if it changed.
    pub soft_state: Option<SoftState>,
}

impl Ready {
    pub(crate) fn is_empty(&self) -> bool {
        self.seq == 0
            && self.messages.is_empty()
            && self.committed.is_empty()
            && self.read_states.is_empty()
            && self.soft_state.is_none()
            && self.membership.is_none()
            && !self.is_removed
    }
}
