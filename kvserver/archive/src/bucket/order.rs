//! Sorts a listing in bounded memory, by reading it several times if it is long.
//!
//! A directory has no order, and not every S3 service has the right one: rclone sorts by time.

use std::collections::BTreeMap;

/// About 10 MB of names, or 11 days of the log.
const NAMES_PER_PASS: usize = if cfg!(test) { 4 } else { 100_000 };

/// Calls `visit` once for each name that `scan` yields, in ascending order.
pub(super) fn ascending<T, E>(
    scan: impl Fn(&mut dyn FnMut(&str, T)) -> Result<(), E>,
    mut visit: impl FnMut(&str, T),
) -> Result<(), E> {
    let mut visited = String::new();
    loop {
        let mut lowest = BTreeMap::<Box<str>, T>::new();
        let (mut previous, mut is_sorted, mut has_more) = (String::new(), true, false);
        scan(&mut |name, value| {
            is_sorted &= name > previous.as_str();
            name.clone_into(&mut previous);
            if name > visited.as_str() {
                lowest.insert(name.into(), value);
            }
            if lowest.len() > NAMES_PER_PASS {
                lowest.pop_last();
                has_more = true;
            }
        })?;
        for (name, value) in lowest {
            visit(&name, value);
            visited = name.into();
        }
        if !has_more {
            return Ok(());
        }
        if is_sorted {
            return scan(&mut |name, value| {
                if name > visited.as_str() {
                    visit(name, value);
                    name.clone_into(&mut visited);
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Returns the visited names, and the number of passes.
    fn sort(names: &[String]) -> (Vec<String>, usize) {
        let (mut visited, passes) = (Vec::new(), Cell::new(0));
        let scan = |found: &mut dyn FnMut(&str, ())| {
            passes.set(passes.get() + 1);
            names.iter().for_each(|name| found(name, ()));
            Ok::<_, ()>(())
        };
        ascending(scan, |name, ()| visited.push(name.to_owned())).unwrap();
        (visited, passes.get())
    }

    #[test]
    fn each_name_is_visited_once_and_a_sorted_source_is_read_at_most_twice() {
        for count in 0..20 {
            let names: Vec<_> = (0..count).map(|number| (number * 7 % 17).to_string()).collect();
            let mut sorted = names.clone();
            sorted.sort();
            sorted.dedup();
            assert_eq!(sort(&names).0, sorted);
            assert_eq!(sort(&sorted), (sorted.clone(), if count > NAMES_PER_PASS { 2 } else { 1 }));
        }
    }
}
