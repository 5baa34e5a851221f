//! Starts a group, and provides the handle for clients, operators and the transport.

use std::any::Any;
use std::collections::VecDeque;
use std::fs::File;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_fiber::STACK_BYTES_DEFAULT;
use squall_fiber::sync as queue;
use squall_hook::JoinHandle;

use super::GroupConfig;
use super::applier::{Applier, ApplyJob};
use super::disk_space::DiskSpace;
use super::incoming::{Incoming, IncomingError, SnapshotHeader};
use super::lease::Lease;
use super::log_writer::{Batch, Extent, LogWriter, Waiting};
use super::old_entries::{OldEntries, Unread};
use super::raft_loop::{Channels, PendingRead, RaftLoop};
use super::recovery::{self, Restart, Storage};
use super::reply::{
    InFlight, MemberError, Permit, ProposeError, ProposeReply, ReadError, ReadReply,
    TakeSnapshotError,
};
use super::schedule::SnapshotReply;
use super::scrubber::{Damage, Scrubber};
use super::sizes::{DiskPressure, DiskUse, Sizes};
use super::snapshot_worker::SnapshotWorker;
use super::start_options::{MemberName, StartOptions};
use super::traits::{Observer, ReadCheck, RecoveredState, StateMachine, Transport};
use crate::core::types::{Entry, Index, NodeId, SnapshotMeta, Term};
use crate::core::{Body, Fetch, MemberChange, Membership, Message, Raft, Role, SoftState, Status};
use crate::error::RaftError;
use crate::snapshot::{SnapshotError, SnapshotStore};

/// Memory charged per proposal in addition to its command.
const PROPOSAL_OVERHEAD_BYTES: usize = 128;

/// A message to the Raft loop.
pub(super) enum Event<M: StateMachine> {
    Propose {
        command: Bytes,
        reply: ProposeReply<M::Output>,
    },
    Read(PendingRead<M>),
    /// For a read that another node serves.
    ReadIndex(ReadReply<Index>),
    Receive(Message),
    Unreachable(NodeId),
    Unquiesce,
    Campaign,
    /// A reader of committed entries needs those from `first` on.
    Hold {
        reader: u64,
        first: Index,
    },
    ChangeMembers {
        changes: Vec<MemberChange>,
        reply: MemberReply<Arc<Membership>>,
    },
    ReplaceVoters {
        voters: Vec<NodeId>,
        reply: MemberReply<Arc<Membership>>,
    },
    Transfer {
        to: Option<NodeId>,
        reply: MemberReply<NodeId>,
    },
    Status(Sender<GroupStatus>),
    /// This reply and the next come with the last committed entry on disk.
    CommittedEntries {
        after: Option<Index>,
        bytes_max: usize,
        reply: Sender<(CommittedEntries, Index)>,
    },
    LogTail {
        after: Option<Index>,
        bytes_max: usize,
        reply: Sender<(LogTail, Index)>,
    },
    /// From the task that has read old entries for a peer.
    Fetched(Fetch, Result<Vec<Entry>, Box<Unread>>),
    DiskPressure(DiskPressure),
    /// From the log writer: everything up to this write is durable.
    Persisted(u64),
    /// From the log writer: writes wait for space, but the log has a durable snapshot here.
    PersistedBySnapshot(Index),
    TakeSnapshot(SnapshotReply),
    /// A restart would replay the log for too long, or would need the seed.
    SnapshotIsDue,
    /// From the snapshot worker.
    SnapshotTaken(Result<SnapshotMeta, TakeSnapshotError>),
    /// From the transport.
    SnapshotSent {
        to: NodeId,
        ok: bool,
    },
    Damaged(Damage),
    /// The disk lacks `bytes` for the leader's snapshot at `offered`.
    NoSpace {
        offered: Index,
        bytes: u64,
    },
    /// From the log writer: the member's data are gone from the disk.
    Discarded,
    /// A task failed.
    Died(RaftError),
    Shutdown,
}

/// Dropping it signals that the group has stopped.
pub(super) type MemberReply<T> = Sender<Result<T, MemberError>>;

/// State shared by the tasks and handles.
pub(super) struct Shared {
    in_flight: Arc<InFlight>,
    pub applied: AtomicU64,
    pub lease: Lease,
    pub log_disk_bytes: AtomicU64,
    pub sizes: Sizes,
    pub old_entries: OldEntries,
    /// See [`DiskPressure::Exhausted`].
    pub is_disk_exhausted: AtomicBool,
    pub are_snapshots_urgent: AtomicBool,
    /// See [`GroupHandle::hurry_snapshots`].
    pub are_snapshots_hurried: AtomicBool,
    /// Only the log writer changes it.
    pub log_syncs: AtomicU64,
    pub scrubs: AtomicU64,
    pub damaged_files: AtomicU64,
    /// The log writer has discarded the data, and appends nothing until a snapshot is durable.
    pub lacks_snapshot: AtomicBool,
    /// A chunk of a snapshot was stored since this was last reset.
    pub receives_snapshot: AtomicBool,
    pub disk_space: Arc<DiskSpace>,
    observer: Option<(NodeId, Arc<dyn Observer>)>,
    pub name: MemberName,
    /// Aborts long work.
    pub stopping: AtomicBool,
    /// std's lock: a wait in parking_lot's is not deterministic.
    published: Mutex<Published>,
    /// A copy of the published leader, or 0, so that requests take no lock. Set under that lock.
    leader: AtomicU64,
    /// A copy of the published term, as `leader`.
    term: AtomicU64,
    changed: Condvar,
}

