//! The outside of a group: starting it, and the handle through which clients and peers talk to it.

use std::collections::VecDeque;
use std::fs::File;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_fiber::STACK_BYTES_DEFAULT;

use super::GroupConfig;
use super::applier::{Applier, ApplyJob};
use super::disk_space::DiskSpace;
use super::incoming::{Incoming, IncomingError, SnapshotHeader};
use super::lease::Lease;
use super::log_writer::{Batch, Extent, LogWriter, Waiting};
use super::raft_loop::{Channels, PendingRead, RaftLoop};
use super::recovery::{self, Restart, Storage};
use super::reply::{
    InFlight, MemberError, Permit, ProposeError, ProposeReply, ReadError, ReadReply,
    TakeSnapshotError,
};
use super::schedule::SnapshotReply;
use super::scrubber::{Damage, Scrubber};
use super::snapshot_worker::SnapshotWorker;
use super::traits::{Observer, ReadCheck, RecoveredState, StateMachine, Transport};
use crate::core::types::{Index, NodeId, SnapshotMeta};
use crate::core::{Body, MemberChange, Membership, Message, Raft, Role, SoftState, Status};
use crate::error::RaftError;
use crate::snapshot::{SnapshotError, SnapshotStore};
use crate::{JoinHandle, spawn};

/// What a proposal takes of the memory in flight besides its command.
const PROPOSAL_OVERHEAD_BYTES: usize = 128;

/// What arrives in the owner's mailbox.
pub(super) enum Event<M: StateMachine> {
    Propose {
        command: Bytes,
        reply: ProposeReply<M::Output>,
    },
    Read(PendingRead<M>),
    /// A read that another node will answer, which must have applied the index that comes back.
    ReadIndex(ReadReply<Index>),
    Receive(Message),
    Unreachable(NodeId),
    Unquiesce,
    ChangeMembers {
        changes: Vec<MemberChange>,
        reply: MemberReply<Arc<Membership>>,
    },
    Transfer {
        to: Option<NodeId>,
        reply: MemberReply<NodeId>,
    },
    Status(Sender<GroupStatus>),
    /// From the log writer: everything up to this write is durable.
    Persisted(u64),
    /// Somebody wants a snapshot of the state as it is now.
    TakeSnapshot(SnapshotReply),
    /// From the snapshot keeper: a snapshot is durable, or could not be written.
    SnapshotTaken(Result<SnapshotMeta, TakeSnapshotError>),
    /// From the transport: a snapshot arrived at the peer, or did not.
    SnapshotSent {
        to: NodeId,
        ok: bool,
    },
    /// A file is damaged.
    Damaged(Damage),
    /// The disk lacks `bytes` for the leader's snapshot at `offered`.
    NoSpace {
        offered: Index,
        bytes: u64,
    },
    /// From the log writer: the member's data are gone from the disk.
    Discarded,
    /// An activity had to stop.
    Died(RaftError),
    Shutdown,
}

/// The answer to a change of members or a transfer; dropped, it says that the group has stopped.
pub(super) type MemberReply<T> = Sender<Result<T, MemberError>>;

/// What the activities and the handles share.
pub(super) struct Shared {
    in_flight: Arc<InFlight>,
    pub applied: AtomicU64,
    pub lease: Lease,
    pub log_disk_bytes: AtomicU64,
    pub scrubs: AtomicU64,
    pub damaged_files: AtomicU64,
    /// The log writer has discarded the member's data, and writes nothing before a snapshot is durable.
    pub lacks_snapshot: AtomicBool,
    /// A chunk of a snapshot was stored since this was last reset.
    pub receives_snapshot: AtomicBool,
    pub disk_space: Arc<DiskSpace>,
    observer: Option<(NodeId, Arc<dyn Observer>)>,
    /// Asks long work to end early.
    pub stopping: AtomicBool,
    news: Mutex<News>,
    changed: Condvar,
}

#[derive(Clone)]
struct News {
    soft_state: SoftState,
    /// `Some` when every activity has ended; then why, unless it was asked to.
    ended: Option<Option<Arc<RaftError>>>,
}

