//! Invariants that debug builds check after every call.

use crate::raft::Raft;
use crate::ready::Role;
use crate::types::{Index, NodeId, Term};

/// The monotonic part of the state, as of the previous call.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Checkpoint {
    term: Term,
    vote: Option<NodeId>,
    committed: Index,
    applied: Index,
}

impl Checkpoint {
    /// Returns the next checkpoint. Panics if an invariant is broken.
    pub fn check(&self, raft: &Raft) -> Checkpoint {
        let Raft { term, vote, ref log, .. } = *raft;
        let now = Checkpoint { term, vote, committed: log.committed, applied: log.applied };
        assert!(now.term >= self.term, "the term fell: {self:?} -> {now:?}");
        assert!(now.committed >= self.committed, "the commit index fell: {self:?} -> {now:?}");
        assert!(now.applied >= self.applied, "the applied index fell: {self:?} -> {now:?}");
        let changed_vote = now.term == self.term && self.vote.is_some() && now.vote != self.vote;
        assert!(!changed_vote, "voted twice in one term: {self:?} -> {now:?}");

        log.check_invariants();
        assert!(log.last_term() <= raft.term, "an entry from the future");
        match raft.role {
            Role::Follower => assert_ne!(raft.leader, Some(raft.id()), "leads without knowing"),
            Role::PreCandidate => assert_eq!(raft.leader, None),
            Role::Candidate => assert_eq!((raft.leader, raft.vote), (None, Some(raft.id()))),
            Role::Leader => {
                assert_eq!((raft.leader, raft.vote), (Some(raft.id()), Some(raft.id())));
                assert_eq!(log.last_term(), raft.term, "no entry opens the term");
            }
        }
        let (_, latest) = log.membership();
        assert_eq!(*latest, raft.membership, "the configuration is stale");
        if raft.role == Role::Leader {
            let others = raft.membership.ids().filter(|&id| id != raft.id());
            assert!(raft.peers.keys().copied().eq(others), "a leader tracks every other member");
            let opened = log.matches(log.committed, raft.term);
            let own = log.term(raft.status().membership_index) == Some(raft.term);
            // Followers may not know yet that the first of two is committed.
            assert!(!own || log.memberships_uncommitted() <= 1, "overlapping membership changes");
            assert!(!own || opened, "a membership change before the term's first commit");
        } else {
            assert!(raft.peers.is_empty(), "only a leader tracks peers");
            assert!(raft.lease_start().is_none(), "a lease without leadership");
        }
        for (id, peer) in &raft.peers {
            assert!(peer.matched < peer.next, "peer {id}: {peer:?}");
            assert!(peer.matched <= log.last_index(), "peer {id}: {peer:?}");
        }
        now
    }
}
