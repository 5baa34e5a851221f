//! Records when recent entries reached each stage, for latency breakdowns.
//!
//! Each stage has one writer, which adds one mark per batch. Readers take no lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::core::types::Index;

/// Batches kept per stage.
const MARKS: usize = 1024;

/// A point in an entry's life on one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// In the in-memory log, and ready to be sent.
    Appended,
    /// Durable on this member.
    Synced,
    /// Known to be committed.
    Committed,
}

/// A ring of recent timestamps for each stage.
#[derive(Debug)]
pub struct Timeline {
    started: Instant,
    tracks: [Track; 3],
}

#[derive(Debug)]
struct Track {
    /// Marks written since the start.
    count: AtomicU64,
    marks: Box<[Mark]>,
}

/// The entries up to `index` reached the stage `at_ns` after the start.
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
    /// Records that the entries up to `index` have reached `stage`. One task per stage may call it.
    pub(super) fn reached(&self, stage: Stage, index: Index) {
        let track = &self.tracks[stage as usize];
        let count = track.count.load(Ordering::Relaxed);
        let mark = &track.marks[count as usize % MARKS];
        mark.index.store(index, Ordering::Relaxed);
        mark.at_ns.store(self.started.elapsed().as_nanos() as u64, Ordering::Relaxed);
        track.count.store(count + 1, Ordering::Release);
    }

    /// Returns [when](Self::when) `index` was appended.
    pub fn appended(&self, index: Index) -> Option<Instant> {
        self.when(Stage::Appended, index)
    }

    /// Returns [when](Self::when) `index` was synced.
    pub fn synced(&self, index: Index) -> Option<Instant> {
        self.when(Stage::Synced, index)
    }

    /// Returns [when](Self::when) `index` was committed.
    pub fn committed(&self, index: Index) -> Option<Instant> {
        self.when(Stage::Committed, index)
    }

    /// Returns when `index` reached `stage`; `None` if it has not, or too long ago. An entry that
    /// replaced another may get that entry's time.
    #[must_use]
    pub fn when(&self, stage: Stage, index: Index) -> Option<Instant> {
        let track = &self.tracks[stage as usize];
        let count = track.count.load(Ordering::Acquire);
        let mut at_ns = None;
        // Skip the oldest slot, which the writer may be overwriting.
        for number in (count.saturating_sub(MARKS as u64 - 1)..count).rev() {
            let mark = &track.marks[number as usize % MARKS];
            if mark.index.load(Ordering::Relaxed) < index {
                return at_ns.map(|at_ns| self.started + Duration::from_nanos(at_ns));
            }
            at_ns = Some(mark.at_ns.load(Ordering::Relaxed));
        }
        // The oldest mark is the right one only if the ring has not wrapped.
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
    fn overwritten_marks_have_no_time() {
        let timeline = Timeline::default();
        (1..=2 * MARKS as u64).for_each(|index| timeline.reached(Stage::Appended, index));
        assert_eq!(timeline.when(Stage::Appended, 1), None);
        assert!(timeline.when(Stage::Appended, MARKS as u64 + 10).is_some());
    }
}
