//! One node of the tree, and the changes that keep it balanced. Owned by a tree.

use alloc::vec::Vec;

use triomphe::Arc;

use super::leaf;
use crate::codec::Sink;

pub(super) const CHILDREN_MAX: usize = 32;

/// Invariant: all leaves below it are at one depth.
#[derive(Clone, Debug)]
pub(super) struct Node {
    /// Invariant: the number of entries below it, at least 1.
    pub len: usize,
    /// Invariant: the size of all leaves below it.
    pub bytes: usize,
    /// Invariant: the [`head`] of its first entry.
    pub head: u64,
    pub content: Content,
}

#[derive(Clone, Debug)]
pub(super) enum Content {
    /// See `leaf.rs`.
    Leaf(Arc<Vec<u8>>),
    /// Invariant: from 1 to [`CHILDREN_MAX`] children.
    Inner(Arc<Vec<Node>>),
}

/// What [`Node::put`] does with the entry that has the rank.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Put {
    InsertBefore,
    Replace,
}

/// Returns the first bytes of an entry as a number of the same order. It decides most comparisons.
#[inline]
pub(super) fn head(entry: &[u8]) -> u64 {
    let padded = || core::array::from_fn(|index| entry.get(index).copied().unwrap_or(0));
    u64::from_be_bytes(entry.first_chunk().copied().unwrap_or_else(padded))
}

/// Returns the index of the child that holds `rank` of `len` entries, and the rank within that
/// child. A rank beyond the end belongs to the last child.
fn locate(children: &[Node], len: usize, mut rank: usize) -> (usize, usize) {
    // Queues and streams work at the end, which this finds without a walk.
    let last = children.len() - 1;
    if let Some(rank) = rank.checked_sub(len - children[last].len) {
        return (last, rank);
    }
    let mut index = 0;
    while rank >= children[index].len {
        rank -= children[index].len;
        index += 1;
    }
    (index, rank)
}

impl Node {
    /// Makes a leaf of `len` encoded entries.
    pub fn leaf(entries: Vec<u8>, len: usize) -> Self {
        let head = leaf::entries(&entries).next().map_or(0, head);
        Self { len, bytes: entries.len(), head, content: Content::Leaf(Arc::new(entries)) }
    }

    /// Makes a leaf of the one entry that `parts` form.
    pub fn single(parts: &[&[u8]]) -> Self {
        let mut entries = Vec::new();
        leaf::splice(&mut entries, 0..0, parts);
        Self::leaf(entries, 1)
    }

    pub fn inner(children: Vec<Node>) -> Self {
        Self {
            len: children.iter().map(|child| child.len).sum(),
            bytes: children.iter().map(|child| child.bytes).sum(),
            head: children[0].head,
            content: Content::Inner(Arc::new(children)),
        }
    }

    pub fn first(&self) -> &[u8] {
        match &self.content {
            Content::Leaf(entries) => leaf::entries(entries).next().unwrap_or_default(),
            Content::Inner(children) => children[0].first(),
        }
    }

    /// Returns the leaf that holds `rank`, and the rank within it.
    pub fn leaf_at(&self, rank: usize) -> (&[u8], usize) {
        match &self.content {
            Content::Leaf(entries) => (entries, rank),
            Content::Inner(children) => {
                let (index, rank) = locate(children, self.len, rank);
                children[index].leaf_at(rank)
            }
        }
    }

    /// Puts the entry that `parts` form at `rank`. Returns a new right sibling if the node splits.
    pub fn put(&mut self, rank: usize, put: Put, parts: &[&[u8]]) -> Option<Node> {
        match &mut self.content {
            Content::Leaf(entries) => {
                let is_full = self.len >= leaf::ENTRIES_MAX
                    || entries.len() + leaf::entry_bytes(parts) >= leaf::BYTES_MAX;
                // At its ends a full leaf stays as it is: queues then have full leaves, and a
                // large entry is not copied for its neighbour.
                if put == Put::InsertBefore && is_full {
                    if rank == 0 {
                        return Some(core::mem::replace(self, Node::single(parts)));
                    } else if rank == self.len {
                        return Some(Node::single(parts));
                    }
                }
                let start =
                    if rank == self.len { entries.len() } else { leaf::offset(entries, rank) };
                let end = match put {
                    Put::InsertBefore => start,
                    Put::Replace => start + leaf::offset(&entries[start..], 1),
                };
                leaf::splice(Arc::make_mut(entries), start..end, parts);
            }
            Content::Inner(children) => {
                let children = Arc::make_mut(children);
                let (index, rank) = locate(children, self.len, rank);
                self.bytes -= children[index].bytes;
                let sibling = children[index].put(rank, put, parts);
                self.bytes += children[index].bytes;
                if let Some(sibling) = sibling {
                    self.bytes += sibling.bytes;
                    children.insert(index + 1, sibling);
                    merge_with_previous(children, index);
                }
            }
        }
        if put == Put::InsertBefore {
            self.len += 1;
        }
        self.refresh();
        self.split()
    }

