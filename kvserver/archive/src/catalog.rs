//! What an archive can restore, derived from the names of its objects alone.
//!
//! The catalog does not keep the names of log objects, so its size does not grow with their number.

use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use squall_api::partitions::SealPoint;
use squall_raft_core::types::Index;

use crate::name::{LogName, SnapshotName};
use crate::{ArchiveError, Utc};

/// By default, a lifecycle rule of S3 leaves smaller objects in their storage class.
const AGING_BYTES_MIN: u64 = 128 << 10;

/// The objects of one group of one cluster.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// Sorted.
    snapshots: Vec<StoredSnapshot>,
    /// Sorted. Invariant: at least one entry is absent between two of them.
    stretches: Vec<Stretch>,
    /// The log object that reaches furthest.
    pub(crate) tip: Option<LogName>,
    /// The highest `after` of a first object. The log before it may be lost or damaged.
    begun_after: Index,
    /// The stored size of the log objects, and of those after the newest snapshot.
    log_bytes: u64,
    pub(crate) log_bytes_after_snapshot: u64,
    /// It may include marks that were deleted since the listing.
    pub(crate) log_objects: u64,
    /// Of the log objects after the newest snapshot, the one that a lifecycle rule would move
    /// first: the oldest, unless it is small and a later one is not.
    pub(crate) first_to_age: Option<(LogName, u64)>,
}

/// A snapshot in a catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct StoredSnapshot {
    /// The object.
    pub name: SnapshotName,
    /// The snapshot's size, after compression.
    pub bytes: u64,
    /// The snapshot is not an object, but the state that the group has received from its parent. A
    /// replay of the parent's log up to this index yields it.
    pub is_inherited: bool,
}

/// Log objects without a hole. The fields are as in [`LogName`].
#[derive(Clone, Copy, Debug)]
struct Stretch {
    after: Index,
    last: Index,
    until_ms: u64,
    is_first: bool,
}

impl Stretch {
    /// Extends this by `later`, unless there is a hole between them. They overlap if two backup
    /// processes have run at once.
    fn absorb(&mut self, later: &Stretch) -> bool {
        if later.after > self.last {
            return false;
        }
        if later.last == self.last && later.after < self.last {
            // Two processes have stored the last entry.
            self.until_ms = self.until_ms.max(later.until_ms);
        } else if later.last >= self.last {
            // Not the highest time, which may be that of a clock that was corrected since.
            (self.last, self.until_ms) = (later.last, later.until_ms);
        }
        self.is_first |= later.is_first && later.after == self.after;
        true
    }
}

/// Consecutive states that can all be restored: snapshots, and the log that continues them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Period {
    /// The state after each of these entries can be restored.
    pub entries: RangeInclusive<Index>,
    /// So can the state at each of these times. `None` until the log has reached a snapshot.
    pub times_ms: Option<RangeInclusive<u64>>,
    /// Sorted, and not empty.
    pub snapshots: Vec<StoredSnapshot>,
}

/// The state that a restore is to produce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    /// All that the archive has.
    Latest,
    /// The state at a time, in milliseconds since the Unix epoch.
    At(u64),
    /// The state before an entry.
    Before {
        /// The entry.
        index: Index,
        /// Stop only before this one of the requests that share the entry, from 1.
        request: Option<NonZeroU32>,
    },
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::Latest => write!(f, "the latest state"),
            Self::At(time_ms) => write!(f, "the state at {}", Utc(*time_ms)),
            Self::Before { index, request } => {
                write!(f, "the state before entry {index}")?;
                request.map_or(Ok(()), |request| write!(f, ".{request}"))
            }
        }
    }
}

impl Catalog {
    pub(crate) fn add_snapshot(&mut self, name: SnapshotName, bytes: u64) {
        let snapshot = StoredSnapshot { name, bytes, is_inherited: false };
        if let Err(at) = self.snapshots.binary_search(&snapshot) {
            self.snapshots.insert(at, snapshot);
            self.log_bytes_after_snapshot = 0;
        }
    }

