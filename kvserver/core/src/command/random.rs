//! The random numbers of commands. Replicas start from the same state, and stored entries are
//! replayed, so the sequence never changes.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{RngCore, SeedableRng};

/// What SplitMix64 adds to its state for each number.
const INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;

/// The state of a [`SplitMix64`], which is not `Copy`.
#[derive(Clone, Copy, Debug)]
pub struct Random(pub u64);

impl Random {
    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        let number = SplitMix64::seed_from_u64(self.0).next_u64();
        self.0 = self.0.wrapping_add(INCREMENT);
        number
    }

    /// Returns a number in `0..end`.
    #[inline]
    pub fn below(&mut self, end: usize) -> usize {
        ((u128::from(self.next_u64()) * end as u128) >> u64::BITS) as usize
    }

    /// Returns `count` times `part` / `whole`, rounded up or down at random so that the mean is
    /// exact. Always rounding up would favour small parts.
    pub fn share_of(&mut self, count: u64, part: u64, whole: u64) -> u64 {
        let scaled = u128::from(count) * u128::from(part) + self.below(whole as usize) as u128;
        (scaled / u128::from(whole.max(1))) as u64
    }

    /// Starts another sequence from the next number.
    #[inline]
    pub(crate) fn split(&mut self) -> Self {
        Self(self.next_u64())
    }
}
