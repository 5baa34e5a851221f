//! Adapts the state machine to Raft. Only the applier runs this code.
//!
//! After each entry it passes on what the entry has produced: to the front end, the change feed
//! and the gauges. It also keeps long commands from delaying consensus.

use std::any::Any;
use std::borrow::Borrow;
use std::io::{self, Read};
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_fiber::offload_if;
use squall_hook::Rounded;
use squall_kvserver_core::command::{self, Batch, DraftRequest, LONG_COST, Random, flag};
use squall_kvserver_core::state_machine::{
    ApplyError, BatchOutcome, EncodedBundle, Entry, KvStateMachine, LogPosition, Observer,
    ProposalError, RemovalCounts, SplitResult, Stop,
};
use squall_kvserver_core::store::{ColdValue, SnapshotError, Unreadable};
use squall_kvserver_frontend::change_feed::ChangeFeed;
use squall_kvserver_frontend::{ApplyObserver, MovableTask, TaskKind, Workers};
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::{Index, Term};
use squall_raft::group::{FileBacked, GroupHandle, SnapshotView, StateMachine, StateSize};
use squall_raft::snapshot::StateFile;

use super::gauges::Gauges;
use super::saving::{Saving, SiteProbe};
use super::tier::{ReplicaTier, SpillPlace, TierSlot};
use super::traces::Traces;
use crate::node::notify::Notify;
use crate::node::oneshot;

/// The interval of log lines while a snapshot loads.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The load of a snapshot offers its core to other threads this often.
const YIELD_BYTES: u64 = 128 << 10;
/// The cost of a batch beyond the cost of its calls.
const BATCH_COST: usize = 1;
/// A script pauses by itself if it takes much longer than this.
const SCRIPT_COST: usize = 64;
/// Requests per prefetch: enough to overlap cache misses, few enough to stay in the cache.
const PREFETCHED_MAX: usize = 16;

pub(crate) type RaftGroup = GroupHandle<ReplicatedMachine>;

/// Stops the group, which may have stopped already.
pub(crate) fn stop_group(group: &RaftGroup) {
    if let Err(error) = group.shutdown() {
        log::debug!("the group had stopped before: {error}");
    }
}

/// Runs `work` on the applier, between two entries and on whatever state that has. It must be
/// short, and must not change replicated state. Returns `None` if the group has stopped.
///
/// # Blocking
/// Until the applier has run it.
pub(crate) fn visit<R: Send + 'static>(
    group: &RaftGroup,
    work: impl FnOnce(&mut KvStateMachine) -> R + Send + Sync + 'static,
) -> Option<R> {
    visit_at(group, 0, work).wait()
}

/// As [`visit`], once the entry at `index` is applied, and without the wait.
pub(in crate::node) fn visit_at<R: Send + 'static>(
    group: &RaftGroup,
    index: Index,
    work: impl FnOnce(&mut KvStateMachine) -> R + Send + Sync + 'static,
) -> oneshot::Receiver<R> {
    let (sender, result) = oneshot::pair();
    let visitor: Visitor = Box::new(move |machine| sender.send(work(machine)));
    group.read_at(index, Query { visitor: Some(visitor), ..Query::barrier() }, drop);
    result
}

type Visitor = Box<dyn FnOnce(&mut KvStateMachine) + Send + Sync>;

/// The requests of an entry, as the leader has them before it encodes them.
pub(crate) type Parsed = Vec<Entry<Arc<Batch>>>;

/// The linearizable reads of one or more clients, as of the reader's time.
#[derive(Default)]
pub(crate) struct Query {
    pub now_ms: u64,
    /// Bounds the arguments of the commands of scripts.
    pub value_bytes_max: u64,
    pub batches: Vec<Arc<Batch>>,
    /// The applier reads cold values itself; see [`Unserved::Cold`].
    pub waits_for_disk: bool,
    /// The sender has failed to read a cold value of this replica.
    pub reports_damage: bool,
    /// See [`visit`].
    pub visitor: Option<Visitor>,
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
    /// One result for each request. A bundle has results only on the node that has proposed it.
    pub results: Vec<Served>,
    _requests: Spent,
}

/// The requests that have run. They return to their worker, which has their memory in its cache,
/// and frees it.
#[allow(dead_code, reason = "only the drop uses the fields")]
enum Spent {
    None,
    Writes(Parsed),
    Reads(Vec<Arc<Batch>>),
}

