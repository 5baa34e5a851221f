//! The task that looks after the partitions which this node leads.
//!
//! Each gets the members of its seats, and the root's shared state. No request depends on this
//! task, so the partitions serve without the root.

use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, Seat, Survey};
use squall_raft::RaftError;
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::{Index, NodeId};
use squall_raft::core::{MemberChange, Membership, Status};

use super::Partitions;
use super::fresh_snapshots::FreshSnapshots;
use super::roster::{Roster, seats_of};
use crate::node::parallel::in_parallel;
use crate::node::request::{GroupHandle, Replica};
use crate::node::routing::share_from_own_root;

const IDLE_INTERVAL: Duration = Duration::from_millis(250);
/// While a partition changes its members.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a learner of the root without a leader checks that it is still a member.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A replica that has applied fewer entries than this behind the leader would delay requests.
pub(super) const LAG_ENTRIES_MAX: Index = 1000;

/// Runs until all groups have stopped.
pub(super) fn run(partitions: &Partitions) {
    let table = &partitions.table;
    let root = table.root();
    let (mut pause, mut checked_at) = (IDLE_INTERVAL, Instant::now());
    let mut snapshots = FreshSnapshots::new(partitions.factory.pace.clone());
    loop {
        std::thread::sleep(pause);
        let is_member = root.shared.is_running();
        if !is_member && !table.replicas().any(|replica| replica.shared.is_running()) {
            return;
        }
        let is_led = |own: &Arc<Replica>| !own.group_id().is_root() && own.shared.is_leader();
        let led = Vec::from_iter(table.serving().filter_map(GroupHandle::replica).filter(is_led));
        if !is_member {
            // Only a node with a root can tell the partitions of this node's removal.
            in_parallel(led, &|| true, |replica, _| replica.shared.group.transfer_leadership(None));
            continue;
        }
        led.iter().for_each(|replica| share_from_own_root(root, replica));
        let is_busy = follow_seats(partitions, &led, &mut snapshots);
        pause = if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL };
        if checked_at.elapsed() >= REMOVAL_CHECK_INTERVAL {
            if has_missed_removal(partitions) {
                partitions.fail(Arc::new(RaftError::Evicted));
            }
            checked_at = Instant::now();
        }
    }
}

/// Takes each partition one step towards its seats. Returns whether any has needed one.
fn follow_seats(
    partitions: &Partitions,
    led: &[Arc<Replica>],
    snapshots: &mut FreshSnapshots,
) -> bool {
    let root = partitions.table.root();
    let step_of = |replica: &Replica, members: &Membership| {
        let (layout, partition) = (root.shared.gauges.layout(), replica.shared.partition);
        // Unlisted, it is either new or retired. A joint root is switching the sites.
        if !layout.groups.contains_key(&partition.group) || members.is_joint() {
            return None;
        }
        partitions.node.sites.learn(&layout);
        let standbys = partitions.node.sites.standbys_among(members);
        let (seats, present) =
            (seats_of(&layout, partition, members), replica.shared.members.get());
        let roster = Roster::of(&seats, members, &standbys)?;
        // A successor was removed from the root. The balancer is about to keep the old voter.
        let is_needed = |seat: &Seat| {
            !seat.is_wanted() && present.is_voter(seat.node) && !standbys.contains(&seat.node)
        };
        let is_short = roster.voters().len() < layout.replicas_of(partition.scope).into()
            && seats.iter().any(is_needed);
        next_step(&present, &roster).filter(|step| !(is_short && matches!(step, Step::Voters(_))))
    };
    let known = root.shared.members.get();
    let behind = Vec::from_iter(led.iter().filter(|own| step_of(own, &known).is_some()));
    // This node's root may lag, or have a change that is not committed.
    if behind.is_empty()
        || root.follower.wait_until_current(Instant::now() + CATCH_UP_TIMEOUT).is_err()
    {
        return false;
    }
    let status = root.shared.group.status().map(|status| status.raft);
    let Some(status) = status.filter(|raft| raft.membership_index <= raft.committed) else {
        return true;
    };
    let steps = behind.into_iter().filter_map(|own| Some((own, step_of(own, &status.membership)?)));
    let ready = steps.filter(|(own, step)| !step.begins_copy() || snapshots.prepare(own));
    in_parallel(ready.collect(), &|| true, |(replica, step), _| {
        if let Err(reason) = take_step(partitions, replica, step) {
            log::debug!("cannot change the members of group {} now: {reason}", replica.group_id());
        }
    });
    true
}

