//! Messages between members. The transport encodes them.

use alloc::vec::Vec;

use crate::membership::Membership;
use crate::types::{Entry, EntryKind, Index, NodeId, SnapshotMeta, Term};

/// Exclusive limit of terms and indices from peers or disks, so that `+ 1` cannot overflow.
pub(crate) const POSITION_MAX: u64 = u64::MAX / 2;

/// One message from one member to another.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Message {
    pub from: NodeId,
    pub to: NodeId,
    /// The sender's incarnation (see [`Member`](crate::Member)); 0 if it has none.
    pub incarnation: u64,
    /// The sender's term. A pre-vote and its grant carry the term of the planned campaign.
    pub term: Term,
    pub body: Body,
}

/// The type and payload of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Body {
    /// Polls the voters before raising the term, so that a node that cannot win disrupts nothing.
    PreVote {
        last_index: Index,
        last_term: Term,
    },
    PreVoteReply {
        granted: bool,
    },
    /// RequestVote of the paper.
    Vote {
        last_index: Index,
        last_term: Term,
        /// The leader requested this campaign, so voters ignore its lease.
        transfer: bool,
    },
    VoteReply {
        granted: bool,
    },
    /// AppendEntries of the paper. Without entries it is a probe or updates `commit`.
    Append {
        prev_index: Index,
        prev_term: Term,
        entries: Vec<Entry>,
        commit: Index,
    },
    /// The follower's durable log matches the leader's up to and including `matched`.
    AppendAccepted {
        matched: Index,
    },
    AppendRejected {
        /// The `prev_index` that did not match.
        rejected: Index,
        /// The highest index at which the logs may still match.
        hint_index: Index,
        /// The follower's term at `hint_index`.
        hint_term: Term,
    },
    Heartbeat {
        /// The leader's commit index, capped at the follower's `matched`.
        commit: Index,
        /// The round number, which the response repeats.
        context: u64,
        /// Ticks until the next heartbeat if the leader quiesces, otherwise 0.
        quiesce_ticks: u32,
    },
    HeartbeatReply {
        context: u64,
    },
    /// On the leader, makes the caller send the snapshot's bytes. On the follower, the caller steps
    /// this message once those bytes are durable.
    InstallSnapshot {
        snapshot: SnapshotMeta,
        members: Membership,
    },
    /// Makes the receiver campaign immediately (dissertation, 3.10).
    TimeoutNow,
    /// The receiver is not a member: it was removed, or has the wrong incarnation.
    Refused {
        /// Index of the committed configuration that excludes the receiver.
        members_index: Index,
        /// Another incarnation has the receiver's id. If false, a joining node may yet be added.
        id_is_taken: bool,
    },
}

impl Body {
    /// Whether only a leader of the message's term sends this.
    pub(crate) fn is_from_leader(&self) -> bool {
        matches!(
            self,
            Body::Append { .. }
                | Body::Heartbeat { .. }
                | Body::InstallSnapshot { .. }
                | Body::TimeoutNow
        )
    }

    pub(crate) fn is_reply(&self) -> bool {
        matches!(
            self,
            Body::PreVoteReply { .. }
                | Body::VoteReply { .. }
                | Body::AppendAccepted { .. }
                | Body::AppendRejected { .. }
                | Body::HeartbeatReply { .. }
        )
    }
}

impl Message {
    /// Runs the checks that need no local state. A correct peer always passes.
    pub(crate) fn check_shape(&self) -> Result<(), &'static str> {
        let small = |positions: &[u64]| positions.iter().all(|&p| p < POSITION_MAX);
        let fits = match &self.body {
            Body::PreVote { last_index, last_term } | Body::Vote { last_index, last_term, .. } => {
                small(&[*last_index, *last_term])
            }
            Body::Append { prev_index, prev_term, entries, commit } => {
                let mut index = *prev_index;
                let mut term = *prev_term;
                if !small(&[index, term, *commit])
                    || index.saturating_add(entries.len() as u64) >= POSITION_MAX
                {
                    return Err("position out of range");
                }
                for entry in entries {
                    if entry.index != index + 1 {
                        return Err("entries are not consecutive");
                    }
                    if entry.term < term || entry.term > self.term {
                        return Err("entry terms are not in order");
                    }
                    if entry.kind == EntryKind::Members && Membership::decode(&entry.data).is_none()
                    {
                        return Err("a configuration that cannot be read");
                    }
                    index = entry.index;
                    term = entry.term;
                }
                true
            }
            Body::AppendAccepted { matched } => small(&[*matched]),
            Body::AppendRejected { rejected, hint_index, hint_term } => {
                small(&[*rejected, *hint_index, *hint_term])
            }
            Body::Heartbeat { commit, .. } => small(&[*commit]),
            Body::InstallSnapshot { members, .. } if members.is_empty() => {
                return Err("a snapshot without members");
            }
            Body::InstallSnapshot { snapshot, .. } => {
                if snapshot.index == 0 || snapshot.term == 0 || snapshot.term > self.term {
                    return Err("impossible snapshot position");
                }
                small(&[snapshot.index, snapshot.term])
            }
            Body::Refused { members_index, .. } => small(&[*members_index]),
            Body::PreVoteReply { .. }
            | Body::VoteReply { .. }
            | Body::HeartbeatReply { .. }
            | Body::TimeoutNow => true,
        };
        if !fits || self.term == 0 || self.term >= POSITION_MAX {
            return Err("position out of range");
        }
        Ok(())
    }
}
