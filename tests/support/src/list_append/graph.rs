//! Finds a short cycle in a directed graph, for the checker. It knows nothing of transactions.

use std::collections::{BTreeMap, VecDeque};

/// The edges that leave each node. An edge without a label adds nothing to a cycle's length.
pub(super) struct Graph<L>(Vec<Vec<(usize, Option<L>)>>);

impl<L: Copy> Graph<L> {
    pub fn new(nodes: usize) -> Self {
        Self(vec![Vec::new(); nodes])
    }

    /// Adds an edge, unless it joins a node to itself.
    pub fn join(&mut self, from: usize, to: usize, label: Option<L>) {
        if from != to {
            self.0[from].push((to, label));
        }
    }

    /// Returns the labelled edges of a cycle, each with the node that it leaves. Takes linear time
    /// if there is no cycle.
    pub fn short_cycle(&self) -> Option<Vec<(usize, L)>> {
        let first = self.shortest_cycle_through(self.node_in_cycle()?)?;
        first.iter().filter_map(|&(node, _)| self.shortest_cycle_through(node)).min_by_key(Vec::len)
    }

    /// Searches depth first, without recursion: a path can be as long as the history.
    fn node_in_cycle(&self) -> Option<usize> {
        let mut edges_left = Vec::from_iter(self.0.iter().map(|edges| edges.iter()));
        let mut is_on_path = vec![false; self.0.len()];
        for root in 0..self.0.len() {
            let mut path = vec![root];
            while let Some(&node) = path.last() {
                is_on_path[node] = true;
                match edges_left[node].next() {
                    Some(&(next, _)) if is_on_path[next] => return Some(next),
                    Some(&(next, _)) => path.push(next),
                    None => is_on_path[path.pop()?] = false,
                }
            }
        }
        None
    }

    /// Searches breadth first.
    fn shortest_cycle_through(&self, start: usize) -> Option<Vec<(usize, L)>> {
        let (mut arrivals, mut queue, mut node) = (BTreeMap::new(), VecDeque::new(), start);
        while !arrivals.contains_key(&start) {
            for &(next, label) in &self.0[node] {
                match label {
                    Some(_) => queue.push_back((next, (node, label))),
                    None => queue.push_front((next, (node, label))),
                }
            }
            let mut nearest = std::iter::from_fn(|| queue.pop_front());
            let (next, arrival) = nearest.find(|(next, _)| !arrivals.contains_key(next))?;
            arrivals.insert(next, arrival);
            node = next;
        }
        let mut cycle = Vec::new();
        while let Some((previous, label)) = arrivals.remove(&node) {
            cycle.extend(label.map(|label| (previous, label)));
            node = previous;
        }
        cycle.reverse();
        Some(cycle)
    }
}
