//! The position of a key: its Redis Cluster slot, then its SipHash-1-3. Below feature level 4 the
//! position is the hash alone.
//!
//! Scan cursors and snapshots need the same hash in every release, which std does not guarantee.
//! The hash key is the cluster's secret, so clients cannot choose keys that collide.

use siphasher::sip::SipHasher13;

/// The keyed hash of positions and members. Stored states depend on its results.
#[inline]
pub(crate) fn siphash_1_3(key0: u64, key1: u64, bytes: &[u8]) -> u64 {
    SipHasher13::new_with_keys(key0, key1).hash(bytes)
}

/// A position of this size is exact as a double.
pub(crate) const POSITION_BITS: u32 = 48;

/// Returns the keyed hash of `bytes`, cut to the size of a position.
fn position(hash_key: u128, bytes: &[u8]) -> u64 {
    siphash_1_3(hash_key as u64, (hash_key >> 64) as u64, bytes) >> (u64::BITS - POSITION_BITS)
}

/// The lower bits of a position; the upper ones are the slot.
pub(super) const HASH_BITS: u32 = 34;
/// The number of slots in a Redis Cluster.
pub const SLOTS: usize = 1 << (POSITION_BITS - HASH_BITS);

/// The number of a group of keys whose removals are tracked together, below [`SLOTS`].
pub(super) type RemovalGroup = u16;

/// How the keys of a database, and the members of its collections, are ordered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Order {
    /// The cluster's secret.
    pub hash_key: u128,
    /// Keys the hash of members.
    pub seed: u64,
    /// From [`TYPES`](squall_api::features::TYPES) on.
    pub is_by_slot: bool,
}

impl Order {
    /// Returns the order of the first feature level.
    pub fn new(hash_key: u128) -> Self {
        Self {
            hash_key,
            seed: siphash_1_3((hash_key >> 64) as u64, hash_key as u64, b"members"),
            is_by_slot: false,
        }
    }

    pub fn hash(&self, bytes: &[u8]) -> u64 {
        position(self.hash_key, bytes)
    }

    /// Returns the group in which removals are tracked. By slot, all keys of a tag would share one.
    pub fn removal_group(&self, position: u64) -> RemovalGroup {
        let group = if self.is_by_slot { position as usize % SLOTS } else { slot_of(position) };
        group as RemovalGroup
    }

    pub fn position(&self, key: &[u8]) -> u64 {
        let hash = self.hash(key);
        if self.is_by_slot { position_in_slot(key_slot(key), hash) } else { hash }
    }
}

/// Returns the slot that Redis Cluster gives a key: that of its `{tag}`, if it has one.
pub fn key_slot(key: &[u8]) -> usize {
    squall_api::partitions::key_slot(key).into()
}

/// Returns the position within a slot that the lower bits of `hash` select.
pub(crate) fn position_in_slot(slot: usize, hash: u64) -> u64 {
    (slot as u64) << HASH_BITS | (hash % (1 << HASH_BITS))
}

pub(crate) fn slot_of(position: u64) -> usize {
    (position >> HASH_BITS) as usize
}

#[cfg(test)]
mod tests {
    use std::hash::{DefaultHasher, Hasher};

    use super::*;

    #[test]
    fn slots_are_those_of_redis_cluster() {
        assert_eq!(
            ["foo", "a{foo}b{c}", "123456789"].map(|key| key_slot(key.as_bytes())),
            [12182, 12182, 0x31c3]
        );
        assert_ne!(key_slot(b"{}{foo}"), 12182);
    }

    #[test]
    fn agrees_with_the_hasher_of_std() {
        // std's default hasher happens to be SipHash-1-3 with a key of zero.
        let bytes: Vec<u8> = (0..=255).collect();
        for length in 0..=bytes.len() {
            let mut hasher = DefaultHasher::new();
            hasher.write(&bytes[..length]);
            assert_eq!(siphash_1_3(0, 0, &bytes[..length]), hasher.finish(), "{length} bytes");
        }
    }

    #[test]
    fn positions_are_fixed_for_all_time() {
        assert_eq!(position(0, b""), 0xd1fb_a762_150c);
        let hash_key = 0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100;
        assert_eq!(position(hash_key, b"key:123456789"), 0x4026_0eaf_9307);
        assert_eq!(Order::new(hash_key).seed, 0x1960_6766_0209_67e4);
        assert_ne!(position(0, b"a"), position(1, b"a"));
        assert_ne!(position(0, b"a"), position(1 << 64, b"a"));
    }
}