pub(crate) type Served = Result<BatchOutcome, Unserved>;

/// Why the commands of a request have not run.
pub(crate) enum Unserved {
    /// A read would show an expiry that is not in the log, which a write in flight may prevent.
    NeedsTick,
    /// A read's task must fetch values from the disk, and repeat the read.
    Cold(Box<ColdRead>),
    /// A read needs a cold value that is damaged.
    Unreadable,
    Skipped(ApplyError),
}

/// The values that a read lacks, and the fields of its [`Query`].
pub(crate) struct ColdRead {
    pub values: Vec<ColdValue>,
    pub now_ms: u64,
    pub value_bytes_max: u64,
}

/// Where the applier passes on what entries produce, apart from the front end.
pub(crate) struct Outlets {
    pub gauges: Arc<Gauges>,
    pub change_feed: Arc<ChangeFeed>,
    pub traces: Arc<Traces>,
    pub split_results: mpsc::Sender<SplitResult>,
    pub changes: Arc<Notify>,
    pub site: SiteProbe,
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
    split_results: mpsc::Sender<SplitResult>,
    changes: Arc<Notify>,
    site: SiteProbe,
    /// The cost of the commands since other fibers last ran. Below [`LONG_COST`].
    spent: usize,
    observer: O,
    /// Random numbers for reads, which need not agree with other nodes.
    random: Random,
    node_tier: TierSlot,
    spill_place: SpillPlace,
    /// Invariant: present exactly if the store has a tier.
    tier: Option<Box<ReplicaTier>>,
    /// A write has lacked a cold value. Nothing of this state may leave it from then on.
    is_broken: bool,
    /// `None` if the applier stays on the main worker.
    workers: Option<(Arc<Workers>, MovableTask)>,
}

impl<O: Observer> ReplicatedMachine<O> {
    /// `machine` is empty, or the child of a split.
    pub fn new(
        machine: KvStateMachine,
        level_max: u32,
        outlets: Outlets,
        observer: O,
        seed: u64,
    ) -> Self {
        let Outlets { gauges, change_feed, traces, split_results, changes, site } = outlets;
        *gauges.saved_needs.lock() = machine.participant().needs().collect();
        gauges.publish(&machine, RemovalCounts::default(), &changes);
        change_feed.restart(machine.revision());
        Self {
            machine,
            gauges,
            change_feed,
            level_max,
            traces,
            split_results,
            changes,
            site,
            spent: 0,
            random: Random(seed),
            observer,
            node_tier: TierSlot::default(),
            spill_place: SpillPlace::default(),
            tier: None,
            is_broken: false,
            workers: None,
        }
    }

    /// Lets the values leave memory once the node has a tier.
    pub fn with_tier(mut self, node_tier: TierSlot, spill_place: SpillPlace) -> Self {
        (self.node_tier, self.spill_place) = (node_tier, spill_place);
        self.adopt_tier();
        self
    }

    /// Lets the applier move to the `workers` that the node has in use.
    pub fn following(mut self, workers: Option<Arc<Workers>>) -> Self {
        self.workers = workers.map(|workers| (workers, MovableTask::new(TaskKind::Applier)));
        self
    }

    #[inline]
    fn follow_workers(&mut self) {
        if let Some((workers, task)) = &mut self.workers {
            workers.follow(task);
        }
    }

