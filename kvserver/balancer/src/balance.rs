//! Moves replicas from the heaviest nodes to the lightest, while that lowers the imbalance.
//!
//! A move is judged by the least load of its source and the most of its target. So it lowers the
//! imbalance of `load.rs` whichever of the earlier steps have run, and moves cannot form a cycle.
//! It must do so by a margin, so that sizes that fluctuate do not move a replica back.
//!
//! Moves that even out the counts come first. A move for the sake of size alone waits until all
//! replicas are at rest, because the other moves would often make it needless or wrong.

use alloc::collections::{BTreeMap, BinaryHeap};
use alloc::vec::Vec;
use core::cmp::{Ordering, Reverse};

use crate::load::{Demand, Load};
use crate::site::{Fate, Group, Host, Site, least_by};
use crate::step::{Plan, Reason};

/// What a move that makes a class less even must gain in addition, in units of the least margin.
const UNEVEN_MARGIN: f64 = 3.0;

#[derive(Clone, Copy, PartialEq)]
enum Aim {
    Counts,
    Sizes,
}

/// The replicas of one class that may leave one host.
struct Source {
    host: usize,
    groups: Vec<usize>,
    /// A replica of their mean size, by which the hosts are compared.
    typical: Demand,
}

pub fn plan(site: &mut Site, plan: &mut Plan) {
    pursue(site, Aim::Counts, plan);
    if site.groups.iter().all(Group::is_at_rest) {
        pursue(site, Aim::Sizes, plan);
    }
}

fn pursue(site: &mut Site, aim: Aim, plan: &mut Plan) {
    let mut sources = sources(site);
    let lightest: Vec<_> = (0..site.classes).map(|class| lightest_loads(site, class)).collect();
    sources.retain(|source| might_move(site, source, &lightest[source.typical.class]));
    let entry = |(index, source)| (pressure(site, source), Reverse(index));
    let mut queue: BinaryHeap<_> = sources.iter().enumerate().map(entry).collect();
    // Sources only get lighter and targets heavier, so a source without a move is finished.
    while let Some((queued, Reverse(index))) = queue.pop() {
        let source = &mut sources[index];
        if queued == pressure(site, source) {
            let Some((group, to)) = find_move(site, aim, source) else { continue };
            source.groups.retain(|other| *other != group);
            let from = site.hosts[source.host].node.id;
            plan.add(site.relocate(group, from, to), Reason::UnevenReplicas);
        }
        if !source.groups.is_empty() {
            queue.push((pressure(site, source), Reverse(index)));
        }
    }
}

fn sources(site: &Site) -> Vec<Source> {
    let mut movable = BTreeMap::<_, Vec<usize>>::new();
    for (index, group) in site.groups.iter().enumerate().filter(|(_, group)| group.is_calm) {
        for replica in group.staying() {
            if !replica.is_pinned && !site.hosts[replica.host].node.is_draining {
                movable.entry((replica.host, group.demand.class)).or_default().push(index);
            }
        }
    }
    let source = |((host, class), groups): (_, Vec<usize>)| {
        let total: f64 = groups.iter().map(|group| site.groups[*group].demand.size).sum();
        let typical = Demand { class, size: total / groups.len() as f64, bytes: 0 };
        Source { host, groups, typical }
    };
    movable.into_iter().map(source).collect()
}

/// Returns the smallest load for each weight and each count of `class`.
fn lightest_loads<'a>(site: &'a Site, class: usize) -> Vec<&'a Load> {
    let mut loads = BTreeMap::new();
    for Host { node, most, .. } in site.hosts.iter().filter(|host| host.node.is_available()) {
        let lightest = loads.entry((node.weight, most.counts[class])).or_insert(most);
        if most.size < lightest.size {
            *lightest = most;
        }
    }
    loads.into_values().collect()
}

/// A quick test that spares an even cluster the comparison of each replica with each host.
fn might_move(site: &Site, source: &Source, lightest: &[&Load]) -> bool {
    let from = &site.hosts[source.host].least;
    let mut demands = source.groups.iter().map(|group| site.groups[*group].demand);
    demands.any(|demand| lightest.iter().any(|to| is_worthwhile(from, to, demand)))
}

/// Orders the sources by load. The bits of positive floats have the order of their values.
fn pressure(site: &Site, source: &Source) -> u64 {
    site.hosts[source.host].least.relief(source.typical).max(0.0).to_bits()
}

/// Returns the lightest host to which a move is worthwhile, and the group that should move there.
fn find_move(site: &Site, aim: Aim, source: &Source) -> Option<(usize, usize)> {
    let from = &site.hosts[source.host].least;
    let mut best = None;
    let mut best_cost = f64::INFINITY;
    for (to, target) in site.hosts.iter().enumerate() {
        let cost = target.most.cost(source.typical);
        let counts = from.compare_counts(&target.most, source.typical.class);
        if cost >= best_cost || (aim == Aim::Counts && counts.is_le()) {
            continue;
        }
        let groups = source.groups.iter().copied().filter(|group| {
            is_worthwhile(from, &target.most, site.groups[*group].demand)
                && site.can_take(*group, to)
                && keeps_racks(site, *group, source.host, to)
        });
        if let Some(group) = least_by(groups, |group| misfit(site, group, source, to)) {
            (best, best_cost) = (Some((group, to)), cost);
        }
    }
    best
}

/// Between equal nodes, the least margin is half of the smallest gain by count. A move for size
/// alone needs a gap of 1.25 times its size. Small replicas gain less than the least margin if one
/// node has two more than another, so among them a move that evens out the totals needs half.
fn is_worthwhile(from: &Load, to: &Load, demand: Demand) -> bool {
    let for_size = (demand.size * demand.size / 2.0).max(1.0);
    let margin = match from.compare_counts(to, demand.class) {
        Ordering::Greater => 1.0,
        Ordering::Equal if from.has_small_replicas() && from.compare_totals(to).is_gt() => {
            for_size / 2.0
        }
        Ordering::Equal => for_size,
        Ordering::Less => for_size + UNEVEN_MARGIN,
    };
    from.relief(demand) - to.cost(demand) > margin * (0.5 / from.weight + 0.5 / to.weight)
}

/// Whether the racks get no less even, whichever of the group's other steps have run.
fn keeps_racks(site: &Site, group: usize, from: usize, to: usize) -> bool {
    let (from, to) = (site.hosts[from].rack, site.hosts[to].rack);
    let replicas = &site.groups[group].replicas;
    let in_rack = |rack| replicas.iter().filter(move |r| site.hosts[r.host].rack == rack);
    from == to || in_rack(to).count() < in_rack(from).filter(|r| r.fate == Fate::Stays).count()
}

/// Ranks the groups that could move. The best size closes the gaps in count and size together.
/// A leader's replica needs a transfer first, so it counts as a worse fit.
fn misfit(site: &Site, group: usize, source: &Source, to: usize) -> f64 {
    const LEADER_PENALTY: f64 = 0.25;
    let (group, host) = (&site.groups[group], &site.hosts[source.host]);
    let (from, to) = (&host.least, &site.hosts[to].most);
    let count_gap = f64::from(from.total()) / from.weight - f64::from(to.total()) / to.weight;
    let size_gap = from.size / from.weight - to.size / to.weight;
    let best_size = size_gap / count_gap.max(1.0 / from.weight + 1.0 / to.weight);
    let is_leader = group.partition.leader == Some(host.node.id);
    (group.demand.size - best_size).abs() + if is_leader { LEADER_PENALTY } else { 0.0 }
}
