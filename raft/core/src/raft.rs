//! The state machine of one member: elections, replication, commitment, reads.
//!
//! Calls collect their output in fields until [`Raft::ready`]. Only `ready` builds appends, so all
//! proposals between two calls share one message.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::mem;

use bytes::Bytes;

use crate::config::{Config, ConfigError};
use crate::deque::TakeFront;
use crate::invariants::Checkpoint;
use crate::log::{self, Log, LogError};
use crate::membership::{Member, MemberChange, Membership, MembershipError};
use crate::message::{Body, Message, POSITION_MAX};
use crate::outline::Outline;
use crate::progress::{Progress, ProgressState};
use crate::quorum::{Quorum, VoteResult};
use crate::ready::{Fetch, ReadState, Ready, Role, SoftState};
use crate::types::{Entry, EntryKind, HardState, Index, NodeId, SnapshotMeta, Term};

/// Maximum lag of a learner at promotion, in entries: about that of a follower under load. With
/// more, the quorum would wait for the new voter.
const PROMOTION_LAG_MAX: u64 = 4096;

/// The log on disk keeps entries for a peer that is silent for up to this many election timeouts.
const MISSED_CHECKS_MAX: u32 = 20;
/// Old entries count this many times in a peer's window, because only their messages keep them in
/// memory.
const FETCHED_WEIGHT: usize = 4;

/// The peers that get all entries and the commit index. Each variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Broadcast {
    None,
    ExceptBusyLearners,
    All,
}

/// The timeout of a leader's disk write grows by one tick per this many bytes.
const DISK_BYTES_PER_TICK: usize = 512 << 10;

/// The operation needs the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not the leader")]
pub struct NotLeader {
    /// The current leader, if known.
    pub leader: Option<NodeId>,
}

/// The log position of proposals. A change of leader may still discard them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Proposed {
    /// Index of the first proposal.
    pub first_index: Index,
    /// Term of all proposals.
    pub term: Term,
}

/// The error of [`Raft::change_members`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum ChangeError {
    #[error("not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// Also returned during a leadership transfer.
    #[error("the leader has not committed an entry of its term yet")]
    NotReady,
    #[error("another change of members is in progress")]
    UnderWay,
    #[error("node {id} has to catch up first: it has entries up to {matched} of {last_index}")]
    NotCaughtUp { id: NodeId, matched: Index, last_index: Index },
    #[error(transparent)]
    Membership(#[from] MembershipError),
}

/// The error of [`Raft::transfer_leadership`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum TransferError {
    #[error("not the leader")]
    NotLeader { leader: Option<NodeId> },
    #[error("a transfer to node {to} is in progress")]
    UnderWay { to: NodeId },
    #[error("node {to} is not another voter of the group")]
    NotAVoter { to: NodeId },
    #[error("no other voter has responded recently")]
    Nobody,
}

/// A message was rejected, as if it had been lost. The sender or the transport is at fault.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum StepError {
    #[error("message for node {to} arrived at node {id}")]
    Misdelivered { to: NodeId, id: NodeId },
    #[error("message from node {from}, which is not a peer")]
    NotAPeer { from: NodeId },
    #[error("malformed message from node {from}: {reason}")]
    Malformed { from: NodeId, reason: &'static str },
    #[error("nodes {leader} and {from} both lead term {term}")]
    TwoLeaders { term: Term, leader: NodeId, from: NodeId },
    /// This node's disk lost acknowledged entries. Until the leader has sent them again, this
    /// node's vote may elect a leader that lacks them.
    #[error(
        "node {from} counts on entry {commit}, but the log ends at {last_index}; has this node \
         lost data?"
    )]
    LostEntries { from: NodeId, commit: Index, last_index: Index },
    #[error("node {from} acknowledges entry {matched}, but the log ends at {last_index}")]
    AckBeyondLog { from: NodeId, matched: Index, last_index: Index },
}

/// The leader's view of a peer, for display.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct PeerStatus {
    pub id: NodeId,
    /// The last index known to be durable on the peer.
    pub matched: Index,
    pub next: Index,
    pub state: ProgressState,
    /// Whether the peer has responded since the last quorum check.
    pub recent_active: bool,
}

/// A node's state, for display.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Status {
    pub id: NodeId,
    pub incarnation: u64,
    pub role: Role,
    pub term: Term,
    pub vote: Option<NodeId>,
    pub leader: Option<NodeId>,
    pub committed: Index,
    pub applied: Index,
    pub persisted: Index,
    /// The first entry that is not compacted.
    pub first_index: Index,
    pub last_index: Index,
    pub snapshot: SnapshotMeta,
    pub membership: Arc<Membership>,
    /// Index of the entry or snapshot that contains `membership`.
    pub membership_index: Index,
    /// Target of the leadership transfer in progress.
    pub transfer: Option<NodeId>,
    /// Bytes of commands in memory.
    pub log_bytes: u64,
    /// Empty unless this node is the leader.
    pub peers: Vec<PeerStatus>,
}

/// A read that waits for its round of heartbeats.
#[derive(Debug)]
struct PendingRead {
    context: u64,
    index: Index,
    round: u64,
}

/// A leadership transfer in progress.
#[derive(Debug, Clone, Copy)]
struct Transfer {
    to: NodeId,
    /// In ticks.
    elapsed: u32,
    notified: bool,
}

/// One member of a Raft group. The [crate documentation](crate) has the contract.
#[derive(Debug)]
pub struct Raft {
    pub(crate) config: Config,
    /// A copy of the log's latest configuration.
    pub(crate) membership: Arc<Membership>,
    membership_index: Index,
    quorum: Quorum,
    pub(crate) term: Term,
    pub(crate) vote: Option<NodeId>,
    pub(crate) role: Role,
    pub(crate) leader: Option<NodeId>,
    pub(crate) log: Log,
    /// Empty unless this node is the leader.
    pub(crate) peers: BTreeMap<NodeId, Progress>,
    /// Responses to the current campaign or pre-campaign.
    votes: BTreeMap<NodeId, bool>,
    /// Ticks since the election timer was reset, or, on a leader, since the last quorum check.
    election_elapsed: u32,
    /// The randomised timeout; drawn at the first tick after a reset.
    election_timeout: Option<u32>,
    heartbeat_elapsed: u32,
    heartbeat_due: bool,
    /// Leader: which peers get all entries and the commit index with the next `ready`.
    broadcast: Broadcast,
    /// Leader: the latest heartbeat round went to a quorum only.
    is_quorum_round: bool,
    /// Leader: consecutive heartbeat rounds without other traffic.
    idle_rounds: u32,
    /// Follower: ticks added to the election timeout while the leader is quiesced.
    pub(crate) quiesce_grace: u32,
    /// Ticks since the last message from a leader of any term.
    pub(crate) leader_elapsed: u32,
    transfer: Option<Transfer>,
    /// Leader: a `TimeoutNow` of this term may still arrive, after any delay.
    pub(crate) sent_timeout_now: bool,
    /// Leader: an entry that is not durable yet, and the ticks it has waited.
    slow_write: Option<(Index, u32)>,
    /// Leader: nodes to notify when their removal is committed.
    removed_members: Vec<NodeId>,
    membership_changed: bool,
    is_removed: bool,
    /// Reads that wait for the first commit of this term.
    pending_read_index: Vec<u64>,
    /// Sorted by round.
    reads: VecDeque<PendingRead>,
    /// The last heartbeat round sent.
    pub(crate) round: u64,
    /// Rounds that no quorum has acknowledged yet, with their send times.
    pub(crate) rounds: VecDeque<(u64, u64)>,
    /// Send time of the latest round that a quorum has acknowledged.
    lease_start: Option<u64>,
    /// See [`Raft::set_vote_floor`]. Zero if the log never lost entries.
    pub(crate) vote_floor: SnapshotMeta,
    /// See [`Raft::vote_by_incarnation`].
    votes_by_incarnation: bool,
    /// Term and vote as they are on disk.
    pub(crate) durable: (Term, Option<NodeId>),
    /// The hard state of the last write.
    pub(crate) written: HardState,
    reported: SoftState,
    messages: Vec<Message>,
    messages_after_persist: Vec<Message>,
    read_states: Vec<ReadState>,
    fetches: Vec<Fetch>,
    checkpoint: Checkpoint,
}

