//! The records of one slot, shared with views. Owned by a database.
//!
//! A bucket is a sorted vector. One hash tag can put a million keys into a slot, so a long vector
//! is divided by the next bits of the position: no write copies or moves more than a piece.
//!
//! Throughout, `bits` is the number of lowest bits in which the positions of a bucket differ:
//! [`HASH_BITS`] for a slot, and [`PIECE_BITS`] fewer for each division.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cmp::Ordering;

use triomphe::Arc;

use super::Record;
use super::hash::{HASH_BITS, SLOTS, slot_of};

/// A vector of this length is divided before its next change.
const RECORDS_MAX: usize = 1024;
const PIECE_BITS: u32 = 4;
const PIECES: usize = 1 << PIECE_BITS;

#[derive(Clone, Debug, Default)]
pub(super) enum Bucket {
    /// Costs a view no reference count. Most buckets of a small store are empty.
    #[default]
    Empty,
    /// Invariant: sorted by position, then key; no key twice.
    Whole(Arc<Vec<Record>>),
    /// Invariant: each record is in the piece that [`piece_of`] gives its position.
    Divided(Arc<[Bucket; PIECES]>),
}

/// Returns the index of the piece that holds a position.
fn piece_of(position: u64, bits: u32) -> usize {
    (position >> (bits - PIECE_BITS)) as usize % PIECES
}

fn must_divide(records: &[Record], bits: u32) -> bool {
    records.len() >= RECORDS_MAX && bits >= PIECE_BITS
}

/// Estimates the index of a position: positions are evenly distributed.
fn guess(records: &[Record], position: u64, bits: u32) -> usize {
    let within_bucket = position % (1 << bits);
    ((within_bucket * records.len() as u64) >> bits) as usize
}

/// Returns the index of the first record at or after `position`. A walk from the estimate reads
/// adjacent cache lines, where a binary search waits for each of its own.
pub(super) fn lower_bound(records: &[Record], guess: usize, position: u64) -> usize {
    let (before, after) = records.split_at(guess);
    // The records are sorted, so one of the two counts is 0.
    let forward = after.iter().take_while(|record| record.position() < position).count();
    let back = before.iter().rev().take_while(|record| record.position() >= position).count();
    guess + forward - back
}

/// Returns the index of a key, or the index where it belongs.
fn search(records: &[Record], guess: usize, position: u64, key: &[u8]) -> Result<usize, usize> {
    let mut index = lower_bound(records, guess, position);
    while let Some(record) = records.get(index).filter(|record| record.position() == position) {
        match record.key().cmp(key) {
            Ordering::Less => index += 1,
            Ordering::Equal => return Ok(index),
            Ordering::Greater => break,
        }
    }
    Err(index)
}

type Records<'a> = Box<dyn Iterator<Item = &'a Record> + 'a>;

impl Bucket {
    /// Makes a bucket of sorted records.
    pub fn new(mut records: Vec<Record>, bits: u32) -> Self {
        if !must_divide(&records, bits) {
            records.shrink_to_fit();
            return Bucket::Whole(Arc::new(records));
        }
        let mut records = records.into_iter().peekable();
        Bucket::Divided(Arc::new(core::array::from_fn(|piece| {
            let own = core::iter::from_fn(|| {
                records.next_if(|next| piece_of(next.position(), bits) == piece)
            });
            Bucket::new(own.collect(), bits - PIECE_BITS)
        })))
    }

    /// Returns the records around a position, and an estimate of its index.
    pub fn around(&self, position: u64) -> (&[Record], usize) {
        let mut bucket = self;
        let mut bits = HASH_BITS;
        loop {
            match bucket {
                Bucket::Empty => return (&[], 0),
                Bucket::Whole(records) => return (records, guess(records, position, bits)),
                Bucket::Divided(pieces) => {
                    bucket = &pieces[piece_of(position, bits)];
                    bits -= PIECE_BITS;
                }
            }
        }
    }

    pub fn get(&self, position: u64, key: &[u8]) -> Option<&Record> {
        let (records, guess) = self.around(position);
        search(records, guess, position, key).ok().map(|index| &records[index])
    }

