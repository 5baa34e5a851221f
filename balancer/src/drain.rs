//! Moves the replicas of draining nodes, pinned or not, and checks whether a drain can finish.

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

/// Plans the drain of `node` after all other needs, and returns its first obstacle.
pub fn check(cluster: &Cluster, node: NodeId) -> Result<(), Obstacle> {
    // What ends by itself does not prevent a drain.
    let mut cluster = cluster.clone();
    cluster.partitions.iter_mut().for_each(|partition| partition.is_busy = false);
    for other in &mut cluster.nodes {
        if other.health == Health::Unready {
            other.health = Health::Up;
        }
        other.is_draining |= other.id == node;
    }
    let mut own = Plan::default();
    for mut site in Site::all(&cluster) {
        let Some(host) = site.host_of(node) else { continue };
        let mut others = Plan::default();
        repair::plan(&mut site, &mut others);
        for other in 0..site.hosts.len() {
            if other != host && site.hosts[other].node.is_draining {
                drain(&mut site, other, &mut others);
            }
        }
        drain(&mut site, host, &mut own);
    }
    own.obstacles.into_iter().next().map_or(Ok(()), Err)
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
        // With enough others, the replica is surplus.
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