/// The error of [`Raft::new`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum NewError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Log(#[from] LogError),
}

impl Raft {
    /// Creates a member from its durable state. `entries` follow or overlap `snapshot`, which
    /// counts as applied. `membership` is the configuration at `snapshot`. A joining member passes
    /// defaults and gets its configuration from the leader.
    ///
    /// # Errors
    /// `config` is invalid, or the log is inconsistent.
    pub fn new(
        config: Config,
        hard_state: HardState,
        snapshot: SnapshotMeta,
        membership: Membership,
        entries: Vec<Entry>,
    ) -> Result<Raft, NewError> {
        Raft::with_old_entries(
            config,
            hard_state,
            snapshot,
            membership,
            Outline::default(),
            entries,
        )
    }

    /// As [`new`](Self::new), with the committed entries `old` before `entries`. The caller applies
    /// those after the snapshot from its disk, before any [`Ready::committed`].
    #[doc(hidden)]
    pub fn with_old_entries(
        config: Config,
        hard_state: HardState,
        snapshot: SnapshotMeta,
        membership: Membership,
        old: Outline,
        entries: Vec<Entry>,
    ) -> Result<Raft, NewError> {
        let config = config.with_aliases();
        config.validate()?;
        let log = Log::new(snapshot, membership, old, entries, hard_state)?;
        let (membership_index, membership) = log.membership();
        let membership = Arc::clone(membership);
        let reported = SoftState { role: Role::Follower, leader: None, term: hard_state.term };
        let leader_elapsed = if config.cautious_start { 0 } else { config.election_ticks };
        let mut raft = Raft {
            quorum: membership.quorum(),
            membership,
            membership_index,
            config,
            term: hard_state.term,
            vote: hard_state.vote,
            role: Role::Follower,
            leader: None,
            log,
            peers: BTreeMap::new(),
            votes: BTreeMap::new(),
            election_elapsed: 0,
            election_timeout: None,
            heartbeat_elapsed: 0,
            heartbeat_due: false,
            broadcast: Broadcast::None,
            is_quorum_round: false,
            idle_rounds: 0,
            quiesce_grace: 0,
            leader_elapsed,
            transfer: None,
            sent_timeout_now: false,
            slow_write: None,
            removed_members: Vec::new(),
            membership_changed: true,
            is_removed: false,
            pending_read_index: Vec::new(),
            reads: VecDeque::new(),
            round: 0,
            rounds: VecDeque::new(),
            lease_start: None,
            vote_floor: SnapshotMeta::default(),
            votes_by_incarnation: false,
            durable: (hard_state.term, hard_state.vote),
            written: hard_state,
            reported,
            messages: Vec::new(),
            messages_after_persist: Vec::new(),
            read_states: Vec::new(),
            fetches: Vec::new(),
            checkpoint: Checkpoint::default(),
        };
        raft.check_invariants();
        Ok(raft)
    }

    /// Records that the log had reached `last` before the disk lost entries. This node votes as if
    /// it still had them, and does not campaign until it has caught up. Call this first.
    /// `wal/repair.rs` in `squall-raft` has the safety argument.
    pub fn set_vote_floor(&mut self, last: SnapshotMeta) {
        self.vote_floor = last;
    }

    /// Lets this node vote before it has a configuration, in a group whose first one may have been
    /// written without it. In return a candidate counts only the votes of the disks that its
    /// configuration names: such a disk is a member that lags. All members must call this first.
    pub fn vote_by_incarnation(&mut self) {
        self.votes_by_incarnation = true;
    }

    /// Returns whether the log still lacks entries that the disk lost.
    pub fn is_below_vote_floor(&self) -> bool {
        let SnapshotMeta { index, term } = self.vote_floor;
        (self.log.last_term(), self.log.last_index()) < (term, index)
    }

    /// Returns this node's id.
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// Returns role, leader and term.
    pub fn soft_state(&self) -> SoftState {
        SoftState { role: self.role, leader: self.leader, term: self.term }
    }

    /// Returns the commit index.
    pub fn committed(&self) -> Index {
        self.log.committed
    }

    /// Returns the position of the latest snapshot.
    pub fn snapshot(&self) -> SnapshotMeta {
        self.log.snapshot
    }

    /// Returns the latest configuration in the log, committed or not.
    pub fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    /// Returns whether the configuration is committed and not joint.
    pub fn is_membership_settled(&self) -> bool {
        self.membership_index <= self.log.committed && !self.membership.is_joint()
    }

    /// Returns the send time (`now` of [`ready`](Self::ready)) of the latest heartbeats that a
    /// quorum acknowledged. `None` unless this node is the leader, has committed an entry of its
    /// term, and is not transferring leadership.
    ///
    /// That quorum refuses votes for `election_ticks - 1` whole ticks after the heartbeat. For that
    /// long, minus a margin for clock drift, the caller may serve reads locally.
    pub fn lease_start(&self) -> Option<u64> {
        self.lease_start.filter(|_| self.keeps_lease() && self.has_committed_in_term())
    }

    /// Returns whether a leadership transfer is in progress, which blocks proposals.
    pub fn is_transferring(&self) -> bool {
        self.transfer.is_some()
    }

    /// Returns the first index to keep after a snapshot at `snapshot`. Of the entries that it
    /// covers, at most `entries_max` and `bytes_max` stay. A leader keeps up to `lagging_bytes_max`
    /// for active peers, which could otherwise need one snapshot after another.
    pub fn keep_from(
        &self,
        snapshot: Index,
        entries_max: u64,
        bytes_max: u64,
        lagging_bytes_max: u64,
    ) -> Index {
        let start = self.log.start_of_last(snapshot, entries_max, bytes_max);
        let active = self.peers.values().filter(|peer| peer.recent_active);
        let needed = active.map(Progress::first_needed).min();
        match needed.filter(|needed| *needed < start) {
            Some(needed) => {
                needed.max(self.log.start_of_last(snapshot, u64::MAX, lagging_bytes_max)).min(start)
            }
            None => start,
        }
    }

    /// Returns the term at `index`, or `None` if it is compacted or beyond the log.
    pub fn entry_term(&self, index: Index) -> Option<Term> {
        self.log.term(index)
    }

