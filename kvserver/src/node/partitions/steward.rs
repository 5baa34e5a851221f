//! The task that looks after the partitions which this node leads.
//!
//! Each gets the root's members and its shared state, and goes to the node that should lead it. No
//! request depends on this task, so the partitions serve without the root.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, PartitionMap};
use squall_raft::core::types::{NodeId, Term};
use squall_raft::core::{MemberChange, Membership};
use squall_raft::group::MemberError;

use super::Partitions;
use crate::node::routing::{Replica, in_parallel, share_from_own_root};

const INTERVAL: Duration = Duration::from_millis(250);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// A partition stays with a new leader for this long, and as long after each attempt to move it. A
/// node that has just handed it over may be about to stop.
const BALANCE_INTERVAL: Duration = Duration::from_secs(2);
/// A successor that has applied fewer entries than this behind the leader would delay requests.
const LAG_ENTRIES_MAX: u64 = 1000;

/// Returns the node that should lead each partition: the voters take them in turn. The partitions
/// of a database are adjacent, so each database is spread evenly, too.
pub(super) fn preferred_leaders(
    map: &PartitionMap,
    voters: &[NodeId],
) -> BTreeMap<GroupId, NodeId> {
    let groups = map.planned_partitions().into_iter().map(|partition| partition.group);
    groups.zip(voters.iter().copied().cycle()).collect()
}

/// Runs until all groups have stopped.
pub(super) fn run(partitions: &Partitions) {
    let replicas = &partitions.replicas;
    let root = replicas.root();
    // For each partition: the term in which this node leads it, and when it may move.
    let mut next_moves: BTreeMap<GroupId, (Term, Instant)> = BTreeMap::new();
    loop {
        std::thread::sleep(INTERVAL);
        let is_member = root.shared.is_running();
        if !is_member && !replicas.all().any(|replica| replica.shared.is_running()) {
            return;
        }
        let is_led =
            |replica: &&Arc<Replica>| !replica.group_id().is_root() && replica.shared.is_leader();
        let led = Vec::from_iter(replicas.serving().filter(is_led));
        if !is_member {
            // Only a node with a root can tell the partitions of this node's removal.
            in_parallel(led, &|| true, |replica, _| replica.shared.group.transfer_leadership(None));
            continue;
        }
        led.iter().for_each(|replica| share_from_own_root(root, replica));
        follow_members(root, &led);
        let now = Instant::now();
        let is_due = |replica: &&Arc<Replica>| {
            let next = (replica.shared.group.soft_state().term, now + BALANCE_INTERVAL);
            let known = next_moves.entry(replica.group_id()).or_insert(next);
            let is_due = known.0 == next.0 && known.1 <= now;
            if is_due || known.0 != next.0 {
                *known = next;
            }
            is_due
        };
        spread_leaders(partitions, &Vec::from_iter(led.into_iter().filter(is_due)));
    }
}

/// Takes each partition one step towards the members of the root.
fn follow_members(root: &Replica, led: &[&Arc<Replica>]) {
    let differs = |replica: &&&Arc<Replica>, wanted: &Membership| {
        next_step(&replica.shared.members.get(), wanted).is_some()
    };
    let known = root.shared.members.get();
    // This node's root may lag, or have a change that is not committed.
    if !led.iter().any(|replica| differs(&replica, &known))
        || root.router.follower.wait_until_current(Instant::now() + CATCH_UP_TIMEOUT).is_err()
    {
        return;
    }
    let Some(status) = root.shared.group.status() else { return };
    if status.raft.membership_index > status.raft.committed {
        return;
    }
    in_parallel(led.to_vec(), &|| true, |replica, _| {
        let group = &replica.shared.group;
        let result: Result<_, MemberError> =
            match next_step(&replica.shared.members.get(), &status.raft.membership) {
                Some(Step::Change(change)) => group.change_members(vec![change]),
                Some(Step::Voters(voters)) => group.replace_voters(voters),
                None => return,
            };
        if let Err(error) = result {
            log::debug!("group {} keeps its members for now: {error}", replica.group_id());
        }
    });
}

#[derive(Debug, PartialEq)]
enum Step {
    Change(MemberChange),
    Voters(Vec<NodeId>),
}

