//! The traits that a group's user implements: state machine, transport, log and observer.

use std::any::Any;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::incoming::SnapshotHeader;
use super::sizes::StateSize;
pub use squall_raft_core::SnapshotView;

use crate::core::types::{Entry, HardState, Index, NodeId, SnapshotMeta, Term};
use crate::core::{Membership, Message, Outline, PeerStatus, SoftState};
use crate::snapshot::StateFile;
use crate::wal::{EntryReader, Identity, Wal, WalError};

/// The replicated state. The applier owns it and calls it in log order.
///
/// The state must depend only on the commands, not on clocks, randomness or hash order.
///
/// A call that can compute for more than a few milliseconds must do so in
/// [`offload_if`](squall_fiber::offload_if). The group does that for [`restore`](Self::restore).
#[allow(unused_variables, reason = "the defaults ignore their arguments")]
pub trait StateMachine: Send + 'static {
    /// A read request.
    type Query: Send + 'static;
    /// The result of a command or read.
    type Output: Send + 'static;

    /// Returns the stack size of the applier.
    fn stack_bytes() -> usize
    where
        Self: Sized,
    {
        squall_fiber::STACK_BYTES_DEFAULT
    }

    /// Announces the next commands, so that their data can be prefetched.
    fn expect<'a>(&mut self, commands: impl Iterator<Item = &'a Bytes>) {}

    /// Announces the next reads, so that their data can be prefetched.
    fn expect_queries<'a>(&mut self, queries: impl Iterator<Item = &'a Self::Query>) {}

    /// Applies a committed command. The result goes to the proposer, if it is on this node.
    ///
    /// # Errors
    /// The command needs a newer release. The group stops, because the replicas would diverge.
    fn apply(&mut self, index: Index, term: Term, command: &Bytes) -> io::Result<Self::Output>;

    /// As [`apply`](Self::apply), on the node that has proposed the command with
    /// [`propose_parsed`](super::GroupHandle::propose_parsed). It must change the state alike.
    ///
    /// # Errors
    /// As for `apply`.
    fn apply_parsed(
        &mut self,
        index: Index,
        term: Term,
        command: &Bytes,
        parsed: Box<dyn Any + Send>,
    ) -> io::Result<Self::Output> {
        self.apply(index, term, command)
    }

    /// Runs a read on the current state.
    fn query(&mut self, query: Self::Query) -> Self::Output;

    /// Returns whether a snapshot may replace the log now. If not, the group tries again later.
    fn may_snapshot(&self) -> bool {
        true
    }

    /// Returns a cheap view of the current state, which another task writes concurrently.
    fn snapshot(&mut self) -> Box<dyn SnapshotView>;

    /// Replaces the state with what a view has written, on any node.
    ///
    /// # Errors
    /// The content is unreadable or invalid. The state must be unchanged.
    fn restore(&mut self, content: &mut dyn Read) -> io::Result<()>;

    /// Wraps a view of the present state that becomes a file, and so replaces a part of the log.
    #[doc(hidden)]
    fn before_save(&mut self, view: Box<dyn SnapshotView>) -> Box<dyn SnapshotView> {
        view
    }

    /// Returns the size of the state, by which snapshots become rarer. Follows each batch.
    #[doc(hidden)]
    fn size(&self) -> StateSize {
        StateSize::default()
    }

    /// Returns itself if it leaves a part of its state in the snapshot files.
    #[doc(hidden)]
    fn file_backed(&mut self) -> Option<&mut dyn FileBacked> {
        None
    }
}

/// A state machine that reads from its snapshot files while it runs. The group calls these methods
/// for the snapshots on disk, in place of those of [`StateMachine`].
#[doc(hidden)]
pub trait FileBacked: Send {
    /// Returns whether [`tidy`](Self::tidy) still works on the last file. The next view waits.
    fn is_adopting(&self) -> bool;

    /// Returns the view for the next file. [`saved`](Self::saved) follows before the next call.
    fn view_to_save(&mut self) -> Box<dyn SnapshotView>;

    /// Receives the durable file of that view; `None` if it was not written.
    fn saved(&mut self, file: Option<StateFile>);