impl Shared {
    fn news(&self) -> MutexGuard<'_, News> {
        // Whoever panicked with the lock held had written whole values only.
        self.news.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn proposal_bytes(&self) -> usize {
        self.in_flight.bytes()
    }

    /// The index that a read must see which came before this call, if this node's lease holds.
    pub fn index_by_lease(&self) -> Option<Index> {
        // Asked before the clock is looked at: after that this node may be held up, and its answer is right all the same.
        let replaceable =
            self.observer.as_ref().filter(|(node, observer)| observer.may_be_replaced(*node));
        let index = self.lease.read_index();
        if let (Some((node, observer)), Some(_)) = (replaceable, index) {
            observer.lease_is_wrong(*node);
        }
        index
    }

    pub fn publish(&self, soft_state: SoftState) {
        self.news().soft_state = soft_state;
        self.changed.notify_all();
    }

    fn publish_end(&self, cause: Option<RaftError>) {
        let mut news = self.news();
        let SoftState { term, .. } = news.soft_state;
        news.soft_state = SoftState { role: Role::Follower, leader: None, term };
        news.ended.get_or_insert(cause.map(Arc::new));
        drop(news);
        self.changed.notify_all();
    }
}

/// A group's state, for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// The core's view.
    pub raft: Status,
    /// Bytes of the log on disk.
    pub log_disk_bytes: u64,
    /// Whether the disk lacks room; see [`DiskSpace`].
    pub disk_full: bool,
    /// Bytes of proposals that wait for an answer.
    pub proposal_bytes: usize,
    /// Whether a snapshot is being written.
    pub snapshot_running: bool,
    /// Messages refused because no working peer sends them.
    pub messages_refused: u64,
}

/// Starts groups.
pub struct Group;

