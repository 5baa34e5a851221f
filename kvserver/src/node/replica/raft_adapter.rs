//! Adapts the state machine to Raft. Only the applier runs this code.
//!
//! After each entry it passes on what the entry has produced: to the front end, the change feed
//! and the gauges. It also keeps long commands from delaying consensus.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_fiber::offload_if;
use squall_hook::Rounded;
use squall_kvserver_core::command::{self, Batch, LONG_COST, Random, flag};
use squall_kvserver_core::state_machine::{
    ApplyError, BatchOutcome, Entry, KvStateMachine, LogPosition, MachineOptions, Observer,
    RemovalCounts, Stop,
};
use squall_kvserver_core::store::export::ExportView;
use squall_raft::core::types::{Index, Term};
use squall_raft::group::{GroupHandle, SnapshotView, StateMachine};

use super::gauges::Gauges;
use super::traces::Traces;
use crate::change_feed::ChangeFeed;
use crate::frontend::ApplyObserver;

/// The interval of log lines while a snapshot loads.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The cost of a batch beyond that of its calls.
const BATCH_COST: usize = 1;
/// A script pauses by itself if it takes much longer than this.
const SCRIPT_COST: usize = 64;

pub(crate) type RaftGroup = GroupHandle<ReplicatedMachine>;

/// Stops the group, which may have stopped already.
pub(crate) fn stop_group(group: &RaftGroup) {
    if let Err(error) = group.shutdown() {
        log::debug!("the group had stopped before: {error}");
    }
}

/// A linearizable read of several commands, as of the reader's time.
#[derive(Default)]
pub(crate) struct Query {
    /// An expiry that is not in the log must not be shown; see [`Output::needs_tick`].
    pub is_strict: bool,
    /// Requests [`Output::export_view`].
    pub wants_export_view: bool,
    pub now_ms: u64,
    /// Bounds the arguments of the commands of scripts.
    pub value_bytes_max: u64,
    pub commands: Arc<Batch>,
}

impl Query {
    /// Returns a read without commands. Its end shows that the read index is applied.
    pub fn barrier() -> Self {
        Self::default()
    }
}

/// The result of an entry or a read.
pub(crate) struct Output {
    /// The entry; 0 for a read.
    pub index: Index,
    /// The read was not executed: log time must first reach the reader's time.
    pub needs_tick: bool,
    pub result: Result<BatchOutcome, ApplyError>,
    /// The state that the read has seen.
    pub export_view: Option<Box<ExportView>>,
}

/// Implements Raft's [`StateMachine`] for a [`KvStateMachine`]. The observer is a type parameter,
/// so that its calls are direct.
pub(crate) struct ReplicatedMachine<O = ApplyObserver> {
    machine: KvStateMachine,
    gauges: Arc<Gauges>,
    change_feed: Arc<ChangeFeed>,
    /// The highest feature level that this node supports.
    level_max: u32,
    traces: Arc<Traces>,
    /// The cost of the commands since other fibers last ran. Below [`LONG_COST`].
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
        self.gauges.count_panics(self.machine.store().take_panics());
        result
    }

    fn query_scripts(&mut self, query: Query) -> Output {
        let Query { is_strict, now_ms, value_bytes_max, commands, .. } = query;
        self.run(cost_with_scripts(commands.cost()), |this| {
            let context = command::Context { now_ms, value_bytes_max };
            let seed = this.random.next_u64();
            let ran = this.machine.query_scripts(context, &commands, seed, Some(&this.observer));
            if !matches!(ran.outcome.stop, Some(Stop::NeedsLog(_))) {
                this.observer.scripts_read(commands.caller.as_deref(), this.machine.store());
            }
            if !commands.is_untouching {
                this.observer.keys_used(&commands.calls, this.machine.store());
            }
            let needs_tick = is_strict && ran.shows_unlogged_expiry;
            Output { index: 0, needs_tick, result: Ok(ran.outcome), export_view: None }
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
        let level_before = self.machine.level();
        let mut cost = BATCH_COST + entry.proposal.commands.cost();
        if entry.proposal.commands.has(flag::LUA) {
            cost = cost_with_scripts(cost);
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
        if self.machine.level() > level_before {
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
        Ok(Output { index, needs_tick: false, result, export_view: None })
    }

    fn query(&mut self, query: Query) -> Output {
        if query.commands.has(flag::LUA) {
            return self.query_scripts(query);
        }
        let Query { is_strict, wants_export_view, now_ms, commands, .. } = query;
        self.run(BATCH_COST + commands.cost(), |this| {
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
            let export_view = wants_export_view.then(|| Box::new(this.machine.export_view()));
            Output { index: 0, needs_tick, result: Ok(outcome), export_view }
        })
    }

    fn snapshot(&mut self) -> Box<dyn SnapshotView> {
        Box::new(self.machine.view())
    }

    fn restore(&mut self, content: &mut dyn Read) -> io::Result<()> {
        let started = Instant::now();
        let mut content = ProgressLog { content, bytes: 0, logged_at: Instant::now() };
        self.machine.restore(&mut content).map_err(io::Error::other)?;
        let keys = self.machine.stats(0).keys;
        let took = Rounded(started.elapsed());
        log::info!("loaded {keys} keys from a snapshot of {} MiB in {took}", content.mib());
        self.check_level()?;
        self.gauges.publish(&self.machine, RemovalCounts::default());
        self.observer.state_restored(self.machine.store());
        self.change_feed.restart(self.machine.revision());
        Ok(())
    }
}

/// Stays below the cost from which work moves to another thread: Lua needs the applier's stack.
fn cost_with_scripts(cost: usize) -> usize {
    (cost + SCRIPT_COST).min(LONG_COST - 1)
}

/// Logs the progress of a long read.
struct ProgressLog<'a> {
    content: &'a mut dyn Read,
    bytes: u64,
    logged_at: Instant,
}

impl ProgressLog<'_> {
    fn mib(&self) -> u64 {
        self.bytes >> 20
    }
}

impl Read for ProgressLog<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.content.read(out)?;
        self.bytes += count as u64;
        if self.logged_at.elapsed() >= PROGRESS_INTERVAL {
            self.logged_at = Instant::now();
            log::info!("loading a snapshot: {} MiB so far", self.mib());
        }
        Ok(count)
    }
}