    /// Frees the state before a peer's snapshot replaces it: two may not fit in memory. The group
    /// stops if that fails.
    fn discard(&mut self);

    /// Replaces the state with `content`, which `file` has, too.
    ///
    /// # Errors
    /// The content is unreadable or invalid. The state must be unchanged.
    fn restore_from(&mut self, content: &mut dyn Read, file: StateFile) -> io::Result<()>;

    /// Does a short step of the work that no job waits for. Returns whether more is left.
    fn tidy(&mut self) -> bool;

    /// Returns whether a replay must wait, because neither memory nor the disk has room.
    fn is_full(&self) -> bool {
        false
    }
}

/// The result of [`Transport::send`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Sent {
    /// All messages are queued. They may still be lost.
    Queued,
    /// Some were dropped: the peer is not connected, or its queue is full.
    Dropped,
}

/// Sends to peers. Incoming messages go to [`GroupHandle::receive`](super::GroupHandle::receive).
/// No method may block.
#[allow(unused_variables, reason = "the defaults ignore their arguments")]
pub trait Transport: Send + Sync + 'static {
    /// Queues messages in order, or drops them if the queue is full. Raft retransmits.
    fn send(&self, to: NodeId, messages: Vec<Message>) -> Sent;

    /// Announces new members before the first message to them. They may exclude this node.
    fn members_changed(&self, members: &Membership) {}

    /// Announces that [`GroupHandle::leader`](super::GroupHandle::leader) has a new value.
    fn leader_changed(&self) {}

    /// Returns whether a peer has reported a full disk. The log keeps no entries for such a peer,
    /// because a snapshot may be smaller.
    fn is_disk_full(&self, peer: NodeId) -> bool {
        false
    }

    /// Starts a task that sends a snapshot file. The peer passes it to
    /// [`GroupHandle::begin_snapshot`](super::GroupHandle::begin_snapshot) and the related calls.
    fn send_snapshot(&self, to: NodeId, transfer: SnapshotTransfer);
}

/// An outgoing snapshot. Dropping it without [`finish`](Self::finish) causes a retry.
pub struct SnapshotTransfer {
    /// Sent before the file.
    pub header: SnapshotHeader,
    /// Sent unchanged, from offset 0.
    pub file: File,
    pub(super) report: Option<Box<dyn FnOnce(bool) + Send>>,
}

impl SnapshotTransfer {
    /// Reports that the receiver's `finish_snapshot` succeeded.
    pub fn finish(mut self) {
        self.end(true);
    }

    fn end(&mut self, ok: bool) {
        if let Some(report) = self.report.take() {
            report(ok);
        }
    }
}

impl Drop for SnapshotTransfer {
    fn drop(&mut self) {
        self.end(false);
    }
}

/// A member's state at its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct RecoveredState {
    pub hard_state: HardState,
    pub incarnation: u64,
    /// See [`Config::joining`](crate::core::Config::joining).
    pub joining: bool,
    /// See [`Recovered::vote_floor`](crate::wal::Recovered::vote_floor).
    pub vote_floor: SnapshotMeta,
}

/// Lets simulations and tests check invariants across members. The members' tasks call it, so it
/// must not block.
#[allow(unused_variables, reason = "the defaults ignore their arguments")]
pub trait Observer: std::fmt::Debug + Send + Sync {
    /// Returns the observer for another group of the same node; see
    /// [`StartOptions::group`](super::StartOptions::group). Default: none.
    fn of_group(&self, group: u8) -> Option<Arc<dyn Observer>> {
        None
    }

    /// Returns whether the group's messages are lost, while those of other groups arrive.
    fn drops_messages(&self) -> bool {
        false
    }

