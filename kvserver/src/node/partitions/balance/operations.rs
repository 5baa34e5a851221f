//! Checks an operator's change of the layout, and records it in the root.

use std::time::Duration;

use squall_api::features;
use squall_api::partitions::OperationResponse::{self, Done, NotNow, Refused};
use squall_api::partitions::{
    Assignment, AssignmentState, DATABASES, GroupId, Layout, NodeRecord, Operation, Partition,
    PartitionsRequest, Preview, REPLICAS_MAX, Rebuild, WEIGHT_MAX,
};
use squall_balancer::Health;
use squall_client::execute::needs_upgrade;
use squall_raft::core::types::NodeId;

use super::cluster_view::{ClusterView, Newcomers};
use super::needs_layouts;
use super::reconcile::reconcile;
use super::refusal::{Checked, check_name, ensure};
use super::steps::{joining_assignment, reassign};
use crate::node::partitions::Partitions;

/// The leader may make several attempts, each of which waits for the reports.
const LEADER_TIMEOUT: Duration = Duration::from_secs(8);
/// The balancer may change the layout meanwhile.
const ATTEMPTS_MAX: usize = 4;

impl Partitions {
    /// Blocks until the root's leader has recorded or refused the change.
    pub(in crate::node::partitions) fn operate(&self, operation: Operation) -> OperationResponse {
        let request = PartitionsRequest::Operate(operation.clone());
        self.call_root_leader(&request, LEADER_TIMEOUT)
            .unwrap_or_else(|| self.operate_as_leader(&operation))
    }

    pub(in crate::node::partitions) fn operate_as_leader(
        &self,
        operation: &Operation,
    ) -> OperationResponse {
        let recorded = (0..ATTEMPTS_MAX).find_map(|_| self.try_operation(operation).transpose());
        match recorded {
            Some(Ok(version)) => Done { version },
            Some(Err(refusal)) => refusal,
            None => NotNow("the replica placement keeps changing".into()),
        }
    }

    /// As [`Self::operate`], but only describes the result.
    pub(in crate::node::partitions) fn preview(&self, operation: Operation) -> Preview {
        let request = PartitionsRequest::Preview(operation.clone());
        self.call_root_leader(&request, LEADER_TIMEOUT)
            .unwrap_or_else(|| self.preview_as_leader(&operation))
    }

    pub(in crate::node::partitions) fn preview_as_leader(&self, operation: &Operation) -> Preview {
        let (_, mut view) = self.view_after(operation)?;
        view.layout.version += 1;
        Ok(self.describe_view(&view))
    }

    /// Returns the root's layout, and the view with the change.
    fn view_after(&self, operation: &Operation) -> Checked<(Layout, ClusterView)> {
        let no_leader = |_| NotNow("the root group has no leader with a quorum".into());
        let mut view = self.observe_as_leader().map_err(no_leader)?;
        let level = match operation {
            Operation::Set { .. } | Operation::SetSite { .. } => features::SETTINGS,
            Operation::Rebuild { .. } => features::RECOVERIES,
            _ => features::LAYOUT,
        };
        if view.level < level {
            return Err(NotNow(needs_upgrade(level)));
        }
        if let Some(id) = view.outdated_member() {
            return Err(NotNow(needs_layouts(id)));
        }
        if !view.are_members_settled {
            return Err(NotNow("a membership change is in progress".into()));
        }
        let before = view.layout.clone();
        reconcile(&mut view);
        view.apply(operation)?;
        Ok((before, view))
    }

    /// Returns the version that has the change; `None` if the layout has changed meanwhile.
    fn try_operation(&self, operation: &Operation) -> Checked<Option<u64>> {
        let (before, mut view) = self.view_after(operation)?;
        if view.layout != before {
            if !self.relayout(&mut view).map_err(|it| NotNow(it.to_string()))? {
                return Ok(None);
            }
            let request = serde_json::to_string(operation).unwrap_or_default();
            log::info!("an operator has changed the replica placement: {request}");
            view.log_changes_since(&before);
        }
        Ok(Some(view.layout.version))
    }
}

