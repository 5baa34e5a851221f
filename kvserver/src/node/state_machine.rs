//! Adapts the state machine to Raft, and publishes its gauges to other tasks.

use std::io::{self, Read};
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_fiber::offload_if;
use squall_kvserver_core::command::{self, Batch, LONG_COST, Random, flag};
use squall_kvserver_core::state_machine::{
    ApplyError, BatchOutcome, Entry, KvStateMachine, LogPosition, MachineOptions, MachineStats,
    Observer, Presence, RemovalCounts, Stop,
};
use squall_kvserver_core::store::Setting;
use squall_raft::core::types::{Index, Term};
use squall_raft::group::{SnapshotView, StateMachine};

use super::check::Checks;
use super::traces::Traces;
use crate::change_feed::ChangeFeed;
use crate::frontend::{ApplyObserver, StoreStats};
use crate::lock;

/// The interval of log lines while a snapshot loads.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Returning less memory is not worth the pause of the allocator.
const RETURNED_BYTES_MIN: u64 = 4 << 20;

/// A script pauses by itself if it takes much longer than this.
const SCRIPT_COST: usize = 64;

/// A linearizable read of several commands, as of the reader's time.
#[derive(Default)]
pub(super) struct Query {
    /// An expiry that is not in the log must not be shown; see [`Output::needs_tick`].
    pub is_strict: bool,
    pub now_ms: u64,
    /// Bounds the arguments of the commands of scripts.
    pub value_bytes_max: u64,
    pub commands: Arc<Batch>,
}

/// The result of an entry or a read. `index` is 0 for reads.
pub(super) struct Output {
    pub index: Index,
    /// The read was not executed: log time must first reach the reader's time.
    pub needs_tick: bool,
    pub result: Result<BatchOutcome, ApplyError>,
}

/// Figures that the applier publishes after each entry.
#[derive(Debug, Default)]
pub(super) struct Gauges {
    keys: AtomicU64,
    expiring_keys: AtomicU64,
    store_bytes: AtomicU64,
    /// With scripts and functions.
    counted_bytes: AtomicU64,
    /// The highest `counted_bytes` since memory was last returned to the system.
    unreturned_bytes: AtomicU64,
    sessions: AtomicU64,
    log_time_ms: AtomicU64,
    level: AtomicU32,
    skew_ms: AtomicI64,
    /// The log time at which a tick is due; `u64::MAX` for never.
    tick_due_ms: AtomicU64,
    /// The setting `maxmemory`.
    memory_bytes_max: AtomicU64,
    /// Commands that have panicked since the start.
    panics: AtomicU64,
    details: Mutex<Details>,
    pub checks: Arc<Checks>,
}

#[derive(Debug, Default)]
struct Details {
    figures: StoreStats,
    presence: Presence,
}

impl Gauges {
    pub fn store_stats(&self) -> StoreStats {
        lock(&self.details).figures
    }

    /// Returns the nodes with blocked clients, and the term in which they were last checked.
    pub fn presence(&self) -> Presence {
        lock(&self.details).presence.clone()
    }

    pub fn memory_bytes_max(&self) -> u64 {
        self.memory_bytes_max.load(Ordering::Relaxed)
    }

    pub fn stats(&self) -> MachineStats {
        MachineStats {
            keys: self.keys.load(Ordering::Relaxed),
            expiring_keys: self.expiring_keys.load(Ordering::Relaxed),
            store_bytes: self.store_bytes.load(Ordering::Relaxed),
            sessions: self.sessions.load(Ordering::Relaxed),
            log_time_ms: self.log_time_ms.load(Ordering::Relaxed),
            level: self.level(),
        }
    }

    /// Returns the cluster's feature level.
    pub fn level(&self) -> u32 {
        self.level.load(Ordering::Relaxed)
    }

    /// Returns log time minus Unix time.
    pub fn skew_ms(&self) -> i64 {
        self.skew_ms.load(Ordering::Relaxed)
    }

    pub fn panics(&self) -> u64 {
        self.panics.load(Ordering::Relaxed)
    }

    pub fn store_bytes(&self) -> u64 {
        self.store_bytes.load(Ordering::Relaxed)
    }

    /// Returns the size that the limits on memory apply to.
    pub fn counted_bytes(&self) -> u64 {
        self.counted_bytes.load(Ordering::Relaxed)
    }

    /// Whether the store has freed enough to return memory to the system, which the caller does.
    pub fn take_shrinkage(&self) -> bool {
        let (bytes, peak) = (self.counted_bytes(), self.unreturned_bytes.load(Ordering::Relaxed));
        let has_shrunk = peak.saturating_sub(bytes) >= RETURNED_BYTES_MIN.max(peak / 8)
            && !self.store_stats().has_cleared;
        if has_shrunk {
            self.unreturned_bytes.store(bytes, Ordering::Relaxed);
        }
        has_shrunk
    }

