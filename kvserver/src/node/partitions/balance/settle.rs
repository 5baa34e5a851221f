//! Records in the layout what has happened: nodes that come and go, new partitions, and moves that
//! have ended or must be undone. This also goes on while the balancer is paused.

use std::time::Duration;

use squall_api::partitions::{
    Layout, NodeRecord, Partition, ReplicaReport, Seat, SeatState, Stage,
};
use squall_raft::core::types::NodeId;

use super::situation::Situation;

/// A move is undone once its target has been silent for this long, or is lost.
const TARGET_SILENCE_MAX: Duration = Duration::from_secs(30);

pub(super) fn settle(situation: &mut Situation) {
    if !situation.layout.exists() {
        situation.layout.replicas.fill(situation.settings.replicas as u8);
    }
    // A node that a later leader may keep must not lose its seats.
    if !situation.are_members_settled {
        return;
    }
    situation.layout.nodes =
        situation.members.ids().map(|id| (id, record(situation, id))).collect();
    let seats = |partition: Partition| (partition.group, seats(situation, partition));
    let mut groups =
        std::collections::BTreeMap::from_iter(situation.partitions().into_iter().map(seats));
    // The splitter needs the seats of a parent until that has retired.
    let is_needed = |group: &_| situation.map.stage_of(*group) == Some(Stage::Sealed);
    groups
        .extend(situation.layout.groups.clone().into_iter().filter(|(group, _)| is_needed(group)));
    situation.layout.groups = groups;
}

fn record(situation: &Situation, id: NodeId) -> NodeRecord {
    let mut record = situation.record(id);
    let incarnation = situation.members.get(id).map_or(0, |member| member.incarnation);
    if record.incarnation != 0 && record.incarnation != incarnation {
        // The node was removed, and has been added again with another disk.
        (record.is_draining, record.is_lost) = (false, false);
    }
    record.incarnation = incarnation;
    if let Some(report) = situation.reports.get(&id) {
        (record.configured_rack, record.site) = (report.rack.clone(), report.site.clone());
    }
    let lost_after = Duration::from_millis(situation.settings.lost_after_ms);
    record.is_lost = situation.silence(id).is_some_and(|it| record.is_lost || it >= lost_after);
    record
}

fn seats(situation: &Situation, partition: Partition) -> Vec<Seat> {
    let mut seats = situation.seats(partition);
    let leader = situation.leader(partition.group).filter(|leader| !leader.is_changing_members);
    // A parent that is about to be sealed gets no change that was not under way.
    let is_moving = seats.iter().any(|seat| seat.state != SeatState::Settled);
    let is_frozen = situation.map.stage_of(partition.group).is_some() && !is_moving;
    let Some(leader) = leader.filter(|_| !is_frozen) else {
        return seats;
    };
    let group = Group { situation, leader };
    seats.retain(|seat| !group.has_left(seat));
    for seat in seats.iter_mut().filter(|seat| seat.is_wanted()) {
        // A seat falls back if its node has come with a new disk, or its site has become active.
        let has_arrived =
            seat.state == SeatState::Settled || situation.has_data(seat.node, partition.group);
        let is_settled = group.has_role(seat) && has_arrived;
        seat.state = if is_settled { SeatState::Settled } else { SeatState::Joining };
    }
    if seats.iter().any(|seat| group.is_hopeless(seat)) {
        for seat in &mut seats {
            if group.is_hopeless(seat) {
                seat.state = SeatState::Leaving;
            } else if seat.state == SeatState::Leaving && group.has_role(seat) {
                seat.state = SeatState::Settled;
            }
        }
    }
    seats
}

/// A partition whose leader has committed its members.
struct Group<'a> {
    situation: &'a Situation,
    leader: &'a ReplicaReport,
}

impl Group<'_> {
    /// Whether the node votes or, at a standby site, is a member.
    fn has_role(&self, seat: &Seat) -> bool {
        self.leader.voters.contains(&seat.node)
            || (self.situation.standbys.contains(&seat.node) && self.is_member(seat))
    }

    fn is_member(&self, seat: &Seat) -> bool {
        self.leader.voters.contains(&seat.node) || self.leader.learners.contains(&seat.node)
    }

    /// Whether the group has removed a leaving node, or the node has lost the seat's files.
    fn has_left(&self, seat: &Seat) -> bool {
        let report = self.situation.reports.get(&seat.node);
        let vacated = report.and_then(|report| report.vacated.get(&self.leader.partition.group));
        vacated.is_some_and(|epoch| *epoch >= seat.epoch)
            || (seat.state == SeatState::Leaving && !self.is_member(seat))
    }

    /// Whether a joining node will not get the data, or would have to give them away again.
    fn is_hopeless(&self, seat: &Seat) -> bool {
        let record = self.situation.record(seat.node);
        let replica = self.situation.replica(seat.node, self.leader.partition.group);
        seat.state == SeatState::Joining
            && (record.is_lost
                || record.is_draining
                || replica.is_some_and(|replica| replica.is_disk_full)
                || self.situation.silence(seat.node).is_some_and(|it| it >= TARGET_SILENCE_MAX))
    }
}

impl Situation {
    /// Logs what a change of the layout has recorded of nodes and moves.
    pub fn log_changes_since(&self, before: &Layout) {
        for (id, record) in &self.layout.nodes {
            match (before.nodes.get(id).is_some_and(|record| record.is_lost), record.is_lost) {
                (false, true) => log::warn!("node {id} is lost: other nodes get its replicas"),
                (true, false) => log::info!("node {id} was lost, and has returned"),
                _ => {}
            }
        }
        for (group, seats) in &self.layout.groups {
            let earlier = before.groups.get(group).into_iter().flatten();
            for Seat { node, .. } in earlier.filter(|seat| seat.state == SeatState::Joining) {
                match seats.iter().find(|seat| seat.node == *node).map(|seat| seat.state) {
                    Some(SeatState::Joining) => {}
                    Some(SeatState::Settled) => log::info!("node {node} has partition {group}"),
                    _ => log::warn!("the copy of partition {group} to node {node} is undone"),
                }
            }
        }
    }
}