#[derive(Debug, PartialEq)]
enum Step {
    Change(Vec<MemberChange>),
    /// The other voters become learners, in the same joint change.
    Voters(Vec<NodeId>),
}

impl Step {
    fn begins_copy(&self) -> bool {
        let Step::Change(changes) = self else { return false };
        matches!(changes[..], [MemberChange::AddLearner { .. }])
    }
}

/// Returns the next change that leads from `present` to the roster.
fn next_step(present: &Membership, roster: &Roster) -> Option<Step> {
    let Roster { wanted, leaving, is_joining } = roster;
    if present.is_joint() {
        return None;
    }
    let remove = |is_removed: &dyn Fn(NodeId, u64) -> bool| {
        let removed = present.iter().filter(|(id, member, _)| is_removed(*id, member.incarnation));
        let changes = Vec::from_iter(removed.map(|(id, ..)| MemberChange::Remove { id }));
        (!changes.is_empty() && present.changed(&changes).is_ok()).then_some(Step::Change(changes))
    };
    let is_leaving =
        |id| leaving.iter().any(|(node, disk)| *node == id && present.admits(id, *disk));
    // It has no seat, or its files are gone. So there is nothing to wait for.
    let is_stray =
        |id, disk| !wanted.admits(id, disk) && (!is_leaving(id) || planted(Bug::VoterLeavesEarly));
    if let Some(step) = remove(&is_stray) {
        return Some(step);
    }
    if let Some((id, member, _)) = wanted.iter().find(|(id, ..)| !present.contains(*id)) {
        let (address, incarnation) = (member.address.clone(), member.incarnation);
        return Some(Step::Change(vec![MemberChange::AddLearner { id, address, incarnation }]));
    }
    if present.ids().any(|id| wanted.is_voter(id) != present.is_voter(id)) {
        return Some(Step::Voters(roster.voters()));
    }
    // A learner at a standby site, too, leaves only once its successor has the data.
    remove(&|id, _| is_leaving(id)).filter(|_| !is_joining)
}

fn take_step(partitions: &Partitions, replica: &Replica, step: Step) -> Result<(), String> {
    let group = &replica.shared.group;
    let status = group.status().ok_or("the group has stopped")?.raft;
    let after = match &step {
        _ if status.membership.is_joint() => {
            return Err("a membership change is in progress".into());
        }
        Step::Change(changes) => status.membership.changed(changes),
        Step::Voters(voters) => status.membership.with_voters(voters),
    };
    let after = after.map_err(|error| error.to_string())?;
    if after.is_joint() {
        // A quiesced leader has no recent responses.
        group.unquiesce();
        check_voters(partitions, replica.group_id(), &status, &after.left())?;
    }
    let result = match step {
        Step::Change(changes) => group.change_members(changes),
        Step::Voters(voters) => group.replace_voters(voters),
    };
    result.map(drop).map_err(|error| error.to_string())
}

