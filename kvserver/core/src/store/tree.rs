//! A counted B+tree of byte strings whose nodes are shared until they are written. Every
//! collection in `types/` is made of it.
//!
//! Entries are addressed by rank. A collection that keeps them in the order of their bytes can
//! also search them. A clone shares all nodes; a write then copies one path. The shape depends on
//! history, so nothing that a caller can observe may depend on the shape.

use alloc::vec::Vec;
use core::ops::Range;

use triomphe::Arc;

use super::types::{Contents, Direction};
use crate::codec::{self, Sink, Varint};

/// A leaf with several entries is split beyond either limit: it is searched linearly.
const LEAF_BYTES_MAX: usize = 1024;
const LEAF_ENTRIES_MAX: usize = 48;
const CHILDREN_MAX: usize = 32;
/// An iterator lets other fibers run after this many bytes, so no loop over it delays consensus.
const YIELD_AFTER_BYTES: usize = 32 * 1024;

#[derive(Clone, Debug, Default)]
pub(crate) struct Tree {
    root: Option<Node>,
    edits: u64,
}

/// Invariants: not empty; all leaves are at one depth.
#[derive(Clone, Debug)]
struct Node {
    len: usize,
    /// Of all leaves below.
    bytes: usize,
    /// The first bytes of the first entry, which decide most comparisons.
    head: u64,
    content: Content,
}

#[derive(Clone, Debug)]
enum Content {
    /// Entries, each after its length.
    Leaf(Arc<Vec<u8>>),
    Inner(Arc<Vec<Node>>),
}

#[inline]
fn head(entry: &[u8]) -> u64 {
    let short = || core::array::from_fn(|index| entry.get(index).copied().unwrap_or(0));
    u64::from_be_bytes(entry.first_chunk().copied().unwrap_or_else(short))
}

fn entries(mut leaf: &[u8]) -> impl Iterator<Item = &[u8]> {
    core::iter::from_fn(move || codec::take_slice(&mut leaf))
}

/// Returns the bytes that the first `count` entries take.
fn offset(leaf: &[u8], count: usize) -> usize {
    let mut rest = leaf;
    (0..count).for_each(|_| _ = codec::take_slice(&mut rest));
    leaf.len() - rest.len()
}

/// Returns the child that holds `rank` of `len` entries, or the last one, and the rank within it.
fn locate(children: &[Node], len: usize, mut rank: usize) -> (usize, usize) {
    let (mut index, last) = (0, children.len() - 1);
    if let Some(rank) = rank.checked_sub(len - children[last].len) {
        return (last, rank);
    }
    while rank >= children[index].len {
        rank -= children[index].len;
        index += 1;
    }
    (index, rank)
}

/// Replaces bytes of a leaf by the entry that `parts` form.
fn splice(leaf: &mut Vec<u8>, old: Range<usize>, parts: &[&[u8]]) {
    let bytes: usize = parts.iter().map(|part| part.len()).sum();
    let length = Varint::new(bytes as u64);
    let (end, old_len) = (old.start + length.len() + bytes, leaf.len());
    let new_len = end + old_len - old.end;
    if new_len > leaf.capacity() {
        // Doubling would waste a quarter of all memory.
        leaf.reserve_exact(new_len - old_len + LEAF_BYTES_MAX / 8);
    }
    leaf.resize(new_len.max(old_len), 0);
    leaf.copy_within(old.end..old_len, end);
    leaf.truncate(new_len);
    let mut at = old.start;
    for part in core::iter::once(&*length).chain(parts.iter().copied()) {
        leaf[at..at + part.len()].copy_from_slice(part);
        at += part.len();
    }
}

impl Node {
    fn leaf(leaf: Vec<u8>, len: usize) -> Self {
        let head = entries(&leaf).next().map_or(0, head);
        Self { len, bytes: leaf.len(), head, content: Content::Leaf(Arc::new(leaf)) }
    }

    fn single(parts: &[&[u8]]) -> Self {
        let mut leaf = Vec::new();
        splice(&mut leaf, 0..0, parts);
        Self::leaf(leaf, 1)
    }

