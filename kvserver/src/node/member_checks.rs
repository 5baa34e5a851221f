//! Refuses membership changes that Raft allows, but that an operator cannot have meant. Called by
//! `members.rs` on the leader, for one change at a time. It changes no member itself.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use squall_kvserver_core::state_machine::Proposal;
use squall_raft::core::types::NodeId;
use squall_raft::core::{ChangeError, MemberChange, Membership, Role, Status};
use squall_raft::group::MemberError;
use squall_raft::planted::{PlantedBug, planted};

use super::executor::Executor;
use crate::config::{MemberAddress, NodeConfig};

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

/// Checks that a majority of the voters after `change` acknowledges a new entry.
///
/// Earlier messages prove too little: an idle leader sends few, and a node with a full, hanging or
/// replaced disk still responds to heartbeats.
pub(super) fn check_majority(executor: &Executor, change: &MemberChange) -> Result<(), Refusal> {
    let before = leader_status(executor)?;
    if before.membership.is_joint() {
        return Err(MemberError::from(ChangeError::UnderWay).into());
    }
    // Raft explains an invalid change.
    let Ok(joint) = before.membership.changed(std::slice::from_ref(change)) else { return Ok(()) };
    if !joint.is_joint() || planted(PlantedBug::RemovalUnchecked) {
        return Ok(());
    }
    let (next, started) = (joint.left(), Instant::now());
    let tick = Proposal::tick(executor.gauges.stats().log_time_ms);
    executor.group.propose_with(tick.encode(), drop);
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let now = leader_status(executor)?;
        if now.term != before.term {
            return Err(MemberError::from(ChangeError::NotReady).into());
        }
        let responds = |id| {
            let peer = now.peers.iter().find(|peer| peer.id == id);
            peer.map_or(now.persisted, |peer| peer.matched) > before.last_index
        };
        if next.has_quorum(responds) {
            return Ok(());
        }
        if started.elapsed() >= RESPONSE_TIMEOUT {
            return Err(no_majority(executor, change, &next, responds));
        }
    }
}

fn leader_status(executor: &Executor) -> Result<Status, MemberError> {
    let status = executor.group.status().ok_or(MemberError::Stopped)?.raft;
    match status.role {
        Role::Leader => Ok(status),
        _ => Err(ChangeError::NotLeader { leader: status.leader }.into()),
    }
}

fn no_majority(
    executor: &Executor,
    change: &MemberChange,
    next: &Membership,
    responds: impl Fn(NodeId) -> bool,
) -> Refusal {
    let is_removal = matches!(change, MemberChange::Remove { .. });
    let verb = if is_removal { "removing" } else { "promoting" };
    let voters = || next.ids().filter(|id| next.is_voter(*id));
    let missing = voters().filter(|id| !responds(*id)).map(|id| executor.peers.describe(id));
    let runs =
        |id| id == executor.group.id() || executor.clock.has_sample_within(id, RESPONSE_TIMEOUT);
    Refusal::NoMajority {
        change: format!("{verb} {}", executor.peers.describe(change.id())),
        voters: voters().map(|id| id.to_string()).collect::<Vec<_>>().join(" "),
        missing: missing.collect::<Vec<_>>().join(", "),
        // A promotion waits for its learner, which may not have started yet.
        may_pass: !is_removal || next.has_quorum(runs),
    }
}

/// Checks that no other member uses a port of `new` on the same host.
pub(super) fn check_address(executor: &Executor, new: &MemberAddress) -> Result<(), Refusal> {
    let (id, members) = (new.node.id, leader_status(executor)?.membership);
    let others = members.ids().filter(|other| *other != id);
    for member in others.filter_map(|other| executor.peers.address(other)) {
        let shared = ports(&new.node).into_iter().find(|port| ports(&member.node).contains(port));
        if let Some(port) = shared.filter(|_| is_same_host(new, &member)) {
            return Err(Refusal::AddressInUse { id, port, member: member.describe() });
        }
    }
    Ok(())
}

fn ports(node: &NodeConfig) -> [u16; 3] {
    [node.rpc_port, node.redis_port, node.admin_port]
}

/// Resolves names again, because another host may now have the address that a name once had.
fn is_same_host(one: &MemberAddress, other: &MemberAddress) -> bool {
    let ips = |member: &MemberAddress| -> Vec<IpAddr> {
        let found = member.rpc_endpoint().resolve().unwrap_or_default();
        found.iter().map(|address| address.ip().to_canonical()).collect()
    };
    let names = one.name.as_ref().zip(other.name.as_ref());
    names.is_some_and(|(one, other)| one.eq_ignore_ascii_case(other)) || {
        let others = ips(other);
        ips(one).iter().any(|ip| others.contains(ip))
    }
}
