//! The decisions that Raft's safety depends on, one function each.
//!
//! A `plant!` line is the wrong decision of a [planted bug](crate::planted). Skip these lines to
//! read the algorithm: only the `planted-bugs` build runs them, and no other file has any.

use crate::bugs::{Bug, planted};
use crate::types::{Entry, Index, NodeId, SnapshotMeta, Term};
use crate::{Body, Membership, Raft, Role};

/// Returns `$wrong` from the enclosing function if one of the bugs is active.
macro_rules! plant {
    ($($bug:ident)|+ $(if $guard:expr)? => $wrong:expr) => {
        if ($(planted(Bug::$bug))||+) $(&& $guard)? {
            return $wrong;
        }
    };
}

/// Any two majorities share a voter.
pub(crate) fn majority(voters: usize) -> usize {
    plant!(SmallQuorum => voters.div_ceil(2).max(2) - 1);
    voters / 2 + 1
}

pub(crate) fn needs_outgoing_majority(membership: &Membership) -> bool {
    plant!(ChangeInOneStep => false);
    membership.is_joint()
}

/// Compares incarnations, of which 0 is unknown.
pub(crate) fn is_same_disk(bound: u64, claimed: u64) -> bool {
    plant!(WipedMemberCounts => true);
    bound == claimed || bound == 0 || claimed == 0
}

/// A configuration ends when its entry is truncated.
pub(crate) fn is_rolled_back(membership_index: Index, last_kept: Index) -> bool {
    plant!(CutConfigurationStays => false);
    membership_index > last_kept
}

impl Raft {
    /// Whether no later leader can replace the entry, so that it may leave the cluster.
    pub(crate) fn is_final(&self, index: Index) -> bool {
        plant!(UncommittedEntriesArchived => true);
        index <= self.committed()
    }
}

// Elections.
impl Raft {
    /// Whether this node may campaign.
    pub(crate) fn promotable(&self) -> bool {
        let is_voter = !self.is_joining() && self.log.may_vote(self.config.id);
        plant!(DamagedLogLeads => is_voter);
        is_voter && !self.is_below_vote_floor()
    }

    /// Returns whether this node refuses votes because a leader's lease may depend on it. Neither a
    /// higher term nor a restart ends that period.
    pub fn in_leader_lease(&self) -> bool {
        plant!(VoteWithinLease => self.role == Role::Leader);
        let lease_ticks = self.config.election_ticks.saturating_add(self.quiesce_grace);
        self.role == Role::Leader || self.leader_elapsed < lease_ticks
    }

    /// The silence of a quiesced leader shows nothing, so a client's request must not depose it.
    pub(crate) fn campaigns_to_unquiesce(&self) -> bool {
        plant!(TopologyDeposes => true);
        false
    }

    /// One vote per term. Another message may have raised the term during the old leader's lease.
    pub(crate) fn can_vote(&self, candidate: NodeId, transfer: bool) -> bool {
        plant!(VoteTwice => true);
        let is_free = self.vote.map_or(self.leader.is_none(), |vote| vote == candidate);
        is_free && (transfer || !self.in_leader_lease())
    }

    /// The election restriction (Raft paper, 5.4.1).
    pub(crate) fn may_elect(&self, last_index: Index, last_term: Term) -> bool {
        plant!(VoteForShorterLog => true);
        self.is_up_to_date(last_index, last_term)
    }

    /// Whether a log with this last entry reaches both the local log and the vote floor.
    pub(crate) fn is_up_to_date(&self, last_index: Index, last_term: Term) -> bool {
        let reaches_log = (last_term, last_index) >= (self.log.last_term(), self.log.last_index());
        plant!(DamagedLogLeads => reaches_log);
        reaches_log && (last_term, last_index) >= (self.vote_floor.term, self.vote_floor.index)
    }

    /// A new term or vote needs a write. The commit index is a hint, and waits for the next one.
    pub(crate) fn must_persist_vote(&self) -> bool {
        plant!(VotesNotPersisted => false);
        (self.term, self.vote) != (self.written.term, self.written.vote)
    }

    pub(crate) fn send_vote(&mut self, to: NodeId) {
        plant!(VoteBeforeSync => self.send(to, Body::VoteReply { granted: true }));
        self.send_after_persist(to, Body::VoteReply { granted: true });
    }

    /// Without this, a node could crash and win the same term again with another log.
    pub(crate) fn is_own_vote_durable(&self) -> bool {
        plant!(OwnVoteBeforeSync | VotesNotPersisted => true);
        self.durable == (self.term, Some(self.config.id))
    }
}