    fn inner(children: Vec<Node>) -> Self {
        Self {
            len: children.iter().map(|child| child.len).sum(),
            bytes: children.iter().map(|child| child.bytes).sum(),
            head: children[0].head,
            content: Content::Inner(Arc::new(children)),
        }
    }

    fn first(&self) -> &[u8] {
        match &self.content {
            Content::Leaf(leaf) => entries(leaf).next().unwrap_or_default(),
            Content::Inner(children) => children[0].first(),
        }
    }

    /// Returns the leaf that holds `rank`, and the rank within it.
    fn leaf_at(&self, rank: usize) -> (&[u8], usize) {
        match &self.content {
            Content::Leaf(leaf) => (leaf, rank),
            Content::Inner(children) => {
                let (index, rank) = locate(children, self.len, rank);
                children[index].leaf_at(rank)
            }
        }
    }

    /// Restores what follows from the content after a change.
    fn refresh(&mut self) {
        match &mut self.content {
            Content::Leaf(leaf) => {
                if leaf.capacity() > 2 * leaf.len() + LEAF_BYTES_MAX {
                    Arc::make_mut(leaf).shrink_to_fit();
                }
                self.bytes = leaf.len();
                self.head = head(self.first());
            }
            Content::Inner(children) => self.head = children[0].head,
        }
    }

    /// Puts an entry in the place of `replaced` (0 or 1) entries. Returns a new right sibling.
    fn put(&mut self, rank: usize, replaced: usize, parts: &[&[u8]]) -> Option<Node> {
        match &mut self.content {
            Content::Leaf(leaf) => {
                let bytes = leaf.len() + parts.iter().map(|part| part.len()).sum::<usize>();
                let is_full =
                    replaced == 0 && (bytes >= LEAF_BYTES_MAX || self.len >= LEAF_ENTRIES_MAX);
                // At its ends a full leaf stays as it is: queues then have full leaves, and a
                // large entry is not copied for its neighbour.
                if is_full && rank == 0 {
                    return Some(core::mem::replace(self, Node::single(parts)));
                } else if is_full && rank == self.len {
                    return Some(Node::single(parts));
                }
                let start = if rank == self.len { leaf.len() } else { offset(leaf, rank) };
                let end = start + offset(&leaf[start..], replaced);
                splice(Arc::make_mut(leaf), start..end, parts);
            }
            Content::Inner(children) => {
                let children = Arc::make_mut(children);
                let (index, rank) = locate(children, self.len, rank);
                self.bytes -= children[index].bytes;
                let sibling = children[index].put(rank, replaced, parts);
                self.bytes += children[index].bytes;
                if let Some(sibling) = sibling {
                    self.bytes += sibling.bytes;
                    children.insert(index + 1, sibling);
                    merge_with_previous(children, index);
                }
            }
        }
        self.len += 1 - replaced;
        self.refresh();
        self.split()
    }

    /// Splits off the upper half if the node is too large.
    fn split(&mut self) -> Option<Node> {
        let upper = match &mut self.content {
            Content::Leaf(leaf)
                if self.len > LEAF_ENTRIES_MAX || (self.len > 1 && leaf.len() > LEAF_BYTES_MAX) =>
            {
                let (leaf, kept) = (Arc::make_mut(leaf), self.len / 2);
                let upper = leaf.split_off(offset(leaf, kept));
                leaf.shrink_to_fit();
                Node::leaf(upper, self.len - kept)
            }
            Content::Inner(children) if children.len() > CHILDREN_MAX => {
                Node::inner(Arc::make_mut(children).split_off(CHILDREN_MAX / 2))
            }
            _ => return None,
        };
        self.len -= upper.len;
        self.bytes -= upper.bytes;
        Some(upper)
    }

