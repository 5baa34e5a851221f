//! Replaces lost replicas and adds missing ones, first for the partitions that have the fewest.

use alloc::vec::Vec;

use crate::cluster::Health;
use crate::site::Site;
use crate::step::{Obstacle, Plan, Reason, Shortage};

/// The fewest replicas of which one may fail.
const REPLICAS_IN_OUTAGE: usize = 3;

pub fn plan(site: &mut Site, plan: &mut Plan) {
    // One entry for each missing replica, with the number that respond before it exists.
    let mut needs = Vec::new();
    for (index, group) in site.groups.iter().enumerate().filter(|(_, g)| !g.partition.is_busy) {
        let responding = site.nodes_of(index).filter(|node| !node.health.is_missing()).count();
        let existing = site.nodes_of(index).filter(|node| node.health != Health::Lost).count();
        let missing = group.partition.replicas.saturating_sub(existing).min(site.hosts.len());
        needs.extend((0..missing).map(|added| (responding + added, index)));
    }
    needs.sort_unstable();
    for (_, group) in needs {
        add_replica(site, group, plan);
    }
}

/// Adds only the replicas that a partition lacks for another reason than the outage of the active
/// site, as after its recovery.
pub fn plan_in_outage(sites: &mut [Site], plan: &mut Plan) {
    for site in sites.iter_mut().filter(|site| site.is_active() || site.outage().is_none()) {
        for index in 0..site.groups.len() {
            let group = &site.groups[index];
            if group.is_calm {
                let wanted = group.partition.replicas.min(REPLICAS_IN_OUTAGE);
                (group.count()..wanted).for_each(|_| add_replica(site, index, plan));
            }
        }
    }
}

fn add_replica(site: &mut Site, index: usize, plan: &mut Plan) {
    let group = &site.groups[index];
    if let Some(obstacle) = &group.no_majority {
        return plan.report(obstacle.clone());
    }
    let (partition, wanted) = (group.partition.id, group.partition.replicas);
    match (site.best_target(index), group.lost_holder(&site.hosts)) {
        (Ok(to), Some(node)) => plan.add(site.relocate(index, node, to), Reason::Lost { node }),
        (Ok(to), None) => {
            let reason = Reason::TooFewReplicas { count: group.count(), wanted };
            plan.add(site.copy(index, to), reason);
        }
        // A small site has fewer replicas.
        (Err(Shortage::Nodes | Shortage::Readiness { .. }), None) => {}
        (Err(shortage), lost) => {
            plan.report(Obstacle::MissingReplica { partition, lost, shortage })
        }
    }
}
