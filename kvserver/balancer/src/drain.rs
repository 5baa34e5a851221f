//! Moves the replicas of draining nodes, pinned or not, and checks whether a drain can finish.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::cluster::{Cluster, Health, NodeId};
use crate::repair;
use crate::site::Site;
use crate::step::{Obstacle, Plan, Reason};

pub fn plan(site: &mut Site, plan: &mut Plan) {
    for host in 0..site.hosts.len() {
        let node = site.hosts[host].node;
        if node.is_draining && node.health != Health::Lost {
            drain(site, host, plan);
        }
    }
}

/// Checks that `node` can be drained, and that no other drain needs it as a target.
pub fn check(cluster: &Cluster, node: NodeId) -> Result<(), Obstacle> {
    // What ends by itself does not prevent a drain.
    let mut cluster = cluster.clone();
    cluster.partitions.iter_mut().for_each(|partition| partition.is_busy = false);
    for other in cluster.nodes.iter_mut().filter(|other| other.health == Health::Unready) {
        other.health = Health::Up;
    }
    let before = obstacles_by_node(&cluster, node);
    cluster.nodes.iter_mut().for_each(|other| other.is_draining |= other.id == node);
    let mut after = obstacles_by_node(&cluster, node);
    if let Some(obstacle) = after.remove(&node) {
        return Err(obstacle);
    }
    let blocked = after.into_keys().find(|other| !before.contains_key(other));
    blocked.map_or(Ok(()), |other| Err(Obstacle::NeededForDrain { node, other }))
}

/// Plans the drains at the site of `last`, its own last, and returns the first obstacle of each.
fn obstacles_by_node(cluster: &Cluster, last: NodeId) -> BTreeMap<NodeId, Obstacle> {
    let mut obstacles = BTreeMap::new();
    for mut site in Site::all(cluster).into_iter().filter(|site| site.host_of(last).is_some()) {
        repair::plan(&mut site, &mut Plan::default());
        let mut hosts = Vec::from_iter(0..site.hosts.len());
        hosts.retain(|host| site.hosts[*host].node.is_draining);
        hosts.sort_by_key(|host| site.hosts[*host].node.id == last);
        for host in hosts {
            let mut plan = Plan::default();
            drain(&mut site, host, &mut plan);
            let node = site.hosts[host].node.id;
            obstacles.extend(plan.obstacles.into_iter().next().map(|obstacle| (node, obstacle)));
        }
    }
    obstacles
}

fn drain(site: &mut Site, host: usize, plan: &mut Plan) {
    let node = site.hosts[host].node.id;
    for index in 0..site.groups.len() {
        let group = &site.groups[index];
        if group.partition.is_busy || !group.staying().any(|replica| replica.host == host) {
            continue;
        }
        if let Some(obstacle) = &group.no_majority {
            plan.report(obstacle.clone());
            continue;
        }
        // If enough other nodes have replicas, this one is surplus.
        if site.nodes_of(index).filter(|n| !n.is_departing()).count() >= group.partition.replicas {
            continue;
        }
        let partition = group.partition.id;
        match site.best_target(index) {
            Ok(to) => plan.add(site.relocate(index, node, to), Reason::Draining { node }),
            Err(shortage) => plan.report(Obstacle::BlockedDrain { node, partition, shortage }),
        }
    }
}