    /// Removes `count` entries from `rank` on: some, but not all.
    fn remove(&mut self, rank: usize, count: usize) {
        match &mut self.content {
            Content::Leaf(leaf) => {
                let start = offset(leaf, rank);
                let end = start + offset(&leaf[start..], count);
                Arc::make_mut(leaf).drain(start..end);
            }
            Content::Inner(children) => {
                let children = Arc::make_mut(children);
                let (first, mut rank) = locate(children, self.len, rank);
                let (mut index, mut left) = (first, count);
                while left > 0 {
                    let child = &mut children[index];
                    let removed = left.min(child.len - rank);
                    self.bytes -= child.bytes;
                    if removed == child.len {
                        children.remove(index);
                    } else {
                        child.remove(rank, removed);
                        self.bytes += child.bytes;
                        index += 1;
                    }
                    (rank, left) = (0, left - removed);
                }
                merge_with_previous(children, first + 1);
                merge_with_previous(children, first);
            }
        }
        self.len -= count;
        self.refresh();
    }

    fn write_leaves(&self, out: &mut Sink<'_>) {
        match &self.content {
            Content::Leaf(leaf) => out(leaf),
            Content::Inner(children) => children.iter().for_each(|child| child.write_leaves(out)),
        }
    }
}

/// Merges two neighbours if the result is at most three quarters full.
fn merge_with_previous(children: &mut Vec<Node>, index: usize) {
    let Some([left, right]) =
        index.checked_sub(1).and_then(|previous| children.get_mut(previous..=index))
    else {
        return;
    };
    let (len, bytes) = (left.len + right.len, left.bytes + right.bytes);
    match (&mut left.content, &right.content) {
        (Content::Leaf(left), Content::Leaf(right))
            if len <= LEAF_ENTRIES_MAX * 3 / 4 && bytes <= LEAF_BYTES_MAX * 3 / 4 =>
        {
            Arc::make_mut(left).extend_from_slice(right);
        }
        (Content::Inner(left), Content::Inner(right))
            if left.len() + right.len() <= CHILDREN_MAX * 3 / 4 =>
        {
            Arc::make_mut(left).extend_from_slice(right);
        }
        _ => return,
    }
    (left.len, left.bytes) = (len, bytes);
    children.remove(index);
}

impl Contents for Tree {
    fn new(_: u64) -> Self {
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
        self.root.iter().for_each(|root| root.write_leaves(out));
    }

    fn decode(input: &mut &[u8], _: u64) -> Option<Self> {
        Tree::decode(input)
    }
}

impl Tree {
    pub fn get(&self, rank: usize) -> Option<&[u8]> {
        let (leaf, rank) = self.root.as_ref().filter(|root| rank < root.len)?.leaf_at(rank);
        entries(leaf).nth(rank)
    }

    pub fn last(&self) -> Option<&[u8]> {
        self.get(self.len().checked_sub(1)?)
    }

    /// Inserts the entry that `parts` form before `rank`, or at the end.
    pub fn insert(&mut self, rank: usize, parts: &[&[u8]]) {
        self.put(rank.min(self.len()), 0, parts);
    }

    pub fn push(&mut self, parts: &[&[u8]]) {
        self.put(self.len(), 0, parts);
    }

    /// Replaces the entry at `rank`, if there is one.
    pub fn replace(&mut self, rank: usize, parts: &[&[u8]]) {
        if rank < self.len() {
            self.put(rank, 1, parts);
        }
    }

    fn put(&mut self, rank: usize, replaced: usize, parts: &[&[u8]]) {
        self.edits += 1;
        match self.root.as_mut().map(|root| root.put(rank, replaced, parts)) {
            None => self.root = Some(Node::single(parts)),
            Some(Some(sibling)) => {
                self.root = self.root.take().map(|root| Node::inner(vec![root, sibling]))
            }
            Some(None) => {}
        }
    }

    /// Removes the entries that exist within `ranks`.
    pub fn remove(&mut self, ranks: Range<usize>) {
        let count = (ranks.start..ranks.end.min(self.len())).len();
        let Some(root) = self.root.as_mut().filter(|_| count > 0) else { return };
        self.edits += 1;
        if count == root.len {
            self.root = None;
            return;
        }
        root.remove(ranks.start, count);
        while let Content::Inner(children) = &root.content
            && let [only] = &children[..]
        {
            *root = only.clone();
        }
    }