#[derive(Clone)]
struct Published {
    soft_state: SoftState,
    /// `Some` when all tasks have ended; contains the error, if any.
    ended: Option<Option<Arc<RaftError>>>,
}

impl Shared {
    fn published(&self) -> MutexGuard<'_, Published> {
        // A panic cannot leave a partial update.
        self.published.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn proposal_bytes(&self) -> usize {
        self.in_flight.bytes()
    }

    /// The read index for reads that started before this call, if the lease holds.
    pub fn index_by_lease(&self) -> Option<Index> {
        // Query the observer before the clock: a later pause does not make the read stale.
        let replaceable =
            self.observer.as_ref().filter(|(node, observer)| observer.may_be_replaced(*node));
        let index = self.lease.read_index();
        if let (Some((node, observer)), Some(_)) = (replaceable, index) {
            observer.lease_is_wrong(*node);
        }
        index
    }

    pub fn publish(&self, soft_state: SoftState) {
        let mut published = self.published();
        published.soft_state = soft_state;
        self.term.store(soft_state.term, Ordering::Release);
        self.leader.store(soft_state.leader.unwrap_or(0), Ordering::Release);
        drop(published);
        self.changed.notify_all();
    }

    fn publish_end(&self, cause: Option<RaftError>) {
        let mut published = self.published();
        let SoftState { term, .. } = published.soft_state;
        published.soft_state = SoftState { role: Role::Follower, leader: None, term };
        self.leader.store(0, Ordering::Release);
        published.ended.get_or_insert(cause.map(Arc::new));
        drop(published);
        self.changed.notify_all();
    }
}

/// The end of a member's log; see [`GroupHandle::log_tail`].
#[derive(Debug, Clone)]
#[non_exhaustive]
#[doc(hidden)]
pub struct LogTail {
    pub last: SnapshotMeta,
    /// `None` if they are compacted.
    pub entries: Option<Vec<Entry>>,
}

/// A group's state, for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// The core's view.
    pub raft: Status,
    /// Size of the log on disk.
    pub log_disk_bytes: u64,
    /// See [`DiskSpace::is_short`].
    pub disk_full: bool,
    /// Size of the pending proposals.
    pub proposal_bytes: usize,
    /// Whether a snapshot is being written.
    pub snapshot_running: bool,
    /// Number of invalid messages from peers.
    pub messages_refused: u64,
}

/// The result of [`GroupHandle::committed_entries`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct CommittedEntries {
    /// The last entry that this member knows to be committed.
    pub committed: Index,
    /// The index before the entries.
    pub after: Index,
    /// The entry at that index, if it is committed and not compacted.
    pub previous: Option<Entry>,
    /// `None` if the first of them is compacted.
    pub entries: Option<Vec<Entry>>,
    /// The first entry that any reader needs; see [`GroupHandle::hold_entries`].
    pub first_held: Option<Index>,
}

/// Starts groups.
pub struct Group;

impl Group {
    /// Recovers or creates a member and starts its tasks.
    ///
    /// # Blocking
    /// Reads the newest snapshot and restores the state machine from it.
    ///
    /// # Errors
    /// `config` is invalid, the data on disk are unusable, or a system call fails.
    pub fn start<M: StateMachine>(
        config: GroupConfig,
        storage: Storage,
        transport: Arc<dyn Transport>,
        machine: M,
    ) -> Result<GroupHandle<M>, RaftError> {
        Self::start_with(config, storage, transport, machine, StartOptions::default())
    }