    /// Adds the state after the parent's seal as the oldest snapshot, if the log begins there.
    pub(crate) fn inherit(&mut self, seal: SealPoint) {
        let begins_there = |log: &Stretch| log.is_first && log.after == seal.index;
        if let Some(LogName { cluster_id, group, .. }) = self.tip
            && self.stretches.first().is_some_and(begins_there)
        {
            let name = SnapshotName { cluster_id, group, index: seal.index, time_ms: seal.unix_ms };
            self.snapshots.insert(0, StoredSnapshot { name, bytes: 0, is_inherited: true });
        }
    }

    /// Forgets the snapshots that include entry `index`.
    pub(crate) fn truncate_snapshots(&mut self, index: Index) {
        self.snapshots.retain(|snapshot| snapshot.name.index < index);
    }

    pub(crate) fn add_log(&mut self, name: LogName, bytes: u64) {
        let LogName { after, last, until_ms, is_first, .. } = name;
        let at = self.stretches.partition_point(|stretch| stretch.after <= after);
        self.stretches.insert(at, Stretch { after, last, until_ms, is_first });
        self.stretches.dedup_by(|later, earlier| earlier.absorb(later));
        if self.tip.is_none_or(|tip| (tip.last, tip.after) <= (last, after)) {
            self.tip = Some(name);
        }
        if is_first {
            self.begun_after = self.begun_after.max(after);
        }
        self.log_bytes += bytes;
        self.log_objects += 1;
        if self.snapshots.last().is_some_and(|newest| newest.name.index < last) {
            self.log_bytes_after_snapshot += bytes;
            let rank = |(name, bytes): &(LogName, u64)| (*bytes < AGING_BYTES_MIN, name.after);
            let new = (last > after).then_some((name, bytes));
            self.first_to_age = self.first_to_age.into_iter().chain(new).min_by_key(rank);
        }
    }

    /// Returns the cluster's id; `None` if there is no object.
    pub fn cluster_id(&self) -> Option<u128> {
        let of_snapshot = self.snapshots.first().map(|snapshot| snapshot.name.cluster_id);
        of_snapshot.or(self.tip.map(|tip| tip.cluster_id))
    }

    /// Returns the snapshots, oldest first.
    pub fn snapshots(&self) -> &[StoredSnapshot] {
        &self.snapshots
    }

    /// Returns the size of all objects.
    pub fn bytes(&self) -> u64 {
        self.log_bytes + self.snapshots.iter().map(|snapshot| snapshot.bytes).sum::<u64>()
    }

    /// Returns the highest entry that an object names; 0 if there is none.
    pub fn last_index(&self) -> Index {
        let of_snapshot = self.snapshots.last().map_or(0, |snapshot| snapshot.name.index);
        self.tip.map_or(0, |tip| tip.last).max(of_snapshot)
    }

    /// Returns the lowest index for the next snapshot. The log must continue it to the latest
    /// state, and the retention may have deleted the log before the newest snapshot.
    pub(crate) fn snapshot_index_min(&self) -> Option<Index> {
        let newest = self.snapshots.last().map_or(0, |snapshot| snapshot.name.index);
        self.stretches.last().map(|stretch| stretch.after.max(self.begun_after).max(newest))
    }

    /// Returns whether there is a log object. The archiver stores one before any snapshot.
    pub fn has_log(&self) -> bool {
        self.tip.is_some()
    }

    /// Returns the periods, oldest first. The states between them cannot be restored.
    pub fn periods(&self) -> Vec<Period> {
        let stretch_of = |snapshot: &StoredSnapshot| {
            let index = snapshot.name.index;
            self.stretches.iter().position(|log| (log.after..=log.last).contains(&index))
        };
        let are_joined = |a: &StoredSnapshot, b: &StoredSnapshot| {
            a.name.index == b.name.index
                || stretch_of(a).is_some() && stretch_of(a) == stretch_of(b)
        };
        let period = |snapshots: &[StoredSnapshot]| {
            let SnapshotName { index, time_ms, .. } = snapshots[0].name;
            let stretch = stretch_of(&snapshots[0]).map(|at| self.stretches[at]);
            Period {
                entries: index..=stretch.map_or(index, |log| log.last),
                times_ms: stretch.map(|log| time_ms..=log.until_ms).filter(|ms| !ms.is_empty()),
                snapshots: snapshots.to_vec(),
            }
        };
        self.snapshots.chunk_by(are_joined).map(period).collect()
    }