    /// Returns the first entry of a sorted tree that is not less than `probe`, after its rank.
    pub fn seek(&self, probe: &[u8]) -> (usize, Option<&[u8]>) {
        let Some(mut node) = self.root.as_ref() else { return (0, None) };
        let (wanted, mut rank, mut next) = (head(probe), 0, None);
        loop {
            match &node.content {
                Content::Inner(children) => {
                    let is_less = |child: &Node| {
                        child.head < wanted || (child.head == wanted && child.first() < probe)
                    };
                    let index = children[1..].partition_point(is_less);
                    rank += children[..index].iter().map(|child| child.len).sum::<usize>();
                    (node, next) = (&children[index], children.get(index + 1).or(next));
                }
                Content::Leaf(leaf) => {
                    let is_at_least = |entry: &[u8]| head(entry) >= wanted && entry >= probe;
                    return match entries(leaf).enumerate().find(|(_, entry)| is_at_least(entry)) {
                        Some((index, entry)) => (rank + index, Some(entry)),
                        None => (rank + node.len, next.map(Node::first)),
                    };
                }
            }
        }
    }

    /// Finds the entry of a sorted tree that begins with `key`. Returns its rank and the rest of
    /// it, or the rank at which it belongs.
    pub fn find(&self, key: &[u8]) -> Result<(usize, &[u8]), usize> {
        let (rank, entry) = self.seek(key);
        entry.and_then(|entry| entry.strip_prefix(key)).map(|rest| (rank, rest)).ok_or(rank)
    }

    pub fn insert_sorted(&mut self, entry: &[u8]) {
        self.insert(self.seek(entry).0, &[entry]);
    }

    /// Removes what [`Tree::find`] finds, and returns whether there was an entry.
    pub fn remove_sorted(&mut self, key: &[u8]) -> bool {
        let Ok((rank, _)) = self.find(key) else { return false };
        self.remove(rank..rank + 1);
        true
    }

    pub fn iter(&self) -> Iter<'_> {
        self.range(0..self.len(), Direction::Forward)
    }

    /// Returns the entries that exist within `ranks`.
    pub fn range(&self, ranks: Range<usize>, direction: Direction) -> Iter<'_> {
        let ranks = ranks.start..ranks.end.min(self.len());
        Iter { tree: self, ranks, direction, ahead: &[], behind: Vec::new(), visited_bytes: 0 }
    }

    pub fn decode(input: &mut &[u8]) -> Option<Self> {
        let (mut rest, mut nodes) = (codec::take_slice(input)?, Vec::new());
        while !rest.is_empty() {
            let (start, mut ahead, mut len) = (rest, rest, 0);
            while !ahead.is_empty() && len < LEAF_ENTRIES_MAX {
                codec::take_slice(&mut ahead)?;
                if len > 0 && start.len() - ahead.len() > LEAF_BYTES_MAX {
                    break;
                }
                (rest, len) = (ahead, len + 1);
            }
            let leaf = Node::leaf(start[..start.len() - rest.len()].to_vec(), len);
            if rest.is_empty() && nodes.is_empty() {
                return Some(Self { root: Some(leaf), edits: 0 });
            }
            nodes.push(leaf);
        }
        while nodes.len() > 1 {
            nodes =
                nodes.chunks(CHILDREN_MAX).map(|children| Node::inner(children.to_vec())).collect();
        }
        Some(Self { root: nodes.pop(), edits: 0 })
    }
}

pub(crate) struct Iter<'a> {
    tree: &'a Tree,
    ranks: Range<usize>,
    direction: Direction,
    /// The rest of the current leaf, in either direction.
    ahead: &'a [u8],
    behind: Vec<&'a [u8]>,
    visited_bytes: usize,
}

