//! The highest version that a removed key had, for each group of keys. Owned by the store.
//!
//! A key that was absent at revision R and is absent again has existed in between only if a record
//! with a version above R was removed. Keys share groups: false positives occur, false negatives do
//! not.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::SnapshotError;
use super::hash::SLOTS;
use crate::codec;
use crate::host::io::Read;

#[derive(Clone, Debug)]
pub(super) struct RemovedVersions {
    /// Holds for every group without an entry.
    floor: u64,
    /// When `SWAPDB` brought the records here, whose versions are older; 0 if it has not.
    pub arrival: u64,
    by_group: BTreeMap<u16, u64>,
}

impl RemovedVersions {
    /// Starts with the assumption that any version up to `floor` was removed.
    pub fn new(floor: u64) -> Self {
        Self { floor, arrival: 0, by_group: BTreeMap::new() }
    }

    /// Returns what [`RemovedVersions::reset`] needs to take this back.
    pub fn note(&mut self, group: usize, version: u64) -> Option<u64> {
        self.by_group.insert(group as u16, version.max(self.arrival).max(self.highest(group)))
    }

    pub fn reset(&mut self, group: usize, highest: Option<u64>) {
        self.by_group.remove(&(group as u16));
        self.by_group.extend(highest.map(|version| (group as u16, version)));
    }

    pub fn highest(&self, group: usize) -> u64 {
        self.by_group.get(&(group as u16)).copied().unwrap_or(self.floor)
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
            removed.note(group as usize, codec::read_varint(input)?);
        }
        Ok(removed)
    }
}
