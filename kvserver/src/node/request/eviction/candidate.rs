//! A key that may be evicted, and its rank under each policy.

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_kvserver_core::store::EvictionOrder;
use squall_resp::Frame::{self, Array, Bulk, Integer};

pub(super) struct Candidate {
    pub group: GroupId,
    database: i64,
    pub key: Bytes,
    /// A key that has changed since the sample is not evicted.
    pub version: u64,
    pub bytes: u64,
    pub expiry_ms: i64,
    pub idle_ms: i64,
    pub frequency: i64,
    /// When its group had reached `version`.
    pub changed_ms: u64,
}

/// The candidate with the lowest is evicted first. A field that the policy ignores is 0.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Priority {
    frequency: i64,
    /// The key's last use relative to now, its expiry, or its last change.
    time: i64,
    version: u64,
}

impl Candidate {
    /// Parses an item of the reply to `sample`. The key counts as unused.
    pub fn parse(group: GroupId, sampled: &Frame) -> Option<Self> {
        let [
            Integer(database),
            Bulk(ref key),
            Integer(version),
            Integer(bytes),
            Integer(expiry_ms),
        ] = *items(sampled)
        else {
            return None;
        };
        Some(Self {
            group,
            database,
            key: key.clone(),
            version: version as u64,
            bytes: bytes as u64,
            expiry_ms,
            idle_ms: i64::MAX,
            frequency: 0,
            changed_ms: 0,
        })
    }

    pub fn priority(&self, order: EvictionOrder) -> Priority {
        let by_time = |time| Priority { time, ..Priority::default() };
        let by_use = by_time(self.idle_ms.saturating_neg());
        match order {
            EvictionOrder::Lru => by_use,
            EvictionOrder::Lfu => Priority { frequency: self.frequency, ..by_use },
            EvictionOrder::Ttl => by_time(self.expiry_ms),
            EvictionOrder::Lrm => {
                Priority { version: self.version, ..by_time(self.changed_ms as i64) }
            }
            EvictionOrder::Random => Priority::default(),
        }
    }

    /// Returns its part of the arguments of `evict`.
    pub fn into_arguments(self) -> [Bytes; 3] {
        [self.database.to_string().into(), self.key, self.version.to_string().into()]
    }
}

/// Returns the items of an array, and none for another frame.
pub(super) fn items(frame: &Frame) -> &[Frame] {
    if let Array(items) = frame { items } else { &[] }
}