    /// Begins to use the node's tier, if there is one. That visits all records of the store.
    #[cold]
    fn adopt_tier(&mut self) {
        let Some(tier) = self.node_tier.get().cloned() else { return };
        let store = self.machine.store_mut();
        if !store.has_tier() {
            offload_if(store.stored_len() >= LONG_COST, || store.enable_tier(tier.rule()));
        }
        self.tier = Some(Box::new(ReplicaTier::new(tier, self.spill_place.clone())));
        self.in_tier(|_, _| ());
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

    /// Has `apply` run the requests of the entry at `index`, and then publishes their effects.
    fn apply_entry(
        &mut self,
        index: Index,
        entry: &Bytes,
        apply: impl FnOnce(&mut Self) -> Result<Vec<Served>, ProposalError>,
    ) -> io::Result<Output> {
        let level_before = self.machine.level();
        let results = apply(self).map_err(io::Error::other)?;
        if let Some(tier) = &self.tier {
            tier.count_entry(entry);
            if self.is_broken {
                return Err(Unreadable.into());
            }
        }
        self.observer.entry_applied(index, self.machine.store());
        let removed_keys = self.machine.take_removal_counts();
        self.check_level()?;
        if self.machine.level() > level_before {
            log::info!(
                "every member has the features of level {}; they are used from now on",
                self.machine.level()
            );
        }
        if self.machine.take_skip() {
            self.change_feed.restart(self.machine.revision());
        }
        if let Some(number) = self.machine.take_check() {
            self.gauges.checks.start(number, index, self.machine.level(), self.machine.view());
        }
        if let Some(split_result) = self.machine.take_split_result() {
            self.gauges.has_unsaved_children.store(true, Relaxed);
            self.tier.iter_mut().for_each(|tier| tier.pass_files_on());
            // Only a node that stops has no replica manager. Its next start applies the seal again.
            let _ = self.split_results.send(split_result);
            self.changes.notify();
        }
        self.gauges.publish(&self.machine, removed_keys, &self.changes);
        if let Some(trace) = self.machine.trace() {
            self.traces.applied(trace, index);
        }
        Ok(Output { index, results, _requests: Spent::None })
    }

    fn apply_encoded(
        &mut self,
        position: LogPosition,
        entry: &Bytes,
    ) -> Result<Vec<Served>, ProposalError> {
        if let Some(mut bundle) = EncodedBundle::of(entry)? {
            self.machine.prefetch_bundle(&bundle);
            while let Some(request) = bundle.next().transpose()? {
                drop(self.apply_request(position, &request));
                bundle.recycle(request);
            }
            // The node that waits for a bundle applies it as parsed.
            return Ok(Vec::new());
        }
        let request = offload_if(command::is_large_message(entry.len()), || Entry::decode(entry))?;
        let result = self.apply_request(position, &request);
        offload_if(request.batch().cost() >= LONG_COST, || drop(request));
        Ok(vec![result])
    }

    fn apply_bundle(&mut self, position: LogPosition, requests: &Parsed) -> Vec<Served> {
        let mut results = Vec::with_capacity(requests.len());
        for next in requests.chunks(PREFETCHED_MAX) {
            // `expect` has covered a single request.
            if requests.len() > 1 {
                self.machine.prefetch_batches(next.iter().map(Entry::batch));
            }
            results.extend(next.iter().map(|request| self.apply_request(position, request)));
        }
        results
    }

    fn apply_request<B: Borrow<Batch> + Sync>(
        &mut self,
        position: LogPosition,
        request: &Entry<B>,
    ) -> Served {
        let batch = request.batch();
        let result = self.run(cost(batch), |this| {
            let result = this.machine.apply_entry(request, position, Some(&this.observer));
            this.observer.keys_used(&batch.calls, this.machine.store());
            result
        });
        if self.tier.is_some() && self.has_broken() {
            return Err(Unserved::Unreadable);
        }
        let notifications = self.machine.take_notifications();
        let caller = batch.caller.as_deref();
        self.observer.request_applied(position.index, caller, notifications, self.machine.store());
        self.machine.flush_changes(|changes| self.change_feed.record_borrowed(changes.iter()));
        result.map_err(Unserved::Skipped)
    }

    #[inline(never)]
    fn has_broken(&mut self) -> bool {
        let has_failed = self.machine.store().take_tier_failure().is_err();
        self.is_broken |= has_failed && !planted(Bug::UnreadableValueSkipped);
        self.is_broken
    }

    /// Runs one batch of `query` on a store with a tier, unless it would wait for the disk.
    #[inline(never)]
    fn read_unless_cold(&mut self, query: &Query, batch: &Batch) -> Served {
        let Query { now_ms, value_bytes_max, waits_for_disk, .. } = *query;
        if !waits_for_disk {
            let values = self.run(cost(batch), |this| this.machine.cold_values_of_read(batch));
            if !values.is_empty() {
                let read = ColdRead { values, now_ms, value_bytes_max };
                return Err(Unserved::Cold(read.into()));
            }
        }
        let served = self.read(query, batch);
        if self.machine.store().take_tier_failure().is_ok() {
            return served;
        }
        self.in_tier(|tier, _| tier.note_damage());
        Err(Unserved::Unreadable)
    }

    /// Runs one batch of `query`.
    #[inline(always)] // Each read passes here.
    fn read(&mut self, query: &Query, batch: &Batch) -> Served {
        self.run(cost(batch), |this| {
            let served = if DraftRequest::precedes(batch) {
                Ok(this.machine.query_draft(batch, query.value_bytes_max))
            } else if batch.has(flag::LUA) {
                this.read_with_scripts(query, batch)
            } else {
                this.read_without_scripts(query, batch)
            };
            if !batch.is_untouching {
                this.observer.keys_used(&batch.calls, this.machine.store());
            }
            served
        })
    }

    fn read_without_scripts(&mut self, query: &Query, batch: &Batch) -> Served {
        // Also for a read that the leader then serves, from a state that is no older.
        self.observer.reads_starting(batch);
        let now_ms = match self.machine.admit_reads(query.now_ms, batch) {
            ControlFlow::Continue(now_ms) => now_ms,
            ControlFlow::Break(outcome) => return Ok(outcome),
        };
        if self.machine.shows_unlogged_expiry(now_ms, batch) {
            return Err(Unserved::NeedsTick);
        }
        Ok(match self.tier {
            Some(_) => self.machine.query_warming(now_ms, batch, &mut self.random),
            None => self.machine.query_batch(now_ms, batch, &mut self.random),
        })
    }

    fn read_with_scripts(&mut self, query: &Query, batch: &Batch) -> Served {
        let Query { now_ms, value_bytes_max, .. } = *query;
        let context = command::Context { now_ms, value_bytes_max };
        let seed = self.random.next_u64();
        let ran = self.machine.query_scripts(context, batch, seed, Some(&self.observer));
        if !matches!(ran.outcome.stop, Some(Stop::NeedsLog(_))) {
            self.observer.scripts_read(batch.caller.as_deref(), self.machine.store());
        }
        if ran.shows_unlogged_expiry {
            return Err(Unserved::NeedsTick);
        }
        Ok(ran.outcome)
    }

    /// Has `restore` replace the state by `content`, and then publishes the new one.
    fn load(
        &mut self,
        content: &mut dyn Read,
        restore: impl FnOnce(&mut Self, &mut dyn Read) -> Result<(), SnapshotError>,
    ) -> io::Result<()> {
        let started = Instant::now();
        let mut content = ProgressLog { content, bytes: 0, logged_at: Instant::now() };
        restore(self, &mut content).map_err(io::Error::other)?;
        let keys = self.machine.stats(0).keys;
        let took = Rounded(started.elapsed());
        log::info!("loaded {keys} keys from a snapshot of {} MiB in {took}", content.mib());
        self.check_level()?;
        self.gauges.publish(&self.machine, RemovalCounts::default(), &self.changes);
        *self.gauges.saved_needs.lock() = self.machine.participant().needs().collect();
        self.observer.state_restored(self.machine.store());
        self.change_feed.restart(self.machine.revision());
        Ok(())
    }

    /// Runs `work` on the tier, and then publishes its state.
    fn in_tier<R>(&mut self, work: impl FnOnce(&mut ReplicaTier, &mut KvStateMachine) -> R) -> R {
        let tier = self.tier.as_mut().expect("only a machine with a tier is backed by files");
        let result = work(tier, &mut self.machine);
        let state = tier.report(&self.machine);
        *self.gauges.tier.lock() = state;
        result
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
        self.follow_workers();
        let small = commands.filter(|entry| !command::is_large_message(entry.len()));
        match self.tier {
            Some(_) => self.in_tier(|tier, machine| {
                tier.make_room(machine);
                tier.fetch_for(machine, small);
            }),
            None => self.machine.prefetch_entries(small),
        }
    }

    fn expect_queries<'a>(&mut self, queries: impl Iterator<Item = &'a Query>) {
        let single = queries.filter_map(|query| match &query.batches[..] {
            [batch] => Some(&**batch),
            _ => None,
        });
        self.machine.prefetch_batches(single);
    }

