//! Translates membership requests between the wire and Raft.

use std::sync::{Mutex, TryLockError};

use squall_raft::core::types::NodeId;
use squall_raft::core::{ChangeError, MemberChange, Membership, PeerRole, TransferError};
use squall_raft::group::{GroupStatus, MemberError};
use squall_rpc::proto::kv::members_error::Kind;
use squall_rpc::proto::kv::members_request::Action;
use squall_rpc::proto::kv::{Member, MembersError, MembersRequest, MembersResponse};

use super::executor::Executor;
use super::member_checks::{Refusal, check_address, check_majority};
use super::transport::Peers;
use crate::config::MemberAddress;

/// Returns the name of a peer role on the wire, in `/status` and in `kvctl`.
pub(super) fn peer_role_name(role: PeerRole) -> &'static str {
    match role {
        PeerRole::Voter => "voter",
        PeerRole::Learner => "learner",
        PeerRole::Incoming => "incoming",
        PeerRole::Outgoing => "outgoing",
    }
}

#[derive(Default)]
pub(super) struct Members {
    /// Held from the check of a change to its end: two changes may be safe only one by one.
    changing: Mutex<()>,
}

impl Members {
    /// Serves a request. Blocks until a change is complete, rejected or in doubt.
    pub fn serve(
        &self,
        executor: &Executor,
        request: &MembersRequest,
        is_forced: bool,
    ) -> MembersResponse {
        let group = &executor.group;
        let id = request.node_id;
        let change = |change| self.change(executor, change, is_forced).map_err(refusal_to_wire);
        let result = match Action::try_from(request.action) {
            Ok(Action::List) if group.status().is_none() => {
                Err((Kind::NotLeader, "the node is stopping".into()))
            }
            Ok(Action::List) => Ok(()),
            Ok(Action::Add) => {
                match request
                    .address
                    .as_ref()
                    .and_then(|address| MemberAddress::from_wire(id, address))
                {
                    Some(node) => {
                        let (address, incarnation) = (node.encode(), request.incarnation);
                        check_address(executor, &node).map_err(refusal_to_wire).and_then(|()| {
                            change(MemberChange::AddLearner { id, address, incarnation })
                        })
                    }
                    None => Err((Kind::Refused, "an address has an IP and three ports".into())),
                }
            }
            Ok(Action::Promote) => change(MemberChange::Promote { id }),
            Ok(Action::Remove) => change(MemberChange::Remove { id }),
            Ok(Action::Transfer) => {
                let to = Some(id).filter(|id| *id != 0);
                match group.transfer_leadership(to) {
                    // Only a leader reports this. The request may repeat one that has succeeded.
                    Err(MemberError::Transfer(TransferError::NotAVoter { to }))
                        if to == group.id() =>
                    {
                        Ok(())
                    }
                    result => result.map(drop).map_err(error_to_wire),
                }
            }
            Err(_) => Err((Kind::Refused, "this release does not know the request".into())),
        };
        let error = result.err().map(|(kind, message)| MembersError { kind: kind.into(), message });
        let Some(status) = group.status() else {
            // This node has just removed itself, or is stopping for another reason.
            return MembersResponse { error, ..MembersResponse::default() };
        };
        MembersResponse {
            members: list(&status, &status.raft.membership, &executor.peers),
            leader_id: status.raft.leader.unwrap_or(0),
            last_index: status.raft.last_index,
            incarnation: status.raft.incarnation,
            error,
        }
    }

    fn change(
        &self,
        executor: &Executor,
        change: MemberChange,
        is_forced: bool,
    ) -> Result<(), Refusal> {
        let changing = self.changing.try_lock();
        if matches!(changing, Err(TryLockError::WouldBlock)) {
            return Err(MemberError::from(ChangeError::UnderWay).into());
        }
        if !is_forced {
            check_majority(executor, &change)?;
        }
        executor.group.change_members(vec![change])?;
        Ok(())
    }
}

fn list(status: &GroupStatus, members: &Membership, peers: &Peers) -> Vec<Member> {
    let raft = &status.raft;
    let member = |(id, member, role): (NodeId, &squall_raft::core::Member, PeerRole)| {
        let peer = raft.peers.iter().find(|peer| peer.id == id);
        let own = id == raft.id;
        Member {
            node_id: id,
            part: peer_role_name(role).into(),
            incarnation: member.incarnation,
            address: peers.address(id).as_ref().map(MemberAddress::to_wire),
            matched: peer.map_or(if own { raft.persisted } else { 0 }, |peer| peer.matched),
            recently_active: own || peer.is_some_and(|peer| peer.recent_active),
        }
    };
    members.iter().map(member).collect()
}

fn refusal_to_wire(refusal: Refusal) -> (Kind, String) {
    match refusal {
        Refusal::Raft(error) => error_to_wire(error),
        Refusal::NoMajority { may_pass: true, .. } => (Kind::NotNow, refusal.to_string()),
        _ => (Kind::Refused, refusal.to_string()),
    }
}

fn error_to_wire(error: MemberError) -> (Kind, String) {
    let kind = match &error {
        MemberError::Change(ChangeError::NotLeader { .. })
        | MemberError::Transfer(TransferError::NotLeader { .. })
        | MemberError::Stopped => Kind::NotLeader,
        MemberError::Change(
            ChangeError::NotReady | ChangeError::UnderWay | ChangeError::NotCaughtUp { .. },
        )
        | MemberError::Transfer(TransferError::UnderWay { .. } | TransferError::Nobody)
        | MemberError::NotTaken { .. } => Kind::NotNow,
        MemberError::Indefinite => Kind::Indefinite,
        _ => Kind::Refused,
    };
    (kind, error.to_string())
}
