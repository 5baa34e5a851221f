//! Chooses the rebuilt groups that have each key exactly once, or names the missing partitions.

use squall_api::partitions::{
    Assignment, AssignmentState, GroupId, Partition, PartitionMap, Scope, Stage,
};
use squall_kvserver_core::store::Placement;
use squall_raft::core::types::NodeId;

use super::{RecoverError, RecoveredGroup};

fn has_keys(partition: &Partition) -> bool {
    partition.scope != Scope::NOTHING
}

/// Counts the slots of all databases.
fn size(scope: Scope) -> u32 {
    let (first, last) = scope.slots();
    scope.databases().count() * u32::from(last - first + 1)
}

/// Whether the state from its parent's seal stands for a group of which `survivors` have no log.
/// It does if one has stopped before it created the files, and not if the group lives elsewhere.
pub(super) fn may_begin_at_seal(root: &Placement, group: GroupId, survivors: &[NodeId]) -> bool {
    let has_survived = |seat: &Assignment| {
        seat.state != AssignmentState::Joining && survivors.contains(&seat.node)
    };
    let has_split = root.map.stage_of(group) > Some(Stage::Planned);
    !has_split
        && root.layout().groups.get(&group).is_none_or(|seats| seats.iter().any(has_survived))
}

/// Chooses between a parent that has not reached its seal, and descendants that their leaders have
/// sent snapshots. These are newer, but may not have all keys, or have what is to be left out.
pub(super) fn remove_overlaps(groups: &mut Vec<RecoveredGroup>) {
    groups.sort_by_key(|state| state.partition().group);
    for at in (0..groups.len()).rev() {
        let scope = groups[at].partition().scope;
        let later = groups.split_off(at + 1).into_iter();
        let (descendants, others): (Vec<_>, Vec<_>) = later.partition(|state| {
            has_keys(&state.partition()) && scope.includes(state.partition().scope)
        });
        let covered: u32 = descendants.iter().map(|state| size(state.partition().scope)).sum();
        if covered > 0 && covered == size(scope) && !groups[at].has_omissions() {
            groups.pop();
            groups.extend(descendants);
        }
        groups.extend(others);
    }
    groups.sort_by_key(|state| state.partition().group);
}

/// Fails unless `groups`, which begin with the root and do not overlap, have all keys.
pub(super) fn check_complete(groups: &[RecoveredGroup]) -> Result<(), RecoverError> {
    let found = Vec::from_iter(groups.iter().map(RecoveredGroup::partition).filter(has_keys));
    if PartitionMap::of_parts(&found).is_some() {
        return Ok(());
    }
    let is_missing = |wanted: &Partition| {
        let scopes = || found.iter().map(|partition| partition.scope);
        let within = scopes().filter(|scope| wanted.scope.includes(*scope));
        !scopes().any(|scope| scope.includes(wanted.scope))
            && within.map(size).sum::<u32>() < size(wanted.scope)
    };
    let root = &groups[0].placement;
    let layout = root.layout();
    let describe = |Partition { group, parent, scope, .. }| {
        let seats = layout.assignments(group, parent).unwrap_or_default().iter();
        let nodes = Vec::from_iter(seats.map(|seat| seat.node.to_string())).join(" ");
        let place = if nodes.is_empty() { nodes } else { format!(", last at node {nodes}") };
        format!("  partition {group} ({scope}){place}")
    };
    // The root's map may lag behind its own seal.
    let map = if root.map.stage_of(GroupId::ROOT) == Some(Stage::Planned) {
        &root.map.advanced()
    } else {
        &*root.map
    };
    let missing = map.partitions().into_iter().filter(is_missing);
    Err(RecoverError::NoPartition(Vec::from_iter(missing.map(describe)).join("\n")))
}