    /// Returns the latest time that can be restored.
    pub fn newest_ms(&self) -> Option<u64> {
        self.periods().into_iter().rev().find_map(|period| Some(*period.times_ms?.end()))
    }

    /// Returns the entries of log objects that were stored, and are gone although a snapshot
    /// precedes them. Entries that the archiver has never received are not among them.
    pub fn missing(&self) -> Vec<RangeInclusive<Index>> {
        let Some(oldest) = self.snapshots.first() else { return Vec::new() };
        let mut reached = oldest.name.index;
        let mut missing = Vec::new();
        for stretch in &self.stretches {
            if stretch.after > reached && !stretch.is_first {
                missing.push(reached + 1..=stretch.after);
            }
            reached = reached.max(stretch.last);
        }
        missing
    }

    /// Returns the period that has `point`, with only the snapshots that precede the point.
    ///
    /// # Errors
    /// [`ArchiveError::Outside`], which names the nearest states that can be restored.
    pub fn locate(&self, point: Point) -> Result<Period, ArchiveError> {
        let periods = self.periods();
        let has_point = |period: &&Period| match point {
            Point::Latest => *period.entries.end() == self.last_index(),
            Point::At(time_ms) => period.times_ms.as_ref().is_some_and(|ms| ms.contains(&time_ms)),
            Point::Before { index, request } => {
                index.checked_sub(1).is_some_and(|previous| period.entries.contains(&previous))
                    && (request.is_none() || period.entries.contains(&index))
            }
        };
        let Some(mut period) = periods.iter().rfind(has_point).cloned() else {
            return Err(self.why_outside(point, &periods));
        };
        period.snapshots.retain(|snapshot| precedes(&snapshot.name, point));
        Ok(period)
    }

    fn why_outside(&self, point: Point, periods: &[Period]) -> ArchiveError {
        let later = periods.partition_point(|period| precedes(&period.snapshots[0].name, point));
        let point = point.to_string();
        let reason = match (periods[..later].last(), periods.get(later)) {
            (None, None) => "it has no snapshot".into(),
            (None, Some(first)) => format!("it begins with {}", first.start()),
            (Some(before), after) => {
                let (end, next) = (before.end(), before.entries.end() + 1);
                if let Some(lost) = self.missing().into_iter().find(|it| *it.start() == next) {
                    let reason = format!("after {end}, {}", ArchiveError::LogMissing(lost));
                    return ArchiveError::Incomplete { point, reason };
                }
                match after {
                    Some(after) => format!("it has a gap between {end} and {}", after.start()),
                    None if self.last_index() >= next => {
                        format!("it has a gap after {end}, and no later snapshot")
                    }
                    None => {
                        format!("it ends with {end}, and advances rarely while there are no writes")
                    }
                }
            }
        };
        ArchiveError::Outside { point, reason }
    }
}

impl Period {
    fn start(&self) -> String {
        format!("entry {} at {}", self.entries.start(), Utc(self.snapshots[0].name.time_ms))
    }

    fn end(&self) -> String {
        let time = self.times_ms.as_ref().map(|ms| format!(" at {}", Utc(*ms.end())));
        format!("entry {}{}", self.entries.end(), time.unwrap_or_default())
    }
}

