//! Reads many cold values in the store's order, for a snapshot or an export. None stays in memory.
//!
//! A snapshot has its values in that order, and a spill has them in many short runs. So a pass
//! fetches the next few MiB together, sorted by place.

use alloc::borrow::Cow;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use super::bucket::{self, Bucket};
use super::hash::{HASH_BITS, slot_of};
use super::record::{Place, is_intact};
use super::{ColdFile, Database, Record, Unreadable};

/// A pass fetches values of this size together, from among this many records.
const AHEAD_BYTES: usize = 4 << 20;
const AHEAD_RECORDS_MAX: usize = 8192;
/// A smaller value counts as this, because a read takes whole blocks.
const VALUE_BYTES_MIN: usize = 2 << 10;
/// One read includes a gap of up to this many times the next value, and up to this size.
const GAP_VALUES_MAX: u64 = 4;
const GAP_BYTES_MAX: u64 = 32 << 10;
/// A read takes no further value at this size, so that several reads overlap.
const RANGE_BYTES: u64 = 512 << 10;

/// What a pass has fetched of one file.
struct Excerpts {
    file: Arc<ColdFile>,
    /// Ascending.
    ranges: Vec<Range<u64>>,
    /// The unverified bytes of each range.
    contents: Vec<Vec<u8>>,
}

#[derive(Default)]
pub(crate) struct Pass(Vec<Excerpts>);

impl Pass {
    /// Fetches the cold values from `record` on, unless that has happened. `buckets` are those of
    /// its database. Without this call each value takes a read of its own.
    #[inline]
    pub(super) fn read_ahead(&mut self, record: &Record, buckets: &[Bucket]) {
        if record.is_cold() && self.fetched(&record.whereabouts().0).is_none() {
            let start = record.position();
            self.fetch(bucket::records_from(&buckets[slot_of(start)..], start, HASH_BITS));
        }
    }

    /// As [`Self::read_ahead`], for a record of `database`.
    pub fn read_ahead_in(&mut self, record: &Record, database: &Database) {
        self.read_ahead(record, database.buckets());
    }

    fn fetch<'a>(&mut self, records: impl Iterator<Item = &'a Record>) {
        self.0.clear();
        let mut bytes = 0;
        for record in records.take(AHEAD_RECORDS_MAX).filter(|record| record.is_cold()) {
            let (Place { file, offset }, saved) = record.whereabouts();
            let index = self.index_of(&file).unwrap_or_else(|| {
                self.0.push(Excerpts { file, ranges: Vec::new(), contents: Vec::new() });
                self.0.len() - 1
            });
            self.0[index].ranges.push(offset..offset + saved.length as u64);
            bytes += saved.length.max(VALUE_BYTES_MIN);
            if bytes >= AHEAD_BYTES {
                break;
            }
        }
        for Excerpts { file, ranges, contents } in &mut self.0 {
            merge_near(ranges);
            *contents = file.source.read_ranges(ranges);
        }
    }

    fn index_of(&self, file: &Arc<ColdFile>) -> Option<usize> {
        self.0.iter().position(|excerpts| Arc::ptr_eq(&excerpts.file, file))
    }

    /// Returns the fetched bytes from a place on. They are empty if their read has failed.
    fn fetched(&self, Place { file, offset }: &Place) -> Option<&[u8]> {
        let Excerpts { ranges, contents, .. } = &self.0[self.index_of(file)?];
        let index = ranges.partition_point(|range| range.end <= *offset);
        let skipped = offset.checked_sub(ranges.get(index)?.start)?;
        Some(contents.get(index)?.get(skipped as usize..).unwrap_or_default())
    }

    /// Returns the verified encoding of a cold record's value.
    pub fn encoded(&self, record: &Record) -> Result<Cow<'_, [u8]>, Unreadable> {
        let (place, saved) = record.whereabouts();
        match self.fetched(&place).and_then(|bytes| bytes.get(..saved.length)) {
            Some(value) if is_intact(value, saved) => Ok(Cow::Borrowed(value)),
            // A range also fails for damage to a value that this pass does not need.
            _ => place.file.read(record, place.offset, saved).map(Cow::Owned),
        }
    }

    /// Returns a record whose value is in memory.
    pub fn load<'a>(&self, record: &'a Record) -> Result<Cow<'a, Record>, Unreadable> {
        if !record.is_cold() {
            return Ok(Cow::Borrowed(record));
        }
        let file = Arc::clone(&record.place().file);
        file.decode(record, &self.encoded(record)?).map(Cow::Owned)
    }
}

/// Sorts the ranges of values, and joins those that one read should take.
fn merge_near(ranges: &mut Vec<Range<u64>>) {
    ranges.sort_unstable_by_key(|range| (range.start, range.end));
    ranges.dedup_by(|next, last| {
        let gap_max = (next.end - next.start).max(VALUE_BYTES_MIN as u64) * GAP_VALUES_MAX;
        let joins = next.start <= last.end + gap_max.min(GAP_BYTES_MAX)
            && last.end - last.start < RANGE_BYTES;
        if joins {
            last.end = next.end;
        }
        joins
    });
}
