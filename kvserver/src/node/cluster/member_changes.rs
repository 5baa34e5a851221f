//! Serves the RPC that lists and changes the members: translates it between the wire and Raft.

use std::sync::Arc;

use squall_api::sites::SwitchRequest;
use squall_client::config::MemberAddress;
use squall_raft::core::types::NodeId;
use squall_raft::core::{ChangeError, MemberChange, Status, TransferError};
use squall_raft::group::MemberError;
use squall_rpc::proto::kv::members_error::Kind;
use squall_rpc::proto::kv::members_request::Action;
use squall_rpc::proto::kv::{Member, MembersError, MembersRequest, MembersResponse};

use super::member_checks::{MemberChecks, PartitionChecks, Refusal};
use super::members::{Members, reported_peer_role};
use super::peers::Peers;
use crate::node::replica::RaftGroup;

/// Whether a change must leave a majority that responds, and must not promote a standby node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MajorityCheck {
    Required,
    /// The check is skipped, as `--force` in `kvctl` requests.
    Skipped,
}

pub(crate) struct MemberChanges {
    group: RaftGroup,
    peers: Arc<Peers>,
    checks: MemberChecks,
    members: Arc<Members>,
}

impl MemberChanges {
    pub fn new(checks: MemberChecks, members: Arc<Members>) -> Self {
        let group = checks.group.clone();
        let peers = checks.peers.clone();
        Self { group, peers, checks, members }
    }

    /// Allows only changes that the partitions can follow.
    pub fn with_partitions(mut self, partitions: Arc<dyn PartitionChecks>) -> Self {
        self.checks.partitions = Some(partitions);
        self
    }

    /// Serves a request. Blocks until a change is complete, rejected or in doubt.
    pub fn serve(&self, request: &MembersRequest, majority: MajorityCheck) -> MembersResponse {
        self.respond(self.act(request, majority).err())
    }

    /// Makes the nodes of a site the voters, and the others learners. Blocks like [`Self::serve`].
    pub fn serve_switch(&self, request: &SwitchRequest) -> MembersResponse {
        self.respond(self.switch(request).map_err(from_refusal).err())
    }

    fn switch(&self, request: &SwitchRequest) -> Result<(), Refusal> {
        let _changing = self.members.changing.try_lock().ok_or(ChangeError::UnderWay)?;
        if let Some(voters) = self.checks.check_switch(request)? {
            log::info!("node {} switches to site {}", self.group.id(), request.site);
            self.group.replace_voters(voters)?;
        }
        Ok(())
    }

    fn respond(&self, error: Option<MembersError>) -> MembersResponse {
        let Some(status) = self.group.status() else {
            // This node has just removed itself, or is stopping for another reason.
            return MembersResponse { error, ..MembersResponse::default() };
        };
        MembersResponse {
            members: self.list(&status.raft),
            leader_id: status.raft.leader.unwrap_or(0),
            last_index: status.raft.last_index,
            incarnation: status.raft.incarnation,
            error,
        }
    }

    fn act(&self, request: &MembersRequest, majority: MajorityCheck) -> Result<(), MembersError> {
        let id = request.node_id;
        let change = match Action::try_from(request.action) {
            Ok(Action::List) if self.group.status().is_none() => {
                return Err(error(Kind::NotLeader, "the node is stopping"));
            }
            Ok(Action::List) => return Ok(()),
            Ok(Action::Transfer) => return self.transfer(id).map_err(from_raft),
            Ok(Action::Add) => self.addition(request)?,
            Ok(Action::Promote) => MemberChange::Promote { id },
            Ok(Action::Remove) => MemberChange::Remove { id },
            Err(_) => return Err(error(Kind::Refused, "this release does not know the request")),
        };
        self.change(change, majority).map_err(from_refusal)
    }

    /// Checks the address of a new member, and returns the change that adds it.
    fn addition(&self, request: &MembersRequest) -> Result<MemberChange, MembersError> {
        let id = request.node_id;
        let address = request.address.as_ref().and_then(|wire| MemberAddress::from_wire(id, wire));
        let address =
            address.ok_or_else(|| error(Kind::Refused, "an address has an IP and three ports"))?;
        self.checks.check_address(&address).map_err(from_refusal)?;
        let incarnation = request.incarnation;
        Ok(MemberChange::AddLearner { id, address: address.encode(), incarnation })
    }

    fn change(&self, change: MemberChange, majority: MajorityCheck) -> Result<(), Refusal> {
        let Some(_changing) = self.members.changing.try_lock() else {
            return Err(ChangeError::UnderWay.into());
        };
        if majority == MajorityCheck::Required {
            self.checks.check_change(&change)?;
        }
        self.group.change_members(vec![change])?;
        Ok(())
    }

    /// With 0 for `to`, Raft chooses the most up-to-date voter.
    fn transfer(&self, to: NodeId) -> Result<(), MemberError> {
        match self.group.transfer_leadership((to != 0).then_some(to)) {
            // Only a leader reports this. The request may repeat one that has succeeded.
            Err(MemberError::Transfer(TransferError::NotAVoter { to }))
                if to == self.group.id() =>
            {
                Ok(())
            }
            result => result.map(drop),
        }
    }

    fn list(&self, raft: &Status) -> Vec<Member> {
        let mut members = Vec::new();
        for (id, member, role) in raft.membership.iter() {
            let is_own = id == raft.id;
            // Only a leader knows the progress of others.
            let progress = raft.peers.iter().find(|peer| peer.id == id);
            members.push(Member {
                node_id: id,
                part: reported_peer_role(role).name().into(),
                incarnation: member.incarnation,
                address: self.peers.address(id).as_ref().map(MemberAddress::to_wire),
                matched: match progress {
                    Some(peer) => peer.matched,
                    None if is_own => raft.persisted,
                    None => 0,
                },
                recently_active: is_own || progress.is_some_and(|peer| peer.recent_active),
            });
        }
        members
    }
}

fn error(kind: Kind, message: impl ToString) -> MembersError {
    MembersError { kind: kind.into(), message: message.to_string() }
}

fn from_refusal(refusal: Refusal) -> MembersError {
    match refusal {
        Refusal::Raft(cause) => from_raft(cause),
        Refusal::NoMajority { may_pass: true, .. }
        | Refusal::NotCaughtUp { .. }
        | Refusal::Partitions { .. } => error(Kind::NotNow, refusal),
        _ => error(Kind::Refused, refusal),
    }
}

fn from_raft(cause: MemberError) -> MembersError {
    let kind = match &cause {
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
    error(kind, cause)
}
