//! Decides when a large value may be spilled. One that keeps changing would be written again and
//! again, so it stays in memory, outside the limit, until it is *at rest*.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use squall_kvserver_core::store::{Store, ValueId};

/// While the node has room, a value rests for as long as this rate needs for it. That bounds what
/// occasional changes cost.
const ROOMY_BYTES_PER_SECOND: f64 = (1 << 20) as f64;
/// Otherwise it rests for about as long as its write takes.
const DISK_BYTES_PER_SECOND: f64 = (256 << 20) as f64;
const REST_MAX: Duration = Duration::from_secs(60);
/// Beside the largest value, a few more of its size have room: this many, up to this total.
const SIMILAR_VALUES_MAX: u64 = 3;
const SIMILAR_BYTES_MAX: u64 = 96 << 20;
/// The pause between two reviews, and what each value adds to it.
const REVIEW_INTERVAL: Duration = Duration::from_millis(5);
const INTERVAL_PER_VALUE: Duration = Duration::from_micros(10);

/// The unsaved large values of one replica, as of the last review.
#[derive(Default)]
pub(super) struct LargeValues {
    /// A change gives a value another id.
    seen: BTreeMap<ValueId, Seen>,
    next_review: Option<Instant>,
    pub resting_bytes: u64,
    /// The node's large values exceed their room.
    pub is_crowded: bool,
}

#[derive(Clone, Copy)]
struct Seen {
    since: Instant,
    is_at_rest: bool,
}

impl LargeValues {
    /// `excess_bytes` is the size of the node's large values beyond their room. If a review is due,
    /// returns the key and the size of the largest value that is not at rest.
    pub fn review<'a>(
        &mut self,
        store: &'a Store,
        excess_bytes: u64,
        now: Instant,
    ) -> Option<(&'a [u8], u64)> {
        if self.next_review.is_some_and(|at| now < at) {
            return None;
        }
        let largest = store.large_unsaved().map(|(_, bytes)| bytes).max().unwrap_or(0);
        self.is_crowded =
            excess_bytes > largest + (largest * SIMILAR_VALUES_MAX).min(SIMILAR_BYTES_MAX);
        let rate = if self.is_crowded { DISK_BYTES_PER_SECOND } else { ROOMY_BYTES_PER_SECOND };
        let earlier = std::mem::take(&mut self.seen);
        self.resting_bytes = 0;
        for (id, bytes) in store.large_unsaved() {
            let since = earlier.get(&id).map_or(now, |seen| seen.since);
            let is_at_rest =
                now - since >= Duration::from_secs_f64(bytes as f64 / rate).min(REST_MAX);
            self.resting_bytes += if is_at_rest { bytes } else { 0 };
            self.seen.insert(id, Seen { since, is_at_rest });
        }
        self.next_review =
            Some(now + REVIEW_INTERVAL + INTERVAL_PER_VALUE * self.seen.len() as u32);
        let busy = store.large_unsaved().filter(|(id, _)| !self.is_at_rest(*id));
        let (id, bytes) = busy.max_by_key(|(_, bytes)| *bytes)?;
        Some((store.key_of(id)?, bytes))
    }

    pub fn is_at_rest(&self, id: ValueId) -> bool {
        self.seen.get(&id).is_some_and(|seen| seen.is_at_rest)
    }
}

#[cfg(test)]
mod tests {
    use squall_api::features::LEVEL;
    use squall_kvserver_core::store::ColdRule;

    use super::*;

    #[test]
    fn value_rests_after_its_last_change_and_sooner_on_a_crowded_node() {
        let (mut store, mut large, start) =
            (Store::at_level(1, LEVEL), LargeValues::default(), Instant::now());
        store.enable_tier(ColdRule::WORTHWHILE);
        let steps = [
            (0, true, 0, false),
            (3, true, 0, false),
            (6, false, 0, false),
            (8, false, 0, true),
            (9, true, 17, false),
            (10, false, 16, false),
            (11, false, 17, true),
        ];
        for (second, changes, excess_mib, is_at_rest) in steps {
            if changes {
                store.set(b"key", &vec![0; 4 << 20], None);
            }
            large.review(&store, excess_mib << 20, start + Duration::from_secs(second));
            let batch = store.spill_batch(1, |id| large.is_at_rest(id));
            assert_eq!([batch.is_some(), large.resting_bytes > 0], [is_at_rest; 2], "{second}");
        }
    }
}
