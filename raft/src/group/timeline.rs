//! When a member's log got how far: what tells, for any entry of late, where its time went.
//!
//! Noted once for each batch, by the activity that carried it on, in two stores to memory that nobody else writes; looked up by whoever wants
//! to know, without disturbing the writers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::core::types::Index;

/// How many batches are remembered for each stage.
const MARKS: usize = 1024;

/// A point in an entry's life on one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// It is in the log in memory; messages that carry it may leave.
    Appended,
    /// It is in the log on this member's disk.
    Synced,
    /// This member knows that it is committed.
    Committed,
}

/// The latest moments of each stage.
#[derive(Debug)]
pub struct Timeline {
    started: Instant,
    tracks: [Track; 3],
}

#[derive(Debug)]
struct Track {
    /// How many marks were ever made; the next one's place follows from it.
    count: AtomicU64,
    marks: Box<[Mark]>,
}

/// Everything up to the entry at `index` had got so far `at_ns` after the start.
#[derive(Debug, Default)]
struct Mark {
    index: AtomicU64,
    at_ns: AtomicU64,
}

impl Default for Timeline {
    fn default() -> Timeline {
        let track = || Track {
            count: AtomicU64::new(0),
            marks: (0..MARKS).map(|_| Mark::default()).collect(),
        };
        Timeline { started: Instant::now(), tracks: [track(), track(), track()] }
    }
}

impl Timeline {
    /// Notes that everything up to `index` has reached a stage now. For each stage one activity does so.
    pub(super) fn reached(&self, stage: Stage, index: Index) {
        let track = &self.tracks[stage as usize];
        let count = track.count.load(Ordering::Relaxed);
        let mark = &track.marks[count as usize % MARKS];
        mark.index.store(index, Ordering::Relaxed);
        mark.at_ns.store(self.started.elapsed().as_nanos() as u64, Ordering::Relaxed);
        track.count.store(count + 1, Ordering::Release);
    }

    /// When the entry at `index` reached a stage; `None` if it did not yet, or so long ago that it is forgotten. An entry that replaced
    /// another one at its index may be given the time of that.
    #[must_use]
    pub fn when(&self, stage: Stage, index: Index) -> Option<Instant> {
        let track = &self.tracks[stage as usize];
        let count = track.count.load(Ordering::Acquire);
        let mut at_ns = None;
        // The last place may be written to right now.
        for number in (count.saturating_sub(MARKS as u64 - 1)..count).rev() {
            let mark = &track.marks[number as usize % MARKS];
            if mark.index.load(Ordering::Relaxed) < index {
                return at_ns.map(|at_ns| self.started + Duration::from_nanos(at_ns));
            }
            at_ns = Some(mark.at_ns.load(Ordering::Relaxed));
        }
        // The first mark of all may be the one that is looked for; else an older one is forgotten.
        at_ns
            .filter(|_| count < MARKS as u64)
            .map(|at_ns| self.started + Duration::from_nanos(at_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_the_time_of_the_first_batch_that_reached_it() {
        let timeline = Timeline::default();
        assert_eq!(timeline.when(Stage::Synced, 1), None);
        let mut after = Vec::new();
        for index in [2, 5, 9] {
            timeline.reached(Stage::Synced, index);
            after.push(Instant::now());
        }
        for (index, batch) in [(1, 0), (2, 0), (3, 1), (5, 1), (6, 2), (9, 2)] {
            let when = timeline.when(Stage::Synced, index).unwrap();
            assert!(when <= after[batch] && (batch == 0 || when >= after[batch - 1]), "{index}");
        }
        assert_eq!(timeline.when(Stage::Synced, 10), None);
        assert_eq!(timeline.when(Stage::Committed, 1), None);
    }

    #[test]
    fn what_is_forgotten_has_no_time() {
        let timeline = Timeline::default();
        (1..=2 * MARKS as u64).for_each(|index| timeline.reached(Stage::Appended, index));
        assert_eq!(timeline.when(Stage::Appended, 1), None);
        assert!(timeline.when(Stage::Appended, MARKS as u64 + 10).is_some());
    }
}