    /// Whether expired or cleared keys wait to be removed by an entry.
    pub fn is_tick_due(&self, now_ms: u64) -> bool {
        self.tick_due_ms.load(Ordering::Relaxed) <= now_ms
    }

    fn publish(&self, machine: &KvStateMachine, removed_keys: RemovalCounts) {
        let store = machine.store();
        let Details { figures, presence } = &mut *lock(&self.details);
        figures.update(store, removed_keys);
        if presence != machine.presence() {
            presence.clone_from(machine.presence());
        }
        self.memory_bytes_max
            .store(store.settings().get(Setting::MemoryBytesMax), Ordering::Relaxed);
        let stats = machine.stored_stats();
        self.skew_ms.store(machine.skew_ms(), Ordering::Relaxed);
        self.keys.store(stats.keys, Ordering::Relaxed);
        self.expiring_keys.store(stats.expiring_keys, Ordering::Relaxed);
        self.store_bytes.store(stats.store_bytes, Ordering::Relaxed);
        let counted_bytes = store.counted_bytes();
        self.counted_bytes.store(counted_bytes, Ordering::Relaxed);
        if counted_bytes > self.unreturned_bytes.load(Ordering::Relaxed) {
            self.unreturned_bytes.store(counted_bytes, Ordering::Relaxed);
        }
        self.sessions.store(stats.sessions, Ordering::Relaxed);
        self.log_time_ms.store(stats.log_time_ms, Ordering::Relaxed);
        self.level.store(stats.level, Ordering::Relaxed);
        self.tick_due_ms.store(machine.tick_due_ms().unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

/// Implements Raft's [`StateMachine`] for a [`KvStateMachine`]. The observer is a type parameter,
/// so that its calls are direct.
pub(super) struct ReplicatedMachine<O = ApplyObserver> {
    machine: KvStateMachine,
    gauges: Arc<Gauges>,
    change_feed: Arc<ChangeFeed>,
    /// The highest feature level that this node supports.
    level_max: u32,
    traces: Arc<Traces>,
    /// The cost of the commands since other fibers last ran.
    spent: usize,
    observer: O,
    /// For reads, which need not agree with other nodes.
    random: Random,
}

impl<O: Observer> ReplicatedMachine<O> {
    pub fn new(
        options: MachineOptions,
        level_max: u32,
        gauges: Arc<Gauges>,
        change_feed: Arc<ChangeFeed>,
        traces: Arc<Traces>,
        observer: O,
        seed: u64,
    ) -> Self {
        let machine = KvStateMachine::new(options);
        gauges.publish(&machine, RemovalCounts::default());
        Self {
            machine,
            gauges,
            change_feed,
            level_max,
            traces,
            spent: 0,
            random: Random(seed),
            observer,
        }
    }

    /// Runs commands of this cost so that consensus does not wait for them.
    fn run<R: Send>(&mut self, cost: usize, commands: impl FnOnce(&mut Self) -> R + Send) -> R {
        self.spent = self.spent.saturating_add(cost);
        if self.spent >= LONG_COST {
            self.spent = 0;
            std::thread::yield_now();
        }
        let result = offload_if(cost >= LONG_COST, || commands(self));
        if let panics @ 1.. = self.machine.store().take_panics() {
            self.gauges.panics.fetch_add(panics, Ordering::Relaxed);
        }
        result
    }

    fn query_scripts(&mut self, query: Query) -> Output {
        let Query { is_strict, now_ms, value_bytes_max, commands } = query;
        // Lua needs this fiber's stack.
        self.run((commands.cost() + SCRIPT_COST).min(LONG_COST - 1), |this| {
            let (context, seed) =
                (command::Context { now_ms, value_bytes_max }, this.random.next_u64());
            let ran = this.machine.query_scripts(context, &commands, seed, Some(&this.observer));
            if !matches!(ran.outcome.stop, Some(Stop::NeedsLog(_))) {
                this.observer.scripts_read(commands.caller.as_deref(), this.machine.store());
            }
            if !commands.is_untouching {
                this.observer.keys_used(&commands.calls, this.machine.store());
            }
            let needs_tick = is_strict && ran.shows_unlogged_expiry;
            Output { index: 0, needs_tick, result: Ok(ran.outcome) }
        })
    }

    /// Fails if the cluster's feature level is above this node's.
    fn check_level(&self) -> io::Result<()> {
        let level = self.machine.level();
        if level <= self.level_max {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the cluster uses features of level {level}, and this node has those up to {}: start \
             a newer release, and set no lower feature_level_max",
            self.level_max
        )))
    }
}

impl<O: Observer + 'static> StateMachine for ReplicatedMachine<O> {
    type Query = Query;
    type Output = Output;

