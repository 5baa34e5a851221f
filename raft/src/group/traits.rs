//! What the user of a group brings: the replicated state, the way to the peers, and the log (normally the [`Wal`]).

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::incoming::SnapshotHeader;
use crate::core::types::{Entry, HardState, Index, NodeId, SnapshotMeta, Term};
use crate::core::{Membership, Message, SoftState};
use crate::wal::{Identity, Wal, WalError};

/// The replicated state. It is owned by one activity, which calls it in log order.
///
/// The state must be a function of the commands applied, and of nothing else: no clock, no randomness, no
/// iteration order that differs between processes.
///
/// A call that can compute for more than a few milliseconds must do so in
/// [`offload_if`](crate::offload_if). The group does that for [`restore`](Self::restore).
pub trait StateMachine: Send + 'static {
    /// A read.
    type Query: Send + 'static;
    /// The answer to a command or a read.
    type Output: Send + 'static;

    /// Returns the size of the stack on which the machine is called.
    fn stack_bytes() -> usize
    where
        Self: Sized,
    {
        squall_fiber::STACK_BYTES_DEFAULT
    }

    /// These commands are applied next, unless the group stops. Whoever has much in memory can fetch together what each of them needs.
    /// Default: nothing.
    fn expect<'a>(&mut self, commands: impl Iterator<Item = &'a Bytes>) {
        let _ = commands;
    }

    /// The same for reads that are answered next.
    fn expect_queries<'a>(&mut self, queries: impl Iterator<Item = &'a Self::Query>) {
        let _ = queries;
    }

    /// Applies the committed command at `index`. What comes out goes to the proposer, if it waits on this node.
    ///
    /// # Errors
    /// This node cannot apply what others can, because their release is newer: the group stops here, for the states would differ from now on.
    fn apply(&mut self, index: Index, term: Term, command: &Bytes) -> io::Result<Self::Output>;

    /// Answers a read from the current state.
    fn query(&mut self, query: Self::Query) -> Self::Output;

    /// A view of the state as it is now, taken without delay: applying goes on while another activity writes it.
    fn snapshot(&mut self) -> Box<dyn SnapshotView>;

    /// Replaces the whole state by what a view has written, on this node or another.
    ///
    /// # Errors
    /// The content cannot be read or understood. The state is as it was before.
    fn restore(&mut self, content: &mut dyn Read) -> io::Result<()>;
}

/// The state at one index, to be written out.
pub trait SnapshotView: Send {
    /// Writes all of it.
    ///
    /// # Errors
    /// Those of `out` are to be passed on.
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()>;
}

/// What became of messages that were given to a [`Transport`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Sent {
    /// All are on their way; they may still be lost.
    Queued,
    /// Some were dropped: the peer is not connected, or its queue is full.
    Dropped,
}

/// The way to the peers. What arrives goes to [`GroupHandle::receive`](super::GroupHandle::receive) and its siblings.
pub trait Transport: Send + Sync + 'static {
    /// Queues messages, in order.
    ///
    /// # Blocking
    /// Must not: a queue that is full drops. Raft repeats what matters.
    fn send(&self, to: NodeId, messages: Vec<Message>) -> Sent;

    /// The group has these members from now on, this node perhaps not among them: where they are reached is in their addresses. Called
    /// before the first message to any of them. Default: nothing.
    ///
    /// # Blocking
    /// Must not.
    fn members_changed(&self, members: &Membership) {
        let _ = members;
    }

    /// Whether a peer has reported a full disk. The log keeps no entries for it: a snapshot may be
    /// smaller. Default: false.
    fn is_disk_full(&self, peer: NodeId) -> bool {
        let _ = peer;
        false
    }

    /// Starts to send a snapshot file; the receiver is given the header, the chunks, and the end
    /// ([`GroupHandle::begin_snapshot`](super::GroupHandle::begin_snapshot) and so on).
    ///
    /// # Blocking
    /// Must not: an activity of the transport's own does the work, and reports.
    fn send_snapshot(&self, to: NodeId, transfer: SnapshotTransfer);
}

/// A snapshot on its way to a peer. Dropped without [`SnapshotTransfer::finish`], it counts as failed and is tried again.
pub struct SnapshotTransfer {
    /// What the receiver must know first.
    pub header: SnapshotHeader,
    /// The file, to be sent as it is from its beginning.
    pub file: File,
    report: Option<Box<dyn FnOnce(bool) + Send>>,
}

impl SnapshotTransfer {
    pub(super) fn new(
        header: SnapshotHeader,
        file: File,
        report: impl FnOnce(bool) + Send + 'static,
    ) -> SnapshotTransfer {
        SnapshotTransfer { header, file, report: Some(Box::new(report)) }
    }

    /// The receiver's `finish_snapshot` succeeded.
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

/// What a member found on its disk when it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveredState {
    /// Term and vote.
    pub hard_state: HardState,
    /// Which disk it is.
    pub incarnation: u64,
    /// It was started to be taken into a group: it has no vote before a configuration names its disk.
    pub joining: bool,
    /// The last entry that it had before its disk was harmed; zeroes if it never was. It votes as if it still had it.
    pub vote_floor: SnapshotMeta,
}

/// Watches members from inside, for simulations and tests: what several members do can be compared, which no member can. It is called
/// by the members' own activities, and must not wait.
pub trait Observer: std::fmt::Debug + Send + Sync {
    /// A member has another part, leader or term.
    fn role_changed(&self, node: NodeId, state: SoftState);

    /// A member starts, with this on its disk. Default: nothing.
    fn recovers(&self, node: NodeId, found: RecoveredState) {
        let _ = (node, found);
    }