// Replication, on a follower.
impl Raft {
    /// The consistency check of AppendEntries (Raft paper, 5.3).
    pub(crate) fn has_previous(&self, prev_index: Index, prev_term: Term) -> bool {
        plant!(NoPreviousCheck => prev_index <= self.log.last_index());
        self.log.matches(prev_index, prev_term)
    }

    /// Whether the leader's entry extends the log or replaces a conflicting one.
    pub(crate) fn is_new(&self, entry: &Entry) -> bool {
        plant!(KeepConflictingSuffix => entry.index > self.log.last_index());
        !self.log.matches(entry.index, entry.term)
    }

    /// Entries after `matched` may be an old leader's, so they are not committed.
    pub(crate) fn follower_commit(&self, leader_commit: Index, matched: Index) -> Index {
        plant!(CommitBeyondMatch => leader_commit.min(self.log.last_index()));
        leader_commit.min(matched)
    }

    /// Entries after `matched` are not acknowledged either.
    pub(crate) fn index_to_acknowledge(&self, matched: Index) -> Index {
        plant!(AckOwnLog => self.log.last_index());
        matched
    }

    pub(crate) fn send_accepted(&mut self, to: NodeId, matched: Index) {
        plant!(AckBeforeSync => self.send(to, Body::AppendAccepted { matched }));
        self.send_after_persist(to, Body::AppendAccepted { matched });
    }

    /// A snapshot replaces log and configuration, but not the vote.
    pub(crate) fn install(&mut self, snapshot: SnapshotMeta, members: Membership) {
        plant!(InstallKeepsMembers => self.log.restore(snapshot, (*self.membership).clone()));
        self.log.restore(snapshot, members);
        plant!(VoteLostOnInstall => self.vote = None);
    }
}

// Replication and reads, on the leader.
impl Raft {
    /// An earlier start is slow but correct. Two planted bugs of followers need it to do harm.
    pub(crate) fn initial_next_index(&self) -> Index {
        plant!(AckOwnLog | CommitBeyondMatch => self.log.first_index());
        self.log.last_index() + 1
    }

    /// The index up to which `voter` counts as a replica.
    pub(crate) fn durable_index(&self, voter: NodeId) -> Index {
        plant!(LeaderCountsItselfEarly if voter == self.config.id => self.log.last_index());
        plant!(LearnerCounts if voter != self.config.id => {
            let learners = self.peers.keys().filter(|id| !self.membership.is_voter(**id));
            learners.map(|id| self.matched(*id)).fold(self.matched(voter), Index::max)
        });
        if voter == self.config.id { self.log.persisted } else { self.matched(voter) }
    }

    /// Counting replicas commits only entries of the current term (Raft paper, figure 8).
    pub(crate) fn may_commit(&self, index: Index) -> bool {
        plant!(CommitByCount => true);
        self.log.matches(index, self.term)
    }

    /// A heartbeat has no consistency check, so it commits only what is known to match.
    pub(crate) fn heartbeat_commit(&self, peer: NodeId) -> Index {
        plant!(HeartbeatCommitsUnmatched => self.log.committed);
        self.log.committed.min(self.matched(peer))
    }

    /// Before its first commit, a leader's change may compete with one of an earlier leader (the
    /// single-server change bug, raft-dev, 2015).
    pub(crate) fn may_change_members(&self) -> bool {
        plant!(ChangeInOneStep => true);
        self.has_committed_in_term()
    }

    /// A new leader's commit index may lag behind its predecessor's (dissertation, 6.4).
    pub(crate) fn knows_read_index(&self) -> bool {
        plant!(EarlyRead => true);
        self.has_committed_in_term()
    }

    /// Only heartbeats sent after a read can confirm it.
    pub(crate) fn start_read(&mut self, context: u64) {
        plant!(ReadJoinsOldRound => {
            self.queue_read(context, self.round);
            self.confirm_rounds();
        });
        self.queue_read(context, self.round + 1);
    }

    pub(crate) fn acknowledged_round(&self, voter: NodeId) -> u64 {
        plant!(ReadWithoutQuorum => self.round);
        match voter == self.config.id {
            true => self.round,
            false => self.peers.get(&voter).map_or(0, |peer| peer.round),
        }
    }

    /// A lease starts when the acknowledged round was `sent`, however late the responses are.
    pub(crate) fn renewed_lease_start(&self, sent: u64) -> u64 {
        plant!(LeaseFromAnswer => self.rounds.back().map_or(sent, |(_, latest)| *latest));
        sent
    }

    /// Voters ignore the lease for the target of a transfer.
    pub(crate) fn keeps_lease(&self) -> bool {
        plant!(LeaseKeptInTransfer => true);
        !self.is_transferring() && !self.sent_timeout_now
    }
}