impl ClusterView {
    fn apply(&mut self, operation: &Operation) -> Checked {
        match *operation {
            Operation::Move { group, from, to } => self.begin_move(group, from, to)?,
            Operation::Cancel { group } => self.cancel_move(group)?,
            Operation::Unpin { group } => {
                self.find_partition(group)?;
                let assignments = self.layout.groups.entry(group).or_default();
                assignments.iter_mut().for_each(|assignment| assignment.is_pinned = false);
            }
            Operation::SetNode { node, ref rack, weight } => {
                set_node(self.record_mut(node)?, rack.as_deref(), weight)?;
            }
            Operation::Drain { node } => {
                if !self.record_mut(node)?.is_draining {
                    squall_balancer::check_drain(&self.cluster(Newcomers::Count), node)
                        .map_err(|obstacle| Refused(obstacle.to_string()))?;
                }
                self.record_mut(node)?.is_draining = true;
            }
            Operation::Undrain { node } => self.record_mut(node)?.is_draining = false,
            Operation::Forget { node } => self.forget(node)?,
            Operation::SetReplicas { database, replicas } => {
                self.set_replicas(database, replicas)?
            }
            Operation::Pause => self.layout.is_paused = true,
            Operation::Resume => self.layout.is_paused = false,
            Operation::Set { setting, node, value } => self.set(setting, node, value)?,
            Operation::SetSite { ref nodes, ref site } => self.set_site(nodes, site.as_deref())?,
            Operation::Rebuild { group, node, index } => self.rebuild(group, node, index)?,
        }
        Ok(())
    }

    pub fn record_mut(&mut self, id: NodeId) -> Checked<&mut NodeRecord> {
        let unknown =
            || Refused(format!("node {id} is not a member; `kvctl node list` shows them"));
        self.layout.nodes.get_mut(&id).ok_or_else(unknown)
    }

    fn find_partition(&self, group: GroupId) -> Checked<Partition> {
        let found = self.partitions().into_iter().find(|partition| partition.group == group);
        found.ok_or_else(|| {
            Refused(match group.is_root() {
                true => {
                    "group 0 is the root group, which is on every node; `kvctl database split` \
                     creates partitions"
                        .into()
                }
                false => {
                    format!("there is no partition {group}; `kvctl partition list` shows them")
                }
            })
        })
    }

    fn begin_move(&mut self, group: GroupId, from: NodeId, to: NodeId) -> Checked {
        let partition = self.find_partition(group)?;
        self.record_mut(from)?;
        let is_draining = self.record_mut(to)?.is_draining;
        let assignments = self.assignments(partition);
        let assignment_of = |id| {
            assignments.iter().find(|assignment| assignment.node == id && assignment.is_wanted())
        };
        match (assignment_of(from), assignment_of(to)) {
            (None, Some(assignment)) if assignment.is_pinned => return Ok(()),
            (_, Some(_)) => {
                return Err(Refused(format!(
                    "node {to} already has a replica of partition {group}"
                )));
            }
            (None, None) => {
                return Err(Refused(format!("node {from} has no replica of partition {group}")));
            }
            (Some(_), None) => {}
        }
        ensure(!is_draining, || format!("node {to} is draining"))?;
        ensure(self.health(to, Newcomers::Count) == Health::Up, || {
            format!("node {to} does not respond, is stopping, or has a full disk")
        })?;
        let site_of = |id| self.standbys.contains(&id).then(|| self.record(id).site);
        ensure(site_of(from) == site_of(to), || {
            format!(
                "nodes {from} and {to} are at different sites, and each site keeps its replicas"
            )
        })?;
        self.check_space(partition, to)?;
        if self.leader(group).is_none() {
            return Err(NotNow(format!("partition {group} has no leader")));
        }
        if self.is_busy(partition) {
            return Err(NotNow(format!("partition {group} is moving or splitting")));
        }
        let joining = Assignment { is_pinned: true, ..joining_assignment(&self.layout, to) };
        reassign(&mut self.layout, group, Some(from), Some(joining));
        Ok(())
    }

    fn cancel_move(&mut self, group: GroupId) -> Checked {
        let assignments = self.assignments(self.find_partition(group)?);
        let joining =
            assignments.iter().find(|assignment| assignment.state == AssignmentState::Joining);
        let to = joining.map(|assignment| assignment.node).ok_or_else(|| {
            Refused(format!(
                "partition {group} is not moving; `kvctl partition list` shows its nodes"
            ))
        })?;
        let votes = |id| self.replica(id, group).is_some_and(|own| own.voters.contains(&to));
        ensure(!self.members.ids().any(votes), || {
            format!(
                "node {to} already votes in partition {group}; `kvctl partition move` can move \
                 the replica back"
            )
        })?;
        reassign(&mut self.layout, group, Some(to), None);
        // That keeps the node which was to leave.
        reconcile(self);
        Ok(())
    }

