//! A counted B+tree of byte strings whose nodes are shared until they are written. Every
//! collection is made of it.
//!
//! Entries are addressed by rank. A collection that keeps them in the order of their bytes can
//! also search them. A clone shares all nodes; a write then copies one path. The shape depends on
//! history, so nothing that a caller can observe may depend on the shape.

mod iter;
mod leaf;
mod node;
mod shared;
#[cfg(test)]
mod tests;

use alloc::vec::Vec;
use core::ops::Range;

use self::iter::Iter;
use self::node::{CHILDREN_MAX, Content, Node, Put, head};
use super::{Contents, Direction};
use crate::codec::{self, Sink, Varint};

#[derive(Clone, Debug, Default)]
pub(crate) struct Tree {
    /// `None` if there is no entry. Invariant: not an inner node with a single child.
    root: Option<Node>,
    /// Counts the changes; see [`Contents::edits`].
    edits: u64,
}

/// Entries by rank.
impl Tree {
    pub fn get(&self, rank: usize) -> Option<&[u8]> {
        let root = self.root.as_ref().filter(|root| rank < root.len)?;
        let (entries, rank) = root.leaf_at(rank);
        leaf::entries(entries).nth(rank)
    }

    pub fn last(&self) -> Option<&[u8]> {
        self.get(self.len().checked_sub(1)?)
    }

    pub fn iter(&self) -> Iter<'_> {
        self.range(0..self.len(), Direction::Forward)
    }

    /// Returns the entries that exist within `ranks`.
    pub fn range(&self, ranks: Range<usize>, direction: Direction) -> Iter<'_> {
        Iter::new(self, self.existing(ranks), direction)
    }

    /// Inserts the entry that `parts` form before `rank`, or at the end.
    pub fn insert(&mut self, rank: usize, parts: &[&[u8]]) {
        self.put(rank.min(self.len()), Put::InsertBefore, parts);
    }

    pub fn push(&mut self, parts: &[&[u8]]) {
        self.put(self.len(), Put::InsertBefore, parts);
    }

    /// Replaces the entry at `rank`, if there is one.
    pub fn replace(&mut self, rank: usize, parts: &[&[u8]]) {
        if rank < self.len() {
            self.put(rank, Put::Replace, parts);
        }
    }

    fn put(&mut self, rank: usize, put: Put, parts: &[&[u8]]) {
        self.edits += 1;
        let Some(root) = &mut self.root else {
            self.root = Some(Node::single(parts));
            return;
        };
        if let Some(sibling) = root.put(rank, put, parts) {
            self.root = self.root.take().map(|root| Node::inner(vec![root, sibling]));
        }
    }

    /// Removes the entries that exist within `ranks`.
    pub fn remove(&mut self, ranks: Range<usize>) {
        let ranks = self.existing(ranks);
        let Some(root) = &mut self.root else { return };
        if ranks.is_empty() {
            return;
        }
        self.edits += 1;
        if ranks.len() == root.len {
            self.root = None;
            return;
        }
        root.remove(ranks.start, ranks.len());
        while let Content::Inner(children) = &root.content
            && let [only] = &children[..]
        {
            *root = only.clone();
        }
    }

    fn existing(&self, ranks: Range<usize>) -> Range<usize> {
        ranks.start..ranks.end.min(self.len())
    }

    /// Takes what [`Contents::encode`] has written off the front, and fills the nodes.
    pub fn decode(input: &mut &[u8]) -> Option<Self> {
        let mut rest = codec::take_slice(input)?;
        let mut nodes = Vec::new();
        while !rest.is_empty() {
            let (entries, len) = leaf::take(&mut rest)?;
            let leaf = Node::leaf(entries.to_vec(), len);
            // Each access to a small collection decodes it: spare that the allocation of `nodes`.
            if rest.is_empty() && nodes.is_empty() {
                return Some(Self { root: Some(leaf), edits: 0 });
            }
            nodes.push(leaf);
        }
        while nodes.len() > 1 {
            let parents = nodes.chunks(CHILDREN_MAX).map(|children| Node::inner(children.to_vec()));
            nodes = parents.collect();
        }
        Some(Self { root: nodes.pop(), edits: 0 })
    }
}

/// Searches, in a tree whose owner keeps the entries in the order of their bytes.
impl Tree {
    /// Returns the rank of the first entry that is not less than `probe`, and that entry.
    pub fn seek(&self, probe: &[u8]) -> (usize, Option<&[u8]>) {
        let Some(mut node) = self.root.as_ref() else { return (0, None) };
        let probe_head = head(probe);
        let starts_below = |node: &Node| {
            node.head < probe_head || (node.head == probe_head && node.first() < probe)
        };
        // The number of entries before `node`, and the node that follows it.
        let mut rank = 0;
        let mut successor = None;
        let entries = loop {
            match &node.content {
                Content::Leaf(entries) => break entries,
                Content::Inner(children) => {
                    let index = children[1..].partition_point(starts_below);
                    rank += children[..index].iter().map(|child| child.len).sum::<usize>();
                    successor = children.get(index + 1).or(successor);
                    node = &children[index];
                }
            }
        };
        for (index, entry) in leaf::entries(entries).enumerate() {
            if head(entry) >= probe_head && entry >= probe {
                return (rank + index, Some(entry));
            }
        }
        (rank + node.len, successor.map(Node::first))
    }

    /// Counts the entries that are less than `probe`.
    pub fn count_below(&self, probe: &[u8]) -> usize {
        let (rank, _) = self.seek(probe);
        rank
    }

    /// Finds the entry that begins with `key`. Returns its rank and the rest of it, or the rank at
    /// which it belongs.
    pub fn find(&self, key: &[u8]) -> Result<(usize, &[u8]), usize> {
        let (rank, entry) = self.seek(key);
        match entry.and_then(|entry| entry.strip_prefix(key)) {
            Some(rest) => Ok((rank, rest)),
            None => Err(rank),
        }
    }

    pub fn insert_sorted(&mut self, entry: &[u8]) {
        self.insert(self.count_below(entry), &[entry]);
    }

    /// Removes what [`Tree::find`] finds, and returns whether there was an entry.
    pub fn remove_sorted(&mut self, key: &[u8]) -> bool {
        let Ok((rank, _)) = self.find(key) else { return false };
        self.remove(rank..rank + 1);
        true
    }
}

impl Contents for Tree {
    fn new(_seed: u64) -> Self {
        Self::default()
    }

    fn len(&self) -> usize {
        self.root.as_ref().map_or(0, |root| root.len)
    }

    /// Returns the size of the entries with their lengths.
    fn bytes(&self) -> usize {
        self.root.as_ref().map_or(0, |root| root.bytes)
    }

    fn edits(&self) -> u64 {
        self.edits
    }

    /// Writes the size, then the leaves as they are.
    fn encode(&self, out: &mut Sink<'_>) {
        out(&Varint::new(self.bytes() as u64));
        if let Some(root) = &self.root {
            root.write_leaves(out);
        }
    }

    fn decode(input: &mut &[u8], _seed: u64) -> Option<Self> {
        Tree::decode(input)
    }
}
