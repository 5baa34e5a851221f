//! Gathers the facts by which `state/` chooses a group's next action. It changes no replica.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use squall_api::partitions::{GroupId, Layout, Partition, PartitionMap, Split, Stage};
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::Membership;

use super::ReplicaManager;
use super::state::{Listing, Observed, ReplicaState};
use crate::node::partitions::target_membership::{assignments_of, incarnation};
use crate::node::request::{GroupHandle, Replica};

/// What all groups of one round have in common.
pub(super) struct RootView {
    pub map: Arc<PartitionMap>,
    pub layout: Arc<Layout>,
    members: Arc<Membership>,
    /// The groups that have keys, by the map.
    live: Vec<Partition>,
    /// The children that other nodes have reported. Without the root's leader, only they know of a
    /// seal.
    reported: Vec<Partition>,
    has_all_routes: bool,
}

impl RootView {
    /// Returns the split whose parent should prepare now.
    pub fn due_split(&self) -> Option<&Split> {
        self.map.current().filter(|split| split.stage == Stage::Planned)
    }
}

impl ReplicaManager {
    /// Reads the root, and adds the groups that are new to this node.
    pub(super) fn read_root(&mut self) -> RootView {
        let table = &self.partitions.table;
        let root = &table.root().shared;
        // First, so that the map and the layout are at least as new as the addition.
        self.has_joined = self.has_joined || has_applied_own_addition(table.root());
        let (map, layout) = root.gauges.map_and_layout();
        let remotes = table.handles().filter_map(GroupHandle::remote);
        let reported = Vec::from_iter(remotes.flat_map(|remote| remote.children()));
        for partition in map.splits.iter().flat_map(|split| &split.children).chain(&reported) {
            self.groups.entry(partition.group).or_default().partition = Some(*partition);
        }
        let live = map.partitions();
        let is_routed = |Partition { group, .. }: &Partition| {
            table.handle(*group).is_some() || matches!(self.state_of(*group), ReplicaState::Retired)
        };
        let has_all_routes = live.iter().all(is_routed);
        RootView { map, layout, members: table.node.members.get(), live, reported, has_all_routes }
    }

    pub(super) fn observe(&self, partition: Partition, view: &RootView) -> Observed {
        let (table, id) = (&self.partitions.table, partition.group);
        let group = &self.groups[&id];
        let node = table.node.id;
        let is_live = view.live.contains(&partition);
        let lacks_route =
            table.handle(id).is_none() && (is_live || view.reported.contains(&partition));
        let is_waiting = lacks_route || matches!(group.state, ReplicaState::Opened { .. });
        let assigned = is_live.then(|| assignments_of(&view.layout, partition, &view.members));
        let listing = view.layout.groups.get(&id).filter(|_| !id.is_root()).map(|all| Listing {
            version: view.layout.version,
            own: all.iter().find(|assignment| assignment.node == node).copied(),
        });
        let own_split = view.due_split().filter(|split| split.parent == id);
        let parents_split = view.due_split().filter(|split| split.children.contains(&partition));
        let lacks_files = |child: &Partition| {
            group.state.epoch_of_files().is_some_and(|it| self.state_of(child.group).may_open(it))
        };
        let mut seen = Observed {
            has_joined: self.has_joined,
            // The root is never deleted: it stays without keys.
            stage: view.map.stage_of(id).filter(|it| *it != Stage::Retired || !id.is_root()),
            is_split_due: own_split.is_some(),
            is_live,
            assignment: assigned.into_iter().flatten().find(|assignment| assignment.node == node),
            listing,
            lacks_route,
            has_all_routes: view.has_all_routes,
            may_inherit: is_waiting && self.may_inherit(partition, &view.map),
            inheritance: group.inheritance.as_ref().map(|inheritance| inheritance.epoch),
            planned: parents_split.and_then(|split| self.epoch_as_member(split.parent)),
            lacks_files_of_children: own_split
                .is_some_and(|it| it.children.iter().any(lacks_files)),
            has_seal: group.seal.is_some(),
            ..Observed::default()
        };
        match &group.state {
            ReplicaState::Opened { files, .. } => seen.has_run = files.has_run(),
            ReplicaState::Sealed { heirs, .. } => {
                seen.are_heirs_saved = heirs.iter().all(|heir| self.is_saved(*heir));
            }
            _ => {}
        }
        match table.replica(id) {
            Some(replica) => self.observe_replica(&replica, &mut seen),
            None => seen.is_evicted = group.state.is_running(),
        }
        seen
    }

