//! The part of the keeper that follows the layout: it creates a replica for each seat of the node,
//! lets it serve once it has the data, and deletes it when the seat is gone.
//!
//! The node's root may be behind, and goes back to its snapshot at a restart. So the keeper deletes
//! files only by a layout that is at least as new as their seat, and never takes a seat twice.

use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, Layout, Partition, PartitionMap, Seat, SeatState, Stage};
use squall_raft::bugs::{Bug, planted};

use super::{Keeper, close_parents_feeds, start};
use crate::node::error::NodeError;
use crate::node::partitions::files::{self, Stored};
use crate::node::partitions::rebuild::remove_staged;
use crate::node::partitions::roster::{self, seats_of};
use crate::node::replica::stop_group;
use crate::node::request::GroupHandle;

/// A replica that its group has refused starts again after this long, if it is still wanted.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

impl Keeper {
    fn own_seat(&self, layout: &Layout, partition: Partition) -> Option<Seat> {
        let root = &self.partitions.table.root().shared;
        let seats = seats_of(layout, partition, &root.members.get());
        seats.into_iter().find(|seat| seat.node == root.id)
    }

    /// Deletes the replicas whose seats are gone.
    pub(super) fn leave_seats(&mut self, layout: &Layout) -> Result<(), NodeError> {
        let partitions = self.partitions.clone();
        let startup = &partitions.factory.startup;
        let id = startup.identity.node_id;
        let is_gone = |(group, epoch): &(GroupId, u64)| {
            let is_kept = |seat: &Seat| seat.is_wanted() || !planted(Bug::SeatDeletedEarly);
            let is_own = |seat: &Seat| seat.node == id && seat.epoch == *epoch && is_kept(seat);
            let seats = layout.groups.get(group).filter(|_| layout.version >= *epoch);
            seats.is_some_and(|seats| !seats.iter().any(is_own))
        };
        let mut result = Ok(());
        for (group, epoch) in Vec::from_iter(self.epochs.clone().into_iter().filter(is_gone)) {
            if let Some(replica) = partitions.table.replica(group) {
                stop_group(&replica.shared.group);
                partitions.forget(&replica);
            } else if planted(Bug::ReturnedNodeKeepsFiles) {
                continue;
            }
            self.waiting.remove(&group);
            self.children.remove(&group);
            partitions.vacated.lock().insert(group, epoch);
            if let Err(error) = files::vacate(&startup.dir, group, epoch) {
                result = Err(startup.system_error(error));
                continue;
            }
            self.epochs.remove(&group);
            self.started_at.remove(&group);
            log::info!("node {id} has deleted its replica of partition {group}");
            squall_hook::release_free_memory();
        }
        result
    }

    /// Starts the replicas that cannot inherit their state: the replicas of new seats, and replicas
    /// that have missed their parent's seal, or lost their state.
    pub(super) fn take_seats(
        &mut self,
        map: &PartitionMap,
        layout: &Layout,
    ) -> Result<(), NodeError> {
        let live = map.partitions();
        let mut result = Ok(());
        for partition in live.iter().filter(|partition| !partition.group.is_root()) {
            if let Some(seat) = self.seat_to_open(layout, *partition) {
                result = result.and(self.take_seat(layout, *partition, seat));
            }
        }
        let exists = |stored: &Stored| stored.has_run() || live.contains(&stored.partition);
        let is_orphan = |stored: &&Stored| {
            exists(stored)
                && map.stage_of(stored.partition.group) != Some(Stage::Retired)
                && !self.may_inherit(stored.partition, map)
        };
        for group in Vec::from_iter(
            self.waiting.values().filter(is_orphan).map(|stored| stored.partition.group),
        ) {
            if let Some(stored) = self.waiting.remove(&group) {
                self.started_at.insert(group, Instant::now());
                start(&self.partitions, stored, None);
            }
        }
        result
    }

    /// Opens the files of a seat. If they cannot be created, the node gives up a seat that joins:
    /// no replica could report the failure, and the move would never end.
    fn take_seat(
        &mut self,
        layout: &Layout,
        partition: Partition,
        seat: Seat,
    ) -> Result<(), NodeError> {
        let group = partition.group;
        let rebuild = layout.rebuilds.get(&group).filter(|it| it.epoch == seat.epoch);
        if let Some(rebuild) = rebuild.filter(|_| self.lacks(group, seat.epoch)) {
            let partitions = self.partitions.clone();
            let (factory, startup) = (&partitions.factory, &partitions.factory.startup);
            factory.install_staged(group, *rebuild).map_err(|error| startup.system_error(error))?;
            self.open(partition, seat.epoch)?;
            return remove_staged(&startup.dir, group).map_err(|error| startup.system_error(error));
        }
        let is_new = seat.state == SeatState::Joining && !self.epochs.contains_key(&group);
        self.open(partition, seat.epoch).inspect_err(|_| {
            if is_new {
                self.partitions.vacated.lock().insert(group, seat.epoch);
                *self.partitions.seat_refused_at.lock() = Some(Instant::now());
            }
        })
    }

