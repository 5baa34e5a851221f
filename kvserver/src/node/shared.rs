//! The handles that the request path, the background tasks and the ports share for one replica. Its
//! methods combine the values of several handles. `context.rs` has the handles of the node.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};

use squall_api::partitions::Partition;
use squall_api::sites::{SiteMember, SiteStatus};
use squall_api::status::Role;
use squall_kvserver_frontend::change_feed::ChangeFeed;
use squall_kvserver_frontend::{Backlog, LeaderLoss};
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::NodeId;
use squall_raft::group::{GroupStatus, ReadError, Timeline};
use squall_rpc::Method;

use super::cluster::{
    DiskAdmission, Hosts, Lag, MemberChanges, MemberChecks, Members, Peers, Purpose, RaftTransport,
    reported_peer_role,
};
use super::context::NodeContext;
use super::replica::{Barriers, Gauges, LastEntries, Query, RaftGroup, Repair, Traces};

/// How often a leader without a log clock checks for the clocks of the other nodes.
const CLOCK_POLL: Duration = Duration::from_millis(10);

pub(super) struct Shared {
    pub node: Arc<NodeContext>,
    /// The id of this member, which is its node's.
    pub id: NodeId,

    // This node's replica of the group.
    /// The partition, with the scope that it had at its start.
    pub partition: Partition,
    pub group: RaftGroup,
    pub barriers: Barriers,
    pub gauges: Arc<Gauges>,
    pub change_feed: Arc<ChangeFeed>,
    /// Unused in the root.
    pub backlog: Arc<Backlog>,
    pub timeline: Arc<Timeline>,
    pub traces: Arc<Traces>,
    pub repair: Repair,
    pub last_entries: LastEntries,

    // Its view of the group's members.
    pub transport: Arc<RaftTransport>,
    pub peers: Arc<Peers>,
    pub members: Arc<Members>,
    pub disks: Arc<DiskAdmission>,
}

impl Shared {
    /// Addresses an RPC to another node's replica of this group.
    #[inline]
    pub fn method(&self, method: Method) -> Method {
        method.of_group(self.partition.group.into())
    }

    /// Names a task of this replica for dumps and profiles.
    pub fn task_name(&self, task: &str) -> String {
        match self.partition.group {
            group if group.is_root() => format!("{task}-{}", self.id),
            group => format!("{task}-{}-group-{group}", self.id),
        }
    }

    /// See [`Gauges::has_children`].
    pub fn has_children(&self) -> bool {
        self.gauges.has_children.load(Relaxed)
    }

    /// Whether the node's clients depend on this replica: it has neither split, nor is it joining.
    pub fn serves_keys(&self) -> bool {
        !self.has_children() && !self.node.gauges.of(self.partition.group).is_remote.load(Relaxed)
    }

    /// Tells `WAIT` how far the replica has come. That compares all partitions, also those that
    /// have had no request since their snapshot.
    pub fn publish_progress(&self) {
        self.node.front_state.raise_applied_index(self.partition.group, self.group.applied());
    }

    /// Whether the group runs. Blocks until the Raft loop has responded.
    pub fn is_running(&self) -> bool {
        self.group.status().is_some()
    }

    /// Returns the leader that this node knows, which may have been replaced.
    pub fn leader(&self) -> Option<NodeId> {
        self.group.leader()
    }

