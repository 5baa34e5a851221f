//! The keys in the order of their bytes, for ranges. `mod.rs` decides when it exists.
//!
//! Keys are packed into leaves, each key after its length: a pointer and an allocation for each
//! would take three times the memory of a short key.

use alloc::boxed::Box;
use alloc::collections::btree_map::{self, BTreeMap};
use alloc::vec::Vec;
use core::ops::Bound::{self, Excluded, Included, Unbounded};
use core::ops::RangeBounds;

use crate::codec;

/// A larger leaf is split, unless it has one key.
const LEAF_BYTES_MAX: usize = 1536;
/// A leaf grows by this much, not by doubling.
const GROWTH_BYTES: usize = 128;

/// Leaves by a lower bound of their keys.
///
/// Invariants: no leaf is empty; its keys ascend, and are below the bound of the next leaf.
#[derive(Debug, Default)]
pub(in crate::store) struct KeyIndex(BTreeMap<Box<[u8]>, Vec<u8>>);

/// Returns the keys of a leaf with their offsets.
fn keys_of(leaf: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let mut rest = leaf;
    core::iter::from_fn(move || Some((leaf.len() - rest.len(), codec::take_slice(&mut rest)?)))
}

/// Returns where `key` is, or belongs.
fn offset_of(leaf: &[u8], key: &[u8]) -> usize {
    // The first 16 bytes, as a number, decide most comparisons without a call.
    let head = |key: &[u8]| key.first_chunk().map(|head| u128::from_be_bytes(*head));
    let key_head = head(key);
    let is_at_least = |other: &[u8]| match (head(other), key_head) {
        (Some(other_head), Some(key_head)) if other_head != key_head => other_head > key_head,
        _ => other >= key,
    };
    keys_of(leaf).find(|(_, other)| is_at_least(other)).map_or(leaf.len(), |(offset, _)| offset)
}

fn key_at(leaf: &[u8], offset: usize) -> Option<&[u8]> {
    codec::take_slice(&mut &leaf[offset..])
}

/// Splits a leaf at the key nearest to its middle. Returns that key with the upper half, or `None`
/// if the leaf has a single key.
fn split(leaf: &mut Vec<u8>) -> Option<(Box<[u8]>, Vec<u8>)> {
    let half = leaf.len() / 2;
    let (middle, first_key) = keys_of(leaf).skip(1).min_by_key(|(at, _)| at.abs_diff(half))?;
    let bound = first_key.into();
    let upper = leaf.split_off(middle);
    leaf.shrink_to_fit();
    Some((bound, upper))
}

/// Returns the bounds whose last leaf has `key`, or is its place.
fn up_to(key: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Unbounded, Included(key))
}

impl KeyIndex {
    /// Builds an index of distinct keys in ascending order.
    pub fn from_sorted<'a>(keys: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut keys = keys.peekable();
        let mut leaf = Vec::new();
        let leaves = core::iter::from_fn(|| {
            let first = *keys.peek()?;
            leaf.clear();
            // A leaf starts half full, so that the first insertions do not split it.
            while leaf.len() < LEAF_BYTES_MAX / 2
                && let Some(key) = keys.next()
            {
                codec::put_bytes(&mut leaf, key);
            }
            Some((first.into(), leaf.clone()))
        });
        Self(leaves.collect())
    }

    /// Adds a key that is not in the index.
    pub fn insert(&mut self, key: &[u8]) {
        let leaf = match self.0.range_mut::<[u8], _>(up_to(key)).next_back() {
            Some((_, leaf)) => leaf,
            // The key is below every bound, and the empty bound is below every key.
            None => self.0.entry(Box::default()).or_default(),
        };
        let offset = offset_of(leaf, key);
        debug_assert_ne!(key_at(leaf, offset), Some(key));
        let old_len = leaf.len();
        if leaf.capacity() < old_len + key.len() + codec::VARINT_BYTES_MAX {
            leaf.reserve_exact(key.len() + GROWTH_BYTES);
        }
        // Appends the key, then moves the later keys behind it.
        codec::put_bytes(leaf, key);
        leaf[offset..].rotate_left(old_len - offset);
        if leaf.len() > LEAF_BYTES_MAX
            && let Some((bound, upper)) = split(leaf)
        {
            self.0.insert(bound, upper);
        }
    }

    /// Removes a key that is in the index.
    pub fn remove(&mut self, key: &[u8]) {
        let Some((bound, leaf)) = self.0.range_mut::<[u8], _>(up_to(key)).next_back() else {
            return;
        };
        let start = offset_of(leaf, key);
        debug_assert_eq!(key_at(leaf, start), Some(key));
        let mut later_keys = &leaf[start..];
        codec::take_slice(&mut later_keys);
        let end = leaf.len() - later_keys.len();
        leaf.drain(start..end);
        if leaf.is_empty() {
            let bound = bound.clone();
            self.0.remove(&bound);
        } else if leaf.capacity() > 2 * leaf.len() + GROWTH_BYTES {
            leaf.shrink_to_fit();
        }
    }

    /// Returns the keys within the bounds.
    pub fn range<'a>(
        &'a self,
        from: Bound<&'a [u8]>,
        to: Bound<&'a [u8]>,
    ) -> impl DoubleEndedIterator<Item = &'a [u8]> {
        // A leaf can be read only forwards, so its keys are collected.
        let keys = self
            .leaves_in(from, to)
            .flat_map(|(_, leaf)| keys_of(leaf).map(|(_, key)| key).collect::<Vec<_>>());
        keys.filter(move |key| RangeBounds::<[u8]>::contains(&(from, to), *key))
    }

    /// Returns the leaves that may have keys within the bounds.
    fn leaves_in(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> btree_map::Range<'_, Box<[u8]>, Vec<u8>> {
        // The map would panic at bounds that contradict each other.
        let is_empty = match (from, to) {
            (Included(from), Included(to)) => from > to,
            (Included(from) | Excluded(from), Included(to) | Excluded(to)) => from >= to,
            _ => false,
        };
        if is_empty {
            return btree_map::Range::default();
        }
        let first_leaf = match from {
            Included(from) | Excluded(from) => self.0.range::<[u8], _>(up_to(from)).next_back(),
            Unbounded => None,
        };
        let start = first_leaf.map_or(Unbounded, |(bound, _)| Included(&**bound));
        self.0.range::<[u8], _>((start, to))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Frees up to `count` leaves of an index that is no longer used.
    pub fn free_leaves(&mut self, count: usize) {
        for _ in 0..count.min(self.0.len()) {
            self.0.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn agrees_with_a_set() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut key = || {
            let number = random.usize(..600);
            number.to_string().repeat([0, 1, 8, 60, 900][number % 5]).into_bytes()
        };
        let mut index = KeyIndex::default();
        let mut model = BTreeSet::<Vec<u8>>::new();
        for round in 0..5000 {
            let changed = key();
            if model.remove(&changed) {
                index.remove(&changed);
            } else {
                index.insert(&changed);
                model.insert(changed);
            }
            if round % 1500 == 1499 {
                index = KeyIndex::from_sorted(model.iter().map(Vec::as_slice));
            }
            let mut ends = [key(), key()];
            ends.sort();
            let [from, to] = ends.each_ref().map(Vec::as_slice);
            let (from, to) = [
                (Excluded(from), Included(to)),
                (Included(from), Excluded(to)),
                (Unbounded, Unbounded),
            ][round % 3];
            assert!(index.range(from, to).rev().eq(model.range::<[u8], _>((from, to)).rev()));
        }
    }
}