    /// Like [`start`](Self::start), for one of several groups in a process.
    ///
    /// # Blocking
    /// As `start`.
    ///
    /// # Errors
    /// As `start`.
    pub fn start_with<M: StateMachine>(
        config: GroupConfig,
        storage: Storage,
        transport: Arc<dyn Transport>,
        mut machine: M,
        options: StartOptions,
    ) -> Result<GroupHandle<M>, RaftError> {
        let mut config = config.with_aliases();
        config.validate()?;
        let Storage { mut log, recovered, snapshots } = storage;
        config.raft.incarnation = recovered.incarnation;
        config.raft.joining = config.initial_members.is_empty();
        let id = config.raft.id;
        let initial = &config.initial_members;
        let name = MemberName { id, group: options.group, worker: options.worker };
        let votes_by_incarnation = options.votes_by_incarnation;
        let restart = recovery::restart(
            &mut *log,
            recovered,
            &snapshots,
            &mut machine,
            initial,
            options.clone(),
            id,
        )?;
        let Restart { hard_state, snapshot, members, entries, log_snapshot, vote_floor, .. } =
            restart;
        // No lease can depend on a member that has never responded.
        config.raft.cautious_start &= !(restart.is_seeded && restart.is_new);
        let (old, old_entries) = (log.old_at_open(), OldEntries(log.reader()));
        let first = old.first().or(entries.first().map(Entry::position));
        let first_index = first.map_or(log_snapshot + 1, |first| first.index);
        if let Some(observer) = &config.observer {
            let (incarnation, joining) = (config.raft.incarnation, config.raft.joining);
            let pieces = old_entries.pieces(first_index, old.last().map_or(0, |last| last.index));
            let all = pieces.chain([Ok(entries.clone())]).collect::<Result<Vec<_>, _>>()?.concat();
            observer.reads_old(id, &all[..all.len() - entries.len()]);
            observer.recovers(id, RecoveredState { hard_state, incarnation, joining, vote_floor });
            observer.writes(id, 0, Some(snapshot), &all);
        }
        let raft = config.raft.clone();
        let mut core =
            Raft::with_old_entries(raft, hard_state, snapshot, members.clone(), old, entries)?;
        core.set_vote_floor(vote_floor);
        if votes_by_incarnation {
            core.vote_by_incarnation();
        }
        let last_index = core.status().last_index;
        if core.is_below_vote_floor() && core.membership().has_quorum(|voter| voter == id) {
            return Err(RaftError::EntriesLost { last_index, vote_floor: vote_floor.index });
        }
        log_start(&core, name, restart.is_new);
        let seed = getrandom::u64().map_err(RaftError::Random)?;
        let observer = config.observer.clone().map(|observer| (id, observer));

        let (events, mailbox) = queue::unbounded();
        if restart.is_seeded {
            let _ = events.send(Event::SnapshotIsDue);
        }
        let (log_jobs, log_queue) = queue::unbounded();
        let (apply_jobs, apply_queue) = queue::unbounded();
        let (snapshot_jobs, snapshot_queue) = mpsc::channel();
        let shared = Arc::new(Shared {
            in_flight: Arc::default(),
            applied: AtomicU64::new(snapshot.index),
            lease: Lease::default(),
            sizes: Sizes::default(),
            old_entries,
            is_disk_exhausted: AtomicBool::new(false),
            are_snapshots_urgent: AtomicBool::new(false),
            are_snapshots_hurried: AtomicBool::new(false),
            log_syncs: AtomicU64::new(0),
            scrubs: AtomicU64::new(0),
            damaged_files: AtomicU64::new(0),
            lacks_snapshot: AtomicBool::new(false),
            receives_snapshot: AtomicBool::new(false),
            log_disk_bytes: AtomicU64::new(log.size_bytes()),
            disk_space: Arc::clone(&config.disk_space),
            observer: observer.clone(),
            name,
            stopping: AtomicBool::new(false),
            published: Mutex::new(Published { soft_state: core.soft_state(), ended: None }),
            leader: AtomicU64::new(core.soft_state().leader.unwrap_or(0)),
            term: AtomicU64::new(core.soft_state().term),
            changed: Condvar::new(),
        });
        shared.sizes.state.set(machine.size().bytes);
        shared.sizes.floor.set(config.snapshot_log_bytes);
        let incoming = Arc::new(Incoming::new(id, Arc::clone(&snapshots)));
        let handle = GroupHandle {
            events: events.clone(),
            apply_jobs: apply_jobs.clone(),
            shared: Arc::clone(&shared),
            incoming: Arc::clone(&incoming),
            snapshots: Arc::downgrade(&snapshots),
            id,
            proposal_bytes_max: config.proposal_bytes_max,
            command_bytes_max: config.command_bytes_max,
        };

        let (stop_scrubber, stop) = mpsc::channel();
        let scrubber = Scrubber {
            interval: config.scrub_interval,
            log: log.location(),
            snapshots: Arc::clone(&snapshots),
            events: events.clone(),
            shared: Arc::clone(&shared),
            stop,
        };
        let writer = LogWriter {
            log,
            extent: Extent { snapshot: log_snapshot, first: first_index, last: last_index },
            snapshots: Arc::clone(&snapshots),
            hard_state,
            jobs: log_queue,
            events: events.clone(),
            snapshot_jobs: snapshot_jobs.clone(),
            transport: Arc::clone(&transport),
            shared: Arc::clone(&shared),
            timeline: Arc::clone(&config.timeline),
            observer: observer.clone(),
            batch: Batch::default(),
            waiting: Waiting::default(),
        };
        let applier = Applier {
            machine,
            applied: snapshot,
            members,
            reads: VecDeque::new(),
            replay_time: Default::default(),
            is_snapshot_deferred: false,
            after_replay: VecDeque::new(),
            jobs: apply_queue,
            events: events.clone(),
            snapshot_jobs: snapshot_jobs.clone(),
            snapshots: Arc::clone(&snapshots),
            shared: Arc::clone(&shared),
            observer,
        };
        let snapshot_worker = SnapshotWorker {
            snapshots,
            turns: options.snapshot_turns.clone(),
            jobs: snapshot_queue,
            apply_jobs: apply_jobs.clone(),
            events: events.clone(),
            transport: Arc::clone(&transport),
            shared: Arc::clone(&shared),
        };
        let stack = STACK_BYTES_DEFAULT;
        let mut tasks = vec![
            start_task(name, "log writer", stack, &events, move || writer.run()),
            start_task(name, "applier", M::stack_bytes(), &events, move || applier.run()),
            start_task(name, "snapshot keeper", stack, &events, move || snapshot_worker.run()),
        ];
        if !scrubber.interval.is_zero() {
            tasks.push(start_task(name, "scrubber", stack, &events, move || scrubber.run()));
        }
        let last_job = LastJob(apply_jobs.clone());
        let channels = Channels { mailbox, events, log_jobs, apply_jobs, snapshot_jobs };
        let raft_loop =
            RaftLoop::new(core, config, channels, transport, shared.clone(), seed, log_snapshot)
                .with_options(options);
        name.task("owner").stack_bytes(stack).spawn(move || {
            let mut end =
                End { shared, incoming, cause: Some(RaftError::TaskPanicked { task: "owner" }) };
            let last_job = last_job;
            let result = raft_loop.run();
            // The queues are closed, so the other tasks drain them and end.
            drop((last_job, stop_scrubber));
            end.shared.stopping.store(true, Ordering::Relaxed);
            for task in tasks {
                let _ = task.join(); // The task has reported its own panic.
            }
            end.cause = result.err();
        });
        Ok(handle)
    }
}