    /// Whether another member could replace this replica's state.
    pub fn has_other_voter(&self) -> bool {
        let members = self.members.get();
        members.ids().any(|id| id != self.id && members.is_voter(id))
    }

    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.id)
    }

    /// Returns the leader that Raft names, unless it is long silent: a learner would name it for
    /// ever.
    pub fn unless_lost(&self, leader: Option<NodeId>) -> Option<NodeId> {
        leader.filter(|_| self.leader_loss().is_none())
    }

    /// Returns the lag of a standby node to operators, at the leader and at that node. A follower
    /// that is cut off would blame the standby.
    pub fn reported_lag(&self, id: NodeId) -> Option<Lag> {
        self.lag(id).filter(|_| id == self.id || self.is_leader())
    }

    /// Returns `None` with a leader, and for as long as an ordinary election takes.
    pub fn leader_loss(&self) -> Option<LeaderLoss> {
        self.transport.leader_watch.loss(|| self.leader())
    }

    /// Returns the time that a leader gives to entries and reads.
    ///
    /// # Blocking
    /// If the log clock is not set, until this node as the leader has applied all earlier entries,
    /// and for up to 2 s for the clocks of the other nodes.
    pub fn log_time_ms(&self, purpose: Purpose) -> Result<u64, ReadError> {
        if planted(Bug::ExpiryByWallClock) {
            return Ok(self.node.clock.readings().wall_ms);
        }
        match self.node.clock.now_ms() {
            Some(now_ms) => Ok(now_ms),
            None => self.start_clock(purpose),
        }
    }

    #[cold]
    fn start_clock(&self, purpose: Purpose) -> Result<u64, ReadError> {
        self.group.read(Query::barrier())?;
        loop {
            let (applied_ms, skew_ms) = (self.node.latest_log_time_ms(), self.gauges.skew_ms());
            match self.node.clock.start(&self.clock_hosts(), applied_ms, skew_ms, purpose) {
                Some(now_ms) => return Ok(now_ms),
                None => std::thread::sleep(CLOCK_POLL),
            }
        }
    }

    /// Returns all nodes, whether or not they vote or have this group.
    pub fn clock_hosts(&self) -> Hosts {
        let members =
            if planted(Bug::PartitionSetsClock) { &self.members } else { &self.node.members };
        let (standby, active) = members.get().ids().partition(|id| self.node.sites.is_standby(*id));
        Hosts { active, standby }
    }

    /// Returns the cluster's Unix time, which one wrong clock does not move.
    pub fn cluster_time_ms(&self) -> u64 {
        match self.node.clock.now_ms() {
            Some(log_ms) => log_ms.saturating_add_signed(self.gauges.skew_ms().saturating_neg()),
            None => UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64,
        }
    }

    /// Returns by how much this host's wall clock is ahead of the cluster's time.
    pub fn clock_offset_ms(&self) -> i64 {
        self.node.clock.offset_ms(self.gauges.skew_ms())
    }

    /// Returns the time since an entry's log time; `None` for 0, which precedes the first write.
    pub fn age_of(&self, log_time_ms: u64) -> Option<Duration> {
        let now_ms = self.cluster_time_ms().saturating_add_signed(self.gauges.skew_ms());
        (log_time_ms > 0).then(|| Duration::from_millis(now_ms.saturating_sub(log_time_ms)))
    }

    /// Returns for how long a standby node may have missed writes. A voter knows the lag of every
    /// standby node, and a standby node knows its own.
    pub fn lag(&self, id: NodeId) -> Option<Lag> {
        if id == self.id {
            let with_keys = self.node.gauges.iter().filter(|own| !own.placement().is_sealed());
            let oldest_ms = with_keys.map(|gauges| gauges.log_time_ms()).min();
            self.node.sites.lag(id, oldest_ms.and_then(|time_ms| self.age_of(time_ms)))
        } else {
            self.node.sites.lag(id, None).filter(|_| self.members.get().is_voter(self.id))
        }
    }

    pub fn site_status(&self) -> SiteStatus {
        let describe = |(node_id, _, role)| SiteMember {
            node_id,
            site: self.node.sites.of(node_id),
            peer_role: reported_peer_role(role),
            is_standby: self.node.sites.is_standby(node_id),
            lag_seconds: self
                .lag(node_id)
                .and_then(Lag::bound)
                .map(|lag| lag.as_millis() as f64 / 1000.0),
            is_lag_unbounded: self.lag(node_id) == Some(Lag::Unbounded),
        };
        SiteStatus {
            leader_id: self.unless_lost(self.leader()),
            active_site: self.node.sites.active(),
            members: self.members.get().iter().map(describe).collect(),
        }
    }

    /// Returns the feature level that all members have, if the cluster's is lower.
    pub fn level_to_raise(&self) -> Option<u32> {
        let level = self.gauges.level();
        if level >= self.node.levels.own() {
            return None;
        }
        // A partition may move to any node, and only the root's leader knows all their levels.
        let usable = match self.partition.group.is_root() {
            true => self.node.levels.usable(&self.members.get()),
            false => Some(self.node.level()),
        };
        usable.filter(|usable| *usable > level)
    }

    /// Creates what serves requests about the members.
    pub fn new_member_changes(&self) -> MemberChanges {
        let checks = MemberChecks {
            group: self.group.clone(),
            gauges: self.gauges.clone(),
            peers: self.peers.clone(),
            clock: self.node.clock.clone(),
            sites: self.node.sites.clone(),
            partitions: None,
        };
        MemberChanges::new(checks, self.members.clone())
    }
}

/// Returns the role for `INFO` and `/status`. A group that has stopped has no status.
pub(super) fn reported_role(status: Option<&GroupStatus>) -> Role {
    use squall_raft::core::Role::{Candidate, Follower, Leader, PreCandidate};
    match status.map(|status| status.raft.role) {
        Some(Follower) => Role::Follower,
        Some(PreCandidate) => Role::PreCandidate,
        Some(Candidate) => Role::Candidate,
        Some(Leader) => Role::Leader,
        None => Role::Stopped,
    }
}
