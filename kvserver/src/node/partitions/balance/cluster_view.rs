//! What one round of the balancer knows, and its translation for `squall_balancer`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_api::partitions::{
    Assignment, GroupId, Layout, NodeRecord, NodeReport, PARTITIONS_MAX, Partition, PartitionMap,
    ReplicaReport, Scope, Stage, Survey,
};
use squall_balancer::{self as balancer, Cluster, Health, Holder};
use squall_client::execute::ExecuteFailure;
use squall_raft::core::Membership;
use squall_raft::core::types::NodeId;

use crate::node::partitions::Partitions;
use crate::node::partitions::membership::LAG_ENTRIES_MAX;
use crate::node::partitions::target_membership::{TargetMembership, assignments_of};
use crate::node::request::NO_LEADER;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// A node gets nothing until it has been up for this long, and a partition stays with a new leader
/// as long. A node that has just handed it over may be about to stop.
pub(super) const WARM_UP: Duration = Duration::from_secs(2);
/// This many voters survive a failure.
const ROOT_VOTERS_MIN: usize = 3;

pub(super) struct ClusterView {
    pub map: Arc<PartitionMap>,
    /// The root's, with what the round has changed so far.
    pub layout: Layout,
    /// The root group's members.
    pub members: Arc<Membership>,
    /// The root's members are committed, and not joint.
    pub are_members_settled: bool,
    pub standbys: BTreeSet<NodeId>,
    /// The voters of the root are at several sites.
    spans_sites: bool,
    /// The reports of the members that respond. All were requested after `layout` was read.
    pub reports: BTreeMap<NodeId, NodeReport>,
    /// For how long each member has responded, or has not.
    pub node_ages: BTreeMap<NodeId, Duration>,
    /// For how long each partition has had its leader, or none.
    pub leader_ages: BTreeMap<GroupId, Duration>,
    /// The commands per second of the hot partitions.
    pub hot_rates: BTreeMap<GroupId, u64>,
    /// The cluster's feature level.
    pub level: u32,
}

/// How a plan treats the nodes that have only just come up.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Newcomers {
    Wait,
    /// An operator wants to see what will happen.
    Count,
}

impl Partitions {
    /// Observes with all that the root has committed. Fails unless this node leads it.
    pub(super) fn observe_as_leader(&self) -> Result<ClusterView, ExecuteFailure> {
        let root = self.table.root();
        let is_current = || root.follower.wait_until_current(Instant::now() + CATCH_UP_TIMEOUT);
        if root.shared.is_leader() && is_current().is_ok() {
            Ok(self.observe())
        } else {
            Err(NO_LEADER)
        }
    }

    /// Blocks for the reports of the other nodes.
    pub(super) fn observe(&self) -> ClusterView {
        let root = &self.table.root().shared;
        let (map, layout) = root.gauges.map_and_layout();
        let status = root.group.status().map(|status| status.raft);
        let members = status.as_ref().map(|raft| raft.membership.clone()).unwrap_or_default();
        let mut reports = self.reports();
        // A node with an empty disk is not the member that had its id.
        reports.retain(|id, report| members.admits(*id, report.incarnation));
        let survey = Survey::of(reports.values());
        let nodes = members.ids().map(|id| (id, reports.contains_key(&id)));
        let term_of = |partition: Partition| {
            (partition.group, survey.leader(partition.group).map_or(0, |leader| leader.term))
        };
        let (node_ages, leader_ages) = self.balancer.liveness.lock().record(
            status.as_ref().map_or(0, |raft| raft.term),
            nodes,
            map.partitions().into_iter().map(term_of),
        );
        for report in reports.values() {
            report.site.iter().for_each(|site| self.node.sites.record(report.node_id, site));
        }
        self.node.sites.learn(&layout);
        let hot_rates = self.balancer.heat.lock().record(reports.values(), Instant::now());
        ClusterView {
            map,
            layout: Layout::clone(&layout),
            are_members_settled: !members.is_joint()
                && status.is_some_and(|raft| raft.membership_index <= raft.committed),
            standbys: self.node.sites.standbys_among(&members),
            spans_sites: self.node.sites.active().is_none(),
            members,
            reports,
            node_ages,
            leader_ages,
            hot_rates,
            level: root.gauges.level(),
        }
    }
}

