//! The task that keeps the allocator's free memory from growing on a node with `hot_bytes_max`.
//!
//! glibc has several heaps, and reuses free memory only within one. Fibers of any heap allocate hot
//! values, so in time each heap would grow to hold them all.

use std::time::{Duration, Instant};

use squall_kvserver_frontend::ResidentMemory;

use crate::node::shared::Shared;

const INTERVAL: Duration = Duration::from_millis(500);
/// Free memory is returned when the process has grown by half of the limit, and by this much.
const GROWTH_BYTES_MIN: u64 = 32 << 20;
/// Allocations may wait meanwhile, so a pause of this many times that duration follows.
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Much of a burst's memory is still in use at its last trim, so another follows after this time.
const FOLLOW_UP_DELAY: Duration = Duration::from_secs(60);

/// Runs until the root has stopped.
pub(crate) fn trim_heaps(root: &Shared) {
    let Some(tier) = root.node.tier.get() else { return };
    let mut schedule = TrimSchedule { lowest_bytes: u64::MAX, follow_up_at: None };
    while root.is_running() {
        std::thread::sleep(INTERVAL);
        let Some(limit) = tier.limit() else { continue };
        let (bytes, now) = (ResidentMemory::read().bytes, Instant::now());
        if schedule.begins_trim(bytes, limit.get(), now) {
            squall_hook::release_free_memory();
            schedule.lowest_bytes = ResidentMemory::read().bytes;
            std::thread::sleep((now.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX));
        }
    }
}

struct TrimSchedule {
    /// The least resident memory since the last trim.
    lowest_bytes: u64,
    follow_up_at: Option<Instant>,
}

impl TrimSchedule {
    fn begins_trim(&mut self, resident_bytes: u64, hot_bytes_max: u64, now: Instant) -> bool {
        self.lowest_bytes = self.lowest_bytes.min(resident_bytes);
        if resident_bytes - self.lowest_bytes > GROWTH_BYTES_MIN.max(hot_bytes_max / 2) {
            self.follow_up_at = Some(now + FOLLOW_UP_DELAY);
            return true;
        }
        self.follow_up_at.take_if(|at| *at <= now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_causes_a_trim_and_one_more_when_it_has_ended() {
        let mut schedule = TrimSchedule { lowest_bytes: u64::MAX, follow_up_at: None };
        let (start, mut trims) = (Instant::now(), Vec::new());
        let samples = [(0, 90), (1, 40), (70, 90), (71, 91), (130, 91), (131, 91), (999, 91)];
        for (second, mib) in samples {
            if schedule.begins_trim(mib << 20, 100 << 20, start + Duration::from_secs(second)) {
                schedule.lowest_bytes = mib << 20;
                trims.push(second);
            }
        }
        assert_eq!(trims, [71, 131]);
    }
}