fn precedes(snapshot: &SnapshotName, point: Point) -> bool {
    match point {
        Point::Latest => true,
        Point::At(time_ms) => snapshot.time_ms <= time_ms,
        Point::Before { index, .. } => snapshot.index < index,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Takes `(index, time)` of snapshots, and `(after, last, until, is_first)` of log objects.
    pub fn catalog(snapshots: &[(Index, u64)], log: &[(Index, Index, u64, bool)]) -> Catalog {
        let (mut catalog, group) = (Catalog::default(), Default::default());
        for &(index, time_ms) in snapshots {
            catalog.add_snapshot(SnapshotName { cluster_id: 1, group, index, time_ms }, 1);
        }
        for &(after, last, until_ms, is_first) in log {
            catalog.add_log(LogName { cluster_id: 1, group, after, last, until_ms, is_first }, 1);
        }
        catalog
    }

    fn before(index: Index) -> Point {
        Point::Before { index, request: None }
    }

    fn refusal(catalog: &Catalog, point: Point) -> String {
        catalog.locate(point).unwrap_err().to_string()
    }

    #[test]
    fn next_snapshot_precedes_neither_the_log_nor_the_newest_snapshot() {
        let log = [(20, 40, 200, false)];
        assert_eq!(catalog(&[(10, 100)], &log).snapshot_index_min(), Some(20));
        assert_eq!(catalog(&[(25, 100), (30, 150)], &log).snapshot_index_min(), Some(30));
    }

    #[test]
    fn overlapping_objects_form_one_period() {
        let log =
            [(5, 5, 100, true), (5, 20, 200, false), (8, 15, 150, true), (20, 20, 300, false)];
        let catalog = catalog(&[(7, 110), (18, 190)], &log);
        let [period] = &catalog.periods()[..] else { panic!("{:?}", catalog.periods()) };
        assert_eq!((&period.entries, &period.times_ms), (&(7..=20), &Some(110..=300)));
        assert_eq!((catalog.newest_ms(), catalog.missing()), (Some(300), vec![]));

        let starts = |point| catalog.locate(point).unwrap().snapshots.len();
        assert_eq!([Point::At(110), Point::At(189), Point::At(300)].map(starts), [1, 1, 2]);
        assert_eq!([before(8), before(18), before(19), before(21)].map(starts), [1, 1, 2, 2]);
        for point in [Point::At(109), before(7), before(0)] {
            assert!(refusal(&catalog, point).contains("begins with entry 7"), "{point}");
        }
        let within_next = Point::Before { index: 21, request: NonZeroU32::new(2) };
        for point in [Point::At(301), before(22), within_next] {
            assert!(refusal(&catalog, point).contains("ends with entry 20"), "{point}");
        }
    }

    #[test]
    fn only_a_mark_turns_the_time_of_an_entry_back() {
        let end_with = |other| catalog(&[(5, 100)], &[(5, 9, 200, true), other]).newest_ms();
        assert_eq!(end_with((7, 9, 190, false)), Some(200), "an object of a second process");
        assert_eq!(end_with((9, 9, 190, false)), Some(190), "the clock may have been corrected");
    }

    #[test]
    fn gap_differs_from_a_missing_object() {
        let with = |is_first| catalog(&[(5, 100)], &[(5, 9, 200, true), (12, 20, 400, is_first)]);
        assert_eq!((with(true).missing(), with(false).missing()), (vec![], vec![10..=12]));
        for point in [Point::Latest, Point::At(300), before(15)] {
            assert!(refusal(&with(true), point).contains("gap after entry 9"), "{point}");
            assert!(refusal(&with(false), point).contains("10 to 12 are missing"), "{point}");
        }
        assert_eq!(catalog(&[(5, 100)], &[(9, 12, 300, false)]).missing(), [6..=9]);
        assert_eq!(catalog(&[(10, 100)], &[(9, 12, 300, false)]).missing(), []);

        let healed = catalog(&[(5, 100), (13, 350)], &[(5, 9, 200, true), (12, 20, 400, true)]);
        assert_eq!(healed.locate(Point::Latest).unwrap().entries, 13..=20);
        assert!(refusal(&healed, Point::At(349)).contains("gap between entry 9"));
    }

    #[test]
    fn snapshot_that_the_log_has_not_reached_restores_no_time() {
        let catalog = catalog(&[(30, 500)], &[(5, 9, 200, true)]);
        assert_eq!(catalog.locate(Point::Latest).unwrap().entries, 30..=30);
        assert!(catalog.locate(Point::At(500)).is_err());
        assert_eq!(catalog.newest_ms(), None);
    }
}
