//! Unique numbers, for `NEXTID`. Part of the replicated state, and untouched by `FLUSHALL`.
//!
//! ```text
//! 1 bit 0 | 41 bits milliseconds since 2024 | 8 bits generation | 14 bits sequence
//! ```
//!
//! Each range lies above the one before, whatever the clock does. A backup lacks the numbers that
//! were issued after it, so a restored cluster takes a generation that its ancestors did not use.

use alloc::vec::Vec;

use squall_raft_core::bugs::{Bug, planted};

use crate::codec;
use crate::host::io::BufRead;

/// 2024-01-01 in Unix time. The 41 bits last until 2093.
const EPOCH_MS: u64 = 1_704_067_200_000;
const TIME_END_MS: u64 = 1 << 41;
const GENERATION_BITS: u32 = 8;
const GENERATIONS: usize = 1 << GENERATION_BITS;
const SEQUENCE_BITS: u32 = 14;
/// The most numbers that one call issues.
pub(crate) const ID_RANGE_MAX: u64 = 1 << SEQUENCE_BITS;

/// The lowest number that may be issued, without its generation. Ordered as the numbers are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NextId {
    /// Since [`EPOCH_MS`]. From [`TIME_END_MS`] on, no number is left.
    time_ms: u64,
    /// Invariant: at most [`ID_RANGE_MAX`].
    sequence: u64,
}

impl NextId {
    fn first_at(time_ms: u64) -> Self {
        Self { time_ms, sequence: 0 }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Ids {
    pub(super) next: NextId,
    /// The generations of the ancestors, then this cluster's. Empty below the feature level that
    /// has ids.
    generations: Vec<u8>,
}

impl Ids {
    /// Takes the XOR of the bytes of the cluster's id, or the next unused value.
    pub fn start_generation(&mut self, cluster_id: u128) {
        // Forgets the oldest ancestors, so that one value is unused.
        let forgotten = self.generations.len().saturating_sub(GENERATIONS - 1);
        self.generations.drain(..forgotten);
        let mut generation = cluster_id.to_be_bytes().iter().fold(0, |all, byte| all ^ byte);
        while self.generations.contains(&generation) {
            generation = generation.wrapping_add(1);
        }
        self.generations.push(generation);
        self.next = NextId::first_at(self.next.time_ms + 1);
    }

    /// Issues `count` consecutive numbers and returns the first; `None` if none is left.
    pub fn take(&mut self, count: u64, unix_ms: u64) -> Option<u64> {
        // A clock beyond the range must not use up all numbers.
        let now_ms = unix_ms.checked_sub(EPOCH_MS).filter(|ms| *ms < TIME_END_MS).unwrap_or(0);
        if planted(Bug::IdsFollowClock) && now_ms < self.next.time_ms {
            self.next = NextId::first_at(now_ms);
        }
        let mut first = self.next.max(NextId::first_at(now_ms));
        if first.sequence + count > ID_RANGE_MAX {
            first = NextId::first_at(first.time_ms + 1);
        }
        if first.time_ms >= TIME_END_MS {
            return None;
        }
        let generation = u64::from(*self.generations.last()?);
        self.next = NextId { sequence: first.sequence + count, ..first };
        Some((first.time_ms << GENERATION_BITS | generation) << SEQUENCE_BITS | first.sequence)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        codec::put_varint(out, self.next.time_ms);
        codec::put_varint(out, self.next.sequence);
        codec::put_bytes(out, &self.generations);
    }

    pub(super) fn read(input: &mut impl BufRead) -> Result<Self, super::SnapshotError> {
        let time_ms = codec::read_varint(input)?.min(TIME_END_MS);
        let sequence = codec::read_varint(input)?.min(ID_RANGE_MAX);
        let generations = codec::read_bytes(input, GENERATIONS as u64)?;
        Ok(Self { next: NextId { time_ms, sequence }, generations })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = EPOCH_MS + 1_000_000;

    #[test]
    fn ranges_grow_whatever_the_clock_does() {
        let mut ids = Ids::default();
        let mut end = 0;
        ids.start_generation(u128::MAX);
        for now_ms in [NOW_MS, NOW_MS, NOW_MS - 500, 0, u64::MAX, NOW_MS + 1] {
            for count in [1, ID_RANGE_MAX, 9000, 9000] {
                let first = ids.take(count, now_ms).unwrap();
                assert!(first >= end && first % ID_RANGE_MAX + count <= ID_RANGE_MAX);
                end = first + count;
            }
        }
        assert_eq!(ids.take(1, NOW_MS + 5000).unwrap() >> 22, NOW_MS + 5000 - EPOCH_MS);
    }

    #[test]
    fn restored_cluster_repeats_no_number_though_its_clock_repeats() {
        let mut ids = Ids::default();
        let mut issued = std::collections::BTreeSet::new();
        for _ in 0..256 {
            ids.start_generation(7 << 120);
            let backup = ids.clone();
            for now_ms in NOW_MS..NOW_MS + 10 {
                assert!(issued.insert(ids.take(1, now_ms).unwrap()));
            }
            ids = backup;
        }
    }
}
