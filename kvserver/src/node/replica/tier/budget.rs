//! The thresholds within `hot_bytes_max`, as pure functions.

use std::time::Duration;

use super::unsaved::Unsaved;

/// Under any limit this much may be unsaved, or each write would wait for a spill.
const UNSAVED_BYTES_MIN: u64 = 4 << 20;
/// A spill takes at most this much at once.
const BATCH_BYTES_MAX: u64 = 8 << 20;
/// The bounds of the time over which slowed writes may use the room that is left.
const HORIZON_MIN: Duration = Duration::from_millis(20);
const HORIZON_MAX: Duration = Duration::from_secs(30);

/// Space that writes fill, and that background work frees: memory or the disk.
#[derive(Clone, Copy)]
pub(crate) struct Room {
    /// Writes are slowed above this.
    pub slow_bytes: u64,
    /// Writes stop here.
    pub bytes_max: u64,
}

impl Room {
    /// Returns the bytes that hold back the writes which this node leads. Other leaders do not slow
    /// down for this node, so their writes count only in part: they would take all room.
    pub fn pressure(self, led_bytes: u64, followed_bytes: u64) -> u64 {
        led_bytes + followed_bytes.min(self.bytes_max / 4 * 3)
    }

    /// Returns the bytes that writes may add within `round`. Once they are slowed, the rate falls
    /// with the room, so that this lasts until work of `work_time` has freed more.
    pub fn write_allowance(self, pressure: u64, round: Duration, work_time: Duration) -> u64 {
        let room_bytes = self.bytes_max.saturating_sub(pressure);
        let horizon = (work_time / 2).clamp(HORIZON_MIN, HORIZON_MAX);
        match pressure > self.slow_bytes {
            true => (room_bytes as f64 * round.div_duration_f64(horizon).min(1.0)).ceil() as u64,
            false => room_bytes / 2,
        }
    }
}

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

    /// Returns the unsaved bytes above which the node spills: 3/8 of the limit. That leaves another
    /// 3/8 for the writes meanwhile.
    pub fn spill_bytes(self) -> u64 {
        self.hot_bytes_max / 8 * 3
    }

    /// Returns the size of a replica's next batch, if it should spill. Those with more than the
    /// average do, which gives large batches. The values that were written last stay.
    pub fn batch_bytes(self, own: Unsaved, node: Unsaved) -> Option<u64> {
        let (replicas, large_bytes) = (node.replicas.max(1), own.spillable_bytes - own.paced_bytes);
        let bytes = if node.paced_bytes > self.spill_bytes()
            && own.paced_bytes * replicas >= node.paced_bytes
        {
            own.paced_bytes - self.spill_bytes() / replicas / 2
        } else if node.spillable_bytes > self.spill_bytes() && large_bytes > 0 {
            // They do not raise the average, or the other replicas would wait for their write.
            large_bytes
        } else {
            return None;
        };
        Some(bytes.min(BATCH_BYTES_MAX))
    }

    /// Returns the room for unsaved bytes: writes are slowed at half of the limit, and stop at 3/4.
    pub fn room(self) -> Room {
        Room { slow_bytes: self.unsaved_bytes_max / 3 * 2, bytes_max: self.unsaved_bytes_max }
    }

    /// Returns the unsaved bytes at which the whole limit is in use.
    pub fn full_bytes(self) -> u64 {
        self.unsaved_bytes_max / 3 * 4
    }

    /// Returns the room outside the limit in which large values may wait for their next change.
    pub fn large_bytes_max(self) -> u64 {
        self.hot_bytes_max / 2
    }

    /// Whether a follower must stop taking entries: its leader, which has another limit or a faster
    /// disk, has let the whole limit fill. A group with few `own_bytes` is not the cause. A full
    /// disk doubles the room, because deletions may be what lets a snapshot fit.
    pub fn refuses_entries(self, unsaved_bytes: u64, own_bytes: u64, is_disk_full: bool) -> bool {
        let bytes_max = self.full_bytes() * if is_disk_full { 2 } else { 1 };
        unsaved_bytes > bytes_max && own_bytes > self.unsaved_bytes_max / 1024
    }

    /// Returns the bytes of compacted entries that a node may hold for a backup process.
    pub fn held_bytes_max(self) -> u64 {
        self.unsaved_bytes_max / 3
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
        let (round, snapshot_time) = (Duration::from_secs(1), Duration::from_secs(4));
        let allowed = |mib| budget.room().write_allowance(mib * MIB, round, snapshot_time) / MIB;
        let node = |mib| Unsaved {
            spillable_bytes: mib * MIB,
            paced_bytes: mib * MIB,
            replicas: 6,
            ..Unsaved::default()
        };
        let batches =
            [(7, 36), (6, 37), (7, 37)].map(|(own, all)| budget.batch_bytes(node(own), node(all)));
        assert_eq!(batches, [None, None, Some(4 * MIB)]);
        let with_large = Unsaved { spillable_bytes: 1000 * MIB, ..node(37) };
        assert_eq!(budget.batch_bytes(node(7), with_large), Some(4 * MIB));
        assert_eq!([0, 48, 60, 72].map(allowed), [36, 12, 6, 0]);
        let refuses =
            |mib, own_bytes, is_full| budget.refuses_entries(mib * MIB, own_bytes, is_full);
        assert!(!refuses(96, MIB, false) && refuses(97, MIB, false) && !refuses(97, 100, false));
        assert!(!refuses(192, MIB, true) && refuses(193, MIB, true));
    }

    #[test]
    fn groups_of_other_leaders_leave_room_for_own_writes() {
        let budget = Budget::new(96 * MIB, 256 * MIB);
        let second = Duration::from_secs(1);
        assert!(
            budget.room().write_allowance(budget.room().pressure(0, 96 * MIB), second, second) > 0
        );
    }
}
