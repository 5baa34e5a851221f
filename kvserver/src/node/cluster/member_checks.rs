//! Refuses membership changes that Raft allows, but that an operator cannot have meant. Called by
//! `member_changes.rs` on the leader, for one change at a time. It changes no member itself.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_api::features;
use squall_api::sites::SwitchRequest;
use squall_client::config::{MemberAddress, NodeConfig};
use squall_hook::Rounded;
use squall_kvserver_core::state_machine::Proposal;
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::NodeId;
use squall_raft::core::{ChangeError, MemberChange, Membership, Role, Status};
use squall_raft::group::MemberError;

use super::clock::Clock;
use super::peers::Peers;
use super::sites::{Lag, Sites};
use crate::node::replica::{Gauges, RaftGroup};

/// The time that voters have to acknowledge a new entry.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Writes wait during a switch until the new voters have caught up.
const SWITCH_LAG_MAX: Duration = Duration::from_secs(1);
/// This many voters survive a failure.
const VOTERS_MIN: usize = 3;

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "{change} would leave no quorum (no majority that responds), so nothing was changed: of \
         the voters {voters}, no acknowledgement came from {missing}. Start or remove such nodes \
         first; `--force` in kvctl skips this check, and the cluster stops until a majority \
         responds"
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
    #[error(
        "node {id} is at the standby site {site}, and writes would wait for it as a voter, so \
         nothing was changed. `kvctl site switch {site}` swaps the sites; `--force` in kvctl \
         promotes this node alone"
    )]
    Standby { id: NodeId, site: String },
    #[error("no member is at site {site}; `kvctl site status` lists the sites")]
    UnknownSite { site: String },
    #[error(
        "site {site} is not a standby, because the voters are at several sites; `--force` in \
         kvctl makes its nodes the only voters"
    )]
    NotAStandby { site: String },
    #[error(
        "site {site} has only {nodes} of the {wanted} members that it needs to replace the voters; \
         add nodes there, or accept fewer with `--force` in kvctl"
    )]
    SmallSite { site: String, nodes: usize, wanted: usize },
    #[error(
        "the leader knows no site of {member}, so the cluster could not switch back; name the \
         voters' site with `kvctl config set site NAME`"
    )]
    NoSite { member: String },
    #[error("a switch needs feature level {}; upgrade all members first", features::SITES)]
    OldMembers,
    #[error("{member} {state}, so the switch has not begun; wait for it, start it or remove it")]
    NotCaughtUp { member: String, state: String },
    #[error("{reason}, so nothing was changed; wait, or see `kvctl doctor`")]
    Partitions { reason: String },
    #[error(transparent)]
    Raft(#[from] MemberError),
}

impl From<ChangeError> for Refusal {
    fn from(error: ChangeError) -> Self {
        Self::Raft(error.into())
    }
}

/// The other groups of the node, whose members follow the root group's members.
pub(crate) trait PartitionChecks: Send + Sync {
    /// Fails with the reason if a partition could not follow now. Blocks for the members.
    fn check(&self, before: &Membership, after: &Membership) -> Result<(), String>;

    /// Fails with the reason unless each partition has all its replicas at the standby site.
    fn check_standby(&self) -> Result<(), String>;
}

pub(crate) struct MemberChecks {
    pub group: RaftGroup,
    pub gauges: Arc<Gauges>,
    pub peers: Arc<Peers>,
    pub clock: Arc<Clock>,
    pub sites: Arc<Sites>,
    /// `None` where the members are only listed.
    pub partitions: Option<Arc<dyn PartitionChecks>>,
}

impl MemberChecks {
    pub(super) fn check_change(&self, change: &MemberChange) -> Result<(), Refusal> {
        if let MemberChange::Promote { id } = *change {
            self.refuse_standby(id)?;
            self.check_groups(change)?;
            // The first report of a node that has just started may have come meanwhile.
            return self.refuse_standby(id);
        }
        self.check_groups(change)
    }

    fn check_groups(&self, change: &MemberChange) -> Result<(), Refusal> {
        self.check_majority(change)?;
        let before = self.leader_status()?.membership;
        match before.changed(std::slice::from_ref(change)) {
            Ok(joint) => self.check_partitions(&before, &joint),
            // Raft explains an invalid change.
            Err(_) => Ok(()),
        }
    }

    fn check_partitions(&self, before: &Membership, joint: &Membership) -> Result<(), Refusal> {
        let Some(partitions) = &self.partitions else { return Ok(()) };
        partitions.check(before, &joint.left()).map_err(|reason| Refusal::Partitions { reason })
    }