    fn observe_replica(&self, replica: &Replica, seen: &mut Observed) {
        let (shared, id) = (&replica.shared, replica.group_id());
        let (partition, members) = (shared.gauges.placement().partition, shared.members.get());
        seen.has_keys = partition == shared.partition;
        seen.has_unsaved_children = shared.gauges.has_unsaved_children.load(Relaxed);
        seen.is_member = match self.partitions.table.of(id).remote() {
            None => members.contains(shared.id),
            Some(remote) => {
                // A voter may be elected at any time, and the others may be down.
                seen.has_caught_up =
                    remote.index() <= shared.group.applied() || members.is_voter(shared.id);
                // An early configuration may name the node's previous replica.
                let own = incarnation(self.partitions.factory.incarnation, replica.epoch);
                partition.group == id && members.admits(shared.id, own)
            }
        };
    }

    fn state_of(&self, group: GroupId) -> &ReplicaState {
        self.groups.get(&group).map_or(&ReplicaState::Absent, |group| &group.state)
    }

    /// Returns the epoch of a parent's replica, unless that may leave again before it has joined.
    fn epoch_as_member(&self, parent: GroupId) -> Option<u64> {
        let replica = self.partitions.table.replica(parent)?;
        replica.shared.members.get().contains(replica.shared.id).then_some(replica.epoch)
    }

    /// Whether a restart would not need the parent's log for this heir. Blocks for the disk.
    fn is_saved(&self, heir: GroupId) -> bool {
        let Some(group) = self.groups.get(&heir) else { return true };
        let is_gone = group.inheritance.is_none() && group.state.epoch_of_files().is_none();
        is_gone || self.partitions.table.replica(heir).is_some_and(|replica| replica.is_saved())
    }

    /// Whether an ancestor on this node may still apply the seal that creates `partition`.
    fn may_inherit(&self, partition: Partition, map: &PartitionMap) -> bool {
        let is_ancestor = |replica: &Arc<Replica>| {
            let own = replica.shared.partition;
            own.group < partition.group && own.scope.includes(partition.scope)
        };
        let mut ancestors = self.partitions.table.replicas().filter(is_ancestor);
        !planted(Bug::ChildStartsEmpty) && ancestors.any(|ancestor| may_pass_on(&ancestor, map))
    }
}

/// Whether a replica may still apply its seal, or has children that depend on that seal.
fn may_pass_on(replica: &Replica, map: &PartitionMap) -> bool {
    let shared = &replica.shared;
    // The other members may have deleted the group, and then it gets no further entry.
    let is_stuck = || {
        map.stage_of(replica.group_id()) == Some(Stage::Retired)
            && shared.group.status().is_none_or(|it| shared.group.applied() >= it.raft.committed)
    };
    // The applier sets the flag before it publishes the placement and the applied index.
    let has_keys = shared.gauges.placement().partition == shared.partition;
    (has_keys && !is_stuck()) || shared.gauges.has_unsaved_children.load(Relaxed)
}

fn has_applied_own_addition(root: &Replica) -> bool {
    root.shared.group.status().map(|status| status.raft).is_some_and(|raft| {
        raft.membership.admits(raft.id, raft.incarnation) && raft.membership_index <= raft.applied
    })
}
