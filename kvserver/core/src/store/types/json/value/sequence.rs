//! A counted B+tree of values whose nodes are shared until they are written.
//!
//! It is to the items of a document what [`Tree`](crate::store::types::Tree) is to byte strings.
//! The shape depends on history, so nothing that a caller can observe may depend on it.

use alloc::vec::Vec;

use triomphe::Arc;

/// A node is split beyond this many values or children. A write copies one node of each level.
const FANOUT: usize = 12;

#[derive(Clone, Debug)]
pub(crate) struct Sequence<T> {
    len: usize,
    content: Content<T>,
}

#[derive(Clone, Debug)]
enum Content<T> {
    Leaf(Vec<T>),
    /// Each child after its length, so that a search visits only one. Invariant: none is empty.
    Inner(Vec<(usize, Arc<Sequence<T>>)>),
}

impl<T> Default for Sequence<T> {
    fn default() -> Self {
        Self { len: 0, content: Content::Leaf(Vec::new()) }
    }
}

impl<T: Clone> Sequence<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn get(&self, rank: usize) -> Option<&T> {
        self.run_from(rank).first()
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        let mut rank = 0;
        let runs = core::iter::from_fn(move || {
            let run = self.run_from(rank);
            rank += run.len();
            (!run.is_empty()).then_some(run)
        });
        runs.flatten()
    }

    /// Returns the values from `rank` to the end of their leaf.
    fn run_from(&self, rank: usize) -> &[T] {
        match &self.content {
            Content::Leaf(values) => values.get(rank..).unwrap_or_default(),
            Content::Inner(children) => {
                let (index, rank) = locate(children, rank);
                children[index].1.run_from(rank)
            }
        }
    }

    pub fn get_mut(&mut self, rank: usize) -> Option<&mut T> {
        match &mut self.content {
            Content::Leaf(values) => values.get_mut(rank),
            Content::Inner(children) => {
                let (index, rank) = locate(children, rank);
                Arc::make_mut(&mut children[index].1).get_mut(rank)
            }
        }
    }

    /// Inserts before `rank`, which is at most the length.
    pub fn insert(&mut self, rank: usize, value: T) {
        if let Some(sibling) = self.insert_and_split(rank, value) {
            let children = [core::mem::take(self), sibling].map(Self::into_child);
            *self = Self::inner(children.into());
        }
    }

    /// Returns the values that no longer fit, as the node that follows this one.
    fn insert_and_split(&mut self, rank: usize, value: T) -> Option<Self> {
        let appends = rank == self.len;
        self.len += 1;
        let sibling = match &mut self.content {
            Content::Leaf(values) => {
                values.insert(rank, value);
                let values = split(values, appends)?;
                Self { len: values.len(), content: Content::Leaf(values) }
            }
            Content::Inner(children) => {
                let (index, rank) = locate(children, rank);
                let (len, child) = &mut children[index];
                let sibling = Arc::make_mut(child).insert_and_split(rank, value);
                *len = child.len;
                children.insert(index + 1, sibling?.into_child());
                Self::inner(split(children, appends)?)
            }
        };
        self.len -= sibling.len;
        Some(sibling)
    }

    /// Removes the value at `rank`, which is below the length.
    pub fn remove(&mut self, rank: usize) -> T {
        self.len -= 1;
        match &mut self.content {
            Content::Leaf(values) => {
                let value = values.remove(rank);
                // Leaves never merge, so each returns its memory.
                if values.len() <= values.capacity() / 4 {
                    values.shrink_to_fit();
                }
                value
            }
            Content::Inner(children) => {
                let (index, rank) = locate(children, rank);
                let (len, child) = &mut children[index];
                let value = Arc::make_mut(child).remove(rank);
                *len -= 1;
                if *len == 0 {
                    children.remove(index);
                }
                match &children[..] {
                    [] => *self = Self::default(),
                    [(_, only)] => *self = Self::clone(only),
                    _ => {}
                }
                value
            }
        }
    }

    fn inner(children: Vec<(usize, Arc<Self>)>) -> Self {
        Self { len: children.iter().map(|(len, _)| len).sum(), content: Content::Inner(children) }
    }

    fn into_child(self) -> (usize, Arc<Self>) {
        (self.len, Arc::new(self))
    }
}

/// Returns the child that has `rank`, and the rank within it. The last child has the end.
fn locate<C>(children: &[(usize, C)], mut rank: usize) -> (usize, usize) {
    let last = children.len() - 1;
    for (index, (len, _)) in children[..last].iter().enumerate() {
        if rank < *len {
            return (index, rank);
        }
        rank -= len;
    }
    (last, rank)
}

/// Takes the end off a node that is too long. Appending leaves full nodes behind.
fn split<E>(entries: &mut Vec<E>, appends: bool) -> Option<Vec<E>> {
    (entries.len() > FANOUT).then(|| {
        let end = entries.split_off(if appends { FANOUT } else { FANOUT / 2 });
        entries.shrink_to_fit();
        end
    })
}