    fn apply(&mut self, index: Index, term: Term, command: &Bytes) -> io::Result<Output> {
        self.apply_entry(index, command, |this| {
            this.apply_encoded(LogPosition { index, term }, command)
        })
    }

    fn apply_parsed(
        &mut self,
        index: Index,
        term: Term,
        command: &Bytes,
        parsed: Box<dyn Any + Send>,
    ) -> io::Result<Output> {
        let requests = parsed.downcast::<Parsed>().expect("the leader proposes no other type");
        let output = self.apply_entry(index, command, |this| {
            Ok(this.apply_bundle(LogPosition { index, term }, &requests))
        })?;
        Ok(Output { _requests: Spent::Writes(*requests), ..output })
    }

    fn query(&mut self, query: Query) -> Output {
        if !query.batches.is_empty() {
            self.follow_workers();
            self.gauges.count_reads(query.batches.iter().map(|batch| batch.calls.len()).sum());
        }
        let mut results = Vec::with_capacity(query.batches.len());
        for next in query.batches.chunks(PREFETCHED_MAX) {
            // `expect_queries` has covered a single batch.
            if query.batches.len() > 1 {
                self.machine.prefetch_batches(next.iter().map(Arc::as_ref));
            }
            results.extend(next.iter().map(|batch| match self.tier {
                Some(_) => self.read_unless_cold(&query, batch),
                None => self.read(&query, batch),
            }));
        }
        if query.reports_damage {
            self.in_tier(|tier, _| tier.note_damage());
        }
        if let Some(visitor) = query.visitor {
            visitor(&mut self.machine);
        }
        Output { index: 0, results, _requests: Spent::Reads(query.batches) }
    }

