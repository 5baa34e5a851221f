//! For how long each node has been up or silent, and each partition has had its leader. A new
//! leader of the root starts to count from zero, so it may wait too long, but never too briefly.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use squall_api::partitions::GroupId;
use squall_raft::core::types::{NodeId, Term};

#[derive(Default)]
pub(super) struct Liveness {
    /// The root group's term.
    term: Term,
    /// Whether the node responds.
    nodes: Ages<NodeId, bool>,
    terms: Ages<GroupId, Term>,
}

/// Values, each with the time of its last change.
struct Ages<K, V>(BTreeMap<K, (V, Instant)>);

impl<K, V> Default for Ages<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Copy, V: PartialEq> Ages<K, V> {
    /// Replaces all values, and returns for how long each has been the same.
    fn update(&mut self, values: impl Iterator<Item = (K, V)>) -> BTreeMap<K, Duration> {
        let (earlier, now) = (std::mem::take(&mut self.0), Instant::now());
        for (key, value) in values {
            let same = earlier.get(&key).filter(|(known, _)| *known == value);
            self.0.insert(key, (value, same.map_or(now, |(_, since)| *since)));
        }
        self.0.iter().map(|(key, (_, since))| (*key, now - *since)).collect()
    }
}

impl Liveness {
    /// Records a round in the root's `term`: whether each node responds, and the term of each
    /// partition. Returns the ages of both.
    pub fn record(
        &mut self,
        term: Term,
        nodes: impl Iterator<Item = (NodeId, bool)>,
        terms: impl Iterator<Item = (GroupId, Term)>,
    ) -> (BTreeMap<NodeId, Duration>, BTreeMap<GroupId, Duration>) {
        if self.term != term {
            *self = Self { term, ..Self::default() };
        }
        (self.nodes.update(nodes), self.terms.update(terms))
    }
}