impl Group {
    /// Brings a member back to where it stopped, or starts a new one, and runs it.
    ///
    /// # Blocking
    /// Reads the newest snapshot and restores the state machine from it.
    ///
    /// # Errors
    /// `config` breaks a rule; what is on disk cannot be used; the system gives no activity or random number.
    pub fn start<M: StateMachine>(
        mut config: GroupConfig,
        storage: Storage,
        transport: Arc<dyn Transport>,
        mut machine: M,
    ) -> Result<GroupHandle<M>, RaftError> {
        config.validate()?;
        let Storage { mut log, recovered, snapshots } = storage;
        config.raft.incarnation = recovered.incarnation;
        config.raft.quorum_first = true;
        config.raft.joining = config.initial_members.is_empty();
        let id = config.raft.id;
        let Restart { hard_state, snapshot, members, entries, log_snapshot, vote_floor } =
            recovery::restart(
                &mut *log,
                recovered,
                &snapshots,
                &mut machine,
                &config.initial_members,
                id,
            )?;
        if let Some(observer) = &config.observer {
            let (incarnation, joining) = (config.raft.incarnation, config.raft.joining);
            observer.recovers(
                config.raft.id,
                RecoveredState { hard_state, incarnation, joining, vote_floor },
            );
            observer.writes(config.raft.id, 0, Some(snapshot), &entries);
        }
        let first_index = entries.first().map_or(log_snapshot + 1, |entry| entry.index);
        let mut core =
            Raft::new(config.raft.clone(), hard_state, snapshot, members.clone(), entries)?;
        core.set_vote_floor(vote_floor);
        if core.is_below_vote_floor() && core.membership().has_quorum(|voter| voter == id) {
            let (last_index, vote_floor) = (core.status().last_index, vote_floor.index);
            return Err(RaftError::EntriesLost { last_index, vote_floor });
        }
        let seed = getrandom::u64().map_err(RaftError::Random)?;
        let observer = config.observer.clone().map(|observer| (id, observer));

        let (events, mailbox) = mpsc::channel();
        let (log_jobs, log_queue) = mpsc::channel();
        let (apply_jobs, apply_queue) = mpsc::channel();
        let (snapshot_jobs, snapshot_queue) = mpsc::channel();
        let shared = Arc::new(Shared {
            in_flight: Arc::default(),
            applied: AtomicU64::new(snapshot.index),
            lease: Lease::default(),
            scrubs: AtomicU64::new(0),
            damaged_files: AtomicU64::new(0),
            lacks_snapshot: AtomicBool::new(false),
            receives_snapshot: AtomicBool::new(false),
            log_disk_bytes: AtomicU64::new(log.size_bytes()),
            disk_space: Arc::clone(&config.disk_space),
            observer: observer.clone(),
            stopping: AtomicBool::new(false),
            news: Mutex::new(News { soft_state: core.soft_state(), ended: None }),
            changed: Condvar::new(),
        });
        let incoming = Arc::new(Incoming::new(core.id(), Arc::clone(&snapshots)));
        let handle = GroupHandle {
            events: events.clone(),
            apply_jobs: apply_jobs.clone(),
            shared: Arc::clone(&shared),
            incoming: Arc::clone(&incoming),
            snapshots: Arc::downgrade(&snapshots),
            id: core.id(),
            proposal_bytes_max: config.proposal_bytes_max,
            command_bytes_max: config.command_bytes_max,
        };

        let name = format!("raft-{}", core.id());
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
            extent: Extent {
                snapshot: log_snapshot,
                first: first_index,
                last: core.status().last_index,
            },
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
            jobs: apply_queue,
            events: events.clone(),
            snapshot_jobs: snapshot_jobs.clone(),
            snapshots: Arc::clone(&snapshots),
            shared: Arc::clone(&shared),
            observer,
        };
        let snapshot_worker = SnapshotWorker {
            snapshots,
            jobs: snapshot_queue,
            events: events.clone(),
            transport: Arc::clone(&transport),
            shared: Arc::clone(&shared),
        };
        let mut tasks = vec![
            start_task(&name, "log writer", STACK_BYTES_DEFAULT, events.clone(), move || {
                writer.run()
            })?,
            start_task(&name, "applier", M::stack_bytes(), events.clone(), move || applier.run())?,
            start_task(&name, "snapshot keeper", STACK_BYTES_DEFAULT, events.clone(), move || {
                snapshot_worker.run()
            })?,
        ];
        if !scrubber.interval.is_zero() {
            tasks.push(start_task(&name, "scrubber", STACK_BYTES_DEFAULT, events, move || {
                scrubber.run()
            })?);
        }
        let last_job = LastJob(apply_jobs.clone());
        let channels = Channels { mailbox, log_jobs, apply_jobs, snapshot_jobs };
        let raft_loop = RaftLoop::new(
            core,
            config,
            channels,
            transport,
            Arc::clone(&shared),
            seed,
            log_snapshot,
        );
        spawn(format!("{name}-owner"), STACK_BYTES_DEFAULT, move || {
            let mut end =
                End { shared, incoming, cause: Some(RaftError::TaskPanicked { task: "owner" }) };
            let last_job = last_job;
            let result = raft_loop.run();
            // The owner is gone, and with it the queues: now the others run dry.
            drop((last_job, stop_scrubber));
            end.shared.stopping.store(true, Ordering::Relaxed);
            for task in tasks {
                let _ = task.join(); // Its panic was reported as it died.
            }
            end.cause = result.err();
        })
        .map_err(RaftError::Spawn)?;
        Ok(handle)
    }
}

/// Ends the applier, also when the owner panics: it would wait for the handles, too, which may give it reads.
struct LastJob<M: StateMachine>(Sender<ApplyJob<M>>);

impl<M: StateMachine> Drop for LastJob<M> {
    fn drop(&mut self) {
        let _ = self.0.send(ApplyJob::End);
    }
}

/// Tells everybody that the group has ended, also when the owner panics.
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
        if let Some(error) = &cause {
            log::error!("the raft group stops: {error}");
        }
        self.shared.publish_end(cause);
    }
}

/// Runs one of the owner's helpers and reports to the owner if it fails or panics.
fn start_task<M: StateMachine>(
    group: &str,
    task: &'static str,
    stack_bytes: usize,
    events: Sender<Event<M>>,
    work: impl FnOnce() -> Result<(), RaftError> + Send + 'static,
) -> Result<JoinHandle, RaftError> {
    struct Report<M: StateMachine> {
        events: Sender<Event<M>>,
        death: Option<RaftError>,
    }
    impl<M: StateMachine> Drop for Report<M> {
        fn drop(&mut self) {
            if let Some(error) = self.death.take() {
                let _ = self.events.send(Event::Died(error));
            }
        }
    }
    let name = format!("{group}-{}", task.replace(' ', "-"));
    let body = move || {
        let mut report = Report { events, death: Some(RaftError::TaskPanicked { task }) };
        report.death = work().err();
    };
    spawn(name, stack_bytes, body).map_err(RaftError::Spawn)
}