    /// Returns the seat whose files the node should open for a partition, if any.
    fn seat_to_open(&self, layout: &Layout, partition: Partition) -> Option<Seat> {
        let group = partition.group;
        if self.partitions.table.replica(group).is_some() || self.waiting.contains_key(&group) {
            return None;
        }
        let seat = self.own_seat(layout, partition).filter(Seat::is_wanted)?;
        let may_open = match self.started_at.get(&group) {
            // A move was undone after its group had removed this node.
            Some(at) => at.elapsed() >= RESTART_PAUSE,
            None => self.has_joined(),
        };
        may_open.then_some(seat)
    }

    /// Whether the root has applied this node's addition. A node that replays the log up to there
    /// would take the seats of an earlier member with its id.
    pub(super) fn has_joined(&self) -> bool {
        let root = &self.partitions.table.root().shared;
        let is_past_addition = |raft: &squall_raft::core::Status| {
            raft.membership.admits(root.id, raft.incarnation)
                && raft.membership_index <= raft.applied
        };
        self.has_joined.get() || {
            let status = root.group.status();
            self.has_joined.set(status.is_some_and(|status| is_past_addition(&status.raft)));
            self.has_joined.get()
        }
    }

    /// Routes to the partitions that this node knows, and that it cannot inherit.
    pub(super) fn route_to_others(&self, map: &PartitionMap) {
        let table = &self.partitions.table;
        // Without the root's leader, only the other nodes know of a seal.
        let remotes = table.handles().filter_map(GroupHandle::remote);
        let known = Vec::from_iter(remotes.flat_map(|remote| remote.children()));
        for partition in map.partitions().into_iter().chain(known) {
            if table.handle(partition.group).is_none()
                && !self.retired.contains(&partition.group)
                && !self.may_inherit(partition, map)
            {
                table.add(partition, None);
                close_parents_feeds(&self.partitions);
            }
        }
    }

    /// Lets each joining replica serve that has caught up. Returns whether any still joins.
    pub(super) fn hand_over(&self) -> bool {
        let mut is_any_joining = false;
        for access in self.partitions.table.handles().filter_map(GroupHandle::access) {
            let Some(own) = access.replica().filter(|_| access.serving().is_none()) else {
                continue;
            };
            let (shared, seen) = (&own.shared, access.remote.index());
            let has_state = shared.gauges.placement().partition.group == own.group_id();
            let members = shared.members.get();
            // An early configuration may name the node's previous replica.
            let incarnation = roster::incarnation(self.partitions.factory.incarnation, own.epoch);
            let is_member = has_state && members.admits(shared.id, incarnation);
            // A voter may be elected at any time, and the others may be down.
            if is_member && (shared.group.applied() >= seen || members.is_voter(shared.id)) {
                access.hand_over(&own);
            } else {
                is_any_joining = true;
            }
        }
        is_any_joining
    }

    /// Tells each group which other groups share `memory_bytes_max` with it: the groups on its
    /// fullest node. The root gets this node's groups, for the node's own reports.
    pub(super) fn find_neighbours(&self, layout: &Layout) {
        let table = &self.partitions.table;
        if layout.groups.is_empty() {
            return;
        }
        let nodes_of = |handle: &GroupHandle| {
            let seats = layout.seats(handle.group_id(), handle.partition.parent);
            // A copy that has begun must not make the partitions of its target full.
            let present =
                seats.unwrap_or_default().iter().filter(|it| it.state != SeatState::Joining);
            Vec::from_iter(present.map(|seat| seat.node))
        };
        let all = Vec::from_iter(table.serving().map(|handle| (handle, nodes_of(handle))));
        let bytes_at = |node: &u64| -> u64 {
            let held = all.iter().filter(|(_, nodes)| nodes.contains(node));
            held.map(|(handle, _)| handle.gauges().current().store_bytes()).sum()
        };
        let set_node = |handle: &GroupHandle, node: u64| {
            let strangers =
                all.iter().filter(|(_, nodes)| !nodes.is_empty() && !nodes.contains(&node));
            handle.gauges().set_strangers(strangers.map(|(other, _)| other.group_id()));
        };
        for (handle, nodes) in all.iter().filter(|(handle, _)| handle.remote().is_none()) {
            if let Some(fullest) = nodes.iter().copied().max_by_key(bytes_at) {
                set_node(handle, fullest);
            }
        }
        set_node(table.root_handle(), table.root().shared.id);
    }
}