fn log_start(core: &Raft, name: MemberName, is_new: bool) {
    let Status { term, last_index, membership, .. } = core.status();
    match (is_new, membership.is_empty()) {
        (true, false) if name.group != 0 => log::info!("{name} starts after entry {last_index}"),
        (true, false) => log::info!("{name} has no data, and creates a cluster: {membership}"),
        (true, true) if name.group != 0 => log::info!("{name} waits for the data"),
        (true, true) => log::info!("{name} has no data, and joins an existing cluster"),
        (false, _) => {
            log::info!("{name} restarts from its data: term {term}, last entry {last_index}");
        }
    }
}

/// Ends the applier even if the Raft loop panics. Handles keep the applier's queue open.
struct LastJob<M: StateMachine>(queue::Sender<ApplyJob<M>>);

impl<M: StateMachine> Drop for LastJob<M> {
    fn drop(&mut self) {
        let _ = self.0.send(ApplyJob::End);
    }
}

/// Publishes the end of the group, even if the Raft loop panics.
struct End {
    shared: Arc<Shared>,
    incoming: Arc<Incoming>,
    cause: Option<RaftError>,
}

impl Drop for End {
    fn drop(&mut self) {
        self.shared.stopping.store(true, Ordering::Relaxed);
        self.incoming.close();
        let cause = self.cause.take();
        match (&cause, self.shared.name) {
            (None, _) => {}
            // That was an operator's or the balancer's decision.
            (Some(RaftError::Evicted), name) => log::info!("{name} has left"),
            (Some(error), _) => log::error!("the raft group stops: {error}"),
        }
        self.shared.publish_end(cause);
    }
}

/// Starts a task that reports its failure or panic to the Raft loop.
fn start_task<M: StateMachine>(
    name: MemberName,
    task: &'static str,
    stack_bytes: usize,
    events: &queue::Sender<Event<M>>,
    work: impl FnOnce() -> Result<(), RaftError> + Send + 'static,
) -> JoinHandle<()> {
    struct Report<M: StateMachine> {
        events: queue::Sender<Event<M>>,
        death: Option<RaftError>,
    }
    impl<M: StateMachine> Drop for Report<M> {
        fn drop(&mut self) {
            if let Some(error) = self.death.take() {
                let _ = self.events.send(Event::Died(error));
            }
        }
    }
    let events = events.clone();
    name.task(task).stack_bytes(stack_bytes).spawn(move || {
        let mut report = Report { events, death: Some(RaftError::TaskPanicked { task }) };
        report.death = work().err();
    })
}

/// A cheap handle to a group. Only [`shutdown`](Self::shutdown) stops the group, not a drop.
pub struct GroupHandle<M: StateMachine> {
    events: queue::Sender<Event<M>>,
    apply_jobs: queue::Sender<ApplyJob<M>>,
    shared: Arc<Shared>,
    incoming: Arc<Incoming>,
    /// Weak, because the store holds the directory's lock.
    snapshots: Weak<SnapshotStore>,
    id: NodeId,
    proposal_bytes_max: usize,
    command_bytes_max: usize,
}

impl<M: StateMachine> Clone for GroupHandle<M> {
    fn clone(&self) -> GroupHandle<M> {
        GroupHandle {
            events: self.events.clone(),
            apply_jobs: self.apply_jobs.clone(),
            shared: Arc::clone(&self.shared),
            incoming: Arc::clone(&self.incoming),
            snapshots: Weak::clone(&self.snapshots),
            ..*self
        }
    }
}

impl<M: StateMachine> GroupHandle<M> {
    // For clients.

    /// Like [`propose`](Self::propose), but does not block. `reply` runs exactly once, on a task of
    /// the group or, for a rejection, inside this call. It must be fast and must not block.
    pub fn propose_with(
        &self,
        command: Bytes,
        reply: impl FnOnce(Result<M::Output, ProposeError>) + Send + 'static,
    ) {
        self.submit(command, ProposeReply::new(reply));
    }

