//! Configurations and their transitions. `raft.rs` decides when a change may start.
//!
//! The log stores whole configurations, not differences, so replaying an entry is idempotent.
//!
//! Every change of voters uses joint consensus (dissertation, 4.3). This avoids the special cases
//! of single-server changes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::quorum::{Majority, Quorum, VoteResult};
use crate::rules;
use crate::types::NodeId;

/// The first byte of an encoded configuration.
const VERSION: u8 = 1;
/// Bounds the allocation that a damaged length can cause.
pub const ADDRESS_BYTES_MAX: usize = 1024;
/// The quorum code is designed for small groups.
pub const MEMBERS_MAX: usize = 127;

const IS_VOTER: u8 = 1;
const IS_OUTGOING: u8 = 2;
/// Only together with `IS_OUTGOING` alone.
const IS_DEMOTED: u8 = 4;

/// The identity and address of a member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Member {
    /// Identifies the member's disk: a random number drawn when its log was created. 0 until the
    /// leader binds it. After that, a node with another incarnation is not this member.
    pub incarnation: u64,
    /// Opaque to Raft. At most 1,024 bytes.
    pub address: Bytes,
}

/// A member's role in a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerRole {
    /// Votes before and after any change in progress.
    Voter,
    /// Receives the log and does not vote.
    Learner,
    /// Votes only in the new half of a joint configuration.
    Incoming,
    /// Votes only in the old half of a joint configuration, and is removed or a learner after it.
    Outgoing,
}

/// One step of a membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum MemberChange {
    /// Adds a learner. With `incarnation` 0, the first incarnation that responds is bound.
    AddLearner { id: NodeId, address: Bytes, incarnation: u64 },
    /// Makes a learner a voter.
    Promote { id: NodeId },
    /// Removes a voter or learner.
    Remove { id: NodeId },
}

impl MemberChange {
    /// Returns the affected member.
    #[must_use]
    pub fn id(&self) -> NodeId {
        match self {
            MemberChange::AddLearner { id, .. }
            | MemberChange::Promote { id }
            | MemberChange::Remove { id } => *id,
        }
    }
}

/// An invalid membership change. The caller is at fault.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe variants and fields")]
pub enum MembershipError {
    #[error("node id 0 is not allowed")]
    ZeroId,
    #[error("node {id} is a member already; to replace it, remove it first")]
    AlreadyMember { id: NodeId },
    #[error("node {id} is not a member")]
    NotAMember { id: NodeId },
    #[error("node {id} is a voter already")]
    AlreadyVoter { id: NodeId },
    #[error("no voter would be left")]
    NoVoterLeft,
    #[error("there would be {members} members, the most is {MEMBERS_MAX}")]
    TooMany { members: usize },
    #[error("the address of node {id} has {bytes} bytes, the most is {ADDRESS_BYTES_MAX}")]
    AddressTooLong { id: NodeId, bytes: usize },
}

/// A configuration of the group.
///
/// `voters` and `outgoing` are subsets of `members`; the other members are learners. `outgoing` is
/// empty unless the configuration is *joint*: then decisions need a majority of both sets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    members: BTreeMap<NodeId, Member>,
    voters: BTreeSet<NodeId>,
    outgoing: BTreeSet<NodeId>,
    /// The nodes of `outgoing` that are not in `voters`, and stay as learners.
    demoted: BTreeSet<NodeId>,
}

impl Membership {
    /// Creates the initial configuration from ids and addresses.
    #[must_use]
    pub fn bootstrap(voters: impl IntoIterator<Item = (NodeId, Bytes)>) -> Membership {
        let member = |(id, address)| (id, Member { incarnation: 0, address });
        let members: BTreeMap<_, _> = voters.into_iter().map(member).collect();
        let voters = members.keys().copied().collect();
        Membership { voters, members, ..Membership::default() }
    }

    /// Creates a configuration without addresses.
    #[must_use]
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Membership {
        Membership::bootstrap(voters.into_iter().map(|id| (id, Bytes::new())))
    }

    /// Returns whether there are no members, as on a joining node before it gets the log.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns whether a change of voters is in progress.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns whether `id` is a member, in any role.
    #[must_use]
    pub fn contains(&self, id: NodeId) -> bool {
        self.members.contains_key(&id)
    }

    /// Returns the member with this id.
    #[must_use]
    pub fn get(&self, id: NodeId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// Iterates over the members by ascending id.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Member, PeerRole)> {
        self.members.iter().map(|(&id, member)| (id, member, self.peer_role_of(id)))
    }

