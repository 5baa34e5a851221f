//! Sorts a listing in bounded memory, by reading it several times if it is long.
//!
//! A directory has no order, and not every S3 service has the right one: rclone sorts by time.
//! All groups list their logs at once, so they share one large buffer. A listing that
//! finds it in use needs none if its source is sorted, and waits for it otherwise.

use std::ops::Range;

use parking_lot::{Mutex, MutexGuard};

const SMALL_NAMES_MAX: usize = if cfg!(test) { 2 } else { 4000 };
/// About 12 MB of names, or 11 days of the log.
const LARGE_NAMES_MAX: usize = if cfg!(test) { 4 } else { 100_000 };

/// The large buffer of one bucket.
#[derive(Default)]
pub(super) struct Buffer(Mutex<Names>);

/// Names with their sizes, in two allocations.
#[derive(Default)]
struct Names {
    text: String,
    items: Vec<(Range<usize>, u64)>,
}

impl Names {
    const EMPTY: Self = Self { text: String::new(), items: Vec::new() };

    fn iter(&self) -> impl DoubleEndedIterator<Item = (&str, u64)> {
        self.items.iter().map(|(place, bytes)| (&self.text[place.clone()], *bytes))
    }

    fn push(&mut self, name: &str, bytes: u64) {
        self.items.push((self.text.len()..self.text.len() + name.len(), bytes));
        self.text.push_str(name);
    }

    fn clear(&mut self) {
        self.text.clear();
        self.items.clear();
    }

    fn sort(&mut self) {
        let Self { text, items } = self;
        items.sort_unstable_by_key(|(place, _)| &text[place.clone()]);
        items.dedup_by_key(|(place, _)| &text[place.clone()]);
    }

    /// Keeps the lower half, and returns its last name.
    fn halve(&mut self) -> String {
        self.sort();
        let mut lower = Self::EMPTY;
        self.iter()
            .take(self.items.len().div_ceil(2))
            .for_each(|(name, bytes)| lower.push(name, bytes));
        self.clear();
        lower.iter().for_each(|(name, bytes)| self.push(name, bytes));
        lower.iter().next_back().map(|(name, _)| name.into()).unwrap_or_default()
    }
}

/// The lowest names of one pass.
struct Lowest<'a> {
    buffer: &'a Buffer,
    small: Names,
    large: Option<MutexGuard<'a, Names>>,
    /// Once names were dropped: all that are kept are at most this.
    bound: Option<String>,
}

impl Lowest<'_> {
    fn names(&mut self) -> &mut Names {
        self.large.as_deref_mut().unwrap_or(&mut self.small)
    }

    fn insert(&mut self, name: &str, bytes: u64) {
        if self.large.is_none() && self.bound.is_none() && self.small.items.len() == SMALL_NAMES_MAX
        {
            self.large = self.buffer.0.try_lock();
            if let Some(large) = &mut self.large {
                large.clear();
                self.small.iter().for_each(|(name, bytes)| large.push(name, bytes));
            }
        }
        let names_max = if self.large.is_some() { LARGE_NAMES_MAX } else { SMALL_NAMES_MAX };
        if self.names().items.len() == names_max {
            self.bound = Some(self.names().halve());
        }
        if self.bound.as_deref().is_none_or(|bound| name <= bound) {
            self.names().push(name, bytes);
        }
    }
}

/// Calls `visit` once for each name that `scan` yields, in ascending order.
pub(super) fn ascending<E>(
    buffer: &Buffer,
    scan: impl Fn(&mut dyn FnMut(&str, u64)) -> Result<(), E>,
    mut visit: impl FnMut(&str, u64),
) -> Result<(), E> {
    let mut visited = String::new();
    let mut lowest = Lowest { buffer, small: Names::EMPTY, large: None, bound: None };
    loop {
        let (mut previous, mut is_sorted) = (String::new(), true);
        scan(&mut |name, bytes| {
            is_sorted &= name > previous.as_str();
            name.clone_into(&mut previous);
            if name > visited.as_str() {
                lowest.insert(name, bytes);
            }
        })?;
        lowest.names().sort();
        for (name, bytes) in lowest.names().iter() {
            visit(name, bytes);
            name.clone_into(&mut visited);
        }
        if lowest.bound.take().is_none() {
            return Ok(());
        }
        if is_sorted {
            drop(lowest);
            return scan(&mut |name, bytes| {
                if name > visited.as_str() {
                    visit(name, bytes);
                    name.clone_into(&mut visited);
                }
            });
        }
        lowest.large.get_or_insert_with(|| buffer.0.lock()).clear();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Returns the visited names, and the number of passes.
    fn sort(buffer: &Buffer, names: &[String]) -> (Vec<String>, usize) {
        let (mut visited, passes) = (Vec::new(), Cell::new(0));
        let scan = |found: &mut dyn FnMut(&str, u64)| {
            passes.set(passes.get() + 1);
            names.iter().for_each(|name| found(name, 0));
            Ok::<_, ()>(())
        };
        ascending(buffer, scan, |name, _| visited.push(name.to_owned())).unwrap();
        (visited, passes.get())
    }

    #[test]
    fn each_name_is_visited_once_and_a_sorted_source_is_read_at_most_twice() {
        let buffer = &Buffer::default();
        for count in 0..20 {
            let names: Vec<_> = (0..count).map(|number| (number * 7 % 17).to_string()).collect();
            let mut sorted = names.clone();
            sorted.sort();
            sorted.dedup();
            assert_eq!(sort(buffer, &names).0, sorted);
            let (visited, passes) = sort(buffer, &sorted);
            assert!(visited == sorted && passes <= 2);
            let in_use = buffer.0.lock();
            assert_eq!(
                sort(buffer, &sorted),
                (sorted.clone(), if count > SMALL_NAMES_MAX { 2 } else { 1 })
            );
            drop(in_use);
        }
    }
}
