//! What the applier publishes about the state after each entry, for tasks that must not wait for
//! it. Two values that a task reads may come from different entries.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use squall_api::partitions::{DATABASES, GROUPS_MAX, GroupId};
use squall_kvserver_core::state_machine::{KvStateMachine, MachineStats, Presence, RemovalCounts};
use squall_kvserver_core::store::users::Limit;
use squall_kvserver_core::store::{Placement, Setting, Store};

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
    /// Whether `details` has any `user_bytes`. Otherwise other partitions need not take that lock.
    has_user_bytes: AtomicBool,
    pub checks: Arc<Checks>,
    /// The group has split, and a child lacks its first snapshot. This log is then the only way to
    /// its state, so no snapshot may replace it. The applier sets it, and the keeper resets it.
    pub has_unsaved_children: AtomicBool,
    /// This node runs one of the group's descendants, so the group has split. Its replica may still
    /// have the keys, if it lags or replays its log.
    pub has_children: AtomicBool,
}

/// The gauges of all replicas that a node has started. Those of a group that has split count no
/// keys.
pub(crate) struct NodeGauges {
    by_group: [OnceLock<Arc<Gauges>>; GROUPS_MAX],
    /// Above the number of each group that has gauges.
    end: AtomicUsize,
}

impl Default for NodeGauges {
    fn default() -> Self {
        Self { by_group: std::array::from_fn(|_| OnceLock::new()), end: AtomicUsize::new(0) }
    }
}

impl NodeGauges {
    pub fn of(&self, group: GroupId) -> &Arc<Gauges> {
        self.end.fetch_max(group.index() + 1, Relaxed);
        self.by_group[group.index()].get_or_init(Arc::default)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Gauges>> {
        self.by_group[..self.end.load(Relaxed)].iter().filter_map(OnceLock::get)
    }

    /// Returns the gauges of the other groups that have keys.
    #[inline]
    pub fn except(&self, own: GroupId) -> impl Iterator<Item = &Arc<Gauges>> {
        let all = self.by_group[..self.end.load(Relaxed)].iter().enumerate();
        let others = all.filter(move |(index, _)| *index != own.index());
        let started = others.filter_map(|(_, gauges)| gauges.get());
        started.filter(|gauges| !gauges.has_children.load(Relaxed))
    }
}

/// What no atomic can hold. One lock covers it, because every entry takes it.
#[derive(Debug, Default)]
struct Details {
    store_stats: StoreStats,
    presence: Presence,
    placement: Placement,
    database_bytes: [u64; DATABASES as usize],
    /// Only in a partition: the memory of each user that has a limit on it.
    user_bytes: Vec<(Bytes, u64)>,
}

impl Details {
    /// The figures that only a cluster with partitions needs.
    #[inline(never)]
    fn update_placement(&mut self, store: &Store) {
        if self.placement != *store.placement() {
            self.placement.clone_from(store.placement());
        }
        let limited = store.users().iter().filter(|user| user.limit(Limit::Memory).is_some());
        self.user_bytes.clear();
        if store.has_accounts() {
            self.user_bytes
                .extend(limited.map(|user| (user.name.clone(), store.user_bytes(&user.name))));
        }
    }
}

impl Gauges {
    pub fn placement(&self) -> Placement {
        self.details.lock().placement.clone()
    }

    /// Returns the memory of each database's keys and values.
    pub fn database_bytes(&self) -> [u64; DATABASES as usize] {
        self.details.lock().database_bytes
    }

    /// Returns what counts against a user's limit in this partition.
    pub fn user_bytes(&self, user: &[u8]) -> u64 {
        if !self.has_user_bytes.load(Relaxed) {
            return 0;
        }
        let all = &self.details.lock().user_bytes;
        all.iter().find(|(name, _)| name == user).map_or(0, |(_, bytes)| *bytes)
    }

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
        let details = &mut *self.details.lock();
        details.store_stats.update(store, removed_keys);
        if details.presence != *machine.presence() {
            details.presence.clone_from(machine.presence());
        }
        details.database_bytes = Default::default();
        for (bytes, database) in details.database_bytes.iter_mut().zip(store.used_databases()) {
            *bytes = database.bytes();
        }
        if !store.placement().is_default() {
            details.update_placement(store);
            self.has_user_bytes.store(!details.user_bytes.is_empty(), Relaxed);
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