    /// Iterates over the ids in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.members.keys().copied()
    }

    /// Returns whether `id` counts in a quorum.
    #[must_use]
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Returns whether `id` is a voter after any change in progress.
    #[must_use]
    pub fn stays_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id)
    }

    /// Returns the role of `id`, if it is a member.
    #[must_use]
    pub fn peer_role(&self, id: NodeId) -> Option<PeerRole> {
        self.contains(id).then(|| self.peer_role_of(id))
    }

    fn peer_role_of(&self, id: NodeId) -> PeerRole {
        match (self.voters.contains(&id), self.outgoing.contains(&id)) {
            (true, false) if self.is_joint() => PeerRole::Incoming,
            (true, _) => PeerRole::Voter,
            (false, true) => PeerRole::Outgoing,
            (false, false) => PeerRole::Learner,
        }
    }

    /// Returns the quorum of this configuration.
    #[must_use]
    pub fn quorum(&self) -> Quorum {
        let majority = |ids: &BTreeSet<NodeId>| Majority::new(ids.iter().copied().collect());
        let outgoing = rules::needs_outgoing_majority(self).then(|| majority(&self.outgoing));
        Quorum::new(majority(&self.voters), outgoing)
    }

    /// Returns whether the nodes that satisfy the predicate form a quorum.
    #[must_use]
    pub fn has_quorum(&self, are_there: impl Fn(NodeId) -> bool) -> bool {
        self.quorum().vote_result(|id| Some(are_there(id))) == VoteResult::Won
    }

    /// Returns whether `id` is a member with this incarnation. 0 on either side matches any.
    #[must_use]
    pub fn admits(&self, id: NodeId, incarnation: u64) -> bool {
        self.get(id).is_some_and(|member| rules::is_same_disk(member.incarnation, incarnation))
    }

    /// Returns the configuration after `changes`, which is joint if the voters change.
    ///
    /// # Errors
    /// A change or the result is invalid.
    ///
    /// # Panics
    /// If this configuration is joint.
    pub fn changed(&self, changes: &[MemberChange]) -> Result<Membership, MembershipError> {
        assert!(!self.is_joint(), "a change is in progress");
        let mut next = self.clone();
        for change in changes {
            let id = change.id();
            match change {
                MemberChange::AddLearner { id: 0, .. } => return Err(MembershipError::ZeroId),
                MemberChange::AddLearner { address, .. } if address.len() > ADDRESS_BYTES_MAX => {
                    return Err(MembershipError::AddressTooLong { id, bytes: address.len() });
                }
                MemberChange::AddLearner { address, incarnation, .. } => {
                    let member = Member { incarnation: *incarnation, address: address.clone() };
                    if next.members.insert(id, member).is_some() {
                        return Err(MembershipError::AlreadyMember { id });
                    }
                }
                _ if !next.contains(id) => return Err(MembershipError::NotAMember { id }),
                MemberChange::Promote { .. } if !next.voters.insert(id) => {
                    return Err(MembershipError::AlreadyVoter { id });
                }
                MemberChange::Promote { .. } => {}
                MemberChange::Remove { .. } => {
                    next.voters.remove(&id);
                    // A voter stays a member until the change is done: its vote still counts.
                    if !self.voters.contains(&id) {
                        next.members.remove(&id);
                    }
                }
            }
        }
        if next.voters.is_empty() {
            return Err(MembershipError::NoVoterLeft);
        }
        if next.members.len() > MEMBERS_MAX {
            return Err(MembershipError::TooMany { members: next.members.len() });
        }
        if next.voters != self.voters {
            next.outgoing = self.voters.clone();
        }
        Ok(next)
    }

    /// Returns the configuration in which these members replace the voters, which become learners.
    /// It is joint if the voters change.
    ///
    /// # Errors
    /// `voters` is empty, or has a node that is not a member.
    ///
    /// # Panics
    /// If this configuration is joint.
    pub fn with_voters(&self, voters: &[NodeId]) -> Result<Membership, MembershipError> {
        assert!(!self.is_joint(), "a change is in progress");
        if let Some(&id) = voters.iter().find(|id| !self.contains(**id)) {
            return Err(MembershipError::NotAMember { id });
        }
        if voters.is_empty() {
            return Err(MembershipError::NoVoterLeft);
        }
        let mut next = Membership { voters: voters.iter().copied().collect(), ..self.clone() };
        if next.voters != self.voters {
            next.outgoing = self.voters.clone();
            next.demoted = &self.voters - &next.voters;
        }
        Ok(next)
    }

    /// Returns the configuration after leaving the joint one.
    #[must_use]
    pub fn left(&self) -> Membership {
        let mut next = self.clone();
        let outgoing = core::mem::take(&mut next.outgoing);
        let removed = &outgoing - &core::mem::take(&mut next.demoted);
        next.members.retain(|id, _| next.voters.contains(id) || !removed.contains(id));
        next
    }

    /// Returns a copy with these incarnations bound.
    #[must_use]
    pub fn bound(&self, incarnations: &[(NodeId, u64)]) -> Membership {
        let mut next = self.clone();
        for (id, incarnation) in incarnations {
            if let Some(member) = next.members.get_mut(id) {
                member.incarnation = *incarnation;
            }
        }
        next
    }

    /// Encodes for a log entry or snapshot, little-endian: version (1 byte), member count (2), then
    /// by ascending id: id (8), incarnation (8), flags (1; bit 0 voter, bit 1 outgoing, bit 2
    /// demoted), address length (2), address.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(VERSION);
        out.put_u16_le(self.members.len() as u16);
        for (id, member) in &self.members {
            let flags = IS_VOTER * u8::from(self.voters.contains(id))
                + IS_OUTGOING * u8::from(self.outgoing.contains(id))
                + IS_DEMOTED * u8::from(self.demoted.contains(id));
            out.put_u64_le(*id);
            out.put_u64_le(member.incarnation);
            out.put_u8(flags);
            out.put_u16_le(member.address.len() as u16);
            out.put_slice(&member.address);
        }
        out.freeze()
    }

    /// Reverses [`encode`](Self::encode). Returns `None` for invalid bytes or a later version.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Membership> {
        let mut membership = Membership::default();
        if bytes.try_get_u8().ok()? != VERSION {
            return None;
        }
        let count = bytes.try_get_u16_le().ok()?;
        let mut last_id = 0;
        for _ in 0..count {
            let id = bytes.try_get_u64_le().ok()?;
            let incarnation = bytes.try_get_u64_le().ok()?;
            let flags = bytes.try_get_u8().ok()?;
            let length = usize::from(bytes.try_get_u16_le().ok()?);
            let are_known = flags <= IS_VOTER + IS_OUTGOING || flags == IS_OUTGOING + IS_DEMOTED;
            if id <= last_id || !are_known || length > ADDRESS_BYTES_MAX {
                return None;
            }
            let address = Bytes::copy_from_slice(bytes.get(..length)?);
            bytes.advance(length);
            last_id = id;
            membership.members.insert(id, Member { incarnation, address });
            if flags & IS_VOTER != 0 {
                membership.voters.insert(id);
            }
            if flags & IS_OUTGOING != 0 {
                membership.outgoing.insert(id);
            }
            if flags & IS_DEMOTED != 0 {
                membership.demoted.insert(id);
            }
        }
        let sound = membership.voters.is_empty() == membership.members.is_empty();
        (bytes.is_empty() && sound && membership.members.len() <= MEMBERS_MAX).then_some(membership)
    }
}