    /// A member tells a candidate that it votes for it. Default: nothing.
    fn votes(&self, node: NodeId, candidate: NodeId, term: Term) {
        let _ = (node, candidate, term);
    }

    /// Whether a member votes for nobody now, because it leads or has just heard who does; said whenever it has done something. Default:
    /// nothing.
    fn in_leader_lease(&self, node: NodeId, withholds: bool) {
        let _ = (node, withholds);
    }

    /// A member that leads in `term` tells another to take over, for whom all vote at once. Default: nothing.
    fn hands_over(&self, node: NodeId, term: Term) {
        let _ = (node, term);
    }

    /// A member is about to make a write to its log, the one of number `seq`: the first entry and all behind it replace what stood there;
    /// with a snapshot, which may overlap them, they are the whole log. With the number 0 as it starts: then it is what it found.
    fn writes(&self, node: NodeId, seq: u64, snapshot: Option<SnapshotMeta>, entries: &[Entry]);

    /// A member's disk has all writes up to this number, it says. Default: nothing.
    fn synced(&self, node: NodeId, seq: u64) {
        let _ = (node, seq);
    }

    /// Reports that a member removes its data to make space for the snapshot at `offered`.
    /// Default: nothing.
    fn discards(&self, node: NodeId, offered: Index) {
        let _ = (node, offered);
    }

    /// Reports the configuration in force after a write to the log. Default: nothing.
    fn uses_members(&self, node: NodeId, members: &Membership) {
        let _ = (node, members);
    }

    /// A member takes the entries up to `index` for committed.
    fn commits(&self, node: NodeId, index: Index);

    /// The last entry that anybody takes for committed: what a read has to see that begins now. Default 0.
    fn committed(&self) -> Index {
        0
    }

    /// A read was answered from the state after `seen`, and [`committed`](Self::committed) was `wanted` when it began. Default: nothing.
    fn reads(&self, node: NodeId, wanted: Index, seen: Index) {
        let _ = (node, wanted, seen);
    }

    /// Whether so many members are free to vote that somebody else could be elected at once while `node` leads. Default: false.
    fn may_be_replaced(&self, node: NodeId) -> bool {
        let _ = node;
        false
    }

    /// A member relies on its lease, though just before it [could be replaced](Self::may_be_replaced). Default: nothing.
    fn lease_is_wrong(&self, node: NodeId) {
        let _ = node;
    }

    /// A member is about to apply an entry.
    fn applies(&self, node: NodeId, entry: &Entry);

    /// A member has taken a snapshot in place of its state, also as it starts: it has applied all up to there.
    fn restored(&self, node: NodeId, snapshot: SnapshotMeta);

    /// Whether the state after the entry at `index` is to be shown.
    fn wants_state(&self, node: NodeId, index: Index) -> bool;

    /// A member's state after the entry at `index`, as in a snapshot.
    fn state(&self, node: NodeId, index: Index, content: &[u8]);
}

/// Tells an [`Observer`], if there is one, whether the answer to a read has in it what it must. Made when the read begins.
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

    /// The read is answered from the state after this entry.
    pub fn saw(self, index: Index) {
        if let Some(begun) = self.0 {
            begun.observer.reads(begun.node, begun.wanted, index);
        }
    }
}

/// Where the log is kept. One activity owns it. Any error but [`WalError::NoSpace`] is fatal: what is on disk is not known any more.
pub trait LogStore: Send + 'static {
    /// Appends; an entry at or below the last index replaces everything from there on. Not durable before [`LogStore::sync`].
    ///
    /// # Errors
    /// The write failed.
    fn append(&mut self, hard_state: Option<&HardState>, entries: &[Entry])
    -> Result<(), WalError>;

    /// Makes everything appended durable.
    ///
    /// # Errors
    /// The sync failed.
    fn sync(&mut self) -> Result<(), WalError>;

    /// Notes durably that `snapshot` stands for the log up to its index, and gives up the entries before `keep_from`.
    ///
    /// # Errors
    /// The write failed.
    fn compact(&mut self, snapshot: SnapshotMeta, keep_from: Index) -> Result<(), WalError>;

    /// Starts anew after an installed snapshot; durable when it returns.
    ///
    /// # Errors
    /// The write failed.
    fn reset(&mut self, snapshot: SnapshotMeta, hard_state: HardState) -> Result<(), WalError>;

    /// Starts anew from nothing, promising to get everything up to `last` again; durable when it returns.
    ///
    /// # Errors
    /// The write failed.
    fn forget(&mut self, last: SnapshotMeta) -> Result<(), WalError>;

    /// Whether it has its reserve for when the disk is full.
    fn has_reserve(&self) -> bool;

    /// Makes the reserve anew if there is room, and returns whether it is there.
    ///
    /// # Errors
    /// The write failed.
    fn make_reserve(&mut self) -> Result<bool, WalError>;

    /// Bytes on disk.
    fn size_bytes(&self) -> u64;

    /// Continues in a new file, so that a compaction can remove the current one. Default: nothing.
    ///
    /// # Errors
    /// The write failed.
    fn close_segment(&mut self) -> Result<(), WalError> {
        Ok(())
    }

    /// Frees space that the log holds for later writes. Default: nothing.
    ///
    /// # Errors
    /// The removal failed.
    fn release_space(&mut self) -> Result<(), WalError> {
        Ok(())
    }

    /// Returns the directory and owner of a [`Wal`] that is to be scrubbed. Default: none.
    fn location(&self) -> Option<(PathBuf, Identity)> {
        None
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

    fn location(&self) -> Option<(PathBuf, Identity)> {
        Some(Wal::location(self))
    }
}
