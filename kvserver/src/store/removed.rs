//! The highest version that a removed key had, for each bucket. Owned by the store.
//!
//! A key that was absent at revision R and is absent again has existed in between only if a
//! record with a version above R was removed. Keys share buckets, so the answer can be "perhaps"
//! for a key that never existed; it is never "no" for one that did.

use std::collections::BTreeMap;
use std::io::Read;

use super::SnapshotError;
use super::hash::SLOTS;
use crate::codec;

#[derive(Clone, Debug)]
pub(super) struct RemovedVersions {
    /// Holds for every bucket without an entry.
    floor: u64,
    /// When `SWAPDB` brought the records here, whose versions are older; 0 if it has not.
    pub arrival: u64,
    by_bucket: BTreeMap<u16, u64>,
}

impl RemovedVersions {
    /// Starts with the assumption that any version up to `floor` was removed.
    pub fn new(floor: u64) -> Self {
        Self { floor, arrival: 0, by_bucket: BTreeMap::new() }
    }

    pub fn after_swap(revision: u64) -> Self {
        Self { arrival: revision + 1, ..Self::new(revision) }
    }

    /// Returns what [`RemovedVersions::reset`] needs to take this back.
    pub fn note(&mut self, bucket: usize, version: u64) -> Option<u64> {
        self.by_bucket.insert(bucket as u16, version.max(self.arrival).max(self.highest(bucket)))
    }

    pub fn reset(&mut self, bucket: usize, highest: Option<u64>) {
        self.by_bucket.remove(&(bucket as u16));
        self.by_bucket.extend(highest.map(|version| (bucket as u16, version)));
    }

    pub fn highest(&self, bucket: usize) -> u64 {
        self.by_bucket.get(&(bucket as u16)).copied().unwrap_or(self.floor)
    }

    /// Appends the floor, the number of buckets, and each bucket with its version, as varints.
    pub fn encode(&self, out: &mut Vec<u8>) {
        codec::put_varint(out, self.floor);
        codec::put_varint(out, self.by_bucket.len() as u64);
        for (bucket, version) in &self.by_bucket {
            codec::put_varint(out, (*bucket).into());
            codec::put_varint(out, *version);
        }
    }

    pub fn read(input: &mut impl Read) -> Result<Self, SnapshotError> {
        let mut removed = Self::new(codec::read_varint(input)?);
        for _ in 0..codec::read_varint(input)? {
            let bucket = codec::read_varint(input)?;
            if bucket >= SLOTS as u64 {
                return Err(SnapshotError::Damaged("a bucket out of range"));
            }
            removed.note(bucket as usize, codec::read_varint(input)?);
        }
        Ok(removed)
    }
}
