//! The thresholds within `hot_bytes_max`, as pure functions.

use std::time::Duration;

/// Under any limit this much may be unsaved, or each write would wait for a snapshot.
const UNSAVED_BYTES_MIN: u64 = 4 << 20;
/// The bounds of the time over which slowed writes may use the room that is left.
const HORIZON_MIN: Duration = Duration::from_millis(20);
const HORIZON_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
pub(crate) struct Budget {
    hot_bytes_max: u64,
    /// Writes stop at this many unsaved bytes.
    unsaved_bytes_max: u64,
}

impl Budget {
    pub(super) fn new(hot_bytes_max: u64, snapshot_log_bytes: u64) -> Self {
        let floor = UNSAVED_BYTES_MIN.min(snapshot_log_bytes);
        Self { hot_bytes_max, unsaved_bytes_max: (hot_bytes_max / 4 * 3).max(floor) }
    }

    /// From 3/8 of the limit on. That leaves as much for the writes during the snapshot.
    pub fn wants_snapshot(self, unsaved_bytes: u64) -> bool {
        unsaved_bytes > self.hot_bytes_max / 8 * 3
    }

    /// Returns the unsaved bytes that writes may add in a second; `None` below half of the limit.
    /// The rate falls with the room, so that this lasts for a snapshot of `snapshot_time`.
    pub fn write_rate(self, unsaved_bytes: u64, snapshot_time: Duration) -> Option<f64> {
        let room_bytes = self.unsaved_bytes_max.saturating_sub(unsaved_bytes);
        let horizon = (snapshot_time / 2).clamp(HORIZON_MIN, HORIZON_MAX);
        (room_bytes < self.unsaved_bytes_max / 3).then(|| room_bytes as f64 / horizon.as_secs_f64())
    }

    /// Whether a follower must stop taking entries: its leader, which has another limit or a faster
    /// disk, has let the whole limit fill. A group with a short log is not the cause.
    pub fn refuses_entries(self, unsaved_bytes: u64, own_log_bytes: u64) -> bool {
        unsaved_bytes > self.unsaved_bytes_max / 3 * 4
            && own_log_bytes > self.unsaved_bytes_max / 1024
    }

    /// Returns the limit on the warm bytes of each replica, which now have `warm_bytes`. The room
    /// that one does not use goes to the others.
    pub fn warm_bytes_max(self, unsaved_bytes: u64, mut warm_bytes: Vec<u64>) -> u64 {
        let mut room = self.hot_bytes_max.saturating_sub(unsaved_bytes);
        warm_bytes.sort_unstable();
        for (smaller, bytes) in warm_bytes.iter().enumerate() {
            let sharers = (warm_bytes.len() - smaller) as u64;
            if *bytes > room / sharers || sharers == 1 {
                return room / sharers;
            }
            room -= bytes;
        }
        room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn replicas_share_what_unsaved_bytes_leave() {
        let budget = Budget::new(1000, MIB);
        assert_eq!(budget.warm_bytes_max(100, vec![900, 50, 0]), 850);
        assert_eq!(budget.warm_bytes_max(100, vec![900, 500, 100]), 400);
        assert_eq!(budget.warm_bytes_max(100, vec![10, 20]), 890);
        assert_eq!(budget.warm_bytes_max(2000, vec![10, 20]), 0);
    }

    #[test]
    fn writes_slow_down_and_stop_before_a_follower_refuses_entries() {
        let budget = Budget::new(96 * MIB, 256 * MIB);
        let rate = |mib| budget.write_rate(mib * MIB, Duration::from_secs(4));
        assert!(!budget.wants_snapshot(36 * MIB) && budget.wants_snapshot(37 * MIB));
        assert_eq!([rate(48), rate(60), rate(72)], [None, Some(6.0 * MIB as f64), Some(0.0)]);
        assert!(!budget.refuses_entries(96 * MIB, MIB) && budget.refuses_entries(97 * MIB, MIB));
        assert!(!budget.refuses_entries(97 * MIB, 100));
    }
}
