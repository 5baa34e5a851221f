//! Computes the fewest copies that lead to an even placement, as a minimum-cost flow.

use std::collections::{BTreeMap, VecDeque};

use squall_balancer::{Cluster, Node, Partition};

use crate::judge::{classes, racks, sites};
use crate::maps::holds;

/// The costs. Even racks outweigh even counts, and those outweigh any number of copies.
const RACK: i64 = 1 << 44;
const COUNT: i64 = 720 << 16;
const COPY: i64 = 1;

const SOURCE: usize = 0;
const SINK: usize = 1;

/// Returns the fewest copies that give even racks and fair numbers, in each class or in total,
/// whichever needs more. It ignores sizes, so each copy for their sake counts against the balancer.
pub fn copies_min(cluster: &Cluster) -> usize {
    let all: Vec<_> = cluster.partitions.iter().collect();
    let of_site = |nodes: &Vec<&Node>| {
        let by_class: usize = classes(cluster).iter().map(|class| copies(nodes, class)).sum();
        by_class.max(copies(nodes, &all))
    };
    sites(cluster).iter().map(of_site).sum()
}

/// A replica flows from the source through its partition, a rack and a node to the sink.
fn copies(nodes: &[&Node], partitions: &[&Partition]) -> usize {
    let mut network = Network::default();
    let racks = racks(nodes);
    let mut vertices = 2 + nodes.len()..;
    for (count, partition) in (0..).zip(partitions) {
        let vertex = vertices.next().unwrap();
        (0..partition.replicas).for_each(|_| network.connect(SOURCE, vertex, 0));
        let mut rack_vertices = BTreeMap::new();
        for (index, node) in nodes.iter().enumerate() {
            let entry = rack_vertices.entry(racks[index]);
            let (rack, in_rack) = entry.or_insert_with(|| (vertices.next().unwrap(), 0));
            network.connect(vertex, *rack, RACK * *in_rack);
            *in_rack += 1;
            network.connect(*rack, 2 + index, if holds(partition, node.id) { 0 } else { COPY });
            network.connect(2 + index, SINK, COUNT * (2 * count + 1) / i64::from(node.weight));
        }
    }
    let cost: i64 = std::iter::from_fn(|| network.augment()).sum();
    (cost % (1 << 16)) as usize
}

/// Each edge carries one unit.
#[derive(Default)]
struct Network {
    /// An edge's reverse has the index with the lowest bit flipped.
    edges: Vec<Edge>,
    outgoing: Vec<Vec<usize>>,
}

struct Edge {
    to: usize,
    cost: i64,
    is_open: bool,
}

impl Network {
    fn connect(&mut self, from: usize, to: usize, cost: i64) {
        self.outgoing.resize(self.outgoing.len().max(from.max(to) + 1), Vec::new());
        for (from, to, cost, is_open) in [(from, to, cost, true), (to, from, -cost, false)] {
            self.outgoing[from].push(self.edges.len());
            self.edges.push(Edge { to, cost, is_open });
        }
    }

    /// Sends one unit along the cheapest path, and returns its cost.
    fn augment(&mut self) -> Option<i64> {
        let mut costs = vec![i64::MAX; self.outgoing.len()];
        let mut arrivals = vec![None; self.outgoing.len()];
        costs[SOURCE] = 0;
        let mut queue = VecDeque::from([(SOURCE, 0)]);
        while let Some((vertex, cost)) = queue.pop_front() {
            if cost > costs[vertex] || vertex == SINK {
                continue;
            }
            for &index in &self.outgoing[vertex] {
                let edge = &self.edges[index];
                if edge.is_open && cost + edge.cost < costs[edge.to] {
                    (costs[edge.to], arrivals[edge.to]) = (cost + edge.cost, Some(index));
                    queue.push_back((edge.to, costs[edge.to]));
                }
            }
        }
        let mut vertex = SINK;
        while vertex != SOURCE {
            let index = arrivals[vertex]?;
            (self.edges[index].is_open, self.edges[index ^ 1].is_open) = (false, true);
            vertex = self.edges[index ^ 1].to;
        }
        Some(costs[SINK])
    }
}