/// Checks that the voters `after` a change can commit it, and that each new one could lead at once.
fn check_voters(
    partitions: &Partitions,
    group: GroupId,
    leader: &Status,
    after: &Membership,
) -> Result<(), String> {
    let peer = |id| leader.peers.iter().find(|peer| peer.id == id);
    if !after.has_quorum(|id| id == leader.id || peer(id).is_some_and(|peer| peer.recent_active)) {
        return Err("no majority of the new voters responds".into());
    }
    // Raft knows what is on its disk. It may still be loading that.
    let has_applied = |id| {
        let report =
            peer(id).filter(|peer| peer.matched > 0).and_then(|_| partitions.report_of(id));
        let replica = report.as_ref().and_then(|report| report.replica(group));
        replica.is_some_and(|own| {
            !own.is_joining && !own.is_disk_full && own.applied + LAG_ENTRIES_MAX >= leader.applied
        })
    };
    let mut new = after.ids().filter(|id| after.is_voter(*id) && !leader.membership.is_voter(*id));
    new.find(|id| !has_applied(*id)).map_or(Ok(()), |id| Err(format!("node {id} is not ready")))
}

/// Whether the root has removed this node while that was away. A voter learns it when it
/// campaigns, but a learner sends nothing by itself.
fn has_missed_removal(partitions: &Partitions) -> bool {
    let root = &partitions.table.root().shared;
    let is_stranded = root.leader_loss().is_some() && root.gauges.layout().exists();
    let Some(own) = is_stranded.then(|| root.group.status()).flatten().map(|it| it.raft) else {
        return false;
    };
    if !own.membership.contains(root.id) || own.membership_index > own.applied {
        return false;
    }
    let reports = partitions.reports();
    // A leader that has applied as much knows that this node was added.
    Survey::of(reports.values()).leader(GroupId::ROOT).is_some_and(|leader| {
        leader.applied > own.applied
            && !leader.is_changing_members
            && !leader.voters.contains(&root.id)
            && !leader.learners.contains(&root.id)
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use squall_api::partitions::SeatState;

    use super::*;

    /// Nodes 1 to 5, whose incarnations are 10 times their ids.
    fn root() -> Membership {
        Membership::of_voters(1..=5).bound(&Vec::from_iter((1..=5).map(|id| (id, 10 * id))))
    }

    fn roster(seats: &[(NodeId, u64, SeatState)]) -> Roster {
        let seat = |&(node, epoch, state)| Seat { node, epoch, state, is_pinned: false };
        Roster::of(&Vec::from_iter(seats.iter().map(seat)), &root(), &BTreeSet::new()).unwrap()
    }

    /// Takes all steps, and returns the number of voters after each.
    fn follow(present: &mut Membership, roster: &Roster) -> Vec<usize> {
        let step = || {
            *present = match next_step(present, roster)? {
                Step::Change(changes) => present.changed(&changes).unwrap().left(),
                Step::Voters(voters) => present.with_voters(&voters).unwrap().left(),
            };
            Some(present.ids().filter(|id| present.is_voter(*id)).count())
        };
        std::iter::from_fn(step).take(10).collect()
    }

    #[test]
    fn move_keeps_its_voters_and_the_old_member_until_the_root_knows_the_new_one() {
        use SeatState::{Joining, Leaving, Settled};
        let mut present = roster(&[(1, 0, Settled), (2, 0, Settled), (3, 0, Settled)]).wanted;
        let moving =
            |state| roster(&[(1, 0, Leaving), (2, 0, Settled), (3, 0, Settled), (4, 7, state)]);
        assert_eq!(follow(&mut present, &moving(Joining)), [3, 3]);
        assert_eq!(present.to_string(), "voters 2 3 4, learners 1");
        assert_eq!(follow(&mut present, &moving(Settled)), [3]);
        assert_eq!(present, moving(Settled).wanted);
    }

    #[test]
    fn member_whose_files_are_gone_leaves_before_it_returns() {
        use SeatState::{Joining, Settled};
        let mut present = roster(&[(1, 0, Settled), (2, 0, Settled), (3, 0, Settled)]).wanted;
        let again = roster(&[(1, 0, Settled), (2, 0, Settled), (3, 7, Joining)]);
        assert_eq!(follow(&mut present, &again), [2, 2, 3]);
        assert_eq!(present.get(3).unwrap().incarnation, 37);
    }
}
