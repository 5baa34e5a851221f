//! Finds the nodes that two versions of a tree share, in time proportional to their differences.
//!
//! The result depends on the trees' history, so only exports may use it, and no command.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Tree;
use super::node::{Content, Node};
use crate::host::paced;
use crate::store::types::{Contents, Direction};

/// Consecutive entries that two trees have in common.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    /// The rank of the first one.
    pub rank: usize,
    /// Its rank in the other tree.
    pub other_rank: usize,
    pub len: usize,
}

/// The nodes at one height that are not known to be shared, each after the rank of its first entry.
struct Layer<'a> {
    nodes: Vec<(usize, &'a Node)>,
    /// 0 for leaves.
    height: usize,
}

impl<'a> Layer<'a> {
    fn top(tree: &'a Tree) -> Self {
        let path = core::iter::successors(tree.root.as_ref(), |node| children(node).first());
        let nodes = tree.root.iter().map(|root| (0, root)).collect();
        Self { nodes, height: path.count().saturating_sub(1) }
    }

    fn descend(&mut self) {
        for (mut rank, node) in paced(core::mem::take(&mut self.nodes)) {
            for child in children(node) {
                self.nodes.push((rank, child));
                rank += child.len;
            }
        }
        self.height -= 1;
    }

    /// Moves the nodes that both layers have to `runs`.
    fn take_shared(&mut self, other: &mut Self, runs: &mut Vec<Run>) {
        let mut others = BTreeMap::new();
        others.extend(paced(&other.nodes).map(|(rank, node)| (address(node), *rank)));
        for (rank, node) in paced(core::mem::take(&mut self.nodes)) {
            match others.remove(&address(node)) {
                Some(other_rank) => runs.push(Run { rank, other_rank, len: node.len }),
                None => self.nodes.push((rank, node)),
            }
        }
        let is_unshared = |(_, node): &(usize, &Node)| others.contains_key(&address(node));
        other.nodes = paced(core::mem::take(&mut other.nodes)).filter(is_unshared).collect();
    }
}

fn children(node: &Node) -> &[Node] {
    match &node.content {
        Content::Leaf(_) => &[],
        Content::Inner(children) => children,
    }
}

/// Identifies the content of a node, which is never empty.
fn address(node: &Node) -> usize {
    match &node.content {
        Content::Leaf(entries) => entries.as_ptr().addr(),
        Content::Inner(children) => children.as_ptr().addr(),
    }
}

impl Tree {
    /// Returns the entries in shared nodes, by rank. Other entries may be equal, too.
    pub fn shared_runs(&self, other: &Self) -> Vec<Run> {
        let (mut own, mut other) = (Layer::top(self), Layer::top(other));
        let mut runs = Vec::new();
        while !own.nodes.is_empty() && !other.nodes.is_empty() {
            if own.height == other.height {
                own.take_shared(&mut other, &mut runs);
            }
            match own.height.max(other.height) {
                0 => break,
                height if height == own.height => own.descend(),
                _ => other.descend(),
            }
        }
        runs.sort_unstable_by_key(|run| run.rank);
        runs
    }

    /// Returns all entries that `other` lacks, and some that it has, in their order.
    pub fn unshared<'a>(&'a self, other: &Self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let runs = self.shared_runs(other).into_iter().map(|run| run.rank..run.rank + run.len);
        let mut start = 0;
        let gaps = runs.chain(core::iter::once(self.len()..self.len()));
        let gaps = gaps.map(move |run| core::mem::replace(&mut start, run.end)..run.start);
        paced(gaps.flat_map(|ranks| self.range(ranks, Direction::Forward)))
    }
}
