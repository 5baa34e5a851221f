//! Sorts the keys of a database for its index.
//!
//! A merge sort of packed runs: each run is sorted within the processor's caches, and the runs take
//! no more memory than the keys.

use alloc::collections::BinaryHeap;
use alloc::collections::binary_heap::PeekMut;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::cmp::Reverse;

use super::{KeyIndex, unpack};
use crate::codec;
use crate::store::bucket::Bucket;

/// A run ends with the key that reaches this size.
const RUN_BYTES: usize = 512 << 10;

/// Indexes the keys of the buckets, and drops each bucket once it is read.
pub(super) fn index_of(buckets: impl IntoIterator<Item: Borrow<Bucket>>) -> KeyIndex {
    let mut runs = Vec::new();
    let mut unsorted = Vec::new();
    for bucket in buckets {
        for record in bucket.borrow().prefetched() {
            codec::put_bytes(&mut unsorted, record.key());
            if unsorted.len() >= RUN_BYTES {
                runs.push(sorted(&unsorted));
                unsorted.clear();
            }
        }
    }
    runs.push(sorted(&unsorted));
    KeyIndex::from_sorted(merged(&runs))
}

/// Compares as its key does. The first 16 bytes, as a number, decide most comparisons.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SortKey<'a> {
    head: u128,
    key: &'a [u8],
}

impl<'a> SortKey<'a> {
    fn new(key: &'a [u8]) -> Self {
        let mut head = [0; size_of::<u128>()];
        let count = key.len().min(head.len());
        head[..count].copy_from_slice(&key[..count]);
        Self { head: u128::from_be_bytes(head), key }
    }
}

fn sorted(packed: &[u8]) -> Vec<u8> {
    let mut keys = Vec::from_iter(unpack(packed).map(SortKey::new));
    keys.sort_unstable();
    let mut run = Vec::with_capacity(packed.len());
    for SortKey { key, .. } in keys {
        codec::put_bytes(&mut run, key);
    }
    run
}

fn merged(runs: &[Vec<u8>]) -> impl Iterator<Item = &[u8]> {
    /// Returns the first key of a run, and the rest.
    fn front(mut run: &[u8]) -> Option<Reverse<(SortKey<'_>, &[u8])>> {
        Some(Reverse((SortKey::new(codec::take_slice(&mut run)?), run)))
    }
    let mut fronts: BinaryHeap<_> = runs.iter().filter_map(|run| front(run)).collect();
    core::iter::from_fn(move || {
        let mut lowest = fronts.peek_mut()?;
        let Reverse((SortKey { key, .. }, rest)) = *lowest;
        match front(rest) {
            Some(next) => *lowest = next,
            None => _ = PeekMut::pop(lowest),
        }
        Some(key)
    })
}
