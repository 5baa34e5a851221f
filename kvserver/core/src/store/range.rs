//! Reads the records of a database in the byte order of their keys, with or without its index.

use alloc::collections::BinaryHeap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::{Bound, RangeBounds};

use super::bucket::Bucket;
use super::types::Direction;
use super::{Database, Record};
use crate::host::offload_if;

/// The lowest and the highest key.
pub(crate) type KeyBounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

impl Database {
    /// Returns the visible records within the bounds. Builds the index first, if there is none.
    pub(crate) fn range<'a>(
        &'a self,
        (from, to): KeyBounds<'a>,
        now_ms: u64,
    ) -> impl DoubleEndedIterator<Item = &'a Record> {
        let index = self.index.wait(self.buckets(), self.stored_len());
        index.range(from, to).filter_map(move |key| self.get(key, now_ms))
    }

    /// Passes the first `count` visible records within the bounds to `read`. Takes one pass over
    /// all records while the index is not ready.
    pub(crate) fn read_range<R>(
        &self,
        bounds: KeyBounds<'_>,
        direction: Direction,
        count: usize,
        now_ms: u64,
        read: impl FnOnce(&mut dyn Iterator<Item = &Record>) -> R,
    ) -> R {
        if self.index.poll(self.buckets(), self.stored_len()).is_none() {
            let keys = offload_if(true, || self.select_keys(bounds, direction, count, now_ms));
            return read(&mut keys.into_iter().filter_map(|key| self.stored(key)));
        }
        match direction {
            Direction::Forward => read(&mut self.range(bounds, now_ms).take(count)),
            Direction::Reverse => read(&mut self.range(bounds, now_ms).rev().take(count)),
        }
    }

    /// Finds the first `count` visible keys within the bounds without the index.
    fn select_keys(
        &self,
        bounds: KeyBounds<'_>,
        direction: Direction,
        count: usize,
        now_ms: u64,
    ) -> Vec<&[u8]> {
        let keys = (self.buckets().iter().flat_map(Bucket::prefetched))
            .filter(|record| RangeBounds::<[u8]>::contains(&bounds, record.key()))
            .filter(|record| record.is_live(now_ms))
            .map(Record::key);
        match direction {
            Direction::Forward => lowest(keys, count),
            Direction::Reverse => {
                lowest(keys.map(Reverse), count).into_iter().map(|Reverse(key)| key).collect()
            }
        }
    }
}

/// Returns the lowest `count` items in ascending order.
fn lowest<T: Ord>(mut items: impl Iterator<Item = T>, count: usize) -> Vec<T> {
    let mut kept: BinaryHeap<T> = items.by_ref().take(count).collect();
    items.for_each(|item| {
        if let Some(mut highest) = kept.peek_mut()
            && item < *highest
        {
            *highest = item;
        }
    });
    kept.into_sorted_vec()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ops::Bound::{Excluded, Included, Unbounded};

    use super::*;
    use crate::store::{Event, Store};

    #[test]
    fn selection_agrees_with_the_index() {
        let mut random = fastrand::Rng::with_seed(1);
        // Long keys make several runs of the sort, and some keys differ only in trailing zeroes.
        let mut key = || {
            let digits = random.u32(..900).to_string().repeat([0, 1, 9, 900][random.usize(..4)]);
            [digits.into_bytes(), vec![0; random.usize(..3)]].concat()
        };
        let mut store = Store::new(7);
        for number in 0..3000 {
            store.set(&key(), b"", (number % 4 == 0).then_some(5));
        }
        let database = store.selected();
        for round in 0..60 {
            let (from, to) = (key(), key());
            let bounds = [
                (Included(&from[..]), Excluded(&to[..])),
                (Excluded(&from[..]), Included(&to[..])),
                (Unbounded, Unbounded),
            ][round % 3];
            let count = [1, 2, 50, 5000, 7][round % 5];
            let indexed = || database.range(bounds, 10).map(Record::key);
            let selected = |direction| database.select_keys(bounds, direction, count, 10);
            assert!(indexed().take(count).eq(selected(Direction::Forward)));
            assert!(indexed().rev().take(count).eq(selected(Direction::Reverse)));
        }
        database.assert_invariants();
    }

    #[test]
    fn ranges_are_right_while_a_thread_builds_the_index() {
        let key = |number: u32| format!("{number:07}").into_bytes();
        let mut store = Store::new(7);
        let mut model = BTreeSet::from_iter((0..110_000).map(|number| key(2 * number)));
        model.iter().for_each(|key| store.set(key, b"", None));
        assert!(store.selected().index.complete().is_none());
        for round in 0.. {
            let database = store.selected();
            let is_last = database.index.complete().is_some();
            database.read_range((Unbounded, Unbounded), Direction::Forward, 99, 0, |records| {
                assert!(records.map(Record::key).eq(model.iter().take(99)));
            });
            if is_last {
                assert!(round > 0);
                break;
            }
            for changed in (round..round + 50).map(key) {
                if model.remove(&changed) {
                    store.delete(&changed, 0, Event::DEL);
                } else {
                    store.set(&changed, b"", None);
                    model.insert(changed);
                }
            }
        }
        let index = store.selected().index.complete().unwrap();
        assert!(index.range(Unbounded, Unbounded).eq(&model));
    }
}