    fn stack_bytes() -> usize {
        2 * squall_script::STACK_BYTES_MIN
    }

    fn expect<'a>(&mut self, commands: impl Iterator<Item = &'a Bytes>) {
        self.machine
            .prefetch_entries(commands.filter(|entry| !command::is_large_message(entry.len())));
    }

    fn expect_queries<'a>(&mut self, queries: impl Iterator<Item = &'a Query>) {
        self.machine.prefetch_reads(queries.map(|query| &*query.commands));
    }

    fn apply(&mut self, index: Index, term: Term, command: &Bytes) -> io::Result<Output> {
        let is_large = command::is_large_message(command.len());
        let entry = offload_if(is_large, || Entry::decode(command)).map_err(io::Error::other)?;
        let (level, mut cost) = (self.machine.level(), 1 + entry.proposal.commands.cost());
        if entry.proposal.commands.has(flag::LUA) {
            // Lua needs this fiber's stack.
            cost = (cost + SCRIPT_COST).min(LONG_COST - 1);
        }
        let caller = entry.proposal.commands.caller.clone();
        let result = self.run(cost, move |this| {
            let result =
                this.machine.apply_entry(&entry, LogPosition { index, term }, Some(&this.observer));
            this.observer.keys_used(&entry.proposal.commands.calls, this.machine.store());
            result
        });

        let notifications = self.machine.take_notifications();
        self.observer.entry_applied(index, caller.as_deref(), notifications, self.machine.store());
        self.machine.flush_changes(|changes| self.change_feed.record_borrowed(changes.iter()));
        let removed_keys = self.machine.take_removal_counts();
        self.check_level()?;
        if self.machine.level() > level {
            log::info!(
                "every member has the features of level {}; they are used from now on",
                self.machine.level()
            );
        }
        if let Some(number) = self.machine.take_check() {
            self.gauges.checks.start(number, index, self.machine.level(), self.machine.view());
        }
        self.gauges.publish(&self.machine, removed_keys);
        if let Some(trace) = self.machine.trace() {
            self.traces.applied(trace, index);
        }
        Ok(Output { index, needs_tick: false, result })
    }

    fn query(&mut self, query: Query) -> Output {
        if query.commands.has(flag::LUA) {
            return self.query_scripts(query);
        }
        let Query { is_strict, now_ms, commands, .. } = query;
        self.run(1 + commands.cost(), |this| {
            // Also for a read that the leader then serves, from a state that is no older.
            this.observer.reads_starting(&commands);
            let needs_tick = is_strict && this.machine.shows_unlogged_expiry(now_ms, &commands);
            let outcome = if needs_tick {
                BatchOutcome::default()
            } else {
                this.machine.query_batch(now_ms, &commands, &mut this.random)
            };
            if !commands.is_untouching {
                this.observer.keys_used(&commands.calls, this.machine.store());
            }
            Output { index: 0, needs_tick, result: Ok(outcome) }
        })
    }

    fn snapshot(&mut self) -> Box<dyn SnapshotView> {
        Box::new(self.machine.view())
    }

    fn restore(&mut self, content: &mut dyn Read) -> io::Result<()> {
        let mut content =
            ProgressLog { content, bytes: 0, started: Instant::now(), logged_at: Instant::now() };
        self.machine.restore(&mut content).map_err(io::Error::other)?;
        let (keys, mib, took) =
            (self.machine.stats(0).keys, content.bytes >> 20, content.started.elapsed());
        log::info!(
            "loaded {keys} keys from a snapshot of {mib} MiB in {}",
            squall_hook::Rounded(took)
        );
        self.check_level()?;
        self.gauges.publish(&self.machine, RemovalCounts::default());
        self.observer.state_restored(self.machine.store());
        self.change_feed.restart(self.machine.revision());
        Ok(())
    }
}

/// Logs the progress of a long read.
struct ProgressLog<'a> {
    content: &'a mut dyn Read,
    bytes: u64,
    started: Instant,
    logged_at: Instant,
}

impl Read for ProgressLog<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.content.read(out)?;
        self.bytes += count as u64;
        if self.logged_at.elapsed() >= PROGRESS_INTERVAL {
            self.logged_at = Instant::now();
            log::info!("loading a snapshot: {} MiB so far", self.bytes >> 20);
        }
        Ok(count)
    }
}
