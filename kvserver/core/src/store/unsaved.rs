//! The values of a database that can be cold and are only in memory, by the time of their last
//! write. So a busy key never gets to the front, from where a spill takes them.

use alloc::collections::BTreeMap;

use super::Record;

/// A larger value is expensive to write again for a small change, so its owner decides on its
/// spill.
pub const LARGE_VALUE_BYTES: u64 = 1 << 20;

/// Identifies a value. A version belongs to one change of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ValueId {
    pub(super) version: u64,
    pub(super) position: u64,
}

impl ValueId {
    pub(super) fn of(record: &Record) -> Self {
        Self { version: record.value_version(), position: record.position() }
    }
}

/// Each value with the memory that is accounted to its record.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Unsaved {
    pub small: BTreeMap<ValueId, u64>,
    pub large: BTreeMap<ValueId, u64>,
}

impl Unsaved {
    pub fn of_size(&mut self, bytes: u64) -> &mut BTreeMap<ValueId, u64> {
        if bytes > LARGE_VALUE_BYTES { &mut self.large } else { &mut self.small }
    }
}