/// A running group; cheap to clone. The group runs until [`GroupHandle::shutdown`], also when every handle is gone.
pub struct GroupHandle<M: StateMachine> {
    events: Sender<Event<M>>,
    apply_jobs: Sender<ApplyJob<M>>,
    shared: Arc<Shared>,
    incoming: Arc<Incoming>,
    /// Weak, because whoever holds it holds the directory's lock.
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

    /// Replicates and applies a command; `reply` gets what [`StateMachine::apply`] returned. `reply` is
    /// called exactly once, on an activity of the group or, for a refusal, at once on this one: it must be quick
    /// and must not block.
    ///
    /// # Blocking
    /// Does not.
    pub fn propose_with(
        &self,
        command: Bytes,
        reply: impl FnOnce(Result<M::Output, ProposeError>) + Send + 'static,
    ) {
        let mut reply = ProposeReply::new(reply);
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

    /// Replicates and applies a command, and returns what [`StateMachine::apply`] returned.
    ///
    /// # Blocking
    /// Until the command is applied here, or known to be in trouble: a leader that cannot reach a quorum gives up after
    /// an election timeout.
    ///
    /// # Errors
    /// See [`ProposeError`], above all whether it [`is_definite`](ProposeError::is_definite).
    pub fn propose(&self, command: Bytes) -> Result<M::Output, ProposeError> {
        let (sender, result) = mpsc::sync_channel(1);
        self.propose_with(command, move |answer| {
            let _ = sender.send(answer);
        });
        result.recv().unwrap_or(Err(ProposeError::Indefinite))
    }

    /// A linearizable read: `reply` gets the answer of a state that includes everything acknowledged before
    /// this call. Reads that wait at the same time share one round of messages. For `reply` see
    /// [`GroupHandle::propose_with`].
    ///
    /// # Blocking
    /// Does not.
    pub fn read_with(
        &self,
        query: M::Query,
        reply: impl FnOnce(Result<M::Output, ReadError>) + Send + 'static,
    ) {
        let read =
            PendingRead { query, reply: ReadReply::new(reply), read_check: self.read_check() };
        if self.shared.lease.is_given() {
            // The owner need not know. Whether the lease holds is seen when the read's turn has come.
            let _ = self.apply_jobs.send(ApplyJob::LeaseRead(read));
        } else {
            let _ = self.events.send(Event::Read(read));
        }
    }

    /// A linearizable read.
    ///
    /// # Blocking
    /// Until a quorum has confirmed the leader and the state has caught up.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn read(&self, query: M::Query) -> Result<M::Output, ReadError> {
        let (sender, result) = mpsc::sync_channel(1);
        self.read_with(query, move |answer| {
            let _ = sender.send(answer);
        });
        result.recv().unwrap_or(Err(ReadError::Stopped))
    }