impl ClusterView {
    /// Returns the partitions that have the keys; none before the first split.
    pub fn partitions(&self) -> Vec<Partition> {
        self.map.partitions().into_iter().filter(|partition| !partition.group.is_root()).collect()
    }

    pub fn assignments(&self, partition: Partition) -> Vec<Assignment> {
        assignments_of(&self.layout, partition, &self.members)
    }

    pub fn record(&self, id: NodeId) -> NodeRecord {
        self.layout.nodes.get(&id).cloned().unwrap_or_default()
    }

    pub fn replica(&self, id: NodeId, group: GroupId) -> Option<&ReplicaReport> {
        self.reports.get(&id)?.replica(group)
    }

    /// Whether the node responds, and has the data of the group.
    pub fn has_data(&self, id: NodeId, group: GroupId) -> bool {
        self.replica(id, group).is_some_and(|replica| !replica.is_joining)
    }

    /// Whether the root has switched the sites, and the group has no voter at the new one yet.
    pub fn has_yet_to_switch(&self, group: GroupId) -> bool {
        let is_active = |id: &NodeId| self.members.contains(*id) && !self.standbys.contains(id);
        !self.standbys.is_empty()
            && self.leader(group).is_some_and(|leader| !leader.voters.iter().any(is_active))
    }

    /// Returns a member that would stop at the first layout: its build has the feature level, but
    /// no layouts. The reports of such a build name no disk.
    pub fn outdated_member(&self) -> Option<NodeId> {
        let outdated = self.reports.values().find(|report| report.incarnation == 0);
        outdated.map(|report| report.node_id).filter(|_| !self.layout.exists())
    }

    /// Returns for how long a member has been silent, if it is.
    pub fn silence(&self, id: NodeId) -> Option<Duration> {
        self.node_ages.get(&id).copied().filter(|_| !self.reports.contains_key(&id))
    }

    /// Returns the report of a group's leader, if a majority of its voters follows it. No later
    /// leader had then been elected when the round began.
    pub fn leader(&self, group: GroupId) -> Option<&ReplicaReport> {
        let leader = self.survey().leader(group)?;
        let follows =
            |id: &&NodeId| self.replica(**id, group).is_some_and(|it| it.term == leader.term);
        (2 * leader.voters.iter().filter(follows).count() > leader.voters.len()).then_some(leader)
    }

    /// Returns the most recent report of a group, also without a leader.
    pub fn newest(&self, group: GroupId) -> Option<&ReplicaReport> {
        self.survey().furthest(group)
    }

