//! Drops the replicas beyond a partition's number.
//!
//! After the first split every node has every partition, so the choice decides the balance. It is
//! easier the other way round: the stage chooses the replicas to keep, as if they were new.

use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::cluster::{Health, NodeId, is_majority};
use crate::load::Load;
use crate::site::{Fate, Host, Replica, Site, least_by};
use crate::step::{Plan, Reason};

/// The first pass chooses without regard to the later partitions; the others correct that.
const PASSES: usize = 3;

pub fn plan(site: &mut Site, plan: &mut Plan) {
    let mut loads: Vec<_> = site.hosts.iter().map(|host| host.least.clone()).collect();
    let mut choices = Vec::new();
    for (index, group) in site.groups.iter().enumerate() {
        if group.partition.is_busy || group.count() <= group.partition.replicas {
            continue;
        }
        if let Some(obstacle) = &group.no_majority {
            plan.report(obstacle.clone());
            continue;
        }
        group.staying().for_each(|replica| loads[replica.host].remove(group.demand));
        choices.push((index, Vec::<usize>::new()));
    }
    for _ in 0..PASSES {
        for (group, kept) in &mut choices {
            let demand = site.groups[*group].demand;
            kept.iter().for_each(|host| loads[*host].remove(demand));
            *kept = choose_kept(site, *group, &loads);
            kept.iter().for_each(|host| loads[*host].add(demand));
        }
    }
    for (group, kept) in choices {
        drop_others(site, group, &kept, plan);
    }
}

/// Ranks a node by how little a replica there is worth.
fn unfitness(host: &Host) -> u8 {
    match host.node.health {
        Health::Lost => 3,
        Health::Down => 2,
        Health::Up | Health::Unready => host.node.is_draining.into(),
    }
}

/// Returns the hosts that keep their replicas, beside those to which one moves.
fn choose_kept(site: &Site, group: usize, loads: &[Load]) -> Vec<usize> {
    let group = &site.groups[group];
    let arriving = group.replicas.iter().filter(|replica| replica.fate == Fate::Arrives);
    let mut racks: Vec<_> = arriving.map(|replica| site.hosts[replica.host].rack).collect();
    let mut kept = Vec::new();
    while racks.len() < group.partition.replicas {
        let rank = |replica: &Replica| {
            let (host, load) = (&site.hosts[replica.host], &loads[replica.host]);
            (
                unfitness(host),
                !replica.is_pinned,
                racks.iter().filter(|rack| **rack == host.rack).count(),
                !load.has_room(group.demand, host.node.capacity_bytes),
                load.cost(group.demand),
                group.partition.leader != Some(host.node.id),
            )
        };
        let others = group.staying().filter(|replica| !kept.contains(&replica.host));
        let Some(best) = least_by(others, rank) else { break };
        racks.push(site.hosts[best.host].rack);
        kept.push(best.host);
    }
    kept
}

/// Drops the least fit and then the heaviest, as long as a majority of the rest is up.
fn drop_others(site: &mut Site, index: usize, kept: &[usize], plan: &mut Plan) {
    let group = &site.groups[index];
    let (count, wanted) = (group.count(), group.partition.replicas);
    let others = group.staying().filter(|replica| !kept.contains(&replica.host));
    let mut others: Vec<_> = others.map(|replica| &site.hosts[replica.host]).collect();
    others.sort_by(|a, b| {
        let rank = |host: &Host| {
            let is_leader = group.partition.leader == Some(host.node.id);
            (Reverse(unfitness(host)), host.node.health == Health::Up, is_leader)
        };
        let relief = |host: &Host| host.least.relief(group.demand);
        rank(a).cmp(&rank(b)).then(relief(b).total_cmp(&relief(a)))
    });
    let former = group.former_members.iter().map(|node| (*node, Health::Lost));
    let others = others.iter().map(|host| (host.node.id, host.node.health));
    let dropped: Vec<(NodeId, Health)> = former.chain(others).take(count - wanted).collect();

    // A drop may run before the planned moves, so only the present replicas count.
    let present = group.replicas.iter().filter(|replica| replica.fate != Fate::Arrives);
    let mut up = present.filter(|r| site.hosts[r.host].node.health == Health::Up).count();
    for ((node, health), remaining) in dropped.into_iter().zip((wanted..count).rev()) {
        up -= usize::from(health == Health::Up);
        if !is_majority(up, remaining) {
            break;
        }
        plan.add(site.drop(index, node), Reason::TooManyReplicas { count: remaining + 1, wanted });
    }
}
