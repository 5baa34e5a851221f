//! Sets wrong wall clocks, and decides whether keys must have kept their lifetimes.

use crate::cluster::{Cluster, Member};
use crate::lock;
use crate::plan::Target;
use squall_kvserver::features::LEVEL_FIRST;
use squall_raft::core::types::NodeId;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

/// A clock within this many milliseconds cannot expire a key that has a day to live.
const NEAR_MS: RangeInclusive<i64> = -100_000..=100_000;
const MEMBERS_POLL: Duration = Duration::from_millis(100);

/// The clocks that have been far off.
#[derive(Default)]
pub struct FarClocks {
    nodes: BTreeSet<NodeId>,
    /// They were half of the members at some time, or one has been behind at the first start. A
    /// new cluster may take that one's time, and a restart of all nodes then corrects it.
    may_decide: bool,
}

pub fn set(cluster: &Cluster, member: &Member, ahead_ms: i64, drift_ppm: i64) {
    if !NEAR_MS.contains(&ahead_ms) {
        let far = &mut *lock(&cluster.far_clocks);
        far.nodes.insert(member.id);
        far.may_decide |= ahead_ms < 0 && cluster.checker.level() <= LEVEL_FIRST;
    }
    member.host.set_clock(ahead_ms, drift_ppm);
    compare_with_members(cluster);
}

/// Follows the changes of the members, until the run ends.
pub fn watch_members(cluster: &Cluster) {
    while !cluster.faults_ended() {
        compare_with_members(cluster);
        std::thread::sleep(MEMBERS_POLL);
    }
}

fn compare_with_members(cluster: &Cluster) {
    let members = member_ids(cluster);
    let far = &mut *lock(&cluster.far_clocks);
    far.may_decide |=
        2 * members.iter().filter(|id| far.nodes.contains(id)).count() >= members.len();
}

pub fn are_outvoted(cluster: &Cluster) -> bool {
    compare_with_members(cluster);
    !lock(&cluster.far_clocks).may_decide
}

fn member_ids(cluster: &Cluster) -> Vec<NodeId> {
    match cluster.checker.membership() {
        Some(members) => members.ids().collect(),
        None => cluster.bootstrap.nodes.iter().map(|node| node.id).collect(),
    }
}

/// Returns the largest minority of the members. It has those whose clocks are far off already, and
/// then the voters of a partition.
pub fn draw_minority(cluster: &Cluster) -> Vec<&Member> {
    let mut random = cluster.world.random(&format!("minority at {:?}", cluster.world.now()));
    let (mut ids, mut partitions) = (member_ids(cluster), cluster.checker.partitions());
    random.shuffle(&mut ids);
    random.shuffle(&mut partitions);
    let voters = partitions.first().and_then(|partition| partition.membership());
    let far = lock(&cluster.far_clocks).nodes.clone();
    ids.sort_by_key(|id| (!far.contains(id), voters.as_ref().is_none_or(|it| !it.is_voter(*id))));
    ids.truncate(ids.len().saturating_sub(1) / 2);
    ids.into_iter().map(|id| &**cluster.find(Target::Node(id))).collect()
}
