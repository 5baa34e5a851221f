//! The highest version that a removed key had, for each group of keys. Owned by a database.
//!
//! A key that was absent at revision R and is absent again has existed in between only if a record
//! with a version above R was removed. Keys share groups: false positives occur, false negatives do
//! not.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::SnapshotError;
use super::hash::{RemovalGroup, SLOTS};
use crate::codec;
use crate::host::io::Read;

#[derive(Clone, Debug)]
pub(super) struct RemovedVersions {
    /// The highest version of every group without an entry.
    floor: u64,
    /// A removal counts as at least this version: the revision at which `SWAPDB` brought the
    /// records here, whose own versions are older. It starts at 0, which is below every version.
    pub swap_revision: u64,
    /// Invariant: no version is below `floor`.
    by_group: BTreeMap<RemovalGroup, u64>,
}

impl RemovedVersions {
    /// Starts with the assumption that any version up to `floor` was removed.
    pub fn new(floor: u64) -> Self {
        Self { floor, swap_revision: 0, by_group: BTreeMap::new() }
    }

    /// Records a removal. Returns the group's previous entry, for [`RemovedVersions::reset`].
    pub fn insert(&mut self, group: RemovalGroup, version: u64) -> Option<u64> {
        let highest = version.max(self.swap_revision).max(self.highest(group));
        self.by_group.insert(group, highest)
    }

    /// Undoes [`RemovedVersions::insert`].
    pub fn reset(&mut self, group: RemovalGroup, previous: Option<u64>) {
        match previous {
            Some(version) => self.by_group.insert(group, version),
            None => self.by_group.remove(&group),
        };
    }

    pub fn highest(&self, group: RemovalGroup) -> u64 {
        self.by_group.get(&group).copied().unwrap_or(self.floor)
    }

    /// Appends the floor, the number of groups, and each group with its version, as varints.
    pub fn encode(&self, out: &mut Vec<u8>) {
        codec::put_varint(out, self.floor);
        codec::put_varint(out, self.by_group.len() as u64);
        for (group, version) in &self.by_group {
            codec::put_varint(out, (*group).into());
            codec::put_varint(out, *version);
        }
    }

    pub fn read(input: &mut impl Read) -> Result<Self, SnapshotError> {
        let mut removed = Self::new(codec::read_varint(input)?);
        for _ in 0..codec::read_varint(input)? {
            let group = codec::read_varint(input)?;
            if group >= SLOTS as u64 {
                return Err(SnapshotError::Damaged("a group out of range"));
            }
            removed.insert(group as RemovalGroup, codec::read_varint(input)?);
        }
        Ok(removed)
    }
}