    fn may_snapshot(&self) -> bool {
        !self.gauges.has_unsaved_children.load(Relaxed) || planted(Bug::SealCompactedEarly)
    }

    fn snapshot(&mut self) -> Box<dyn SnapshotView> {
        Box::new(self.machine.view())
    }

    fn before_save(&mut self, view: Box<dyn SnapshotView>) -> Box<dyn SnapshotView> {
        let needs = Vec::from_iter(self.machine.participant().needs());
        if needs.is_empty() {
            return view;
        }
        let (site, gauges) = (self.site.clone(), self.gauges.clone());
        Box::new(Saving { view, needs, taken_at: Instant::now(), site, gauges })
    }

    fn restore(&mut self, content: &mut dyn Read) -> io::Result<()> {
        self.load(content, |this, content| this.machine.restore(content))
    }

    fn size(&self) -> StateSize {
        let spilled_bytes = self.tier.as_ref().map_or(0, |tier| tier.spilled_bytes());
        StateSize { bytes: self.gauges.store_bytes(), spilled_bytes }
    }

    fn file_backed(&mut self) -> Option<&mut dyn FileBacked> {
        if self.tier.is_none() && self.node_tier.get().is_some() {
            self.adopt_tier();
        }
        if self.tier.is_some() { Some(self) } else { None }
    }
}

impl<O: Observer> FileBacked for ReplicatedMachine<O> {
    fn is_adopting(&self) -> bool {
        self.machine.store().is_relocating()
    }

    fn view_to_save(&mut self) -> Box<dyn SnapshotView> {
        self.in_tier(ReplicaTier::view_to_save)
    }

    fn saved(&mut self, file: Option<StateFile>) {
        self.in_tier(|tier, machine| tier.saved(machine, file));
    }

    fn discard(&mut self) {
        // A waiting check would keep the keys of the old state in memory.
        self.gauges.checks.skip_periodic();
        self.in_tier(ReplicaTier::discard);
    }

    fn restore_from(&mut self, content: &mut dyn Read, file: StateFile) -> io::Result<()> {
        self.load(content, |this, content| {
            this.in_tier(|tier, machine| tier.restore(machine, content, file))
        })
    }

    fn tidy(&mut self) -> bool {
        self.in_tier(ReplicaTier::tidy)
    }

    fn is_full(&self) -> bool {
        self.tier.as_ref().is_some_and(|tier| tier.is_full())
    }
}

fn cost(batch: &Batch) -> usize {
    let cost = BATCH_COST + batch.cost();
    // Scripts stay below the cost from which work moves to another thread: Lua needs the applier's
    // stack.
    if batch.has(flag::LUA) { (cost + SCRIPT_COST).min(LONG_COST - 1) } else { cost }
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
        let before = self.bytes;
        self.bytes += count as u64;
        if before / YIELD_BYTES != self.bytes / YIELD_BYTES {
            // A worker that shares the core would otherwise wait for a whole time slice.
            std::thread::yield_now();
        }
        if self.logged_at.elapsed() >= PROGRESS_INTERVAL {
            self.logged_at = Instant::now();
            log::info!("loading a snapshot: {} MiB so far", self.mib());
        }
        Ok(count)
    }
}
