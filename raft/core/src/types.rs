//! Plain data types shared by the core, the WAL and the group.

use bytes::Bytes;

/// A member of the group; unique in the cluster for ever, never 0.
pub type NodeId = u64;
/// A position in the replicated log; the first entry has index 1, index 0 is "before the log".
pub type Index = u64;
/// An election term; 0 is "before the first election".
pub type Term = u64;

/// The type of an entry's payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    /// A command for the state machine.
    Command,
    /// A new leader's first entry, which establishes the commit index (Raft paper, 8).
    Noop,
    /// An [encoded](crate::Membership::encode) configuration. It takes effect when appended.
    Members,
}

/// One slot of the replicated log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Entry {
    pub index: Index,
    pub term: Term,
    pub kind: EntryKind,
    pub data: Bytes,
}

/// The state that must be durable before a node responds (Raft paper, figure 2).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term this node has seen.
    pub term: Term,
    /// The candidate it voted for in that term.
    pub vote: Option<NodeId>,
    /// A committed index. Only a hint that speeds up a restart.
    pub commit: Index,
}

/// The position of the last entry that a snapshot includes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct SnapshotMeta {
    pub index: Index,
    pub term: Term,
}

impl Entry {
    /// Returns index and term.
    pub fn position(&self) -> SnapshotMeta {
        SnapshotMeta { index: self.index, term: self.term }
    }
}

impl SnapshotMeta {
    /// Returns the more up-to-date position: by term, then by index (Raft paper, 5.4.1).
    #[must_use]
    pub fn later(self, other: SnapshotMeta) -> SnapshotMeta {
        if (other.term, other.index) > (self.term, self.index) { other } else { self }
    }
}
