//! Records in the layout what has happened: nodes that come and go, new partitions, and moves that
//! have ended or must be undone. This also runs while the balancer is paused.

use std::time::Duration;

use squall_api::features;
use squall_api::partitions::{
    Layout, NodeRecord, Partition, ReplicaReport, Seat, SeatState, Setting, Stage,
};
use squall_raft::core::types::NodeId;

use super::situation::Situation;

/// A move is undone once its target has been silent for this long, or is lost.
const TARGET_SILENCE_MAX: Duration = Duration::from_secs(30);

pub(super) fn settle(situation: &mut Situation) {
    if !situation.layout.exists() {
        let replicas = situation.setting(Setting::Replicas) as u8;
        situation.layout.replicas.fill(replicas);
    }
    if situation.level >= features::SETTINGS {
        situation.record_files();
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
        record.configured_rack.clone_from(&report.rack);
        if !record.is_site_chosen {
            record.site.clone_from(&report.site);
        }
    }
    let lost_after = Duration::from_millis(situation.setting(Setting::LostAfterMs));
    record.is_lost = situation.silence(id).is_some_and(|it| record.is_lost || it >= lost_after);
    record
}

fn seats(situation: &Situation, partition: Partition) -> Vec<Seat> {
    let mut seats = situation.seats(partition);
    let leader = situation.leader(partition.group).filter(|leader| !leader.is_changing_members);
    let Some(leader) = leader else { return seats };
    let group = Group { situation, leader };
    // The seal of a parent must list the members that it has.
    let is_steady = |seat: &Seat| seat.state == SeatState::Settled && group.has_role(seat);
    if situation.map.stage_of(partition.group).is_some() && seats.iter().all(is_steady) {
        return seats;
    }
    seats.retain(|seat| !group.has_left(seat));
    for seat in seats.iter_mut().filter(|seat| seat.is_wanted()) {
        seat.state = group.next_state(seat);
    }
    // Where a successor was given up or removed, a node that was to leave stays.
    let replicas = situation.layout.replicas_of(partition.scope).into();
    for at in 0..seats.len() {
        let is_standby = |seat: &Seat| situation.standbys.contains(&seat.node);
        let is_peer = |seat: &&Seat| seat.is_wanted() && is_standby(seat) == is_standby(&seats[at]);
        let is_short = seats.iter().filter(is_peer).count() < replicas;
        if is_short && !seats[at].is_wanted() && group.holds_data(&seats[at]) {
            seats[at].state = SeatState::Settled;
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
    /// Returns the next state of a seat that is wanted. A settled seat falls back if its node has
    /// come with a new disk, or its site has become active.
    fn next_state(&self, seat: &Seat) -> SeatState {
        let has_data = self.situation.has_data(seat.node, self.leader.partition.group);
        match seat.state {
            SeatState::Settled if self.has_role(seat) => SeatState::Settled,
            SeatState::Settled => SeatState::Joining,
            _ if self.has_role(seat) && has_data => SeatState::Settled,
            _ if !self.is_hopeless(seat) || self.is_needed_for_switch(seat) => SeatState::Joining,
            // It has replaced the old voter already, so only another move can replace it.
            _ if self.leader.voters.contains(&seat.node) => SeatState::Settled,
            _ => SeatState::Leaving,
        }
    }

    /// Whether the node is to become a voter in a switch of sites. Without it the group would have
    /// fewer, so it waits until the node can vote, or an operator removes or drains it.
    fn is_needed_for_switch(&self, seat: &Seat) -> bool {
        let is_given_up = self.situation.record(seat.node).is_draining && self.has_failed(seat);
        self.situation.has_yet_to_switch(self.leader.partition.group)
            && self.is_member(seat)
            && !self.situation.standbys.contains(&seat.node)
            && !is_given_up
    }

    /// Whether a leaving node still votes or, at a standby site, is a member with the data.
    fn holds_data(&self, seat: &Seat) -> bool {
        self.leader.voters.contains(&seat.node)
            || (self.has_role(seat)
                && self.situation.has_data(seat.node, self.leader.partition.group))
    }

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
        self.situation.record(seat.node).is_draining || self.has_failed(seat)
    }

    fn has_failed(&self, seat: &Seat) -> bool {
        let replica = self.situation.replica(seat.node, self.leader.partition.group);
        self.situation.record(seat.node).is_lost
            || replica.is_some_and(|replica| replica.is_disk_full)
            || self.situation.silence(seat.node).is_some_and(|it| it >= TARGET_SILENCE_MAX)
    }
}

impl Situation {
    /// Logs what a change of the layout has recorded of nodes and moves.
    pub fn log_changes_since(&self, before: &Layout) {
        for (id, record) in &self.layout.nodes {
            match (before.nodes.get(id).is_some_and(|record| record.is_lost), record.is_lost) {
                (false, true) => {
                    log::warn!("node {id} is lost: re-replicating its partitions to other nodes")
                }
                (true, false) => log::info!("node {id} was lost, and has returned"),
                _ => {}
            }
        }
        for (group, seats) in &self.layout.groups {
            let earlier = before.groups.get(group).into_iter().flatten();
            for Seat { node, .. } in earlier.filter(|seat| seat.state == SeatState::Joining) {
                match seats.iter().find(|seat| seat.node == *node).map(|seat| seat.state) {
                    Some(SeatState::Joining) => {}
                    Some(SeatState::Settled) => {
                        log::info!("node {node} now has a replica of partition {group}")
                    }
                    _ => log::warn!("the copy of partition {group} to node {node} was cancelled"),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use squall_api::partitions::GroupId;
    use squall_raft::core::Membership;

    use super::*;

    #[test]
    fn lost_node_keeps_its_seat_in_a_switch_until_it_is_drained() {
        let (mut situation, group) = (Situation::silent(), GroupId::new(2).unwrap());
        situation.add_leader(group, &[1, 2, 3], &[4, 5, 6]);
        situation.layout.nodes.entry(6).or_default().is_lost = true;
        let next_state = |situation: &Situation| {
            let seat = Seat { state: SeatState::Joining, ..Seat::founding(6) };
            Group { situation, leader: situation.leader(group).unwrap() }.next_state(&seat)
        };
        assert_eq!(next_state(&situation), SeatState::Leaving);
        situation.standbys.extend([1, 2, 3]);
        assert_eq!(next_state(&situation), SeatState::Joining);
        // The root has removed an old voter, which the partition still has.
        situation.members = Arc::new(Membership::of_voters([1, 2, 4, 5, 6]));
        situation.standbys.remove(&3);
        assert_eq!(next_state(&situation), SeatState::Joining);
        situation.layout.nodes.entry(6).or_default().is_draining = true;
        assert_eq!(next_state(&situation), SeatState::Leaving);
    }
}