    /// Like [`propose_with`](Self::propose_with), and saves this node the decoding of `command`:
    /// [`StateMachine::apply_parsed`] receives `parsed`, unless leadership is lost first.
    pub fn propose_parsed(
        &self,
        command: Bytes,
        parsed: Box<dyn Any + Send>,
        reply: impl FnOnce(Result<M::Output, ProposeError>) + Send + 'static,
    ) {
        self.propose_bundle(command, parsed, 1, reply);
    }

    /// Like [`propose_parsed`](Self::propose_parsed), for a command with so many `requests` of
    /// clients. Their number decides which proposals share a batch.
    #[doc(hidden)]
    pub fn propose_bundle(
        &self,
        command: Bytes,
        parsed: Box<dyn Any + Send>,
        requests: usize,
        reply: impl FnOnce(Result<M::Output, ProposeError>) + Send + 'static,
    ) {
        let mut reply = ProposeReply::new(reply);
        (reply.parsed, reply.requests) = (Some(parsed), requests.max(1) as u64);
        self.submit(command, reply);
    }

    fn submit(&self, command: Bytes, mut reply: ProposeReply<M::Output>) {
        let (bytes, limit) = (command.len(), self.command_bytes_max);
        if bytes > limit {
            return reply.answer(Err(ProposeError::TooLarge { bytes, limit }));
        }
        let (bytes, limit) = (bytes + PROPOSAL_OVERHEAD_BYTES, self.proposal_bytes_max);
        match Permit::acquire(&self.shared.in_flight, bytes, limit) {
            Ok(permit) => reply.hold(permit),
            Err(in_flight_bytes) => {
                return reply.answer(Err(ProposeError::Overloaded { in_flight_bytes, limit }));
            }
        }
        // If the group has stopped, the event comes back, is dropped, and its reply says so.
        let _ = self.events.send(Event::Propose { command, reply });
    }

    /// Replicates and applies a command, and returns the result of [`StateMachine::apply`].
    ///
    /// # Blocking
    /// Until it is applied locally. A leader without a quorum fails it after an election timeout.
    ///
    /// # Errors
    /// Check [`ProposeError::is_definite`] before a retry.
    pub fn propose(&self, command: Bytes) -> Result<M::Output, ProposeError> {
        let (sender, result) = mpsc::sync_channel(1);
        self.propose_with(command, move |answer| drop(sender.send(answer)));
        result.recv().unwrap_or(Err(ProposeError::Indefinite))
    }

    /// Like [`read`](Self::read), but with a `reply` as in [`propose_with`](Self::propose_with).
    pub fn read_with(
        &self,
        query: M::Query,
        reply: impl FnOnce(Result<M::Output, ReadError>) + Send + 'static,
    ) {
        let read =
            PendingRead { query, reply: ReadReply::new(reply), read_check: self.read_check() };
        if self.shared.lease.is_given() {
            // Bypass the Raft loop. The applier checks the lease.
            let _ = self.apply_jobs.send(ApplyJob::LeaseRead(read));
        } else {
            let _ = self.events.send(Event::Read(read));
        }
    }

    /// Runs a linearizable read. Concurrent reads share one heartbeat round.
    ///
    /// # Blocking
    /// Until a quorum has confirmed the leader and the state has caught up.
    pub fn read(&self, query: M::Query) -> Result<M::Output, ReadError> {
        let (sender, result) = mpsc::sync_channel(1);
        self.read_with(query, move |answer| drop(sender.send(answer)));
        result.recv().unwrap_or(Err(ReadError::Stopped))
    }

    /// Returns, on the leader, an index that includes all acknowledged writes. With it,
    /// [`read_at`](Self::read_at) is linearizable on any node.
    ///
    /// # Blocking
    /// Until a quorum has confirmed the leader, unless its lease holds.
    pub fn read_index(&self) -> Result<Index, ReadError> {
        if let Some(index) = self.shared.index_by_lease() {
            return Ok(index);
        }
        let (sender, result) = mpsc::sync_channel(1);
        let reply = ReadReply::new(move |answer| drop(sender.send(answer)));
        let _ = self.events.send(Event::ReadIndex(reply));
        result.recv().unwrap_or(Err(ReadError::Stopped))
    }

    /// Reads the local state once `index` is applied, which may never happen on a partitioned node.
    /// Does not block; `reply` is as in [`propose_with`](Self::propose_with).
    pub fn read_at(
        &self,
        index: Index,
        query: M::Query,
        reply: impl FnOnce(Result<M::Output, ReadError>) + Send + 'static,
    ) {
        let reply = ReadReply::new(reply);
        let reads = vec![PendingRead { query, reply, read_check: ReadCheck::default() }];
        let _ = self.apply_jobs.send(ApplyJob::Read { index, reads });
    }

    /// Starts the observer's check of a read that will use [`read_at`](Self::read_at).
    #[must_use]
    pub fn read_check(&self) -> ReadCheck {
        ReadCheck::new(self.id, self.shared.observer.as_ref().map(|(_, observer)| observer))
    }

