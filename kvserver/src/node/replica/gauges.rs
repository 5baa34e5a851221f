//! What the applier publishes about the state after each entry, for tasks that must not wait for
//! it. Two values that a task reads may come from different entries.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64};

use bytes::Bytes;
use parking_lot::Mutex;
use squall_api::partitions::{DATABASES, Layout, Partition, PartitionMap, SealPoint};
use squall_kvserver_core::cross::Position;
use squall_kvserver_core::state_machine::{KvStateMachine, MachineStats, Presence, RemovalCounts};
use squall_kvserver_core::store::users::Limit;
use squall_kvserver_core::store::{DatabaseStats, Placement, Setting, Store};
use squall_kvserver_frontend::StoreStats;

use super::checks::Checks;
use super::contention::Contention;
use super::figures::Figures;
use super::lock_queue::LockQueue;
use super::tier::TierState;
use crate::node::notify::Notify;

/// Returning less memory is not worth the pause of the allocator.
const RETURNED_BYTES_MIN: u64 = 4 << 20;
/// Nor is returning less than this fraction of the peak.
const RETURNED_FRACTION: u64 = 8;

#[derive(Debug, Default)]
pub(crate) struct Gauges {
    keys: AtomicU64,
    expiring_keys: AtomicU64,
    store_bytes: AtomicU64,
    /// The counted memory, including scripts and functions.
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
    /// Commands that were served as reads since the start. Only the applier changes it.
    reads: AtomicU64,
    details: Mutex<Details>,
    /// Whether `details` has any `user_bytes`. Otherwise other partitions need not take that lock.
    has_user_bytes: AtomicBool,
    pub checks: Arc<Checks>,
    locks: AtomicU64,
    /// The partition has a lock or an outbox.
    has_transactions: AtomicBool,
    /// A bit for each database.
    wholly_locked: AtomicU32,
    /// The needs of the latest snapshot; see `partitions/rewind.rs`.
    pub saved_needs: Mutex<Vec<Position>>,
    /// The partition has taken part in a transaction.
    pub has_needs: AtomicBool,
    pub lock_queue: Arc<LockQueue>,
    pub contention: Mutex<Contention>,
    /// The state of the cold values; used only on a node with `hot_bytes_max`.
    pub tier: Mutex<TierState>,
    /// The group has split, and a child lacks its first snapshot. This log is then the only way to
    /// its state, so no snapshot may replace it. The applier sets it, and the replica manager
    /// resets it.
    pub has_unsaved_children: AtomicBool,
    /// This node routes to one of the group's descendants, so the group has split. Its replica may
    /// still have the keys, if it lags or replays its log.
    pub has_children: AtomicBool,
}

/// What no atomic can hold. One lock covers it, because every entry takes it.
#[derive(Debug, Default)]
struct Details {
    store_stats: StoreStats,
    presence: Presence,
    placement: Placement,
    /// The layout in `placement`.
    layout: Arc<Layout>,
    database_bytes: [u64; DATABASES as usize],
    /// Only in a partition: the memory of each user that has a limit on it.
    user_bytes: Vec<(Bytes, u64)>,
}

impl Details {
    /// Updates what only a cluster with partitions needs. Returns whether the scope, the map or the
    /// layout has changed.
    #[inline(never)]
    fn update_placement(&mut self, store: &Store) -> bool {
        let mut has_changed = false;
        if self.placement != *store.placement() {
            let outline = |it: &Placement| (it.partition, it.map.version(), it.layout_version);
            has_changed = outline(&self.placement) != outline(store.placement());
            if self.placement.layout_version != store.placement().layout_version {
                self.layout = Arc::new(store.placement().layout());
            }
            self.placement.clone_from(store.placement());
        }
        let limited = store.users().iter().filter(|user| user.limit(Limit::Memory).is_some());
        self.user_bytes.clear();
        if store.has_accounts() {
            self.user_bytes
                .extend(limited.map(|user| (user.name.clone(), store.user_bytes(&user.name))));
        }
        has_changed
    }
}

impl Gauges {
    pub fn placement(&self) -> Placement {
        self.details.lock().placement.clone()
    }

    pub fn layout(&self) -> Arc<Layout> {
        self.details.lock().layout.clone()
    }

