//! The task that keeps the allocator's free memory from growing on a node with `hot_bytes_max`.
//!
//! glibc has a heap for each thread, and reuses free memory only within that heap. Any thread that
//! runs a worker allocates hot values, so in time each heap would grow to hold them all.

use std::time::{Duration, Instant};

use squall_kvserver_frontend::ResidentMemory;

use crate::node::shared::Shared;

const INTERVAL: Duration = Duration::from_millis(500);
/// Free memory is returned when the process has grown by half of the limit, and by this much.
const GROWTH_BYTES_MIN: u64 = 32 << 20;
/// Allocations may wait meanwhile, so a pause of this many times that duration follows.
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Runs until the root has stopped.
pub(crate) fn trim_heaps(root: &Shared) {
    let Some(tier) = root.node.tier.get() else { return };
    let mut lowest_bytes = u64::MAX;
    while root.is_running() {
        std::thread::sleep(INTERVAL);
        let Some(limit) = tier.limit() else { continue };
        let bytes = ResidentMemory::read().bytes;
        lowest_bytes = lowest_bytes.min(bytes);
        if bytes - lowest_bytes > GROWTH_BYTES_MIN.max(limit.get() / 2) {
            let started = Instant::now();
            squall_hook::release_free_memory();
            lowest_bytes = ResidentMemory::read().bytes;
            std::thread::sleep((started.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX));
        }
    }
}
