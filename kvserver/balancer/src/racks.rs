//! Spreads each partition's replicas over the racks of a site, as evenly as the racks allow.

use core::cmp::Reverse;

use crate::site::{Site, least_by};
use crate::step::{Plan, Reason};

pub fn plan(site: &mut Site, plan: &mut Plan) {
    for group in 0..site.groups.len() {
        while let Some((from, to)) = find_move(site, group) {
            let from = site.hosts[from].node;
            let rack = from.rack.clone().expect("only nodes with a named rack share one");
            plan.add(site.relocate(group, from.id, to), Reason::SharedRack { rack });
        }
    }
}

/// Returns the heaviest host in the fullest rack, and a host in a rack with at least two fewer.
fn find_move(site: &Site, index: usize) -> Option<(usize, usize)> {
    let group = &site.groups[index];
    if !group.is_calm || group.count() > group.partition.replicas {
        return None;
    }
    let movable = group.staying().filter(|replica| !replica.is_pinned).map(|replica| replica.host);
    let crowded = movable.filter(|host| site.count_in_rack(index, *host) >= 2);
    let from = least_by(crowded, |host| {
        let relief = site.hosts[host].least.relief(group.demand);
        let is_leader = group.partition.leader == Some(site.hosts[host].node.id);
        (Reverse(site.count_in_rack(index, host)), Reverse(relief), is_leader)
    })?;
    let to = site.best_target(index).ok()?;
    (site.count_in_rack(index, from) >= site.count_in_rack(index, to) + 2).then_some((from, to))
}