    /// Reports a new role, leader or term.
    fn role_changed(&self, node: NodeId, state: SoftState) {
        #[allow(deprecated)]
        self.part(node, state);
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `role_changed`"]
    fn part(&self, node: NodeId, state: SoftState) {}

    /// Reports a member's start.
    fn recovers(&self, node: NodeId, found: RecoveredState) {}

    /// Reports a granted vote as it is sent.
    fn votes(&self, node: NodeId, candidate: NodeId, term: Term) {}

    /// Reports after each batch of events whether the member refuses votes.
    fn in_leader_lease(&self, node: NodeId, withholds: bool) {
        #[allow(deprecated)]
        self.withholds_votes(node, withholds);
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `in_leader_lease`"]
    fn withholds_votes(&self, node: NodeId, withholds: bool) {}

    /// Reports that the leader of `term` sends `TimeoutNow`.
    fn hands_over(&self, node: NodeId, term: Term) {}

    /// Announces write `seq`. `entries` replace the log from their first index on; with `snapshot`,
    /// which may overlap them, they are the whole log. Write 0 is the recovered log.
    fn writes(&self, node: NodeId, seq: u64, snapshot: Option<SnapshotMeta>, entries: &[Entry]);

    /// Reports that the writes up to `seq` are durable.
    fn synced(&self, node: NodeId, seq: u64) {}

    /// Reports that a member removes its data to make space for the snapshot at `offered`.
    fn discards(&self, node: NodeId, offered: Index) {}

    /// Reports that the entries before `first` have left memory. The member's own segments have
    /// those up to `written`.
    #[doc(hidden)]
    fn unloads(&self, node: NodeId, first: Index, written: Index) {}

    /// Reports the old entries that a member has read from its disk.
    #[doc(hidden)]
    fn reads_old(&self, node: NodeId, entries: &[Entry]) {}

    /// Reports that a member drops entries for which its disk would have room.
    #[doc(hidden)]
    fn compacts(&self, node: NodeId, dropped: Range<Index>, peers: &[PeerStatus]) {}

    /// Reports that the group's user makes a snapshot due before the writes have paid for it.
    #[doc(hidden)]
    fn hastens_snapshot(&self, node: NodeId) {}

    /// Reports the current configuration after a write to the log.
    fn uses_members(&self, node: NodeId, members: &Membership) {}

    /// Reports a member's commit index.
    fn commits(&self, node: NodeId, index: Index);

    /// Returns the highest commit index of any member, which a new read must see.
    fn committed(&self) -> Index {
        0
    }

    /// Reports that a read saw index `seen`. [`committed`](Self::committed) was `wanted` before it.
    fn reads(&self, node: NodeId, wanted: Index, seen: Index) {}

    /// Returns whether enough members would vote now to replace the leader `node`.
    fn may_be_replaced(&self, node: NodeId) -> bool {
        false
    }

    /// Reports that a member used its lease while it [could be replaced](Self::may_be_replaced).
    fn lease_is_wrong(&self, node: NodeId) {}

    /// Announces that a member applies an entry.
    fn applies(&self, node: NodeId, entry: &Entry);

    /// Reports that a member has restored a snapshot, also at its start.
    fn restored(&self, node: NodeId, snapshot: SnapshotMeta);

    /// Returns whether to call [`state`](Self::state) for `index`.
    fn wants_state(&self, node: NodeId, index: Index) -> bool;

    /// Reports a member's state at `index`, in snapshot encoding.
    fn state(&self, node: NodeId, index: Index, content: &[u8]);
}

/// Lets an [`Observer`] check that a read is not stale. Created when the read starts.
#[derive(Debug, Default)]
pub struct ReadCheck(Option<Box<Begun>>);

#[derive(Debug)]
struct Begun {
    observer: Arc<dyn Observer>,
    node: NodeId,
    wanted: Index,
}

impl ReadCheck {
    pub(super) fn new(node: NodeId, observer: Option<&Arc<dyn Observer>>) -> ReadCheck {
        let begun = |observer: &Arc<dyn Observer>| {
            Box::new(Begun { observer: Arc::clone(observer), node, wanted: observer.committed() })
        };
        ReadCheck(observer.map(begun))
    }

    /// Reports the applied index that the read saw.
    pub fn saw(self, index: Index) {
        if let Some(begun) = self.0 {
            begun.observer.reads(begun.node, begun.wanted, index);
        }
    }
}

/// The durable log, normally a [`Wal`]. Every error except [`WalError::NoSpace`] stops the group.
pub trait LogStore: Send + 'static {
    /// Replaces the log from the first entry's index on. Not durable before [`LogStore::sync`].
    fn append(&mut self, hard_state: Option<&HardState>, entries: &[Entry])
    -> Result<(), WalError>;

    /// Makes everything appended durable.
    fn sync(&mut self) -> Result<(), WalError>;

    /// Records `snapshot` durably and drops the entries before `keep_from`.
    fn compact(&mut self, snapshot: SnapshotMeta, keep_from: Index) -> Result<(), WalError>;

    /// Restarts the log durably after an installed snapshot.
    fn reset(&mut self, snapshot: SnapshotMeta, hard_state: HardState) -> Result<(), WalError>;

    /// Empties the log durably, with `last` as the vote floor.
    fn forget(&mut self, last: SnapshotMeta) -> Result<(), WalError>;

    /// Returns whether the reserve for a full disk exists.
    fn has_reserve(&self) -> bool;

    /// Recreates the reserve if there is free space. Returns whether it exists.
    fn make_reserve(&mut self) -> Result<bool, WalError>;

    /// Returns the bytes in use on disk.
    fn size_bytes(&self) -> u64;

    /// Continues in a new file, so that a compaction can remove the current one.
    fn close_segment(&mut self) -> Result<(), WalError> {
        Ok(())
    }

    /// Frees preallocated space.
    fn release_space(&mut self) -> Result<(), WalError> {
        Ok(())
    }

    /// Returns when the next [`LogStore::sync`] is due even without appends. Default: never.
    fn sync_due(&self) -> Option<Instant> {
        None
    }

    /// Makes the log independent of a [`Journal`](crate::wal::Journal), before it is closed.
    fn leave_journal(&mut self) -> Result<(), WalError> {
        Ok(())
    }

    /// Returns the directory and owner of a [`Wal`] that is to be scrubbed. Default: none.
    fn location(&self) -> Option<(PathBuf, Identity)> {
        None
    }

    /// Returns a reader of the written entries. Without one they all stay in memory.
    #[doc(hidden)]
    fn reader(&self) -> Option<Arc<EntryReader>> {
        None
    }

    /// Returns the committed entries that precede the recovered ones.
    #[doc(hidden)]
    fn old_at_open(&self) -> Outline {
        Outline::default()
    }
}

impl LogStore for Wal {
    fn append(
        &mut self,
        hard_state: Option<&HardState>,
        entries: &[Entry],
    ) -> Result<(), WalError> {
        Wal::append(self, hard_state, entries)
    }

