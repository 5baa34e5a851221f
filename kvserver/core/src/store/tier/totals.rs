//! How much of a database is in memory, and how much on disk.

/// Where the value of a record is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store) enum Temperature {
    /// Only in memory: it has changed since the last snapshot, or must stay.
    #[default]
    Unsaved,
    /// In memory, and in a snapshot.
    Warm,
    /// Only in a snapshot.
    Cold,
}

/// The memory accounted to the records that can be cold, by where their values are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierSizes {
    /// They can leave memory after the next snapshot.
    pub unsaved_bytes: u64,
    /// They can leave memory at any time.
    pub warm_bytes: u64,
    /// They have left it.
    pub cold_bytes: u64,
    /// The number of warm records.
    pub warm_len: u64,
}

impl TierSizes {
    pub(in crate::store) fn add(&mut self, temperature: Temperature, bytes: u64) {
        *self.bytes_mut(temperature) += bytes;
        self.warm_len += u64::from(temperature == Temperature::Warm);
    }

    pub(in crate::store) fn remove(&mut self, temperature: Temperature, bytes: u64) {
        *self.bytes_mut(temperature) -= bytes;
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

impl core::iter::Sum for TierSizes {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, sizes| Self {
            unsaved_bytes: sum.unsaved_bytes + sizes.unsaved_bytes,
            warm_bytes: sum.warm_bytes + sizes.warm_bytes,
            cold_bytes: sum.cold_bytes + sizes.cold_bytes,
            warm_len: sum.warm_len + sizes.warm_len,
        })
    }
}