    /// Removes `count` entries from `rank` on: some, but not all.
    pub fn remove(&mut self, rank: usize, count: usize) {
        debug_assert!(0 < count && count < self.len && rank + count <= self.len);
        match &mut self.content {
            Content::Leaf(entries) => {
                let start = leaf::offset(entries, rank);
                let end = start + leaf::offset(&entries[start..], count);
                Arc::make_mut(entries).drain(start..end);
            }
            Content::Inner(children) => {
                let children = Arc::make_mut(children);
                let (first, mut rank) = locate(children, self.len, rank);
                let mut index = first;
                let mut left = count;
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
                    left -= removed;
                    rank = 0;
                }
                // Only the two children at the ends of the gap have shrunk.
                merge_with_previous(children, first + 1);
                merge_with_previous(children, first);
            }
        }
        self.len -= count;
        self.refresh();
    }

    /// Restores what follows from the content after a change.
    fn refresh(&mut self) {
        match &mut self.content {
            Content::Leaf(entries) => {
                if entries.capacity() > 2 * entries.len() + leaf::BYTES_MAX {
                    Arc::make_mut(entries).shrink_to_fit();
                }
                self.bytes = entries.len();
                self.head = head(self.first());
            }
            Content::Inner(children) => self.head = children[0].head,
        }
        debug_assert!(0 < self.len && self.len <= self.bytes, "an entry has a length at least");
    }

    /// Splits off the upper half if the node is too large.
    fn split(&mut self) -> Option<Node> {
        let upper = match &mut self.content {
            Content::Leaf(entries)
                if self.len > leaf::ENTRIES_MAX
                    || (self.len > 1 && entries.len() > leaf::BYTES_MAX) =>
            {
                let kept = self.len / 2;
                let entries = Arc::make_mut(entries);
                let upper = entries.split_off(leaf::offset(entries, kept));
                entries.shrink_to_fit();
                Node::leaf(upper, self.len - kept)
            }
            Content::Inner(children) if children.len() > CHILDREN_MAX => {
                Node::inner(Arc::make_mut(children).split_off(CHILDREN_MAX / 2))
            }
            _ => return None,
        };
        self.len -= upper.len;
        self.bytes -= upper.bytes;
        debug_assert!(self.has_exact_totals() && upper.has_exact_totals());
        Some(upper)
    }

    /// Whether `len` and `bytes` agree with the content. It reads the whole node, so only splits
    /// and merges assert it.
    pub fn has_exact_totals(&self) -> bool {
        match &self.content {
            Content::Leaf(entries) => {
                self.len == leaf::entries(entries).count() && self.bytes == entries.len()
            }
            Content::Inner(children) => {
                self.len == children.iter().map(|child| child.len).sum::<usize>()
                    && self.bytes == children.iter().map(|child| child.bytes).sum::<usize>()
            }
        }
    }

    pub fn write_leaves(&self, out: &mut Sink<'_>) {
        match &self.content {
            Content::Leaf(entries) => out(entries),
            Content::Inner(children) => {
                for child in children.iter() {
                    child.write_leaves(out);
                }
            }
        }
    }
}

/// Merges a child into the one before it, if both exist and the result is at most three quarters
/// full. A fuller one would soon split again.
fn merge_with_previous(children: &mut Vec<Node>, index: usize) {
    let Some(previous) = index.checked_sub(1) else { return };
    let Some([left, right]) = children.get_mut(previous..=index) else { return };
    let len = left.len + right.len;
    let bytes = left.bytes + right.bytes;
    match (&mut left.content, &right.content) {
        (Content::Leaf(left), Content::Leaf(right))
            if len <= leaf::ENTRIES_MAX * 3 / 4 && bytes <= leaf::BYTES_MAX * 3 / 4 =>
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
    left.len = len;
    left.bytes = bytes;
    debug_assert!(left.has_exact_totals());
    children.remove(index);
}