    fn check_space(&self, partition: Partition, id: NodeId) -> Checked {
        let has = |it: &Partition| {
            *it == partition || self.assignments(*it).iter().any(|it| it.node == id)
        };
        let held = self.partitions().into_iter().filter(has);
        let bytes: u64 = held.filter_map(|it| Some(self.newest(it.group)?.bytes)).sum();
        match self.reports.get(&id).and_then(|report| report.capacity_bytes) {
            Some(capacity) if bytes > capacity => Err(Refused(format!(
                "node {id} would have {bytes} bytes, and its memory_bytes_max or its disk allows \
                 {capacity}"
            ))),
            _ => Ok(()),
        }
    }

    fn forget(&mut self, id: NodeId) -> Checked {
        if !self.members.contains(id) {
            return Ok(());
        }
        let is_up = self.reports.contains_key(&id);
        for partition in self.partitions() {
            let (group, assignments) = (partition.group, self.assignments(partition));
            if assignments.iter().any(|assignment| assignment.node == id) {
                ensure(!is_up, || {
                    format!(
                        "node {id} is running and still has replicas; use `kvctl node drain {id} \
                         --wait` first"
                    )
                })?;
                if self.leader(group).is_some() {
                    continue;
                }
                ensure(!self.survey().redundancy(partition).is_down(), || {
                    format!(
                        "partition {group} has no quorum without node {id}; start its nodes, or \
                         see `kvctl partition recover --help`"
                    )
                })?;
                return Err(NotNow(format!("partition {group} is electing a leader")));
            }
        }
        self.record_mut(id)?.is_lost = !is_up;
        Ok(())
    }

    /// Gives the partition one new assignment. The nodes of the other assignments then delete their
    /// replicas.
    fn rebuild(&mut self, group: GroupId, node: NodeId, index: u64) -> Checked {
        let partition = self.find_partition(group)?;
        if self.layout.rebuilds.get(&group).is_some_and(|last| last.index == index) {
            return Ok(());
        }
        ensure(self.survey().redundancy(partition).is_down(), || {
            format!("partition {group} has a quorum, so it needs no recovery")
        })?;
        self.record_mut(node)?;
        ensure(self.reports.contains_key(&node) && !self.standbys.contains(&node), || {
            format!("node {node} does not respond, or is a standby node")
        })?;
        let assignment = Assignment {
            state: AssignmentState::Settled,
            ..joining_assignment(&self.layout, node)
        };
        self.layout.rebuilds.insert(group, Rebuild { epoch: assignment.epoch, index });
        self.layout.groups.insert(group, vec![assignment]);
        Ok(())
    }

    fn set_replicas(&mut self, database: Option<u8>, replicas: u8) -> Checked {
        ensure((1..=REPLICAS_MAX).contains(&replicas), || {
            format!("a database has 1 to {REPLICAS_MAX} replicas, not {replicas}")
        })?;
        match database
            .map(|database| (database, self.layout.replicas.get_mut(usize::from(database))))
        {
            None => self.layout.replicas.fill(replicas),
            Some((_, Some(own))) => *own = replicas,
            Some((database, None)) => {
                let last = DATABASES - 1;
                return Err(Refused(format!(
                    "there is no database {database}: the numbers are 0 to {last}"
                )));
            }
        }
        Ok(())
    }
}

fn set_node(record: &mut NodeRecord, rack: Option<&str>, weight: Option<u32>) -> Checked {
    if let Some(weight) = weight {
        ensure((1..=WEIGHT_MAX).contains(&weight), || {
            format!(
                "a weight is 1 to {WEIGHT_MAX}, not {weight}; `kvctl node drain` empties a node"
            )
        })?;
        record.weight = weight;
    }
    if let Some(rack) = rack {
        let rack = Some(rack).filter(|rack| !rack.is_empty());
        rack.map(check_name).transpose()?;
        record.rack = rack.map(str::to_owned);
    }
    Ok(())
}
