//! Refuses membership changes that Raft allows, but that an operator cannot have meant. Called by
//! `member_changes.rs` on the leader, for one change at a time. It changes no member itself.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_client::config::{MemberAddress, NodeConfig};
use squall_kvserver_core::state_machine::Proposal;
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::NodeId;
use squall_raft::core::{ChangeError, MemberChange, Membership, Role, Status};
use squall_raft::group::MemberError;

use super::clock::Clock;
use super::peers::Peers;
use crate::node::replica::{Gauges, RaftGroup};

/// The time that voters have to acknowledge a new entry.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "{change} would leave no majority that responds, so nothing was changed: of the voters \
         {voters}, no acknowledgement came from {missing}. Start or remove such nodes first; \
         `--force` in kvctl skips this check, and the cluster stops until a majority responds"
    )]
    NoMajority {
        change: String,
        voters: String,
        missing: String,
        /// The missing voters may only lag.
        may_pass: bool,
    },
    #[error("node {id} cannot have port {port} of {member}; nothing was changed")]
    AddressInUse { id: NodeId, port: u16, member: String },
    #[error(transparent)]
    Raft(#[from] MemberError),
}

impl From<ChangeError> for Refusal {
    fn from(error: ChangeError) -> Self {
        Self::Raft(error.into())
    }
}

pub(crate) struct MemberChecks {
    pub group: RaftGroup,
    pub gauges: Arc<Gauges>,
    pub peers: Arc<Peers>,
    pub clock: Arc<Clock>,
}

impl MemberChecks {
    /// Checks that a majority of the voters after `change` acknowledges a new entry.
    ///
    /// Earlier messages prove too little: an idle leader sends few, and a node with a full, hanging
    /// or replaced disk still responds to heartbeats.
    pub(super) fn check_majority(&self, change: &MemberChange) -> Result<(), Refusal> {
        let before = self.leader_status()?;
        if before.membership.is_joint() {
            return Err(ChangeError::UnderWay.into());
        }
        let Ok(joint) = before.membership.changed(std::slice::from_ref(change)) else {
            // Raft explains an invalid change.
            return Ok(());
        };
        let changes_voters = joint.is_joint();
        if !changes_voters || planted(Bug::RemovalUnchecked) {
            return Ok(());
        }
        let after = joint.left();
        let started = Instant::now();
        self.group.propose_with(Proposal::tick(self.gauges.log_time_ms()).encode(), drop);
        loop {
            std::thread::sleep(POLL_INTERVAL);
            let now = self.leader_status()?;
            if now.term != before.term {
                return Err(ChangeError::NotReady.into());
            }
            let has_acknowledged = |id| {
                // Only the leader itself is not among its peers.
                let peer = now.peers.iter().find(|peer| peer.id == id);
                peer.map_or(now.persisted, |peer| peer.matched) > before.last_index
            };
            if after.has_quorum(has_acknowledged) {
                return Ok(());
            }
            if started.elapsed() >= RESPONSE_TIMEOUT {
                return Err(self.no_majority(change, &after, has_acknowledged));
            }
        }
    }

    fn no_majority(
        &self,
        change: &MemberChange,
        after: &Membership,
        has_acknowledged: impl Fn(NodeId) -> bool,
    ) -> Refusal {
        let is_removal = matches!(change, MemberChange::Remove { .. });
        let verb = if is_removal { "removing" } else { "promoting" };
        let voters = || after.ids().filter(|id| after.is_voter(*id));
        let missing = voters().filter(|id| !has_acknowledged(*id));
        let runs = |id| id == self.group.id() || self.clock.has_sample_within(id, RESPONSE_TIMEOUT);
        Refusal::NoMajority {
            change: format!("{verb} {}", self.peers.describe(change.id())),
            voters: voters().map(|id| id.to_string()).collect::<Vec<_>>().join(" "),
            missing: missing.map(|id| self.peers.describe(id)).collect::<Vec<_>>().join(", "),
            // A promotion waits for its learner, which may not have started yet.
            may_pass: !is_removal || after.has_quorum(runs),
        }
    }

    /// Checks that no other member uses a port of `new` on the same host.
    pub(super) fn check_address(&self, new: &MemberAddress) -> Result<(), Refusal> {
        let id = new.node.id;
        let members = self.leader_status()?.membership;
        let others = members.ids().filter(|other| *other != id);
        for member in others.filter_map(|other| self.peers.address(other)) {
            let used = ports(&member.node);
            if let Some(port) = ports(&new.node).into_iter().find(|port| used.contains(port))
                && is_same_host(new, &member)
            {
                return Err(Refusal::AddressInUse { id, port, member: member.describe() });
            }
        }
        Ok(())
    }

    fn leader_status(&self) -> Result<Status, MemberError> {
        let status = self.group.status().ok_or(MemberError::Stopped)?.raft;
        match status.role {
            Role::Leader => Ok(status),
            _ => Err(ChangeError::NotLeader { leader: status.leader }.into()),
        }
    }
}

fn ports(node: &NodeConfig) -> [u16; 3] {
    [node.rpc_port, node.redis_port, node.admin_port]
}

/// Resolves names again, because another host may now have the address that a name once had.
fn is_same_host(one: &MemberAddress, other: &MemberAddress) -> bool {
    if let Some(name) = &one.name
        && let Some(other_name) = &other.name
        && name.eq_ignore_ascii_case(other_name)
    {
        return true;
    }
    let ips_of_other = resolve(other);
    resolve(one).iter().any(|ip| ips_of_other.contains(ip))
}

fn resolve(member: &MemberAddress) -> Vec<IpAddr> {
    let found = member.rpc_endpoint().resolve().unwrap_or_default();
    found.iter().map(|address| address.ip().to_canonical()).collect()
}