    /// Returns the records around a key for a change, and where the key is or belongs.
    pub fn entry(
        &mut self,
        position: u64,
        key: &[u8],
        bits: u32,
    ) -> (&mut Vec<Record>, Result<usize, usize>) {
        match self {
            Bucket::Empty => *self = Bucket::Whole(Arc::default()),
            Bucket::Whole(records) if must_divide(records, bits) => {
                *self = Bucket::new(core::mem::take(Arc::make_mut(records)), bits);
            }
            _ => {}
        }
        match self {
            Bucket::Whole(records) => {
                let found = search(records, guess(records, position, bits), position, key);
                (Arc::make_mut(records), found)
            }
            Bucket::Divided(pieces) => {
                let piece = &mut Arc::make_mut(pieces)[piece_of(position, bits)];
                piece.entry(position, key, bits - PIECE_BITS)
            }
            Bucket::Empty => unreachable!("it was replaced above"),
        }
    }

    /// Visits the records of the parts that two versions of a bucket do not share.
    pub fn for_each_unshared<'a, E>(
        &'a self,
        other: &'a Self,
        bits: u32,
        visit: &mut dyn FnMut(Records<'a>, Records<'a>) -> Result<(), E>,
    ) -> Result<(), E> {
        match (self, other) {
            (Bucket::Empty, Bucket::Empty) => Ok(()),
            (Bucket::Whole(own), Bucket::Whole(other)) if Arc::ptr_eq(own, other) => Ok(()),
            (Bucket::Divided(own), Bucket::Divided(other)) => (own.iter().zip(other.iter()))
                .try_for_each(|(own, other)| {
                    own.for_each_unshared(other, bits - PIECE_BITS, visit)
                }),
            _ => visit(self.records_from(0, bits), other.records_from(0, bits)),
        }
    }

    /// Returns all records for a pass that reads them. They are scattered in memory, so each vector
    /// is prefetched as a whole.
    pub fn prefetched(&self) -> Records<'_> {
        match self {
            Bucket::Empty => Box::new(core::iter::empty()),
            Bucket::Whole(records) => {
                records.iter().for_each(Record::prefetch);
                Box::new(records.iter())
            }
            Bucket::Divided(pieces) => Box::new(pieces.iter().flat_map(Bucket::prefetched)),
        }
    }

    /// Returns the records from `start` on, which is a position of this bucket or 0.
    pub fn records_from(&self, start: u64, bits: u32) -> Records<'_> {
        match self {
            Bucket::Empty => Box::new(core::iter::empty()),
            Bucket::Whole(records) => {
                let first = records.partition_point(|record| record.position() < start);
                Box::new(records[first..].iter())
            }
            Bucket::Divided(pieces) => {
                Box::new(records_from(&pieces[piece_of(start, bits)..], start, bits - PIECE_BITS))
            }
        }
    }
}

/// Returns a bucket for each slot, or none if there is no record. The records must be sorted.
pub(super) fn of_slots(records: impl Iterator<Item = Record>) -> Vec<Bucket> {
    let mut buckets = Vec::new();
    let mut records = records.peekable();
    while let Some(first) = records.peek() {
        let slot = slot_of(first.position());
        let is_in_slot = |record: &Record| slot_of(record.position()) == slot;
        let own = core::iter::from_fn(|| records.next_if(is_in_slot)).collect();
        buckets.resize(SLOTS, Bucket::Empty);
        buckets[slot] = Bucket::new(own, HASH_BITS);
    }
    buckets
}

/// Returns the records of adjacent buckets from `start` on, a position of the first one or 0.
pub(super) fn records_from(
    buckets: &[Bucket],
    start: u64,
    bits: u32,
) -> impl Iterator<Item = &Record> {
    // Skipping the empty ones saves a boxed iterator for each.
    let used = buckets.iter().enumerate().filter(|(_, bucket)| !matches!(bucket, Bucket::Empty));
    used.flat_map(move |(index, bucket)| {
        bucket.records_from(if index == 0 { start } else { 0 }, bits)
    })
}
