//! What the applier publishes about the state after each entry, for tasks that must not wait for
//! it. Two values that a task reads may come from different entries.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64};

use parking_lot::Mutex;
use squall_kvserver_core::state_machine::{KvStateMachine, MachineStats, Presence, RemovalCounts};
use squall_kvserver_core::store::Setting;

use super::checks::Checks;
use crate::frontend::StoreStats;

/// Returning less memory is not worth the pause of the allocator.
const RETURNED_BYTES_MIN: u64 = 4 << 20;
/// Nor is returning less than this fraction of the peak.
const RETURNED_FRACTION: u64 = 8;

#[derive(Debug, Default)]
pub(crate) struct Gauges {
    keys: AtomicU64,
    expiring_keys: AtomicU64,
    store_bytes: AtomicU64,
    /// With scripts and functions.
    counted_bytes: AtomicU64,
    /// The highest `counted_bytes` since memory was last returned to the system.
    peak_bytes: AtomicU64,
    sessions: AtomicU64,
    log_time_ms: AtomicU64,
    level: AtomicU32,
    skew_ms: AtomicI64,
    /// The log time at which a tick is due; `u64::MAX` for never.
    tick_due_ms: AtomicU64,
    maxmemory_bytes: AtomicU64,
    is_read_only: AtomicBool,
    /// Commands that have panicked since the start.
    panics: AtomicU64,
    details: Mutex<Details>,
    pub checks: Arc<Checks>,
}

/// What no atomic can hold. One lock covers it, because every entry takes it.
#[derive(Debug, Default)]
struct Details {
    store_stats: StoreStats,
    presence: Presence,
}

impl Gauges {
    pub fn store_stats(&self) -> StoreStats {
        self.details.lock().store_stats
    }

    /// Returns the nodes with blocked clients, and the term in which they were last checked.
    pub fn presence(&self) -> Presence {
        self.details.lock().presence.clone()
    }

    /// Returns the setting `maxmemory`; 0 for no limit.
    pub fn maxmemory_bytes(&self) -> u64 {
        self.maxmemory_bytes.load(Relaxed)
    }

    /// Returns the setting `read-only`.
    pub fn is_read_only(&self) -> bool {
        self.is_read_only.load(Relaxed)
    }

    pub fn stats(&self) -> MachineStats {
        MachineStats {
            keys: self.keys.load(Relaxed),
            expiring_keys: self.expiring_keys.load(Relaxed),
            store_bytes: self.store_bytes(),
            sessions: self.sessions.load(Relaxed),
            log_time_ms: self.log_time_ms(),
            level: self.level(),
        }
    }

    /// Returns the log time of the latest entry.
    pub fn log_time_ms(&self) -> u64 {
        self.log_time_ms.load(Relaxed)
    }

    /// Returns the cluster's feature level.
    pub fn level(&self) -> u32 {
        self.level.load(Relaxed)
    }

    /// Returns log time minus Unix time.
    pub fn skew_ms(&self) -> i64 {
        self.skew_ms.load(Relaxed)
    }

    pub fn panics(&self) -> u64 {
        self.panics.load(Relaxed)
    }

    pub fn store_bytes(&self) -> u64 {
        self.store_bytes.load(Relaxed)
    }

    /// Returns the size that the limits on memory apply to.
    pub fn counted_bytes(&self) -> u64 {
        self.counted_bytes.load(Relaxed)
    }

    /// Whether the store has freed enough to return memory to the system, which the caller does.
    pub fn take_shrinkage(&self) -> bool {
        let bytes = self.counted_bytes();
        let peak = self.peak_bytes.load(Relaxed);
        let is_worthwhile =
            peak.saturating_sub(bytes) >= RETURNED_BYTES_MIN.max(peak / RETURNED_FRACTION);
        // Cleared keys no longer count, but hold their memory until ticks have removed them.
        let has_shrunk = is_worthwhile && !self.store_stats().has_cleared;
        if has_shrunk {
            self.peak_bytes.store(bytes, Relaxed);
        }
        has_shrunk
    }

    /// Whether expired or cleared keys wait to be removed by an entry.
    pub fn is_tick_due(&self, now_ms: u64) -> bool {
        self.tick_due_ms.load(Relaxed) <= now_ms
    }

    pub(super) fn count_panics(&self, panics: u64) {
        if panics > 0 {
            self.panics.fetch_add(panics, Relaxed);
        }
    }

    pub(super) fn publish(&self, machine: &KvStateMachine, removed_keys: RemovalCounts) {
        let store = machine.store();
        let Details { store_stats, presence } = &mut *self.details.lock();
        store_stats.update(store, removed_keys);
        if presence != machine.presence() {
            presence.clone_from(machine.presence());
        }

        let stats = machine.stored_stats();
        self.keys.store(stats.keys, Relaxed);
        self.expiring_keys.store(stats.expiring_keys, Relaxed);
        self.sessions.store(stats.sessions, Relaxed);
        self.level.store(stats.level, Relaxed);

        let counted_bytes = store.counted_bytes();
        self.store_bytes.store(stats.store_bytes, Relaxed);
        self.counted_bytes.store(counted_bytes, Relaxed);
        // `fetch_max` would be a locked instruction for every entry.
        if counted_bytes > self.peak_bytes.load(Relaxed) {
            self.peak_bytes.store(counted_bytes, Relaxed);
        }
        self.maxmemory_bytes.store(store.settings().get(Setting::MemoryBytesMax), Relaxed);
        self.is_read_only.store(store.settings().get(Setting::ReadOnly) != 0, Relaxed);

        self.log_time_ms.store(stats.log_time_ms, Relaxed);
        self.skew_ms.store(machine.skew_ms(), Relaxed);
        self.tick_due_ms.store(machine.tick_due_ms().unwrap_or(u64::MAX), Relaxed);
    }
}
