//! `ARINFO`: the sizes of an array, and the layout in which Redis would hold its content.
//!
//! Redis's layout also depends on the order of writes and on deleted values. This is the one that
//! results from writing the values in ascending order.

use super::{index, insert};
use crate::command::prelude::*;
use crate::store::types::Array;

/// The indexes that one slice covers.
const SLICE_INDEXES: u64 = 4096;
/// The slices that one directory covers. Beyond that, there is a directory of directories.
const DIRECTORY_SLICES: u64 = 2048;
/// A slice with more values is dense.
const SPARSE_VALUES_MAX: u64 = 10;
/// The smallest allocation for a sparse slice, and for a directory of directories.
const CAPACITY_MIN: u64 = 4;

/// The slices of one kind.
#[derive(Default)]
struct Slices {
    count: u64,
    capacity: u64,
    values: u64,
}

#[derive(Default)]
struct Layout {
    dense: Slices,
    sparse: Slices,
    /// Those that have a slice.
    directories: u64,
}

impl Layout {
    /// Takes a search for each slice.
    fn of(array: &Array) -> Self {
        let first_from = |first| index::Walk { first, last: Array::INDEX_MAX }.values(array).next();
        let slice_end = |index: u64| (index | (SLICE_INDEXES - 1)).min(Array::INDEX_MAX);
        let starts = core::iter::successors(first_from(0), |(start, _)| {
            let end = slice_end(*start);
            if end < Array::INDEX_MAX { first_from(end + 1) } else { None }
        });
        let mut layout = Self::default();
        let mut directory = None;
        for (first, _) in paced(starts) {
            let own = first / SLICE_INDEXES / DIRECTORY_SLICES;
            layout.directories += u64::from(directory.replace(own) != Some(own));
            let backwards = index::Walk { first: slice_end(first), last: first };
            let values = array.count(backwards.indexes()) as u64;
            let (slices, capacity) = if values <= SPARSE_VALUES_MAX {
                let capacity = values.next_power_of_two().clamp(CAPACITY_MIN, SPARSE_VALUES_MAX);
                (&mut layout.sparse, capacity)
            } else {
                let last = backwards.values(array).next().map_or(first, |(index, _)| index);
                (&mut layout.dense, (last - first + 1).next_power_of_two())
            };
            slices.count += 1;
            slices.capacity += capacity;
            slices.values += values;
        }
        layout
    }
}

/// `ARINFO key [FULL]`
pub fn arinfo(args: &[Bytes]) -> Parsed<impl Query> {
    let mut options = Options(&args[2..]);
    let is_full = options.flag("FULL");
    options.end()?;
    Ok(move |db: Reader| {
        let array = db.find::<Array>(&args[1])?.ok_or(NO_SUCH_KEY)?;
        let Layout { dense, sparse, directories } = Layout::of(&array);
        db.store.work.add_elements((dense.count + sparse.count) as usize);
        let (directory_size, upper_entries) = match array.span().div_ceil(SLICE_INDEXES) {
            slices @ ..=DIRECTORY_SLICES => (slices.next_power_of_two(), 0),
            _ => (directories.next_power_of_two().max(CAPACITY_MIN), directories),
        };
        let mut fields = vec![
            ("count", array.len().into()),
            ("len", index::reply(array.span())),
            ("next-insert-index", index::reply(insert::next_index(&array).unwrap_or(0))),
            ("slices", (dense.count + sparse.count).into()),
            ("directory-size", directory_size.into()),
            ("super-dir-entries", upper_entries.into()),
            ("slice-size", SLICE_INDEXES.into()),
        ];
        if is_full {
            let ratio = |part: u64, whole: u64| Frame::Double(part as f64 / whole.max(1) as f64);
            fields.extend([
                ("dense-slices", dense.count.into()),
                ("sparse-slices", sparse.count.into()),
                ("avg-dense-size", ratio(dense.capacity, dense.count)),
                ("avg-dense-fill", ratio(dense.values, dense.capacity)),
                ("avg-sparse-size", ratio(sparse.capacity, sparse.count)),
            ]);
        }
        Ok(Frame::fields(fields))
    })
}