    /// For a read that another node answers: an index that includes everything acknowledged before this call. What
    /// [`read_at`](Self::read_at) answers there is linearizable. To be asked of the leader.
    ///
    /// # Blocking
    /// Until a quorum has confirmed the leader, unless its lease holds.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn read_index(&self) -> Result<Index, ReadError> {
        if let Some(index) = self.shared.index_by_lease() {
            return Ok(index);
        }
        let (sender, result) = mpsc::sync_channel(1);
        let reply = ReadReply::new(move |answer| {
            let _ = sender.send(answer);
        });
        let _ = self.events.send(Event::ReadIndex(reply));
        result.recv().unwrap_or(Err(ReadError::Stopped))
    }

    /// Reads the state of this node, whatever its part, once it has applied `index`; see [`read_index`](Self::read_index). A node that is
    /// cut off may take for ever. For `reply` see [`GroupHandle::propose_with`].
    ///
    /// # Blocking
    /// Does not.
    pub fn read_at(
        &self,
        index: Index,
        query: M::Query,
        reply: impl FnOnce(Result<M::Output, ReadError>) + Send + 'static,
    ) {
        let read =
            PendingRead { query, reply: ReadReply::new(reply), read_check: ReadCheck::default() };
        let reads = vec![read];
        let _ = self.apply_jobs.send(ApplyJob::Read { index, reads });
    }

    /// To be asked as a read begins that [`read_at`](Self::read_at) will answer, and told what it sees.
    #[must_use]
    pub fn read_check(&self) -> ReadCheck {
        ReadCheck::new(self.id, self.shared.observer.as_ref().map(|(_, observer)| observer))
    }

    // For the operator.

    /// This node.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Role, leader and term, as last published. Cheap.
    #[must_use]
    pub fn soft_state(&self) -> SoftState {
        self.shared.news().soft_state
    }

    /// How far this node's state is. Cheap.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.shared.applied.load(Ordering::Acquire)
    }

    /// Waits until a leader is known.
    ///
    /// # Blocking
    /// For at most `timeout`.
    ///
    /// # Errors
    /// None was found in time, or the group has stopped: then [`ReadError`]'s `NotLeader` without a leader, or `Stopped`.
    pub fn wait_for_leader(&self, timeout: Duration) -> Result<NodeId, ReadError> {
        let deadline = Instant::now() + timeout;
        let mut news = self.shared.news();
        loop {
            if news.ended.is_some() {
                return Err(ReadError::Stopped);
            }
            if let Some(leader) = news.soft_state.leader {
                return Ok(leader);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ReadError::NotLeader { leader: None });
            }
            let waited = self.shared.changed.wait_timeout(news, left);
            news = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// The group's state; `None` when it has stopped.
    ///
    /// # Blocking
    /// Until the owner comes to it.
    #[must_use]
    pub fn status(&self) -> Option<GroupStatus> {
        let (sender, status) = mpsc::channel();
        self.events.send(Event::Status(sender)).ok()?;
        status.recv().ok()
    }

    /// Stops the group and waits until nothing of it runs and its files are closed. Whoever waits for an answer
    /// gets an error. Not to be called from a reply.
    ///
    /// # Blocking
    /// Until writes under way have ended.
    ///
    /// # Errors
    /// The group had stopped by itself before, for this reason.
    pub fn shutdown(&self) -> Result<(), Arc<RaftError>> {
        let _ = self.events.send(Event::Shutdown);
        self.wait()
    }

    /// Waits until the group has stopped.
    ///
    /// # Blocking
    /// Until then.
    ///
    /// # Errors
    /// Why it stopped, unless by [`GroupHandle::shutdown`]. The process should exit with it: nothing is retried.
    pub fn wait(&self) -> Result<(), Arc<RaftError>> {
        let mut news = self.shared.news();
        loop {
            if let Some(cause) = &news.ended {
                return cause.clone().map_or(Ok(()), Err);
            }
            news = self.shared.changed.wait(news).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Changes the members, and waits until the change is complete: committed, and by as many voters as there then are. Returns
    /// the members. To be asked of the leader.
    ///
    /// # Blocking
    /// Until then; a leader that cannot reach a quorum gives up after an election timeout.
    ///
    /// # Errors
    /// [`MemberError`].
    pub fn change_members(
        &self,
        changes: Vec<MemberChange>,
    ) -> Result<Arc<Membership>, MemberError> {
        let (reply, answer) = mpsc::channel();
        let _ = self.events.send(Event::ChangeMembers { changes, reply });
        answer.recv().unwrap_or(Err(MemberError::Stopped))
    }

    /// Hands leadership over to `to`, or to the voter that is furthest, and waits until it is gone. Returns who was asked to take
    /// over. To be asked of the leader. Meanwhile proposals wait.
    ///
    /// # Blocking
    /// For an election timeout at most.
    ///
    /// # Errors
    /// [`MemberError`]; after [`MemberError::NotTaken`] this node leads on.
    pub fn transfer_leadership(&self, to: Option<NodeId>) -> Result<NodeId, MemberError> {
        let (reply, answer) = mpsc::channel();
        let _ = self.events.send(Event::Transfer { to, reply });
        answer.recv().unwrap_or(Err(MemberError::Stopped))
    }

    /// Takes a snapshot that has everything applied on this node so far, and cuts the log behind it as far as followers that lag
    /// a little allow. Any node can be asked.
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
        let (reply, answer) = mpsc::channel();
        let _ = self.events.send(Event::TakeSnapshot(reply));
        answer.recv().unwrap_or(Err(TakeSnapshotError::Stopped))
    }

    /// Bytes of this node's snapshots on disk.
    ///
    /// # Blocking
    /// For the disk.
    #[must_use]
    pub fn snapshot_disk_bytes(&self) -> u64 {
        self.snapshots.upgrade().and_then(|snapshots| snapshots.size_bytes().ok()).unwrap_or(0)
    }

    /// Opens the file of the newest snapshot, with its length in bytes. It stays readable when a newer one takes its place. Not
    /// verified: whoever reads it must do that.
    ///
    /// # Blocking
    /// For the disk.
    ///
    /// # Errors
    /// There is none, it cannot be read, or the group has stopped.
    pub fn open_snapshot(&self) -> Result<(SnapshotMeta, File, u64), IncomingError> {
        self.incoming.open_newest()
    }

    // For the transport.

    /// A message arrived from the peer `from`, as the transport knows it. What no working peer sends is dropped,
    /// logged and counted.
    ///
    /// # Blocking
    /// Does not.
    pub fn receive(&self, from: NodeId, message: Message) {
        // A snapshot is installed by its bytes, never by a message alone.
        if message.from != from || matches!(message.body, Body::InstallSnapshot { .. }) {
            log::warn!(
                "node {from} sent a message it must not send: from {}, {:?}",
                message.from,
                message.body
            );
            return;
        }
        let _ = self.events.send(Event::Receive(message));
    }

    /// The connection to a peer broke, so that messages given to it may be lost.
    pub fn report_unreachable(&self, peer: NodeId) {
        let _ = self.events.send(Event::Unreachable(peer));
    }

    /// Somebody needs the leader and does not reach it. It may rest, and its followers with it: this makes them look whether it is there.
    ///
    /// # Blocking
    /// Does not.
    pub fn unquiesce(&self) {
        let _ = self.events.send(Event::Unquiesce);
    }

    /// A peer begins to send a snapshot. Returns the offset of the first byte wanted, not 0 when a broken
    /// transfer is resumed.
    ///
    /// # Blocking
    /// For the disk.
    ///
    /// # Errors
    /// [`IncomingError`]; the sender gives up.
    pub fn begin_snapshot(&self, header: SnapshotHeader) -> Result<u64, IncomingError> {
        self.incoming.begin(header).inspect_err(|error| self.note_refusal(&header, 0, error))
    }

    fn note_refusal(&self, header: &SnapshotHeader, stored: u64, error: &IncomingError) {
        if matches!(error, IncomingError::Snapshot(SnapshotError::NoSpace { .. })) {
            self.shared.receives_snapshot.store(false, Ordering::Relaxed);
            let bytes = header.total_bytes.saturating_sub(stored);
            let _ = self.events.send(Event::NoSpace { offered: header.snapshot.index, bytes });
        }
    }

    /// A part of the snapshot announced by `header`; `crc` is its CRC-32C. Returns the offset wanted next.
    ///
    /// # Blocking
    /// For the disk.
    ///
    /// # Errors
    /// [`IncomingError`]; after [`IncomingError::Damaged`] the chunk can be sent again, else the sender gives up.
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

    /// The snapshot announced by `header` is complete: it is verified, made durable, and installed.
    ///
    /// # Blocking
    /// For the disk.
    ///
    /// # Errors
    /// [`IncomingError`]; the sender gives up, and the leader starts again.
    pub fn finish_snapshot(&self, header: &SnapshotHeader) -> Result<(), IncomingError> {
        let message = self.incoming.finish(header)?;
        self.events.send(Event::Receive(message)).map_err(|_| IncomingError::Stopped)
    }

    /// Bytes of proposals that wait for an answer.
    #[must_use]
    pub fn proposal_bytes(&self) -> usize {
        self.shared.proposal_bytes()
    }
}
