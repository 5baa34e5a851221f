//! Chooses the nodes of each partition in a restored cluster. `restore.rs` calls it.
//!
//! Each host restores by itself, so the result may depend only on the backup and on the file.

use squall_api::partitions::{
    Assignment, DATABASES, Layout, NodeRecord, Partition, Scope, WEIGHT_DEFAULT,
};
use squall_balancer::{self as balancer, Action, Cluster, Health, Holder, Node, NodeId};

use crate::config::ConfigFile;

/// Bounds the calls of the balancer. The new cluster does what remains.
const PLANS_MAX: usize = 64;

/// Returns the first layout for `partitions`, each with its size. Of the `old` one, only the
/// numbers of replicas and the chosen settings stay. The nodes of a standby site get their seats
/// when they join.
pub(super) fn plan_layout(
    file: &ConfigFile,
    old: &Layout,
    partitions: &[(Partition, u64)],
) -> Layout {
    let mut layout = with_settings_of(file, old);
    let mut cluster = in_turns(nodes_of(file), &layout, partitions);
    for _ in 0..PLANS_MAX {
        let steps = balancer::plan(&cluster).steps;
        if steps.is_empty() {
            break;
        }
        steps.into_iter().for_each(|step| apply(&mut cluster, step.action));
    }
    for ((partition, _), placed) in partitions.iter().zip(cluster.partitions) {
        let mut seats =
            Vec::from_iter(placed.holders.iter().map(|it| Assignment::founding(it.node)));
        seats.sort_by_key(|seat| seat.node);
        layout.groups.insert(partition.group, seats);
    }
    layout
}

/// Returns the layout of a store without partitions, which needs one only for chosen settings.
pub(super) fn unsplit_layout(file: &ConfigFile, old: &Layout) -> Layout {
    let has_settings =
        !old.chosen.is_empty() || old.nodes.values().any(|record| !record.chosen.is_empty());
    if has_settings { with_settings_of(file, old) } else { Layout::default() }
}

/// A node keeps the settings that the node with its id had.
fn with_settings_of(file: &ConfigFile, old: &Layout) -> Layout {
    let of_file = [file.server.replicas as u8; DATABASES as usize];
    let record = |id| {
        let chosen = old.nodes.get(&id).map(|record| record.chosen.clone()).unwrap_or_default();
        (id, NodeRecord { chosen, ..NodeRecord::default() })
    };
    Layout {
        version: 1,
        replicas: if old.exists() { old.replicas } else { of_file },
        nodes: file.without_standby().nodes.iter().map(|node| record(node.id)).collect(),
        chosen: old.chosen.clone(),
        ..Layout::default()
    }
}

/// Racks count only if the file has all, because each host's file may name just its own.
fn nodes_of(file: &ConfigFile) -> Vec<Node> {
    let ids = Vec::from_iter(file.without_standby().nodes.iter().map(|node| node.id));
    let rack_of = |id: &NodeId| file.server.nodes.get(id)?.rack.clone();
    let has_racks = ids.iter().all(|id| rack_of(id).is_some());
    let node = |id: &NodeId| Node {
        id: *id,
        standby_site: None,
        rack: rack_of(id).filter(|_| has_racks),
        weight: WEIGHT_DEFAULT,
        health: Health::Up,
        is_draining: false,
        votes_in_root: true,
        capacity_bytes: None,
    };
    ids.iter().map(node).collect()
}

/// Deals out the replicas in turns, since the balancer only copies what a node has.
fn in_turns(nodes: Vec<Node>, layout: &Layout, partitions: &[(Partition, u64)]) -> Cluster {
    let mut turns = nodes.iter().map(|node| holder(node.id)).cycle();
    let place = |(id, &(partition, bytes)): (u32, &(Partition, u64))| {
        let replicas = usize::from(layout.replicas_of(partition.scope)).min(nodes.len());
        let holders = Vec::from_iter(turns.by_ref().take(replicas));
        let divided_database = match partition.scope {
            Scope::Slots { database, .. } => Some(database),
            Scope::Databases(_) => None,
        };
        let leader = holders.first().map(|first| first.node);
        balancer::Partition {
            hot_rate: None,
            id,
            divided_database,
            bytes,
            replicas,
            holders,
            leader,
            is_busy: false,
        }
    };
    let partitions = Vec::from_iter((0..).zip(partitions).map(place));
    Cluster {
        nodes,
        root_voters_min: 1,
        partition_bytes_max: None,
        partitions_max: partitions.len(),
        partitions,
    }
}

fn holder(node: NodeId) -> Holder {
    Holder { node, is_pinned: false, is_current: true }
}

/// A partition's id is its position. Each has its number of replicas, so these only move.
fn apply(cluster: &mut Cluster, action: Action) {
    match action {
        Action::Move { partition, from, to } => {
            let partition = &mut cluster.partitions[partition as usize];
            partition.holders.retain(|holder| holder.node != from);
            partition.holders.push(holder(to));
            if partition.leader == Some(from) {
                partition.leader = Some(to);
            }
        }
        Action::TransferLeader { partition, to, .. } => {
            cluster.partitions[partition as usize].leader = Some(to);
        }
        _ => {}
    }
}