/// Returns the next change that leads from `present` to `wanted`.
fn next_step(present: &Membership, wanted: &Membership) -> Option<Step> {
    if wanted.is_empty() || wanted.is_joint() || present.is_joint() {
        return None;
    }
    let voters =
        |members: &Membership| Vec::from_iter(members.ids().filter(|id| members.is_voter(*id)));
    let remove = |id| Step::Change(MemberChange::Remove { id });
    let leaving =
        || present.iter().filter(|(id, member, _)| !wanted.admits(*id, member.incarnation));
    // A member whose disk was replaced leaves before it comes back. Any other leaves last, so that
    // its successor has the data first.
    if let Some((replaced, ..)) = leaving().find(|(id, ..)| wanted.contains(*id)) {
        return Some(remove(replaced));
    }
    if let Some((id, member, _)) = wanted.iter().find(|(id, ..)| !present.contains(*id)) {
        let (address, incarnation) = (member.address.clone(), member.incarnation);
        return Some(Step::Change(MemberChange::AddLearner { id, address, incarnation }));
    }
    if wanted.ids().any(|id| wanted.is_voter(id) != present.is_voter(id)) {
        return Some(Step::Voters(voters(wanted)));
    }
    leaving().next().map(|(id, ..)| remove(id))
}

/// Hands each of `due` to its preferred leader, among the voters that can take it.
fn spread_leaders(partitions: &Partitions, due: &[&Arc<Replica>]) {
    let root = &partitions.replicas.root().shared;
    let (map, members) = (root.gauges.placement().map, root.members.get());
    let voters = Vec::from_iter(members.ids().filter(|id| members.stays_voter(*id)));
    let preferred = preferred_leaders(&map, &voters);
    let is_misplaced = |replica: &&&Arc<Replica>| {
        preferred.get(&replica.group_id()).is_some_and(|id| *id != root.id)
    };
    let misplaced = Vec::from_iter(due.iter().filter(is_misplaced));
    if misplaced.is_empty() || root.front_state.is_stopping() {
        return;
    }
    let mut reports = partitions.reports();
    reports.retain(|id, report| voters.contains(id) && !report.is_stopping);
    let leaders = leaders_among(&map, &voters, &Vec::from_iter(reports.keys().copied()));
    for replica in misplaced {
        let group = replica.group_id();
        let Some(to) = leaders.get(&group).filter(|to| **to != root.id) else { continue };
        let applied = reports.get(&root.id).and_then(|own| Some(own.replica(group)?.applied));
        let is_ready =
            reports.get(to).and_then(|report| report.replica(group)).is_some_and(|theirs| {
                !theirs.is_disk_full
                    && theirs.applied + LAG_ENTRIES_MAX >= applied.unwrap_or(0)
                    && theirs.leader == Some(root.id)
            });
        if is_ready && let Err(error) = replica.shared.group.transfer_leadership(Some(*to)) {
            log::debug!("group {group} stays with this node: {error}");
        }
    }
}

/// As [`preferred_leaders`], while only some voters are `up`. The partitions of the others go to
/// the nodes that have the fewest, and no other partition moves.
fn leaders_among(
    map: &PartitionMap,
    voters: &[NodeId],
    up: &[NodeId],
) -> BTreeMap<GroupId, NodeId> {
    let mut leaders = preferred_leaders(map, voters);
    for group in Vec::from_iter(leaders.keys().copied()) {
        let load = |id: &&NodeId| leaders.values().filter(|leader| leader == id).count();
        if !up.contains(&leaders[&group])
            && let Some(least_loaded) = up.iter().min_by_key(load)
        {
            leaders.insert(group, *least_loaded);
        }
    }
    leaders
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_are_spread_evenly_also_without_a_node() {
        let map = PartitionMap::default().plan(0, 8).unwrap();
        let loads = |up: &[NodeId]| {
            let leaders = leaders_among(&map, &[1, 2, 3], up);
            [1, 2, 3].map(|id| leaders.values().filter(|leader| **leader == id).count())
        };
        assert_eq!(loads(&[1, 2, 3]), [3, 3, 3]);
        assert_eq!(loads(&[1, 3]), [5, 0, 4]);
    }

    #[test]
    fn members_reach_those_of_the_root_step_by_step() {
        let bound = |voters: &[(NodeId, u64)]| {
            Membership::of_voters(voters.iter().map(|(id, _)| *id)).bound(voters)
        };
        let first = bound(&[(1, 11), (2, 12), (3, 13)]);
        for (mut present, wanted) in [
            (first.clone(), bound(&[(1, 11), (2, 12), (3, 99), (4, 14)])),
            (first, bound(&[(2, 12)])),
            (bound(&[(1, 11)]), bound(&[(2, 12)])),
        ] {
            for _ in 0..10 {
                present = match next_step(&present, &wanted) {
                    Some(Step::Change(change)) => present.changed(&[change]).unwrap().left(),
                    Some(Step::Voters(voters)) => present.with_voters(&voters).unwrap().left(),
                    None => break,
                };
            }
            assert_eq!(present, wanted);
        }
    }
}
