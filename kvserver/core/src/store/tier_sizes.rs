//! Which records can be cold, and how much of a database is in memory and on disk; see `tier/`.

use super::record::{Record, Temperature};
use super::unsaved::LARGE_VALUE_BYTES;

/// A smaller record stays in memory: as a cold one it would take a third of that.
const COLD_BYTES_MIN: u64 = 384;

/// Which records of a store can be cold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ColdRule {
    bytes_min: u64,
}

impl ColdRule {
    /// The threshold of a store without a tier.
    pub(super) const NEVER: Self = Self { bytes_min: u64::MAX };
    /// Every record that saves memory by it.
    pub const WORTHWHILE: Self = Self { bytes_min: COLD_BYTES_MIN };

    /// Returns the rule for a limit on hot values. No record may stay that alone exceeds it.
    pub fn within(hot_bytes_max: u64) -> Self {
        Self { bytes_min: COLD_BYTES_MIN.min(hot_bytes_max).max(1) }
    }

    /// The store needs a hash with expiring fields to know whether its key exists.
    #[inline]
    pub(super) fn admits(self, bytes: u64, field_expiry_ms: Option<u64>) -> bool {
        bytes >= self.bytes_min && field_expiry_ms.is_none()
    }

    pub(super) fn admits_record(self, record: &Record) -> bool {
        self.admits(record.bytes() + record.name_bytes(), record.field_expiry_ms())
    }
}

/// The memory accounted to the records that can be cold, by where their values are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierSizes {
    /// They can leave memory after a spill or a snapshot.
    pub unsaved_bytes: u64,
    /// The part of `unsaved_bytes` in records above [`LARGE_VALUE_BYTES`].
    pub large_bytes: u64,
    /// They can leave memory at any time.
    pub warm_bytes: u64,
    /// They have left it.
    pub cold_bytes: u64,
    /// The number of warm records.
    pub warm_len: u64,
}

impl TierSizes {
    pub(super) fn add(&mut self, temperature: Temperature, bytes: u64) {
        *self.bytes_mut(temperature) += bytes;
        self.large_bytes += large_part(temperature, bytes);
        self.warm_len += u64::from(temperature == Temperature::Warm);
    }

    pub(super) fn remove(&mut self, temperature: Temperature, bytes: u64) {
        *self.bytes_mut(temperature) -= bytes;
        self.large_bytes -= large_part(temperature, bytes);
        self.warm_len -= u64::from(temperature == Temperature::Warm);
    }

    fn bytes_mut(&mut self, temperature: Temperature) -> &mut u64 {
        match temperature {
            Temperature::Unsaved => &mut self.unsaved_bytes,
            Temperature::Warm => &mut self.warm_bytes,
            Temperature::Cold => &mut self.cold_bytes,
        }
    }
}

fn large_part(temperature: Temperature, bytes: u64) -> u64 {
    if temperature == Temperature::Unsaved && bytes > LARGE_VALUE_BYTES { bytes } else { 0 }
}

impl core::iter::Sum for TierSizes {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, sizes| Self {
            unsaved_bytes: sum.unsaved_bytes + sizes.unsaved_bytes,
            large_bytes: sum.large_bytes + sizes.large_bytes,
            warm_bytes: sum.warm_bytes + sizes.warm_bytes,
            cold_bytes: sum.cold_bytes + sizes.cold_bytes,
            warm_len: sum.warm_len + sizes.warm_len,
        })
    }
}