    fn refuse_standby(&self, id: NodeId) -> Result<(), Refusal> {
        match self.sites.of(id) {
            Some(site) if self.sites.is_standby(id) => Err(Refusal::Standby { id, site }),
            _ => Ok(()),
        }
    }

    /// Returns the voters after a switch; `None` if they are the present ones.
    pub(super) fn check_switch(
        &self,
        request: &SwitchRequest,
    ) -> Result<Option<Vec<NodeId>>, Refusal> {
        let before = self.leader_status()?;
        let members = &before.membership;
        if members.is_joint() {
            return Err(ChangeError::UnderWay.into());
        }
        let site = request.site.clone();
        let is_there = |id: &NodeId| self.sites.of(*id).as_ref() == Some(&site);
        let old: Vec<_> = members.ids().filter(|id| members.is_voter(*id)).collect();
        let new: Vec<_> = members.ids().filter(is_there).collect();
        if new.is_empty() {
            return Err(Refusal::UnknownSite { site });
        }
        if old.iter().all(is_there) {
            return Ok(None);
        }
        if let Some(id) = old.iter().find(|id| self.sites.of(**id).is_none()) {
            return Err(Refusal::NoSite { member: self.peers.describe(*id) });
        }
        if self.gauges.level() < features::SITES {
            return Err(Refusal::OldMembers);
        }
        if !request.is_forced && !new.iter().all(|id| self.sites.is_standby(*id)) {
            return Err(Refusal::NotAStandby { site });
        }
        let wanted = old.len().min(VOTERS_MIN);
        if !request.is_forced && new.len() < wanted {
            return Err(Refusal::SmallSite { site, nodes: new.len(), wanted });
        }
        new.iter().try_for_each(|id| self.check_lag(*id))?;
        if let Some(partitions) = self.partitions.as_ref().filter(|_| !request.is_forced) {
            partitions.check_standby().map_err(|reason| Refusal::Partitions { reason })?;
        }
        let joint = members.with_voters(&new).map_err(ChangeError::from)?;
        self.check_partitions(members, &joint)?;
        let before = self.leader_status()?;
        // The last chance to see a full or hanging disk there, so `--force` does not skip it.
        self.wait_for_majority(&before, &joint, String::new).map_err(|refusal| match refusal {
            Refusal::NoMajority { missing, .. } => {
                Refusal::NotCaughtUp { member: missing, state: "acknowledged no new entry".into() }
            }
            other => other,
        })?;
        Ok(Some(new))
    }

    fn check_lag(&self, id: NodeId) -> Result<(), Refusal> {
        let state = match self.sites.lag(id, None) {
            _ if self.sites.is_silent(id) => "does not respond".to_owned(),
            Some(Lag::Unbounded) => "is still receiving the data".to_owned(),
            Some(Lag::AtMost(lag)) if lag > SWITCH_LAG_MAX => format!("lags by {}", Rounded(lag)),
            _ => return Ok(()),
        };
        Err(Refusal::NotCaughtUp { member: self.peers.describe(id), state })
    }

    fn check_majority(&self, change: &MemberChange) -> Result<(), Refusal> {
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
        let is_removal = matches!(change, MemberChange::Remove { .. });
        let verb = if is_removal { "removing" } else { "promoting" };
        self.wait_for_majority(&before, &joint, || {
            format!("{verb} {}", self.peers.describe(change.id()))
        })
    }

    /// Checks that a majority of the voters after `joint` acknowledges a new entry.
    ///
    /// Earlier messages prove too little: an idle leader sends few, and a node with a full, hanging
    /// or replaced disk still responds to heartbeats.
    fn wait_for_majority(
        &self,
        before: &Status,
        joint: &Membership,
        describe: impl FnOnce() -> String,
    ) -> Result<(), Refusal> {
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
                return Err(self.no_majority(describe(), joint, has_acknowledged));
            }
        }
    }

    fn no_majority(
        &self,
        change: String,
        joint: &Membership,
        has_acknowledged: impl Fn(NodeId) -> bool,
    ) -> Refusal {
        let after = joint.left();
        let is_removal = after.ids().count() < joint.ids().count();
        let voters = || after.ids().filter(|id| after.is_voter(*id));
        let missing = voters().filter(|id| !has_acknowledged(*id));
        let runs = |id| id == self.group.id() || self.clock.has_sample_within(id, RESPONSE_TIMEOUT);
        Refusal::NoMajority {
            change,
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
