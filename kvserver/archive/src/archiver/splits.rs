//! The splits that the nodes have reported, which the archivers of all groups share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use squall_api::partitions::{GroupId, SealPoint};

use super::lock;
use crate::name::SplitName;
use crate::{Archive, ArchiveError};

#[derive(Default)]
pub(super) struct Splits {
    /// The seal of each group that has split.
    known: Mutex<BTreeMap<GroupId, SealPoint>>,
    /// The seals that the archive has. The holder of this lock uploads the others.
    stored: Mutex<BTreeSet<SealPoint>>,
}

impl Splits {
    /// Starts with the splits that the archive has.
    pub fn new(stored: &[SealPoint]) -> Self {
        let splits =
            Self { stored: Mutex::new(stored.iter().copied().collect()), ..Self::default() };
        splits.learn(stored);
        splits
    }

    pub fn learn(&self, seals: &[SealPoint]) {
        lock(&self.known).extend(seals.iter().map(|seal| (seal.parent, *seal)));
    }

    pub fn all(&self) -> Vec<SealPoint> {
        lock(&self.known).values().copied().collect()
    }

    /// Returns all groups but the root, also those that have split.
    pub fn partitions(&self) -> Vec<GroupId> {
        self.all().into_iter().flat_map(SealPoint::children).collect()
    }

    /// Returns the entry that has created `group`.
    pub fn origin_of(&self, group: GroupId) -> Option<SealPoint> {
        lock(&self.known).values().copied().find(|seal| seal.has_child(group))
    }

    /// Returns the entry at which `group` has split.
    pub fn seal_of(&self, group: GroupId) -> Option<SealPoint> {
        lock(&self.known).get(&group).copied()
    }

    /// Makes [`Self::store`] store all splits but these again.
    pub fn keep_stored(&self, seals: &[SealPoint]) {
        lock(&self.stored).retain(|seal| seals.contains(seal));
    }

    /// Stores the splits that the archive lacks. That precedes each log object: without its split,
    /// a parent's log would seem to cover later times.
    pub fn store(&self, archive: &Archive, cluster_id: u128) -> Result<(), ArchiveError> {
        for seal in self.all() {
            let mut stored = lock(&self.stored);
            if !stored.contains(&seal) {
                archive.bucket.create(&SplitName { cluster_id, seal }.to_string(), 0)?.finish()?;
                stored.insert(seal);
            }
        }
        Ok(())
    }
}