impl<'a> Iter<'a> {
    fn enter(&mut self, rank: usize) -> Option<&'a [u8]> {
        if self.visited_bytes >= YIELD_AFTER_BYTES {
            self.visited_bytes = 0;
            crate::host::thread::yield_now();
        }
        let (leaf, rank) = self.tree.root.as_ref()?.leaf_at(rank);
        self.visited_bytes += leaf.len();
        if self.direction == Direction::Reverse && !self.ranks.is_empty() {
            self.behind.extend(entries(leaf).take(rank));
        }
        self.ahead = &leaf[offset(leaf, rank)..];
        codec::take_slice(&mut self.ahead)
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let (rank, entry) = if self.direction == Direction::Reverse {
            (self.ranks.next_back()?, self.behind.pop())
        } else {
            (self.ranks.next()?, codec::take_slice(&mut self.ahead))
        };
        entry.or_else(|| self.enter(rank))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the invariants, and returns the depth.
    fn check(node: &Node) -> usize {
        assert_eq!(node.head, head(node.first()));
        let (expected, depth) = match &node.content {
            Content::Leaf(leaf) => (Node::leaf(leaf.to_vec(), entries(leaf).count()), 0),
            Content::Inner(children) => {
                let depths: Vec<_> = children.iter().map(check).collect();
                assert!(
                    depths.len() <= CHILDREN_MAX && depths.iter().all(|depth| *depth == depths[0])
                );
                (Node::inner(children.to_vec()), depths[0] + 1)
            }
        };
        assert_eq!((node.len, node.bytes), (expected.len.max(1), expected.bytes));
        depth
    }

    fn entry(random: &mut fastrand::Rng) -> Vec<u8> {
        let bytes = if random.u8(..50) == 0 { random.usize(..3000) } else { random.usize(..14) };
        (0..bytes).map(|_| random.u8(..2)).collect()
    }

    #[test]
    fn random_edits_match_a_vector_and_leave_clones_unchanged() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut tree, mut model, mut depth) = (Tree::default(), Vec::<Vec<u8>>::new(), 0);
        for round in 0..80 {
            let (old_tree, old_model) = (tree.clone(), model.clone());
            for _ in 0..500 {
                let rank = [0, model.len(), random.usize(..=model.len())][random.usize(..3)];
                let entry = entry(&mut random);
                match random.u8(..10) {
                    0 | 1 => {
                        let count = random.usize(..if round % 20 == 19 { 700 } else { 3 });
                        tree.remove(rank..rank + count);
                        model.drain(rank..(rank + count).min(model.len()));
                    }
                    2 if rank < model.len() => {
                        tree.replace(rank, &[&entry]);
                        model[rank] = entry;
                    }
                    _ => {
                        tree.insert(rank, &[&entry]);
                        model.insert(rank, entry);
                    }
                }
                assert_eq!(tree.get(rank), model.get(rank).map(Vec::as_slice));
            }
            depth = depth.max(tree.root.as_ref().map_or(0, check));
            if round % 7 == 0 {
                let mut encoded = Vec::new();
                tree.encode(&mut |bytes| encoded.extend_from_slice(bytes));
                tree = Tree::decode(&mut &encoded[..]).unwrap();
            }
            assert!(tree.iter().eq(&model) && old_tree.iter().eq(&old_model));
            let ranks = model.len() / 3..model.len() / 2;
            assert!(tree.range(ranks.clone(), Direction::Reverse).eq(model[ranks].iter().rev()));
        }
        assert!(depth >= 2);
    }

    #[test]
    fn a_search_finds_the_rank_that_a_sorted_vector_has() {
        let mut random = fastrand::Rng::with_seed(2);
        let (mut tree, mut model) = (Tree::default(), Vec::new());
        for _ in 0..10_000 {
            let entry = entry(&mut random);
            let rank = model.partition_point(|other| *other < entry);
            assert_eq!(tree.seek(&entry), (rank, model.get(rank).map(Vec::as_slice)));
            tree.insert_sorted(&entry);
            model.insert(rank, entry);
        }
    }

    #[test]
    fn a_write_to_a_shared_million_copies_one_path() {
        fn unshared(node: &Node) -> usize {
            match &node.content {
                Content::Leaf(leaf) => leaf.is_unique().into(),
                Content::Inner(children) if children.is_unique() => {
                    1 + children.iter().map(unshared).sum::<usize>()
                }
                Content::Inner(_) => 0,
            }
        }
        let mut encoded = Vec::new();
        codec::put_bytes(&mut encoded, &b"\x01a".repeat(1_000_000));
        let mut tree = Tree::decode(&mut &encoded[..]).unwrap();
        let _view = tree.clone();
        tree.replace(500_000, &[b"b"]);
        assert_eq!(unshared(tree.root.as_ref().unwrap()), 4);
    }
}
