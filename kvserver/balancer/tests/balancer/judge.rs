//! Judges a placement without the balancer's measure of imbalance.

use std::collections::{BTreeMap, BTreeSet};

use squall_balancer::{Cluster, Node, NodeId, Partition};

use crate::maps::{holds, is_usable, node, voters};

/// Returns the usable nodes of each site.
pub fn sites(cluster: &Cluster) -> Vec<Vec<&Node>> {
    let mut sites = BTreeMap::<_, Vec<_>>::new();
    for node in cluster.nodes.iter().filter(|node| is_usable(node)) {
        sites.entry(&node.standby_site).or_default().push(node);
    }
    sites.into_values().collect()
}

/// Returns the partitions of each divided database, and those of the whole ones.
pub fn classes(cluster: &Cluster) -> Vec<Vec<&Partition>> {
    let mut classes = BTreeMap::<_, Vec<_>>::new();
    for partition in &cluster.partitions {
        classes.entry(partition.divided_database).or_default().push(partition);
    }
    classes.into_values().collect()
}

/// Returns a number for the rack of each node.
pub fn racks(nodes: &[&Node]) -> Vec<usize> {
    let first = |rack| nodes.iter().position(|node| node.rack.as_ref() == Some(rack)).unwrap();
    nodes.iter().enumerate().map(|(index, n)| n.rack.as_ref().map_or(index, first)).collect()
}

/// Adds up `value` over the partitions that each node holds.
fn sums(nodes: &[&Node], partitions: &[&Partition], value: fn(&Partition) -> u64) -> Vec<u64> {
    let mut sums = BTreeMap::<NodeId, u64>::new();
    for partition in partitions {
        for holder in &partition.holders {
            *sums.entry(holder.node).or_default() += value(partition);
        }
    }
    nodes.iter().map(|node| sums.get(&node.id).copied().unwrap_or(0)).collect()
}

/// Returns how many replicas of `partitions` each node has, and its fair number. The fair numbers
/// follow the weights (by Sainte-Laguë's method) as far as the racks allow. Ties favour the holder.
fn held_and_fair(nodes: &[&Node], partitions: &[&Partition]) -> Vec<(u64, u64)> {
    let (held, racks) = (sums(nodes, partitions, |_| 1), racks(nodes));
    let (mut fair, mut in_rack) = (vec![0; nodes.len()], vec![0; nodes.len()]);
    let count = partitions.len() as u64;
    for _ in 0..partitions.iter().map(|p| p.replicas.min(nodes.len())).sum() {
        let next = (0..nodes.len()).filter(|&i| fair[i] < count).min_by_key(|&i| {
            let quotient = (2 * fair[i] + 1) * 720 / u64::from(nodes[i].weight);
            (in_rack[racks[i]] / count, quotient, fair[i] >= held[i])
        });
        fair[next.unwrap()] += 1;
        in_rack[racks[next.unwrap()]] += 1;
    }
    held.into_iter().zip(fair).collect()
}

/// Returns a lower bound on the copies that give each node its fair number of replicas, and each
/// partition even racks. For each site it is the largest of three sums:
///
/// - over the classes and nodes, what the node lacks of its fair number in the class;
/// - over the nodes, what the node lacks of its fair number of all replicas;
/// - over the partitions, the replicas that are missing, on an unusable node, or in a full rack.
///
/// It ignores sizes, so each copy for the sake of bytes counts against the balancer.
pub fn copies_min_by_sums(cluster: &Cluster) -> usize {
    let all: Vec<_> = cluster.partitions.iter().collect();
    let of_site = |nodes: Vec<&Node>| {
        let lack = |partitions: &Vec<&Partition>| -> usize {
            let numbers = held_and_fair(&nodes, partitions).into_iter();
            numbers.map(|(held, fair)| fair.saturating_sub(held) as usize).sum()
        };
        let racks = Racks::new(&nodes);
        let misplaced = all.iter().map(|partition| racks.misplaced(partition)).sum();
        classes(cluster).iter().map(lack).sum::<usize>().max(lack(&all)).max(misplaced)
    };
    sites(cluster).into_iter().map(of_site).sum()
}

struct Racks {
    of_node: BTreeMap<NodeId, usize>,
    sizes: BTreeMap<usize, usize>,
}