    /// Returns the map and the layout of one moment.
    pub fn map_and_layout(&self) -> (Arc<PartitionMap>, Arc<Layout>) {
        let details = self.details.lock();
        (details.placement.map.clone(), details.layout.clone())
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

    pub fn revision(&self) -> u64 {
        self.details.lock().store_stats.revision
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

    pub fn locks(&self) -> u64 {
        self.locks.load(Relaxed)
    }

    pub fn has_transactions(&self) -> bool {
        self.has_transactions.load(Relaxed)
    }

    /// Whether a transaction has all keys of a database.
    pub fn is_wholly_locked(&self, database: u8) -> bool {
        self.wholly_locked.load(Relaxed) & (1 << database) != 0
    }

    pub fn panics(&self) -> u64 {
        self.panics.load(Relaxed)
    }

    pub fn reads(&self) -> u64 {
        self.reads.load(Relaxed)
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

    /// Returns the latest time that shows the same keys as log time, which is old in an idle log.
    pub fn last_ms_before_tick(&self) -> u64 {
        self.tick_due_ms.load(Relaxed).saturating_sub(1).max(self.log_time_ms())
    }

    pub fn figures(&self) -> Figures {
        let MachineStats { keys, expiring_keys, store_bytes, log_time_ms, level, .. } =
            self.stats();
        let Details { store_stats: stats, placement, user_bytes, .. } = &*self.details.lock();
        let (users, user_bytes) = user_bytes.iter().cloned().unzip();
        Figures {
            keys,
            expiring_keys,
            bytes: store_bytes,
            revision: stats.revision,
            log_time_ms,
            level,
            keyspace: DatabaseStats::describe_all(stats.databases.into_iter(), 0),
            users,
            user_bytes,
            partition: placement.partition.encode().into(),
            seals: SealPoint::encode_all(&placement.seals),
            expired_keys: stats.expired_keys,
            evicted_keys: stats.evicted_keys,
        }
    }

    /// Shows the figures of another replica. All else keeps its default.
    pub fn adopt(&self, figures: Figures) {
        let Figures { bytes, revision, expired_keys, evicted_keys, .. } = figures;
        let details = &mut *self.details.lock();
        details.store_stats =
            StoreStats { bytes, revision, expired_keys, evicted_keys, ..StoreStats::default() };
        for line in figures.keyspace.lines() {
            let parse = || {
                let (index, stats) = line.strip_prefix("db")?.split_once(':')?;
                Some((index.parse::<usize>().ok()?, DatabaseStats::parse(stats, 0)?))
            };
            if let Some((index, stats)) = parse().filter(|(index, _)| *index < DATABASES.into()) {
                details.store_stats.databases[index] = stats;
            }
        }
        if let Some(partition) = figures.partition.try_into().ok().and_then(Partition::decode) {
            details.placement.partition = partition;
        }
        details.placement.seals = SealPoint::decode_all(&figures.seals).unwrap_or_default().into();
        // The names may be small parts of a large response.
        let names = figures.users.iter().map(|name| Bytes::copy_from_slice(name));
        details.user_bytes = names.zip(figures.user_bytes).collect();
        self.has_user_bytes.store(!details.user_bytes.is_empty(), Relaxed);
        self.keys.store(figures.keys, Relaxed);
        self.expiring_keys.store(figures.expiring_keys, Relaxed);
        self.store_bytes.store(bytes, Relaxed);
        self.log_time_ms.store(figures.log_time_ms, Relaxed);
        self.level.store(figures.level, Relaxed);
    }

    pub(super) fn count_reads(&self, commands: usize) {
        self.reads.store(self.reads() + commands as u64, Relaxed);
    }

    pub(super) fn count_panics(&self, panics: u64) {
        if panics > 0 {
            self.panics.fetch_add(panics, Relaxed);
        }
    }

    /// Copies the figures of `machine`, and tells `changes` of a new scope, map or layout.
    pub(super) fn publish(
        &self,
        machine: &KvStateMachine,
        removed_keys: RemovalCounts,
        changes: &Notify,
    ) {
        let store = machine.store();
        let mut details = self.details.lock();
        details.store_stats.update(store, removed_keys);
        if details.presence != *machine.presence() {
            details.presence.clone_from(machine.presence());
        }
        details.database_bytes = Default::default();
        for (bytes, database) in details.database_bytes.iter_mut().zip(store.used_databases()) {
            *bytes = database.bytes();
        }
        // A replica that is created again begins with an empty store.
        let mut has_changed = false;
        if !store.placement().is_default() || !details.placement.is_default() {
            has_changed = details.update_placement(store);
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
        drop(details);
        let participant = machine.participant();
        self.locks.store(participant.locks().len() as u64, Relaxed);
        let wholly_locked = participant.locks().wholly_written().map(|database| 1 << database);
        self.wholly_locked.store(wholly_locked.sum(), Relaxed);
        self.has_needs.store(participant.has_needs(), Relaxed);
        self.has_transactions.store(!participant.is_idle(), Relaxed);
        if self.lock_queue.is_used() {
            self.lock_queue.update(participant, machine.log_time_ms());
        }
        if has_changed {
            changes.notify();
        }
    }
}