    // For the operator.

    /// Returns this node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the last published role, leader and term, without waiting for the Raft loop.
    #[must_use]
    pub fn soft_state(&self) -> SoftState {
        self.shared.published().soft_state
    }

    /// Returns the leader of [`Self::soft_state`], without a lock.
    #[doc(hidden)]
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        Some(self.shared.leader.load(Ordering::Acquire)).filter(|id| *id != 0)
    }

    /// Returns the term of [`Self::soft_state`], without a lock.
    #[doc(hidden)]
    #[must_use]
    pub fn term(&self) -> Term {
        self.shared.term.load(Ordering::Acquire)
    }

    /// Returns the applied index, without waiting for the Raft loop.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.shared.applied.load(Ordering::Acquire)
    }

    /// Blocks until a leader is known.
    ///
    /// # Errors
    /// [`ReadError::NotLeader`] after `timeout`, or [`ReadError::Stopped`].
    pub fn wait_for_leader(&self, timeout: Duration) -> Result<NodeId, ReadError> {
        let deadline = Instant::now() + timeout;
        let mut published = self.shared.published();
        loop {
            if published.ended.is_some() {
                return Err(ReadError::Stopped);
            }
            if let Some(leader) = published.soft_state.leader {
                return Ok(leader);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ReadError::NotLeader { leader: None });
            }
            let waited = self.shared.changed.wait_timeout(published, left);
            published = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Waits for the Raft loop to report the group's state. Returns `None` if it has stopped.
    #[must_use]
    pub fn status(&self) -> Option<GroupStatus> {
        self.request(Event::Status)
    }

    /// Returns the committed entries that follow `after`, by default the commit index: as many as
    /// fit in `bytes_max`, but at least one if there is any. `None` if the group has stopped.
    ///
    /// # Blocking
    /// Until the Raft loop has responded, and for the disk.
    #[must_use]
    pub fn committed_entries(
        &self,
        after: Option<Index>,
        bytes_max: usize,
    ) -> Option<CommittedEntries> {
        let (mut found, last) =
            self.request(|reply| Event::CommittedEntries { after, bytes_max, reply })?;
        let (after, first) = (found.after, found.after.saturating_add(1));
        found.previous = found.previous.or_else(|| self.read_old(after, last.min(after), 0)?.pop());
        found.entries = found.entries.or_else(|| self.read_old(first, last, bytes_max));
        Some(found)
    }

    /// Reads from the disk as many of the entries from `first` to `last` as fit in `bytes_max`, but
    /// at least one. `None` if the first is compacted or unreadable.
    fn read_old(&self, first: Index, last: Index, bytes_max: usize) -> Option<Vec<Entry>> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let unread = loop {
            let piece = match self.shared.old_entries.read(first + entries.len() as u64, last) {
                Ok(piece) => piece,
                Err(unread) => break unread,
            };
            for entry in piece {
                bytes += entry.data.len();
                if bytes > bytes_max && !entries.is_empty() {
                    return Some(entries);
                }
                entries.push(entry);
            }
        };
        if let Unread::Damaged(error) | Unread::Failed(error) = &unread {
            log::warn!("{} cannot read its log: {error}", self.shared.name);
        }
        if let Unread::Damaged(_) = unread {
            let _ = self.events.send(Event::Damaged(Damage::Log));
        }
        (!entries.is_empty()).then_some(entries)
    }

    /// Reads the entries after `after`, or none, whether they are committed or not. Only the
    /// recovery of a group without a quorum may use them. `None` if the group has stopped.
    ///
    /// # Blocking
    /// For the Raft loop, and for the disk.
    #[doc(hidden)]
    #[must_use]
    pub fn log_tail(&self, after: Option<Index>, bytes_max: usize) -> Option<LogTail> {
        let (mut tail, last) = self.request(|reply| Event::LogTail { after, bytes_max, reply })?;
        tail.entries = tail.entries.or_else(|| self.read_old(after? + 1, last, bytes_max));
        Some(tail)
    }

    /// Keeps the entries from `first` on for [`committed_entries`](Self::committed_entries)
    /// although a snapshot has them: at least `snapshot_log_bytes` of them unless the disk is
    /// short, and for 5 minutes after the last call with this id of a reader. Does not block.
    pub fn hold_entries(&self, reader: u64, first: Index) {
        let _ = self.events.send(Event::Hold { reader, first });
    }

    /// Returns whether the Raft loop runs, and responds within `timeout`.
    ///
    /// # Blocking
    /// For up to `timeout`.
    #[must_use]
    pub fn responds_within(&self, timeout: Duration) -> bool {
        let (reply, result) = mpsc::channel();
        self.events.send(Event::Status(reply)).is_ok() && result.recv_timeout(timeout).is_ok()
    }

    /// Waits for the Raft loop's reply. `None` if the group has stopped.
    fn request<T>(&self, event: impl FnOnce(Sender<T>) -> Event<M>) -> Option<T> {
        let (reply, result) = mpsc::channel();
        self.events.send(event(reply)).ok()?;
        result.recv().ok()
    }

    /// Stops the group and fails pending requests. Must not be called from a `reply`.
    ///
    /// # Blocking
    /// Until all tasks have ended and the files are closed.
    ///
    /// # Errors
    /// The group had already failed with this error.
    pub fn shutdown(&self) -> Result<(), Arc<RaftError>> {
        let _ = self.events.send(Event::Shutdown);
        self.wait()
    }

    /// Blocks until the group has stopped.
    ///
    /// # Errors
    /// The cause of a failure. Nothing is retried, so the process should exit.
    pub fn wait(&self) -> Result<(), Arc<RaftError>> {
        let mut published = self.shared.published();
        loop {
            if let Some(cause) = &published.ended {
                return cause.clone().map_or(Ok(()), Err);
            }
            published = self.shared.changed.wait(published).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Changes the membership on the leader, and returns the new one.
    ///
    /// # Blocking
    /// Until the final configuration is committed, or an election timeout passes without a quorum.
    pub fn change_members(
        &self,
        changes: Vec<MemberChange>,
    ) -> Result<Arc<Membership>, MemberError> {
        self.request(|reply| Event::ChangeMembers { changes, reply })
            .unwrap_or(Err(MemberError::Stopped))
    }

    /// Makes these members the only voters; see [`Raft::replace_voters`].
    ///
    /// # Blocking
    /// As [`change_members`](Self::change_members). A leadership transfer may follow.
    pub fn replace_voters(&self, voters: Vec<NodeId>) -> Result<Arc<Membership>, MemberError> {
        self.request(|reply| Event::ReplaceVoters { voters, reply })
            .unwrap_or(Err(MemberError::Stopped))
    }

    /// Transfers leadership to `to` or the most up-to-date voter, and returns the target.
    ///
    /// # Blocking
    /// Until this node has stepped down, at most an election timeout. Proposals wait as well.
    ///
    /// # Errors
    /// After [`MemberError::NotTaken`] this node is still the leader.
    pub fn transfer_leadership(&self, to: Option<NodeId>) -> Result<NodeId, MemberError> {
        self.request(|reply| Event::Transfer { to, reply }).unwrap_or(Err(MemberError::Stopped))
    }

    /// Takes a snapshot of the applied state and compacts the log. Works in any role.
    ///
    /// # Blocking
    /// Until it is durable.
    ///
    /// # Errors
    /// [`TakeSnapshotError`]; nothing is lost.
    pub fn take_snapshot(&self) -> Result<SnapshotMeta, TakeSnapshotError> {
        let snapshot = self.request_snapshot()?;
        // An idle member returns the snapshot that it has, which may be old.
        let verified = self.snapshots.upgrade().map(|snapshots| snapshots.verify(snapshot));
        if !matches!(verified, Some(Err(SnapshotError::Corrupt { .. }))) {
            return Ok(snapshot);
        }
        log::error!("the snapshot at {} is corrupt; a new one replaces it", snapshot.index);
        let _ = self.events.send(Event::Damaged(Damage::Snapshot));
        self.request_snapshot()
    }

    /// Makes a snapshot due, and does not wait for it.
    #[doc(hidden)]
    pub fn schedule_snapshot(&self) {
        if let Some((node, observer)) = &self.shared.observer {
            observer.hastens_snapshot(*node);
        }
        let _ = self.events.send(Event::SnapshotIsDue);
    }

    /// Sets how far the disk's free space limits the member. Does not block.
    #[doc(hidden)]
    pub fn set_disk_pressure(&self, pressure: DiskPressure) {
        let _ = self.events.send(Event::DiskPressure(pressure));
    }

    /// Sets whether snapshots use the disk's whole rate before they are overdue. Does not block.
    #[doc(hidden)]
    pub fn hurry_snapshots(&self, is_hurried: bool) {
        self.shared.are_snapshots_hurried.store(is_hurried, Ordering::Relaxed);
    }

    /// Returns the sizes of the member's state and files. Does not block.
    #[doc(hidden)]
    #[must_use]
    pub fn disk_use(&self) -> DiskUse {
        self.shared.sizes.disk_use()
    }

    /// Returns the size of the committed entries that wait in memory for the applier.
    #[doc(hidden)]
    #[must_use]
    pub fn unapplied_bytes(&self) -> u64 {
        self.shared.sizes.unapplied_bytes()
    }

    /// Returns whether the Raft loop has ended. Does not block.
    #[doc(hidden)]
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.shared.stopping.load(Ordering::Relaxed)
    }

    /// Returns whether the member has removed its files to make space for the leader's snapshot.
    #[doc(hidden)]
    #[must_use]
    pub fn lacks_snapshot(&self) -> bool {
        self.shared.lacks_snapshot.load(Ordering::Relaxed)
    }

    /// Returns how often the member has made entries or a vote durable.
    #[doc(hidden)]
    #[must_use]
    pub fn log_syncs(&self) -> u64 {
        self.shared.log_syncs.load(Ordering::Relaxed)
    }

    /// Returns how many passes of the scrubber have ended.
    #[must_use]
    pub fn scrubs(&self) -> u64 {
        self.shared.scrubs.load(Ordering::Relaxed)
    }

    /// Returns how often the running member has found a damaged file.
    #[must_use]
    pub fn damaged_files(&self) -> u64 {
        self.shared.damaged_files.load(Ordering::Relaxed)
    }

    fn request_snapshot(&self) -> Result<SnapshotMeta, TakeSnapshotError> {
        self.request(Event::TakeSnapshot).unwrap_or(Err(TakeSnapshotError::Stopped))
    }

    /// Reads the total size of this node's snapshots from the disk.
    #[must_use]
    pub fn snapshot_disk_bytes(&self) -> u64 {
        self.snapshots.upgrade().and_then(|snapshots| snapshots.size_bytes().ok()).unwrap_or(0)
    }

    /// Opens the newest snapshot file and returns it with position and length. It stays readable
    /// when it is replaced. The caller must verify it.
    ///
    /// # Blocking
    /// For the disk.
    ///
    /// # Errors
    /// There is none, it cannot be read, or the group has stopped.
    pub fn open_snapshot(&self) -> Result<(SnapshotMeta, File, u64), IncomingError> {
        self.incoming.open_newest()
    }

    /// Returns whether it has a snapshot that survives a power loss; false once it has stopped.
    ///
    /// # Blocking
    /// For the disk.
    #[doc(hidden)]
    #[must_use]
    pub fn has_durable_snapshot(&self) -> bool {
        self.incoming.has_durable_snapshot()
    }

    // For the transport.

    /// Queues a message from the peer that the transport identified as `from`. Does not block.
    /// Invalid messages are dropped and logged.
    pub fn receive(&self, from: NodeId, message: Message) {
        // Only `finish_snapshot` may install a snapshot.
        if message.from != from || matches!(message.body, Body::InstallSnapshot { .. }) {
            match message.from {
                claimed if claimed != from => {
                    log::warn!("node {from} sent a message as node {claimed}; it is dropped");
                }
                _ => log::warn!("node {from} sent a snapshot without its data; it is dropped"),
            }
            return;
        }
        let _ = self.events.send(Event::Receive(message));
    }

    /// Reports that the connection to a peer broke and messages may be lost.
    pub fn report_unreachable(&self, peer: NodeId) {
        let _ = self.events.send(Event::Unreachable(peer));
    }

    /// Ends quiescence because a client cannot reach the leader. Does not block.
    pub fn unquiesce(&self) {
        let _ = self.events.send(Event::Unquiesce);
    }

    /// Starts an election now; see [`Raft::campaign_now`]. Does not block.
    pub fn campaign(&self) {
        let _ = self.events.send(Event::Campaign);
    }

    /// Starts or resumes an incoming snapshot, and returns the next expected offset.
    ///
    /// # Blocking
    /// For the disk.
    ///
    /// # Errors
    /// The sender must abort the transfer.
    pub fn begin_snapshot(&self, header: SnapshotHeader) -> Result<u64, IncomingError> {
        self.incoming.begin(header).inspect_err(|error| self.note_refusal(&header, 0, error))
    }

    /// Syncs the rest of the incoming snapshot in small pieces. That is slower, and delays the logs
    /// of other groups on this disk less.
    ///
    /// # Blocking
    /// While a chunk is written.
    #[doc(hidden)]
    pub fn sync_snapshot_often(&self) {
        self.incoming.sync_often();
    }

    fn note_refusal(&self, header: &SnapshotHeader, stored: u64, error: &IncomingError) {
        if matches!(error, IncomingError::Snapshot(SnapshotError::NoSpace { .. })) {
            self.shared.receives_snapshot.store(false, Ordering::Relaxed);
            let bytes = header.total_bytes.saturating_sub(stored);
            let _ = self.events.send(Event::NoSpace { offered: header.snapshot.index, bytes });
        }
    }

    /// Stores a chunk whose CRC-32C is `crc`, and returns the next expected offset.
    ///
    /// # Blocking
    /// For the disk.
    ///
    /// # Errors
    /// After [`IncomingError::Damaged`] the sender may repeat the chunk. Otherwise it must abort.
    pub fn snapshot_chunk(
        &self,
        header: &SnapshotHeader,
        offset: u64,
        bytes: &[u8],
        crc: u32,
    ) -> Result<u64, IncomingError> {
        self.shared.receives_snapshot.store(true, Ordering::Relaxed);
        self.incoming
            .chunk(header, offset, bytes, crc)
            .inspect_err(|error| self.note_refusal(header, offset, error))
    }

    /// Verifies, syncs and installs a complete snapshot.
    ///
    /// # Blocking
    /// For the disk.
    ///
    /// # Errors
    /// The sender must abort the transfer. The leader starts another.
    pub fn finish_snapshot(&self, header: &SnapshotHeader) -> Result<(), IncomingError> {
        let message = self.incoming.finish(header)?;
        self.events.send(Event::Receive(message)).map_err(|_| IncomingError::Stopped)
    }

    /// Returns the size of the pending proposals.
    #[must_use]
    pub fn proposal_bytes(&self) -> usize {
        self.shared.proposal_bytes()
    }
}