impl Racks {
    fn new(nodes: &[&Node]) -> Self {
        let of_node: BTreeMap<_, _> = nodes.iter().map(|node| node.id).zip(racks(nodes)).collect();
        let mut sizes = BTreeMap::new();
        of_node.values().for_each(|rack| *sizes.entry(*rack).or_default() += 1);
        Racks { of_node, sizes }
    }

    /// Counts the replicas that an even spread of `partition` needs beside its present ones.
    fn misplaced(&self, partition: &Partition) -> usize {
        let wanted = partition.replicas.min(self.of_node.len());
        let mut held = BTreeMap::<usize, usize>::new();
        for rack in partition.holders.iter().filter_map(|holder| self.of_node.get(&holder.node)) {
            *held.entry(*rack).or_default() += 1;
        }
        // Each rack gets a first replica before any gets a second, and so on.
        let (mut open, mut kept, mut layer) = (wanted, 0, 0);
        while open > 0 {
            let places = self.sizes.values().filter(|size| **size > layer).take(open).count();
            kept += held.values().filter(|count| **count > layer).count().min(places);
            (open, layer) = (open - places, layer + 1);
        }
        wanted - kept
    }
}

/// How far the node that is furthest from its share is.
#[derive(Clone, Copy, Debug, Default)]
pub struct Deviation {
    /// From its fair number in a class.
    pub replicas: u64,
    /// From the bytes of its fair number of mean replicas, in units of the largest partition.
    pub size: f64,
}

pub fn deviation(cluster: &Cluster) -> Deviation {
    let all: Vec<_> = cluster.partitions.iter().collect();
    let largest = all.iter().map(|partition| partition.bytes).max().unwrap().max(1) as f64;
    let mean = all.iter().map(|partition| partition.bytes).sum::<u64>() as f64 / all.len() as f64;
    let mut worst = Deviation::default();
    for nodes in sites(cluster) {
        for (held, fair) in classes(cluster).iter().flat_map(|c| held_and_fair(&nodes, c)) {
            worst.replicas = worst.replicas.max(held.abs_diff(fair));
        }
        let bytes = sums(&nodes, &all, |partition| partition.bytes);
        for (bytes, (_, fair)) in bytes.into_iter().zip(held_and_fair(&nodes, &all)) {
            worst.size = worst.size.max((bytes as f64 - fair as f64 * mean).abs() / largest);
        }
    }
    worst
}

/// Checks that each partition has exactly its replicas, on usable nodes and in even racks.
pub fn assert_replicas_are_placed(cluster: &Cluster) {
    let sites: Vec<_> = sites(cluster).iter().map(|nodes| Racks::new(nodes)).collect();
    for partition in &cluster.partitions {
        let wanted = sites.iter().map(|site| partition.replicas.min(site.of_node.len())).sum();
        assert_eq!(partition.holders.len(), wanted, "{partition:?}");
        assert!(sites.iter().all(|site| site.misplaced(partition) == 0), "{partition:?}");
    }
}

pub fn assert_root_is_placed(cluster: &Cluster) {
    let voters: Vec<_> = cluster.nodes.iter().filter(|node| node.votes_in_root).collect();
    assert!(voters.iter().all(|node| is_usable(node) && node.standby_site.is_none()));
    let nodes = &sites(cluster)[0];
    assert_eq!(voters.len(), cluster.root_voters_min.min(nodes.len()));
    let distinct = |nodes| racks(nodes).into_iter().collect::<BTreeSet<_>>().len();
    assert_eq!(distinct(&voters), voters.len().min(distinct(nodes)));
}

/// Checks that no chain of transfers leads from a node to one that leads at least two fewer.
pub fn assert_leaders_are_even(cluster: &Cluster) {
    let mut totals = vec![0; cluster.nodes.len() + 1];
    let mut transfers = Vec::new();
    for partition in &cluster.partitions {
        let leader = partition.leader.unwrap();
        assert!(holds(partition, leader) && node(cluster, leader).standby_site.is_none());
        totals[leader as usize] += 1;
        transfers
            .extend(voters(cluster, partition).iter().map(|to| (leader as usize, *to as usize)));
    }
    let mut lowest_reachable = totals.clone();
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for &(from, to) in &transfers {
            has_changed |= lowest_reachable[to] < lowest_reachable[from];
            lowest_reachable[from] = lowest_reachable[from].min(lowest_reachable[to]);
        }
    }
    assert!(
        totals.iter().zip(lowest_reachable).all(|(total, low)| *total <= low + 1),
        "{totals:?}"
    );
}