    pub fn survey(&self) -> Survey<'_> {
        Survey::of(self.reports.values())
    }

    /// Whether the partition is to split, or its parent has not retired. Its assignments stay then.
    pub fn is_splitting(&self, partition: Partition) -> bool {
        self.map.stage_of(partition.group).is_some()
            || self.map.stage_of(partition.parent) != Some(Stage::Retired)
    }

    /// Whether its members are changing, so that no other change may begin.
    pub fn is_busy(&self, partition: Partition) -> bool {
        let target =
            TargetMembership::of(&self.assignments(partition), &self.members, &self.standbys);
        self.is_splitting(partition)
            || target.is_some_and(|target| match self.leader(partition.group) {
                Some(leader) => !target.is_met_by(leader),
                None => target.is_joining || !target.leaving.is_empty(),
            })
    }

    pub fn health(&self, id: NodeId, newcomers: Newcomers) -> Health {
        let Some(report) = self.reports.get(&id) else {
            return if self.record(id).is_lost { Health::Lost } else { Health::Down };
        };
        let is_new = self.node_ages.get(&id).is_none_or(|age| *age < WARM_UP)
            || !report.layout.nodes.contains_key(&id);
        let is_unready = report.is_stopping
            || report.lacks_disk
            || report.replicas.iter().any(|replica| replica.is_disk_full)
            || (is_new && newcomers == Newcomers::Wait);
        if is_unready { Health::Unready } else { Health::Up }
    }

    pub fn cluster(&self, newcomers: Newcomers) -> Cluster {
        let replicas_max = self.layout.replicas.into_iter().max().unwrap_or(0);
        Cluster {
            nodes: self.members.ids().map(|id| self.node(id, newcomers)).collect(),
            partitions: self.partitions().into_iter().map(|it| self.partition(it)).collect(),
            root_voters_min: ROOT_VOTERS_MIN.max(replicas_max.into()),
            partition_bytes_max: self.partition_bytes_max(),
            partitions_max: PARTITIONS_MAX,
        }
    }

    fn node(&self, id: NodeId, newcomers: Newcomers) -> balancer::Node {
        let record = self.record(id);
        // Voters at several sites must survive the loss of one, which is more than a rack.
        let site = record.site.as_deref().filter(|_| self.spans_sites);
        balancer::Node {
            id,
            standby_site: self
                .standbys
                .contains(&id)
                .then(|| record.site.clone().unwrap_or_default()),
            rack: site.or(record.effective_rack()).map(str::to_owned),
            weight: record.weight.max(1),
            health: self.health(id, newcomers),
            is_draining: record.is_draining,
            votes_in_root: self.members.stays_voter(id),
            capacity_bytes: self.reports.get(&id).and_then(|report| report.capacity_bytes),
        }
    }

    fn partition(&self, partition: Partition) -> balancer::Partition {
        let (group, leader) = (partition.group, self.leader(partition.group));
        let holder = |assignment: Assignment| Holder {
            node: assignment.node,
            is_pinned: assignment.is_pinned,
            is_current: self.replica(assignment.node, group).zip(leader).is_some_and(
                |(own, leader)| {
                    !own.is_joining
                        && own.leader == leader.leader
                        && own.applied + LAG_ENTRIES_MAX >= leader.applied
                },
            ),
        };
        balancer::Partition {
            id: u8::from(group).into(),
            divided_database: match partition.scope {
                Scope::Slots { database, .. } => Some(database),
                Scope::Databases(_) => None,
            },
            bytes: self.newest(group).map_or(0, |replica| replica.bytes),
            hot_rate: self.hot_rates.get(&group).copied(),
            replicas: self.layout.replicas_of(partition.scope).max(1).into(),
            holders: self
                .assignments(partition)
                .into_iter()
                .filter(Assignment::is_wanted)
                .map(holder)
                .collect(),
            leader: leader.and_then(|leader| leader.leader),
            is_busy: self.is_busy(partition),
        }
    }
}

/// Returns the group of a partition in a plan.
pub(super) fn group_of(partition: balancer::PartitionId) -> GroupId {
    let group = u8::try_from(partition).ok().and_then(GroupId::new);
    group.expect("a plan names only the partitions of its input")
}

#[cfg(test)]
impl ClusterView {
    /// Returns one in which nodes 1 to 9 are silent, and the layout is empty.
    pub fn silent() -> Self {
        Self {
            map: Arc::default(),
            layout: Layout::default(),
            members: Arc::new(Membership::of_voters(1..=9)),
            are_members_settled: true,
            standbys: BTreeSet::new(),
            spans_sites: false,
            reports: BTreeMap::new(),
            node_ages: BTreeMap::new(),
            leader_ages: BTreeMap::new(),
            hot_rates: BTreeMap::new(),
            level: squall_api::features::LEVEL,
        }
    }

    /// Adds the reports of a group's `voters`, the first of which leads.
    pub fn add_leader(&mut self, group: GroupId, voters: &[NodeId], learners: &[NodeId]) {
        let replica = serde_json::json!({
            "partition": Partition { group, ..Partition::UNSPLIT },
            "leader": voters[0], "term": 1, "applied": 1, "voters": voters, "learners": learners,
            "shared_version": 0, "revision": 0, "bytes": 0, "databases": [], "is_prepared": false,
            "is_sealed": false, "is_saved": true, "is_disk_full": false,
        });
        for id in voters {
            let report = serde_json::json!({ "node_id": id, "replicas": [replica] });
            self.reports.insert(*id, serde_json::from_value(report).unwrap());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_of_a_build_without_layouts_holds_back_the_first_one() {
        let mut view = ClusterView::silent();
        view.reports.insert(1, NodeReport { node_id: 1, incarnation: 7, ..Default::default() });
        assert_eq!(view.outdated_member(), None);
        view.reports.insert(2, serde_json::from_str(r#"{"node_id":2,"workers":1}"#).unwrap());
        assert_eq!(view.outdated_member(), Some(2));
        view.layout.version = 1;
        assert_eq!(view.outdated_member(), None);
    }
}