/// `voters 1 2 3, outgoing 1 2, learners 4`.
impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, name: &str, ids: Vec<NodeId>| {
            write!(f, "{name}")?;
            ids.iter().try_for_each(|id| write!(f, " {id}"))
        };
        list(f, "voters", self.voters.iter().copied().collect())?;
        if self.is_joint() {
            list(f, ", outgoing", self.outgoing.iter().copied().collect())?;
        }
        let learners: Vec<NodeId> = self.ids().filter(|id| !self.is_voter(*id)).collect();
        if !learners.is_empty() {
            list(f, ", learners", learners)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;
    use proptest::prelude::*;

    fn add(id: NodeId) -> MemberChange {
        MemberChange::AddLearner { id, address: Bytes::from(format!("host-{id}")), incarnation: 0 }
    }

    #[test]
    fn a_learner_is_added_promoted_through_a_joint_configuration_and_removed() {
        let three = Membership::of_voters([1, 2, 3]);
        let with_learner = three.changed(&[add(4)]).unwrap();
        assert!(!with_learner.is_joint(), "the voters are the same");
        assert_eq!(with_learner.to_string(), "voters 1 2 3, learners 4");

        let joint = with_learner.changed(&[MemberChange::Promote { id: 4 }]).unwrap();
        assert_eq!(joint.to_string(), "voters 1 2 3 4, outgoing 1 2 3");
        assert_eq!(
            (joint.peer_role(4), joint.peer_role(1)),
            (Some(PeerRole::Incoming), Some(PeerRole::Voter))
        );
        let four = joint.left();
        assert_eq!(four.to_string(), "voters 1 2 3 4");
        assert_eq!(four.left(), four);

        let joint = four.changed(&[MemberChange::Remove { id: 1 }, add(5)]).unwrap();
        assert_eq!(joint.to_string(), "voters 2 3 4, outgoing 1 2 3 4, learners 5");
        assert_eq!(joint.peer_role(1), Some(PeerRole::Outgoing));
        assert_eq!(joint.left().to_string(), "voters 2 3 4, learners 5");
        assert_eq!(joint.left().get(4).unwrap().address, "host-4");
    }

    #[test]
    fn replaced_voters_stay_as_learners() {
        let before = Membership::of_voters([1, 2]).changed(&[add(3), add(4)]).unwrap();
        let joint = before.with_voters(&[2, 3]).unwrap();
        assert_eq!(joint.to_string(), "voters 2 3, outgoing 1 2, learners 4");
        let stored = Membership::decode(&joint.encode()).unwrap();
        assert_eq!(stored.left().to_string(), "voters 2 3, learners 1 4");
        assert_eq!(stored.left().with_voters(&[1, 2]).unwrap().left(), before);
        assert_eq!(before.with_voters(&[2, 1]), Ok(before.clone()));
        assert_eq!(before.with_voters(&[]), Err(MembershipError::NoVoterLeft));
        assert_eq!(before.with_voters(&[5]), Err(MembershipError::NotAMember { id: 5 }));
    }

    #[test]
    fn changes_that_do_not_fit_are_refused() {
        let members = Membership::of_voters([1]).changed(&[add(2)]).unwrap();
        let refused = |change| members.changed(&[change]).unwrap_err();
        assert_eq!(refused(add(0)), MembershipError::ZeroId);
        assert_eq!(refused(add(1)), MembershipError::AlreadyMember { id: 1 });
        assert_eq!(refused(add(2)), MembershipError::AlreadyMember { id: 2 });
        assert_eq!(
            refused(MemberChange::Promote { id: 1 }),
            MembershipError::AlreadyVoter { id: 1 }
        );
        assert_eq!(refused(MemberChange::Promote { id: 3 }), MembershipError::NotAMember { id: 3 });
        assert_eq!(refused(MemberChange::Remove { id: 3 }), MembershipError::NotAMember { id: 3 });
        assert_eq!(refused(MemberChange::Remove { id: 1 }), MembershipError::NoVoterLeft);
        let address = Bytes::from(vec![0; ADDRESS_BYTES_MAX + 1]);
        assert!(matches!(
            refused(MemberChange::AddLearner { id: 3, address, incarnation: 0 }),
            MembershipError::AddressTooLong { id: 3, .. }
        ));
        let crowd: Vec<_> = (10..10 + MEMBERS_MAX as u64).map(add).collect();
        assert!(matches!(members.changed(&crowd), Err(MembershipError::TooMany { .. })));
    }

    #[test]
    fn only_the_bound_incarnation_is_admitted() {
        let members = Membership::of_voters([1, 2]);
        assert!(members.admits(2, 77), "not bound yet");
        let members = members.bound(&[(2, 77)]);
        assert!(members.admits(2, 77) && members.admits(2, 0));
        assert!(!members.admits(2, 78));
        assert!(!members.admits(3, 77), "not a member");
    }

    proptest! {
        #[test]
        fn the_encoding_round_trips_and_nothing_else_is_read(
            members in prop::collection::btree_map(
                1u64..50,
                (any::<u64>(), prop::collection::vec(any::<u8>(), 0..20), 0u8..4),
                1..9,
            ),
            cut in any::<prop::sample::Index>(),
            flip in any::<prop::sample::Index>(),
        ) {
            let mut membership = Membership::default();
            for (id, (incarnation, address, flags)) in members {
                membership.members.insert(id, Member { incarnation, address: address.into() });
                if flags & 1 != 0 || membership.voters.is_empty() {
                    membership.voters.insert(id);
                }
                if flags & 2 != 0 {
                    membership.outgoing.insert(id);
                }
            }
            let bytes = membership.encode();
            prop_assert_eq!(Membership::decode(&bytes), Some(membership.clone()));
            prop_assert_eq!(Membership::decode(&bytes[..cut.index(bytes.len())]), None);
            // A changed byte may make another configuration, but never one that does not encode as
            // it was read.
            let mut other = bytes.to_vec();
            let at = flip.index(other.len());
            other[at] ^= 0xff;
            if let Some(read) = Membership::decode(&other) {
                prop_assert_eq!(&read.encode()[..], &other[..]);
            }
        }
    }
}
