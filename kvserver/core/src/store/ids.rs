//! Unique numbers, for `NEXTID`. Part of the replicated state, and untouched by `FLUSHALL`.
//!
//! ```text
//! 1 bit 0 | 41 bits milliseconds since 2024 | 8 bits generation | 14 bits sequence
//! ```
//!
//! Each range lies above the one before, whatever the clock does. A backup lacks the numbers that
//! were issued after it, so a restored cluster takes a generation that its ancestors did not use.

use alloc::vec::Vec;

use squall_raft_core::planted::{PlantedBug, planted};

use crate::codec;
use crate::host::io::BufRead;

/// 2024-01-01 in Unix time. The 41 bits last until 2093.
const EPOCH_MS: u64 = 1_704_067_200_000;
const TIME_END_MS: u64 = 1 << 41;
const SEQUENCE_BITS: u32 = 14;
pub(crate) const ID_RANGE_MAX: u64 = 1 << SEQUENCE_BITS;

#[derive(Clone, Debug, Default)]
pub(crate) struct Ids {
    /// The time and the sequence of the lowest number that may be issued.
    pub(super) next: (u64, u64),
    /// Those of the ancestors, then this cluster's.
    generations: Vec<u8>,
}

impl Ids {
    /// Takes the XOR of the bytes of the cluster's id, or the next unused value.
    pub fn start_generation(&mut self, cluster_id: u128) {
        self.generations.drain(..self.generations.len().saturating_sub(u8::MAX.into()));
        let mut generation = cluster_id.to_be_bytes().iter().fold(0, |all, byte| all ^ byte);
        while self.generations.contains(&generation) {
            generation = generation.wrapping_add(1);
        }
        self.generations.push(generation);
        self.next = (self.next.0 + 1, 0);
    }

    /// Issues `count` consecutive numbers and returns the first; `None` if none is left.
    pub fn take(&mut self, count: u64, unix_ms: u64) -> Option<u64> {
        // A clock beyond the range must not use up all numbers.
        let now_ms = unix_ms.checked_sub(EPOCH_MS).filter(|ms| *ms < TIME_END_MS).unwrap_or(0);
        if planted(PlantedBug::IdsFollowClock) && now_ms < self.next.0 {
            self.next = (now_ms, 0);
        }
        let (mut time_ms, mut sequence) = self.next.max((now_ms, 0));
        if sequence + count > ID_RANGE_MAX {
            (time_ms, sequence) = (time_ms + 1, 0);
        }
        let generation = *self.generations.last().filter(|_| time_ms < TIME_END_MS)?;
        self.next = (time_ms, sequence + count);
        Some((time_ms << u8::BITS | u64::from(generation)) << SEQUENCE_BITS | sequence)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        codec::put_varint(out, self.next.0);
        codec::put_varint(out, self.next.1);
        codec::put_bytes(out, &self.generations);
    }

    pub(super) fn read(input: &mut impl BufRead) -> Result<Self, super::SnapshotError> {
        let time_ms = codec::read_varint(input)?.min(TIME_END_MS);
        let next = (time_ms, codec::read_varint(input)?.min(ID_RANGE_MAX));
        Ok(Self { next, generations: codec::read_bytes(input, 1 << u8::BITS)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = EPOCH_MS + 1_000_000;

    #[test]
    fn ranges_grow_whatever_the_clock_does() {
        let (mut ids, mut end) = (Ids::default(), 0);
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
        let (mut ids, mut issued) = (Ids::default(), std::collections::BTreeSet::new());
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