    /// Returns the entry at `index`, or `None` if it is compacted or beyond the log.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.log.get(index)
    }

    /// Returns committed entries from `first` on: as many as fit in `bytes_max`, but at least one
    /// if there is any. `None` if `first` is compacted.
    pub fn committed_entries(&self, first: Index, bytes_max: usize) -> Option<Vec<Entry>> {
        if first < self.log.first_in_memory() {
            return None;
        }
        let (mut entries, _) = self.log.slice(first, bytes_max);
        entries.truncate(entries.partition_point(|entry| self.is_final(entry.index)));
        Some(entries)
    }

    /// Returns the last position of the log, and its entries after `after`, also those that are not
    /// committed. They are `None` if they have left memory.
    #[doc(hidden)]
    pub fn log_tail(
        &self,
        after: Option<Index>,
        bytes_max: usize,
    ) -> (SnapshotMeta, Option<Vec<Entry>>) {
        let last = SnapshotMeta { index: self.log.last_index(), term: self.log.last_term() };
        let first = after.unwrap_or(last.index).min(last.index) + 1;
        (last, (first >= self.log.first_in_memory()).then(|| self.log.slice(first, bytes_max).0))
    }

    /// Returns the state for display.
    pub fn status(&self) -> Status {
        let peer = |(&id, peer): (&NodeId, &Progress)| PeerStatus {
            id,
            matched: peer.matched,
            next: peer.next,
            state: peer.state,
            recent_active: peer.recent_active,
        };
        Status {
            id: self.config.id,
            incarnation: self.config.incarnation,
            role: self.role,
            term: self.term,
            vote: self.vote,
            leader: self.leader,
            committed: self.log.committed,
            applied: self.log.applied,
            persisted: self.log.persisted,
            first_index: self.log.first_index(),
            last_index: self.log.last_index(),
            snapshot: self.log.snapshot,
            membership: Arc::clone(&self.membership),
            membership_index: self.membership_index,
            transfer: self.transfer.map(|transfer| transfer.to),
            log_bytes: self.log.bytes,
            peers: self.peers.iter().map(peer).collect(),
        }
    }

    // Inputs.

    /// Advances time by one tick. `random` picks the election timeout after a reset, so it must be
    /// uniform and independent between nodes.
    pub fn tick(&mut self, random: u64) {
        self.election_elapsed += 1;
        self.leader_elapsed = self.leader_elapsed.saturating_add(1);
        if self.role == Role::Leader {
            self.tick_leader();
        } else {
            let least = self.config.election_ticks;
            let draw = || least + (random % u64::from(least)) as u32;
            let timeout = *self.election_timeout.get_or_insert_with(draw);
            let timeout = timeout.saturating_add(self.quiesce_grace);
            if (self.election_elapsed >= timeout || self.is_unopposed()) && self.promotable() {
                self.pre_campaign();
            }
        }
        self.check_invariants();
    }

    /// Handles a message from a peer.
    ///
    /// # Errors
    /// The message is invalid. It has no effect, except that its term may have been adopted. With
    /// [`StepError::LostEntries`] this node is at fault.
    pub fn step(&mut self, message: Message) -> Result<(), StepError> {
        let (from, id) = (message.from, self.config.id);
        if message.to != id {
            return Err(StepError::Misdelivered { to: message.to, id });
        }
        if from == id || from == 0 {
            return Err(StepError::NotAPeer { from });
        }
        message.check_shape().map_err(|reason| StepError::Malformed { from, reason })?;
        let result = if let Body::Refused { members_index, id_is_taken } = message.body {
            self.handle_refused(members_index, id_is_taken);
            Ok(())
        } else if self.is_non_member(&message) {
            Ok(())
        } else {
            self.note_incarnation(&message);
            match self.enter_term(&message) {
                true => self.step_in_term(message),
                false => Ok(()),
            }
        };
        self.check_invariants();
        result
    }

    /// Appends one entry per command. The next [`ready`](Self::ready) starts replication.
    ///
    /// # Errors
    /// This node is not the leader, or is transferring leadership.
    pub fn propose(&mut self, commands: Vec<Bytes>) -> Result<Proposed, NotLeader> {
        if self.role != Role::Leader {
            return Err(NotLeader { leader: self.leader });
        }
        if let Some(transfer) = self.transfer {
            // Otherwise the target might never catch up.
            return Err(NotLeader { leader: Some(transfer.to) });
        }
        let first_index = self.log.last_index() + 1;
        for command in commands {
            self.log.push(self.term, EntryKind::Command, command);
        }
        self.check_invariants();
        Ok(Proposed { first_index, term: self.term })
    }

    /// Starts a membership change and returns the index of its first entry. The change is done when
    /// [`is_membership_settled`](Self::is_membership_settled) holds under this leader. A later
    /// leader may finish or undo it.
    ///
    /// # Errors
    /// [`ChangeError`]; nothing has changed.
    pub fn change_members(&mut self, changes: &[MemberChange]) -> Result<Index, ChangeError> {
        self.start_change(|membership| membership.changed(changes))
    }

    /// Starts a change like [`change_members`](Self::change_members), in which these members
    /// replace the voters. The others become learners, and a leader among them then transfers
    /// leadership. Every member must run a release that has this method.
    ///
    /// # Errors
    /// [`ChangeError`]; nothing has changed.
    pub fn replace_voters(&mut self, voters: &[NodeId]) -> Result<Index, ChangeError> {
        self.start_change(|membership| membership.with_voters(voters))
    }

    fn start_change(
        &mut self,
        change: impl FnOnce(&Membership) -> Result<Membership, MembershipError>,
    ) -> Result<Index, ChangeError> {
        if self.role != Role::Leader {
            return Err(ChangeError::NotLeader { leader: self.leader });
        }
        if !self.may_change_members() || self.transfer.is_some() {
            return Err(ChangeError::NotReady);
        }
        if !self.is_membership_settled() {
            return Err(ChangeError::UnderWay);
        }
        let next = change(&self.membership)?;
        let last_index = self.log.last_index();
        for id in next.ids().filter(|id| next.is_voter(*id) && !self.membership.is_voter(*id)) {
            let peer = self.peers.get(&id);
            let matched = peer.map_or(0, |peer| peer.matched);
            let ready = peer
                .is_some_and(|peer| peer.recent_active && peer.state == ProgressState::Replicate);
            // A joining node votes only after it has the configuration with its incarnation.
            let is_named = self.membership.get(id).is_some_and(|member| {
                member.incarnation == peer.map_or(0, |peer| peer.incarnation)
                    && matched >= self.membership_index
            });
            if !ready || !is_named || matched + PROMOTION_LAG_MAX < last_index {
                return Err(ChangeError::NotCaughtUp { id, matched, last_index });
            }
        }
        let index = self.append_membership(&next);
        self.check_invariants();
        Ok(index)
    }

    /// Starts a leadership transfer to `to` or the most up-to-date voter, and returns the target.
    /// Proposals are rejected until the target wins or an election timeout passes.
    ///
    /// # Errors
    /// [`TransferError`]; nothing has changed.
    pub fn transfer_leadership(&mut self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        if self.role != Role::Leader {
            return Err(TransferError::NotLeader { leader: self.leader });
        }
        match self.transfer {
            Some(current) if to.is_none_or(|to| to == current.to) => return Ok(current.to),
            Some(current) => return Err(TransferError::UnderWay { to: current.to }),
            None => {}
        }
        let to = match to {
            Some(to) if to != self.config.id && self.membership.stays_voter(to) => to,
            Some(to) => return Err(TransferError::NotAVoter { to }),
            None => self.successor().ok_or(TransferError::Nobody)?,
        };
        self.transfer = Some(Transfer { to, elapsed: 0, notified: false });
        self.maybe_transfer_leadership();
        self.check_invariants();
        Ok(to)
    }

    /// Steps down after a disk failure, and makes the most up-to-date voter campaign even if it
    /// lacks entries. The caller must still send the messages of [`ready`](Self::ready).
    pub fn step_down(&mut self) {
        if self.role == Role::Leader {
            self.transfer_and_step_down();
        }
        self.check_invariants();
    }

    /// Starts a linearizable read (dissertation, 6.4). [`ready`](Self::ready) returns a
    /// [`ReadState`] with `context` once a quorum has confirmed leadership. Reads between two calls
    /// of `ready` share one heartbeat round. Loss of leadership drops reads silently, so the caller
    /// must fail them when the soft state changes.
    ///
    /// # Errors
    /// This node is not the leader.
    pub fn read_index(&mut self, context: u64) -> Result<(), NotLeader> {
        if self.role != Role::Leader {
            return Err(NotLeader { leader: self.leader });
        }
        if self.knows_read_index() {
            self.start_read(context);
        } else {
            self.pending_read_index.push(context);
        }
        Ok(())
    }

    /// Starts an election without waiting for the timeout, unless this node knows a leader or has
    /// requested votes. For the first leader of a new group.
    pub fn campaign_now(&mut self) {
        if self.leader.is_none() && self.role != Role::Candidate && self.promotable() {
            self.pre_campaign();
        }
        self.check_invariants();
    }

    /// Ends quiescence, because a client cannot reach the leader or uses its lease. A follower
    /// keeps its leader, and campaigns only if no heartbeat arrives within the election timeout.
    pub fn unquiesce(&mut self) {
        if self.role == Role::Leader {
            self.idle_rounds = 0;
        } else if self.quiesce_grace > 0 && self.promotable() {
            match self.campaigns_to_unquiesce() {
                true => self.pre_campaign(),
                false => self.wake_group(),
            }
        }
        self.check_invariants();
    }

    /// Returns whether entries, the commit index or a read's heartbeat are deferred for a peer.
    pub fn has_deferred_peers(&self) -> bool {
        let lacks = |(&id, peer): (&NodeId, &Progress)| {
            let is_behind =
                peer.commit_sent < self.log.committed || peer.next <= self.log.last_index();
            is_behind && !peer.is_paused() && !self.is_busy_learner(id, peer)
        };
        (self.is_quorum_round && !self.reads.is_empty()) || self.peers.iter().any(lacks)
    }

    /// Like [`broadcast`](Self::broadcast), but omits the learners that have yet to acknowledge
    /// entries, and sends all peers a heartbeat if reads wait.
    pub fn flush_deferred(&mut self) {
        self.broadcast = self.broadcast.max(Broadcast::ExceptBusyLearners);
        self.heartbeat_due |= self.is_quorum_round && !self.reads.is_empty();
    }

    /// Makes the next [`ready`](Self::ready) send all entries and the commit index to all peers.
    pub fn broadcast(&mut self) {
        self.broadcast = Broadcast::All;
    }

    /// Reports that the writes up to [`Ready::seq`] `seq` are durable.
    pub fn persisted(&mut self, seq: u64) {
        if let Some(hard_state) = self.log.end_writes(seq) {
            self.durable = (hard_state.term, hard_state.vote);
        }
        match self.role {
            Role::Candidate => self.count_votes(),
            Role::Leader => self.maybe_commit(),
            Role::Follower | Role::PreCandidate => {}
        }
        self.check_invariants();
    }

    /// Reports that the log on disk starts from a durable snapshot at `index`, although the write
    /// of those entries has not ended. They can then be applied. Ignores an uncommitted index.
    pub fn persisted_by_snapshot(&mut self, index: Index) {
        self.log.end_writes_by_snapshot(index);
        self.check_invariants();
    }

    /// Reports that entries up to `index` are applied. Ignores an index that no [`Ready`] had.
    pub fn applied(&mut self, index: Index) {
        self.log.set_applied(index);
        self.check_invariants();
    }

    /// Reports a durable snapshot of applied state, and drops the entries before `keep_from`.
    pub fn compacted(&mut self, snapshot: SnapshotMeta, keep_from: Index) {
        self.log.compact(snapshot, keep_from);
        self.check_invariants();
    }

    /// Reports that a message to `peer` was dropped locally.
    pub fn report_unreachable(&mut self, peer: NodeId) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.unreachable();
        }
    }

    /// Reports the end of a snapshot transfer: `ok` if it is durable on `peer`. Replication to the
    /// peer is paused until this call.
    pub fn report_snapshot(&mut self, peer: NodeId, ok: bool) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.snapshot_ended(ok);
        }
    }

    /// Returns the pending work, if any. `now` is a monotonic time in any unit, used only for
    /// [`lease_start`](Self::lease_start). A stale value is safe.
    #[must_use]
    pub fn ready(&mut self, now: u64) -> Option<Ready> {
        if self.role == Role::Leader {
            self.compose_heartbeats(now);
            self.compose_due_appends();
            self.broadcast = Broadcast::None;
        }
        let (snapshot, entries) = self.log.take_unwritten();
        // A crash may keep the hard state and lose the entries after it. The old entries that they
        // were to replace must not count as committed.
        let before = entries.first().map_or(Index::MAX, |first| first.index - 1);
        let commit = self.log.committed.min(before);
        let hard_state = HardState { term: self.term, vote: self.vote, commit };
        let must_write = !entries.is_empty() || snapshot.is_some() || self.must_persist_vote();
        let mut ready = Ready {
            hard_state: (must_write && hard_state != self.written).then_some(hard_state),
            snapshot,
            entries,
            messages: mem::take(&mut self.messages),
            messages_after_persist: mem::take(&mut self.messages_after_persist),
            read_states: mem::take(&mut self.read_states),
            ..Ready::default()
        };
        if must_write {
            self.written = hard_state;
        } else if !self.log.is_writing() {
            ready.messages.append(&mut ready.messages_after_persist);
        }
        if must_write || !ready.messages_after_persist.is_empty() {
            ready.seq = self.log.begin_write(hard_state);
        }
        ready.committed = self.log.take_committed();
        ready.membership =
            mem::take(&mut self.membership_changed).then(|| Arc::clone(&self.membership));
        ready.set_removed(mem::take(&mut self.is_removed));
        let soft_state = self.soft_state();
        if soft_state != self.reported {
            self.reported = soft_state;
            ready.soft_state = Some(soft_state);
        }
        self.check_invariants();
        (!ready.is_empty()).then_some(ready)
    }

    // Old entries.

    /// Returns the first entry whose command is in memory, or the index after the log.
    #[doc(hidden)]
    pub fn first_in_memory(&self) -> Index {
        self.log.first_in_memory()
    }

    /// Returns the index up to which the log on disk has only committed entries.
    #[doc(hidden)]
    pub fn committed_on_disk(&self) -> Index {
        self.log.committed.min(self.log.persisted)
    }

    /// Frees applied entries, which the caller can read from its disk up to `readable`. The last
    /// `kept_bytes` stay, or up to `lagging_bytes_max` that a peer is about to get.
    #[doc(hidden)]
    #[inline]
    pub fn unload(&mut self, readable: Index, kept_bytes: u64, lagging_bytes_max: u64) {
        if self.log.memory_bytes() <= kept_bytes {
            return;
        }
        let last = readable.min(self.log.applied).min(self.log.persisted);
        let follows = |peer: &&Progress| {
            peer.state == ProgressState::Replicate && peer.next >= self.log.first_in_memory()
        };
        let sent = self.peers.values().filter(follows).map(|peer| peer.next - 1);
        self.log.unload(sent.fold(last, Index::min), kept_bytes);
        self.log.unload(last, kept_bytes.max(lagging_bytes_max));
        self.check_invariants();
    }

    /// Returns the first entry that each responding peer needs.
    #[doc(hidden)]
    pub fn needs_of_peers(&self) -> impl Iterator<Item = (NodeId, Index)> {
        let responding = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.recent_active || peer.missed_checks < MISSED_CHECKS_MAX);
        responding.map(|(id, peer)| (*id, peer.first_needed()))
    }

    /// Takes the reads that [`ready`](Self::ready) has found necessary. Each must end with
    /// [`fetched`](Self::fetched) or [`fetch_failed`](Self::fetch_failed).
    #[doc(hidden)]
    #[inline]
    pub fn take_fetches(&mut self) -> Vec<Fetch> {
        mem::take(&mut self.fetches)
    }

    /// Sends the consecutive entries that were read, if the peer still needs them.
    #[doc(hidden)]
    pub fn fetched(&mut self, fetch: Fetch, mut entries: &[Entry]) {
        if !self.end_fetch(fetch) {
            return;
        }
        while let Some(peer) = self.peers.get_mut(&fetch.peer).filter(|peer| !peer.is_paused())
            && entries.first().is_some_and(|first| first.index == peer.next)
            && let Some(prev_term) = self.log.term(peer.next - 1)
        {
            let (batch, bytes) = log::batch(entries, self.config.append_bytes_max);
            entries = &entries[batch.len()..];
            self.send_append(fetch.peer, prev_term, batch, bytes * FETCHED_WEIGHT);
        }
        self.compose_appends(fetch.peer);
        self.check_invariants();
    }

    /// Sends the snapshot in the place of entries that the disk lacks. If the snapshot precedes
    /// them, the caller must take a new one.
    #[doc(hidden)]
    pub fn fetch_failed(&mut self, fetch: Fetch) {
        if !self.end_fetch(fetch) {
            return;
        }
        if fetch.first <= self.log.snapshot.index {
            self.send_snapshot(fetch.peer);
        } else if let Some(peer) = self.peers.get_mut(&fetch.peer) {
            peer.postpone();
        }
        self.check_invariants();
    }

    /// Returns whether the peer has waited for this read.
    fn end_fetch(&mut self, Fetch { peer, first, .. }: Fetch) -> bool {
        let peer = self.peers.get_mut(&peer);
        peer.is_some_and(|peer| peer.fetching.take_if(|index| *index == first).is_some())
    }

    // Terms and elections.

    /// Adopts a higher term. Returns whether to handle the message.
    fn enter_term(&mut self, message: &Message) -> bool {
        let from = message.from;
        if message.term > self.term {
            match message.body {
                // Otherwise a node that is cut off from the leader would keep disrupting the group
                // (dissertation, 4.2.3).
                Body::PreVote { .. } | Body::Vote { transfer: false, .. }
                    if self.in_leader_lease() =>
                {
                    // End quiescence, so that a later request succeeds if the leader is dead.
                    self.heartbeat_due |= self.is_quiesced();
                    if self.quiesce_grace > 0 {
                        self.expect_heartbeat();
                    }
                    return false;
                }
                // These carry a future term.
                Body::PreVote { .. } | Body::PreVoteReply { granted: true } => {}
                _ => {
                    let leader = message.body.is_from_leader().then_some(from);
                    self.become_follower(message.term, leader);
                }
            }
            return true;
        }
        if message.term < self.term {
            match message.body {
                // A stale leader ignores pre-votes, so it must learn the term from a response.
                Body::Append { .. } | Body::Heartbeat { .. } | Body::InstallSnapshot { .. } => {
                    self.send(from, Body::AppendAccepted { matched: 0 });
                }
                Body::PreVote { .. } => self.send(from, Body::PreVoteReply { granted: false }),
                Body::Vote { .. } => self.send(from, Body::VoteReply { granted: false }),
                _ => {}
            }
            return false;
        }
        true
    }

    fn step_in_term(&mut self, message: Message) -> Result<(), StepError> {
        let Message { from, term, body, .. } = message;
        if body.is_from_leader() {
            self.follow(from)?;
        }
        match body {
            Body::PreVote { last_index, last_term } => {
                let granted = term > self.term && self.may_elect(last_index, last_term);
                let is_behind = !self.is_up_to_date(last_index, last_term);
                if term > self.term && is_behind && self.role == Role::Follower && self.promotable()
                {
                    // The sender also misses the leader but is behind, as deferred peers usually
                    // are. Campaign at the next tick.
                    (self.election_timeout, self.quiesce_grace) =
                        (Some(self.election_elapsed + 1), 0);
                }
                // A grant carries the requested term, a rejection the current one.
                let term = if granted { term } else { self.term };
                self.send_in_term(from, term, Body::PreVoteReply { granted });
            }
            Body::Vote { last_index, last_term, transfer } => {
                if self.can_vote(from, transfer) && self.may_elect(last_index, last_term) {
                    self.vote = Some(from);
                    self.reset_election_timer();
                    self.send_vote(from);
                } else {
                    self.send(from, Body::VoteReply { granted: false });
                }
            }
            Body::PreVoteReply { granted } => {
                // A grant for another term belongs to an earlier campaign.
                if self.role == Role::PreCandidate && (!granted || term == self.term + 1) {
                    self.votes.entry(from).or_insert(granted);
                    self.count_votes();
                }
            }
            Body::VoteReply { granted } => {
                if self.role == Role::Candidate {
                    self.votes.entry(from).or_insert(granted);
                    self.count_votes();
                }
            }
            Body::Append { prev_index, prev_term, entries, commit } => {
                self.handle_append(from, prev_index, prev_term, entries, commit);
            }
            Body::Heartbeat { commit, context, quiesce_ticks } => {
                self.quiesce_grace = quiesce_ticks;
                let last_index = self.log.last_index();
                let _ = self.log.commit_to(commit.min(last_index));
                self.send(from, Body::HeartbeatReply { context });
                if commit > last_index {
                    let (hint_index, hint_term) = (last_index, self.log.last_term());
                    let body = Body::AppendRejected { rejected: commit, hint_index, hint_term };
                    self.send(from, body);
                    return Err(StepError::LostEntries { from, commit, last_index });
                }
            }
            Body::InstallSnapshot { snapshot, members } => {
                self.handle_snapshot(from, snapshot, members)
            }
            Body::TimeoutNow => {
                if self.promotable() {
                    self.campaign(true);
                }
            }
            Body::Refused { .. } => {} // Handled in `step`.
            Body::AppendAccepted { matched } => return self.handle_accepted(from, matched),
            Body::AppendRejected { rejected, hint_index, hint_term } => {
                self.handle_rejected(from, rejected, hint_index, hint_term);
            }
            Body::HeartbeatReply { context } => self.handle_heartbeat_reply(from, context),
        }
        Ok(())
    }

    /// Whether no known configuration includes this node yet. Its vote could form a second group
    /// with another empty node: a joining one, or a wiped one that bootstraps by mistake.
    pub(crate) fn is_joining(&self) -> bool {
        let Config { id, incarnation, joining, .. } = self.config;
        let is_named =
            self.membership.get(id).is_some_and(|member| member.incarnation == incarnation);
        self.vote_floor.index == 0 && (self.membership.is_empty() || (joining && !is_named))
    }

    fn reset_election_timer(&mut self) {
        self.election_elapsed = 0;
        self.election_timeout = None;
    }

    fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        if term > self.term {
            self.term = term;
            self.vote = None;
        }
        self.role = Role::Follower;
        self.leader = leader;
        self.peers.clear();
        self.votes.clear();
        self.pending_read_index.clear();
        self.reads.clear();
        self.rounds.clear();
        self.lease_start = None;
        self.heartbeat_due = false;
        self.idle_rounds = 0;
        self.quiesce_grace = 0;
        self.transfer = None;
        self.sent_timeout_now = false;
        self.slow_write = None;
        self.removed_members.clear();
        self.reset_election_timer();
    }

    /// Accepts `from` as the leader of the current term.
    fn follow(&mut self, from: NodeId) -> Result<(), StepError> {
        if let Some(leader) = self.leader.filter(|&leader| leader != from) {
            return Err(StepError::TwoLeaders { term: self.term, leader, from });
        }
        if self.role != Role::Follower || self.leader.is_none() {
            self.become_follower(self.term, Some(from));
        }
        self.election_elapsed = 0;
        self.leader_elapsed = 0;
        self.quiesce_grace = 0;
        Ok(())
    }

    /// Ends a follower's quiescence. The leader has been silent by agreement, so it gets a whole
    /// election timeout from now on.
    fn expect_heartbeat(&mut self) {
        self.quiesce_grace = 0;
        self.leader_elapsed = 0;
        self.reset_election_timer();
    }

    /// Ends the quiescence of all voters with a pre-vote, whose replies a follower ignores. A live
    /// leader reacts to it with heartbeats.
    fn wake_group(&mut self) {
        self.expect_heartbeat();
        let (last_index, last_term) = (self.log.last_index(), self.log.last_term());
        for peer in self.peer_ids() {
            if self.quorum.contains(peer) && self.term + 1 < POSITION_MAX {
                self.send_in_term(peer, self.term + 1, Body::PreVote { last_index, last_term });
            }
        }
    }

    fn pre_campaign(&mut self) {
        self.become_follower(self.term, None);
        if self.term + 1 >= POSITION_MAX {
            return;
        }
        self.role = Role::PreCandidate;
        let request = |last_index, last_term| Body::PreVote { last_index, last_term };
        self.request_votes(self.term + 1, request);
    }

    /// Whether this follower is the only voter, so that no other node can lead or hold a lease. A
    /// leader that removes itself does both until that change is committed.
    ///
    /// A node without its own vote may be a founder that has lost its disk. It waits, so that the
    /// group's leader can reach it first.
    fn is_unopposed(&self) -> bool {
        self.role == Role::Follower
            && self.vote == Some(self.config.id)
            && self.is_membership_settled()
            && self.membership.ids().all(|id| id == self.config.id || !self.quorum.contains(id))
    }

    /// `transfer`: the leader requested this campaign.
    fn campaign(&mut self, transfer: bool) {
        if self.term + 1 >= POSITION_MAX {
            return;
        }
        self.become_follower(self.term + 1, None);
        self.role = Role::Candidate;
        self.vote = Some(self.config.id);
        let request = |last_index, last_term| Body::Vote { last_index, last_term, transfer };
        self.request_votes(self.term, request);
    }

    fn request_votes(&mut self, term: Term, request: impl Fn(Index, Term) -> Body) {
        self.votes.insert(self.config.id, true);
        let (last_index, last_term) = (self.log.last_index(), self.log.last_term());
        for peer in self.peer_ids() {
            if self.quorum.contains(peer) {
                self.send_in_term(peer, term, request(last_index, last_term));
            }
        }
        self.count_votes();
    }

    fn count_votes(&mut self) {
        match (self.quorum.vote_result(|id| self.votes.get(&id).copied()), self.role) {
            (VoteResult::Won, Role::PreCandidate) => self.campaign(false),
            (VoteResult::Won, _) if self.is_own_vote_durable() => self.become_leader(),
            (VoteResult::Lost, _) => self.become_follower(self.term, None),
            (VoteResult::Won | VoteResult::Pending, _) => {}
        }
    }

    fn become_leader(&mut self) {
        self.become_follower(self.term, Some(self.config.id));
        self.role = Role::Leader;
        self.track_peers(None);
        self.heartbeat_elapsed = 0;
        // A quorum has voted, so the previous leader's lease is over.
        self.leader_elapsed = self.config.election_ticks;
        self.log.push(self.term, EntryKind::Noop, Bytes::new());
    }

    fn tick_leader(&mut self) {
        let is_quiesced = self.is_quiesced();
        if is_quiesced {
            // No heartbeats are sent, so check-quorum must not expect responses.
            self.election_elapsed = 0;
        }
        if self.election_elapsed >= self.config.election_ticks {
            self.election_elapsed = 0;
            let id = self.config.id;
            let active = |voter| {
                Some(voter == id || self.peers.get(&voter).is_some_and(|p| p.recent_active))
            };
            if self.quorum.vote_result(active) != VoteResult::Won {
                self.become_follower(self.term, None);
                return;
            }
            self.peers.values_mut().for_each(Progress::end_quorum_check);
        }
        if let Some(transfer) = &mut self.transfer {
            transfer.elapsed += 1;
            // The target may still win an election, but proposals resume.
            if transfer.elapsed >= self.config.election_ticks {
                self.transfer = None;
                if self.is_demoted() {
                    return self.transfer_and_step_down();
                }
            }
        }
        self.watch_disk();
        self.heartbeat_elapsed += 1;
        let interval =
            if is_quiesced { self.config.quiesce_ticks } else { self.config.heartbeat_ticks };
        if self.heartbeat_elapsed >= interval {
            self.heartbeat_due = true;
        }
    }

    /// Whether all peers have all entries and the commit index, and acknowledged the latest round.
    fn can_quiesce(&self) -> bool {
        let (last, round) = (self.log.last_index(), self.round);
        let knows_all = |peer: &Progress| {
            peer.commit_sent == last && peer.matched == last && peer.round == round
        };
        self.log.committed == last && self.transfer.is_none() && self.peers.values().all(knows_all)
    }

    /// Whether all peers have acknowledged the longer heartbeat interval.
    fn is_quiesced(&self) -> bool {
        self.announced_quiesce_ticks() > 0 && self.can_quiesce()
    }

    fn announced_quiesce_ticks(&self) -> u32 {
        let enough = self.idle_rounds.saturating_mul(self.config.heartbeat_ticks)
            >= self.config.election_ticks;
        if enough { self.config.quiesce_ticks } else { 0 }
    }

    /// The timeout for writing the entries up to `index`. It grows with their size.
    fn write_ticks_max(&self, index: Index) -> u32 {
        let (entries, _) = self.log.slice(self.log.persisted + 1, usize::MAX);
        let pending = entries.iter().take_while(|entry| entry.index <= index);
        let bytes: usize = pending.map(|entry| entry.data.len()).sum();
        self.config.election_ticks.saturating_add((bytes / DISK_BYTES_PER_TICK) as u32)
    }

    /// Transfers leadership if a local write times out while a peer has the entry. A leader applies
    /// only locally durable entries, so its slow disk would delay all clients.
    fn watch_disk(&mut self) {
        self.slow_write = match self.slow_write {
            Some((index, ticks))
                if self.log.persisted < index && ticks < self.write_ticks_max(index) =>
            {
                Some((index, ticks + 1))
            }
            Some((index, _)) if self.log.persisted < index => {
                let better = self.successor().filter(|id| self.matched(*id) >= index);
                if let (Some(to), None) = (better, self.transfer) {
                    self.transfer = Some(Transfer { to, elapsed: 0, notified: false });
                    self.maybe_transfer_leadership();
                }
                None
            }
            _ => (self.log.persisted < self.log.last_index()).then(|| (self.log.last_index(), 0)),
        };
    }

    // Members.

    pub(crate) fn has_committed_in_term(&self) -> bool {
        self.log.matches(self.log.committed, self.term)
    }

    fn append_membership(&mut self, membership: &Membership) -> Index {
        let index = self.log.push(self.term, EntryKind::Members, membership.encode());
        self.adopt_membership();
        index
    }

    /// Switches to the log's latest configuration, if it changed.
    fn adopt_membership(&mut self) {
        let (index, membership) = self.log.membership();
        if index == self.membership_index && Arc::ptr_eq(membership, &self.membership) {
            return;
        }
        self.membership = Arc::clone(membership);
        self.membership_index = index;
        self.quorum = self.membership.quorum();
        self.membership_changed = true;
        if self.role == Role::Leader {
            self.track_peers(Some(self.round));
            let stays =
                self.transfer.is_some_and(|transfer| self.membership.stays_voter(transfer.to));
            self.transfer = self.transfer.filter(|_| stays);
            // A smaller quorum may have been reached already.
            self.confirm_rounds();
        }
    }

    /// Makes `peers` match the membership. `added_after`: the last round; `None` on a new leader.
    fn track_peers(&mut self, added_after: Option<u64>) {
        let next = self.initial_next_index();
        let Config { id, inflight_messages_max, inflight_bytes_max, .. } = self.config;
        let gone = self.peers.keys().filter(|peer| !self.membership.contains(**peer));
        self.removed_members.extend(gone);
        self.peers.retain(|&peer, _| self.membership.contains(peer));
        for peer in self.membership.ids().filter(|&peer| peer != id) {
            self.peers.entry(peer).or_insert_with(|| {
                self.heartbeat_due |= added_after.is_some();
                let mut peer = Progress::new(next, inflight_messages_max, inflight_bytes_max);
                peer.added_after = added_after;
                peer
            });
        }
    }

    /// Whether to drop a message because its sender is not the member with that id.
    ///
    /// Responses count towards quorums, so they must come from the member. A request may come from
    /// a newer configuration, which only the leader can rule out.
    fn is_non_member(&mut self, message: &Message) -> bool {
        let asks = matches!(message.body, Body::PreVote { .. } | Body::Vote { .. });
        let is_vote = matches!(message.body, Body::PreVoteReply { .. } | Body::VoteReply { .. });
        let is_unbound = |member: &Member| member.incarnation == 0;
        let is_void = match self.votes_by_incarnation {
            true => is_vote && self.membership.get(message.from).is_some_and(is_unbound),
            false => asks && self.is_joining(),
        };
        if is_void {
            return true;
        }
        let added_after = self.peers.get(&message.from).and_then(|peer| peer.added_after);
        let is_before_addition = added_after.is_some_and(
            |round| !matches!(message.body, Body::HeartbeatReply { context } if context > round),
        );
        // An earlier leader may have given the id to another node since. A granted pre-vote
        // carries the term that it is for, and was sent before that term.
        let is_before_term = message.term < self.term
            || matches!(message.body, Body::PreVoteReply { granted: true });
        let may_be_of_predecessor = is_before_addition || is_before_term;
        if self.membership.admits(message.from, message.incarnation) {
            if let Some(peer) = self.peers.get_mut(&message.from)
                && !peer.has_arrived
                && message.body.is_reply()
            {
                if may_be_of_predecessor {
                    return true;
                }
                peer.has_arrived = true;
            }
            // The first incarnation that responded will be bound. Do not mix in another one.
            let heard = self.peers.get(&message.from).map_or(0, |peer| peer.incarnation);
            let is_other = heard != 0 && message.incarnation != 0 && message.incarnation != heard;
            return is_other && message.body.is_reply();
        }
        let leads = self.role == Role::Leader && self.membership_index <= self.log.committed;
        // The refusal goes to the node that has the id now. Only the response to a heartbeat for
        // that member proves that the sender is there.
        let id_is_taken = self.membership.contains(message.from);
        let is_at_members_address = matches!(message.body, Body::HeartbeatReply { .. })
            && message.term == self.term
            && !may_be_of_predecessor;
        if leads && (asks || message.body.is_reply()) && (!id_is_taken || is_at_members_address) {
            let members_index = self.membership_index;
            self.send(message.from, Body::Refused { members_index, id_is_taken });
        }
        message.body.is_reply() || (leads && asks)
    }

    /// Handles a leader's refusal, which may date from before this node was added.
    fn handle_refused(&mut self, members_index: Index, id_is_taken: bool) {
        if self.membership.is_empty() && !id_is_taken {
            // This node is joining. The message was for an earlier member with its id.
            return;
        }
        let rightful = self.membership.admits(self.config.id, self.config.incarnation);
        self.is_removed |= members_index > self.membership_index
            || (members_index == self.membership_index && !rightful);
    }

    fn note_incarnation(&mut self, message: &Message) {
        if let Some(peer) = self.peers.get_mut(&message.from).filter(|_| message.body.is_reply()) {
            peer.incarnation = message.incarnation;
        }
    }

    /// Leaves a committed joint configuration, or binds newly seen incarnations.
    fn maybe_advance_membership(&mut self) {
        if self.membership_index > self.log.committed || !self.has_committed_in_term() {
            return;
        }
        if self.membership.is_joint() {
            let next = self.membership.left();
            self.append_membership(&next);
            return;
        }
        let heard = |id: NodeId| match id == self.config.id {
            true => self.config.incarnation,
            false => self.peers.get(&id).map_or(0, |peer| peer.incarnation),
        };
        let unbound = self.membership.iter().filter(|(_, member, _)| member.incarnation == 0);
        let bound: Vec<(NodeId, u64)> = unbound
            .map(|(id, ..)| (id, heard(id)))
            .filter(|(_, incarnation)| *incarnation != 0)
            .collect();
        if !bound.is_empty() {
            let next = self.membership.bound(&bound);
            self.append_membership(&next);
        }
    }

    // Leadership transfer.

    /// The most up-to-date voter, preferably a recently active one.
    fn successor(&self) -> Option<NodeId> {
        let stays = self.peers.iter().filter(|(id, _)| self.membership.stays_voter(**id));
        // Each quorum check clears `recent_active`.
        let active = stays.filter(|(_, peer)| peer.recent_active || peer.matched > 0);
        active.max_by_key(|(_, peer)| (peer.recent_active, peer.matched)).map(|(id, _)| *id)
    }

    /// Sends `TimeoutNow` once the target has the whole log.
    fn maybe_transfer_leadership(&mut self) {
        let Some(transfer) = self.transfer.filter(|transfer| !transfer.notified) else { return };
        if self.matched(transfer.to) == self.log.last_index() {
            self.send(transfer.to, Body::TimeoutNow);
            self.sent_timeout_now = true;
            self.transfer = Some(Transfer { notified: true, ..transfer });
        }
    }

    fn transfer_and_step_down(&mut self) {
        if let Some(to) = self.successor() {
            self.send(to, Body::TimeoutNow);
        }
        self.become_follower(self.term, None);
    }

    // The follower's side of replication.

    fn handle_append(
        &mut self,
        from: NodeId,
        prev_index: Index,
        prev_term: Term,
        entries: Vec<Entry>,
        commit: Index,
    ) {
        let committed = self.log.committed;
        if prev_index < committed {
            // The message is stale, or the leader is probing below the commit index.
            let matched = self.index_to_acknowledge(committed);
            self.send_after_persist(from, Body::AppendAccepted { matched });
            return;
        }
        if !self.has_previous(prev_index, prev_term) {
            let rejected = prev_index;
            let (hint_index, hint_term) =
                self.log.agree_at_most(prev_index.min(self.log.last_index()), prev_term);
            // Committed entries match on all nodes, so the leader need not probe below them.
            let (hint_index, hint_term) = match self.log.term(committed) {
                Some(term) if hint_index < committed => (committed, term),
                _ => (hint_index, hint_term),
            };
            self.send(from, Body::AppendRejected { rejected, hint_index, hint_term });
            return;
        }
        let matched = prev_index + entries.len() as u64;
        if let Some(first_new) = entries.iter().position(|entry| self.is_new(entry)) {
            // This replaces nothing committed, because `prev_index >= committed`.
            self.log.replace_suffix(entries.into_iter().skip(first_new));
            self.adopt_membership();
        }
        let _ = self.log.commit_to(self.follower_commit(commit, matched));
        self.send_accepted(from, self.index_to_acknowledge(matched));
    }

    fn handle_snapshot(&mut self, from: NodeId, snapshot: SnapshotMeta, members: Membership) {
        if snapshot.index > self.log.committed {
            if self.log.matches(snapshot.index, snapshot.term) {
                // The log already contains the snapshot's entries: keep the suffix.
                let _ = self.log.commit_to(snapshot.index);
            } else {
                self.install(snapshot, members);
                self.adopt_membership();
            }
        }
        self.send_after_persist(from, Body::AppendAccepted { matched: self.log.committed });
    }

    // The leader's side of replication.

    fn handle_accepted(&mut self, from: NodeId, matched: Index) -> Result<(), StepError> {
        let (first_index, last_index) = (self.log.first_index(), self.log.last_index());
        let Some(peer) = self.peers.get_mut(&from) else { return Ok(()) };
        if matched > last_index {
            return Err(StepError::AckBeyondLog { from, matched, last_index });
        }
        peer.recent_active = true;
        if peer.accepted(matched, first_index) {
            self.maybe_commit();
            self.maybe_transfer_leadership();
        }
        Ok(())
    }

    fn handle_rejected(
        &mut self,
        from: NodeId,
        rejected: Index,
        hint_index: Index,
        hint_term: Term,
    ) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        peer.recent_active = true;
        let (agree_max, _) = self.log.agree_at_most(hint_index, hint_term);
        // A current rejection moves `next`, and `ready` sends the next probe.
        let _ = peer.refused(rejected, agree_max);
    }

    fn handle_heartbeat_reply(&mut self, from: NodeId, context: u64) {
        let last_index = self.log.last_index();
        let Some(peer) = self.peers.get_mut(&from) else { return };
        peer.heartbeat_acknowledged(last_index);
        peer.round = peer.round.max(context.min(self.round));
        self.confirm_rounds();
    }

    fn maybe_commit(&mut self) {
        let reached = self.quorum.reached(|voter| self.durable_index(voter));
        if self.may_commit(reached) && self.log.commit_to(reached) {
            for context in mem::take(&mut self.pending_read_index) {
                self.queue_read(context, self.round + 1);
            }
            self.notify_removed();
        }
        if self.role == Role::Leader {
            self.maybe_advance_membership();
        }
    }

    /// Notifies removed members once their removal is committed. A leader that is removed or
    /// demoted steps down then (dissertation, 4.2.2).
    ///
    /// A follower cannot infer its removal from its log: a later entry may add it again.
    fn notify_removed(&mut self) {
        let members_index = self.membership_index;
        if members_index > self.log.committed {
            return;
        }
        for peer in mem::take(&mut self.removed_members) {
            // If this is lost, a voter campaigns and is refused again.
            self.send(peer, Body::Refused { members_index, id_is_taken: false });
        }
        if !self.membership.admits(self.config.id, self.config.incarnation) {
            self.is_removed = true;
            self.transfer_and_step_down();
        } else if self.is_demoted() && self.transfer.is_none() {
            // It stays a member, so it can wait until its successor has the whole log.
            self.transfer = self.successor().map(|to| Transfer { to, elapsed: 0, notified: false });
            self.maybe_transfer_leadership();
        }
    }

    /// Whether a committed change has made this leader a learner.
    fn is_demoted(&self) -> bool {
        !self.membership.is_voter(self.config.id) && self.is_membership_settled()
    }

    pub(crate) fn matched(&self, id: NodeId) -> Index {
        self.peers.get(&id).map_or(0, |peer| peer.matched)
    }

    pub(crate) fn queue_read(&mut self, context: u64, round: u64) {
        self.reads.push_back(PendingRead { context, index: self.log.committed, round });
    }

    /// Releases the reads and renews the lease for the rounds that a quorum has acknowledged.
    pub(crate) fn confirm_rounds(&mut self) {
        let confirmed = self.quorum.reached(|voter| self.acknowledged_round(voter));
        while let Some(read) = self.reads.take_front_if(|read| read.round <= confirmed) {
            self.read_states.push(ReadState { context: read.context, index: read.index });
        }
        while let Some((_, sent)) = self.rounds.take_front_if(|(round, _)| *round <= confirmed) {
            self.lease_start = Some(self.renewed_lease_start(sent));
        }
    }

    // Outgoing messages.

    fn compose_heartbeats(&mut self, now: u64) {
        let asked = self.reads.back().is_some_and(|read| read.round > self.round);
        let due = mem::take(&mut self.heartbeat_due);
        if !due && !asked {
            return;
        }
        self.idle_rounds =
            if !asked && self.can_quiesce() { self.idle_rounds.saturating_add(1) } else { 0 };
        self.round += 1;
        self.rounds.push_back((self.round, now));
        self.confirm_rounds(); // A single voter needs no response.
        self.is_quorum_round = !due;
        let asked = if self.is_quorum_round {
            self.quickest_quorum()
        } else {
            self.heartbeat_elapsed = 0;
            self.peer_ids()
        };
        let quiesce_ticks = self.announced_quiesce_ticks();
        for id in asked {
            let commit = self.heartbeat_commit(id);
            self.send(id, Body::Heartbeat { commit, context: self.round, quiesce_ticks });
        }
    }

    /// The fewest peers that form a quorum with this node, by latest acknowledged round. Periodic
    /// heartbeats go to all peers, which replaces slow ones.
    fn quickest_quorum(&self) -> Vec<NodeId> {
        let mut ids = self.peer_ids();
        ids.sort_by_key(|id| Reverse(self.peers.get(id).map_or(0, |peer| peer.round)));
        let suffices = |&count: &usize| self.has_quorum_with(|voter| ids[..count].contains(&voter));
        let count = (0..ids.len()).find(suffices).unwrap_or(ids.len());
        ids.truncate(count);
        ids
    }

    /// Whether this node and the peers that satisfy the predicate form a quorum.
    fn has_quorum_with(&self, is_included: impl Fn(NodeId) -> bool) -> bool {
        let vote = |voter| Some(voter == self.config.id || is_included(voter));
        self.quorum.vote_result(vote) == VoteResult::Won
    }

    /// The peers whose entries can wait, because those ahead of them form a quorum with this node.
    fn deferred_peers(&self) -> Vec<NodeId> {
        if self.broadcast == Broadcast::All || self.transfer.is_some() || self.peers.is_empty() {
            return Vec::new();
        }
        if self.broadcast == Broadcast::ExceptBusyLearners {
            let busy = self.peers.iter().filter(|(id, peer)| self.is_busy_learner(**id, peer));
            return busy.map(|(id, _)| *id).collect();
        }
        let follows = |peer: &Progress| {
            peer.state == ProgressState::Replicate && !peer.resend && !peer.is_paused()
        };
        let mut ahead: Vec<(Reverse<Index>, NodeId)> = self
            .peers
            .iter()
            .filter(|(_, peer)| follows(peer))
            .map(|(&id, peer)| (Reverse(peer.matched), id))
            .collect();
        ahead.sort_unstable();
        let suffices = |&count: &usize| {
            self.has_quorum_with(|voter| ahead[..count].iter().any(|(_, id)| *id == voter))
        };
        let count = (0..=ahead.len()).find(suffices).unwrap_or(ahead.len());
        ahead[count..].iter().map(|(_, id)| *id).collect()
    }

    /// No commit waits for a learner, so it gets one batch per round trip. If a message is lost,
    /// the response to a heartbeat ends the wait.
    fn is_busy_learner(&self, id: NodeId, peer: &Progress) -> bool {
        let awaits_acknowledgement =
            peer.state == ProgressState::Replicate && !peer.resend && peer.matched + 1 < peer.next;
        awaits_acknowledgement && !self.membership.is_voter(id)
    }

    fn compose_due_appends(&mut self) {
        if !self.peers.values().any(|peer| self.needs_append(peer)) {
            return;
        }
        let deferred = self.deferred_peers();
        // Not `peer_ids`, which would allocate several times for each entry.
        for peer in Arc::clone(&self.membership).ids() {
            if peer != self.config.id && !deferred.contains(&peer) {
                self.compose_appends(peer);
            }
        }
    }

    fn needs_append(&self, peer: &Progress) -> bool {
        let is_wanted = peer.state == ProgressState::Probe
            || peer.resend
            || peer.next <= self.log.last_index()
            || (self.broadcast != Broadcast::None && peer.commit_sent < self.log.committed);
        is_wanted && !peer.is_paused()
    }

    /// Sends `id` the entries it lacks, as far as its window allows.
    fn compose_appends(&mut self, id: NodeId) {
        while self.peers.get(&id).is_some_and(|peer| self.needs_append(peer)) {
            let Some(peer) = self.peers.get_mut(&id) else { return };
            let Some(prev_term) = self.log.term(peer.next - 1) else {
                // The entry before `next` is compacted. Only an active peer gets a snapshot.
                if peer.recent_active {
                    self.send_snapshot(id);
                }
                return;
            };
            // A probe among the old entries is empty, so a dead peer causes no read.
            let last_old = self.log.first_in_memory() - 1;
            if peer.next <= last_old && peer.state == ProgressState::Replicate {
                peer.fetching = Some(peer.next);
                return self.fetches.push(Fetch { peer: id, first: peer.next, last: last_old });
            }
            let (entries, bytes) = self.log.slice(peer.next, self.config.append_bytes_max);
            self.send_append(id, prev_term, entries, bytes);
        }
    }

    /// Sends a peer its next entries, which take `bytes` of its window.
    fn send_append(&mut self, id: NodeId, prev_term: Term, entries: Vec<Entry>, bytes: usize) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let (prev_index, commit) = (peer.next - 1, self.log.committed);
        peer.sent_append(prev_index + entries.len() as u64, bytes);
        peer.commit_sent = commit;
        // An append ends the follower's quiescence.
        self.idle_rounds = 0;
        self.send(id, Body::Append { prev_index, prev_term, entries, commit });
    }

    fn send_snapshot(&mut self, id: NodeId) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let snapshot = self.log.snapshot;
        peer.sent_snapshot(snapshot.index);
        let members = self.log.membership_at(snapshot.index).as_ref().clone();
        self.send(id, Body::InstallSnapshot { snapshot, members });
    }

    pub(crate) fn send(&mut self, to: NodeId, body: Body) {
        self.send_in_term(to, self.term, body);
    }

    fn send_in_term(&mut self, to: NodeId, term: Term, body: Body) {
        let Config { id: from, incarnation, .. } = self.config;
        self.messages.push(Message { from, to, incarnation, term, body });
    }

    pub(crate) fn send_after_persist(&mut self, to: NodeId, body: Body) {
        let Config { id: from, incarnation, .. } = self.config;
        let term = self.term;
        self.messages_after_persist.push(Message { from, to, incarnation, term, body });
    }

    /// The other members, in ascending order.
    fn peer_ids(&self) -> Vec<NodeId> {
        self.membership.ids().filter(|&id| id != self.config.id).collect()
    }

    fn check_invariants(&mut self) {
        if cfg!(debug_assertions) {
            self.checkpoint = self.checkpoint.check(self);
        }
    }
}