    fn sync(&mut self) -> Result<(), WalError> {
        Wal::sync(self)
    }

    fn compact(&mut self, snapshot: SnapshotMeta, keep_from: Index) -> Result<(), WalError> {
        Wal::compact(self, snapshot, keep_from)
    }

    fn reset(&mut self, snapshot: SnapshotMeta, hard_state: HardState) -> Result<(), WalError> {
        Wal::reset(self, snapshot, hard_state)
    }

    fn forget(&mut self, last: SnapshotMeta) -> Result<(), WalError> {
        Wal::forget(self, last)
    }

    fn has_reserve(&self) -> bool {
        Wal::has_reserve(self)
    }

    fn make_reserve(&mut self) -> Result<bool, WalError> {
        Wal::make_reserve(self)
    }

    fn size_bytes(&self) -> u64 {
        Wal::size_bytes(self)
    }

    fn close_segment(&mut self) -> Result<(), WalError> {
        Wal::close_segment(self)
    }

    fn release_space(&mut self) -> Result<(), WalError> {
        Wal::release_space(self)
    }

    fn sync_due(&self) -> Option<Instant> {
        self.flush_due()
    }

    fn leave_journal(&mut self) -> Result<(), WalError> {
        self.flush()
    }

    fn location(&self) -> Option<(PathBuf, Identity)> {
        Some(Wal::location(self))
    }

    fn reader(&self) -> Option<Arc<EntryReader>> {
        Some(Arc::clone(&self.reader))
    }

    fn old_at_open(&self) -> Outline {
        self.old_at_open.clone()
    }
}
