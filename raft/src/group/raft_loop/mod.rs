//! The Raft loop: owns the core and dispatches its output. Never waits for the disk or a peer.
//!
//! `compaction.rs` has the part that takes snapshots, and decides what the log keeps.

mod compaction;

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{RngCore, SeedableRng};
use squall_fiber::sync as queue;

use self::compaction::{Compaction, DISCARD_GRACE};
use super::applier::ApplyJob;
use super::handle::{CommittedEntries, Event, GroupStatus, LogTail, MemberReply, Shared};
use super::held_entries::HeldEntries;
use super::lease;
use super::log_writer::{LogJob, Write};
use super::old_entries::Unread;
use super::reply::{MemberError, ProposeError, ProposeReply, ReadError, ReadReply};
use super::schedule::{SnapshotSchedule, log_bytes};
use super::scrubber::Damage;
use super::sizes::DiskPressure;
use super::snapshot_worker::SnapshotJob;
use super::timeline::Stage;
use super::traits::{Observer, ReadCheck, Sent, StateMachine, Transport};
use super::{GroupConfig, StartOptions};
use crate::bugs::{Bug, planted};
use crate::core::types::{Entry, Index, NodeId, SnapshotMeta, Term};
use crate::core::{
    Body, Fetch, MemberChange, Membership, Message, NotLeader, Raft, Ready, Role, SoftState,
};
use crate::error::RaftError;

/// Events per batch. Bounds how long a flood can delay a heartbeat.
const EVENTS_MAX: usize = 4096;
/// Deferred messages leave after this much idle time, in case the first quorum does not respond.
const DEFER_IDLE_MAX: Duration = Duration::from_millis(1);
/// Maximum delay of deferred messages under load.
const DEFER_MAX: Duration = Duration::from_millis(5);
/// This many requests are always worth a batch, regardless of those in flight.
const BATCH_MIN: u64 = 1024;
/// A follower drops appends while more than this waits for its applier. The leader's log on disk
/// may be larger than the follower's memory.
const UNAPPLIED_BYTES_MAX: u64 = 64 << 20;

/// A local proposal that is in the log.
pub(super) struct PendingProposal<M: StateMachine> {
    pub index: Index,
    pub term: Term,
    pub reply: ProposeReply<M::Output>,
    /// [`RaftLoop::proposed_requests`] before this proposal.
    earlier_requests: u64,
}

pub(super) struct PendingRead<M: StateMachine> {
    pub query: M::Query,
    pub reply: ReadReply<M::Output>,
    pub read_check: ReadCheck,
}

/// Reads that share a round.
struct ReadBatch<M: StateMachine> {
    queries: Vec<PendingRead<M>>,
    /// Read index requests of other nodes.
    index_requests: Vec<ReadReply<Index>>,
}

impl<M: StateMachine> Default for ReadBatch<M> {
    fn default() -> Self {
        ReadBatch { queries: Vec::new(), index_requests: Vec::new() }
    }
}

impl<M: StateMachine> ReadBatch<M> {
    fn is_empty(&self) -> bool {
        self.queries.is_empty() && self.index_requests.is_empty()
    }

    fn refuse(self, leader: Option<NodeId>) {
        let error = || ReadError::NotLeader { leader };
        self.queries.into_iter().for_each(|read| read.reply.answer(Err(error())));
        self.index_requests.into_iter().for_each(|reply| reply.answer(Err(error())));
    }
}

pub(super) struct Channels<M: StateMachine> {
    pub mailbox: queue::Receiver<Event<M>>,
    pub events: queue::Sender<Event<M>>,
    pub log_jobs: queue::Sender<LogJob>,
    pub apply_jobs: queue::Sender<ApplyJob<M>>,
    pub snapshot_jobs: Sender<SnapshotJob>,
}

pub(super) struct RaftLoop<M: StateMachine> {
    core: Raft,
    config: GroupConfig,
    channels: Channels<M>,
    transport: Arc<dyn Transport>,
    shared: Arc<Shared>,
    /// For election timeouts.
    random: SplitMix64,
    /// Proposals of the current batch, not yet in the log.
    commands: Vec<Bytes>,
    replies: Vec<ProposeReply<M::Output>>,
    /// The requests of clients in those proposals.
    waiting_requests: u64,
    /// The requests of all proposals that have entered the log.
    proposed_requests: u64,
    /// Proposals in the log, in its order.
    pending: VecDeque<PendingProposal<M>>,
    /// Reads that wait for the next round.
    reads: ReadBatch<M>,
    /// One round at a time, so that many reads share it under load.
    read_round: Option<(u64, ReadBatch<M>)>,
    read_rounds: u64,
    /// The membership change in progress, and the term in which it started.
    change: Option<(Term, MemberReply<Arc<Membership>>)>,
    /// Callers that wait for a leadership transfer, with its target.
    transfers: Vec<(NodeId, MemberReply<NodeId>)>,
    schedule: SnapshotSchedule,
    snapshot_turns: Option<Arc<queue::Semaphore>>,
    disk_pressure: DiskPressure,
    /// On a short disk: until then the files that the last snapshot has replaced may have their
    /// space.
    freeing_until: Option<Instant>,
    /// The last compaction, while it keeps entries that may become unnecessary.
    unfinished_compaction: Option<Compaction>,
    /// Until the applier has reached this entry, no time passes for the core. So the member does
    /// not become a leader that could not serve.
    replaying_to: Option<Index>,
    /// A snapshot from the leader, which would remove the entries of that replay.
    after_replay: Option<Message>,
    held: HeldEntries,
    /// The snapshot after which the log on disk begins.
    log_snapshot: Index,
    /// The log is damaged up to this entry: compactions keep nothing until they have passed it.
    damaged_to: Option<Index>,
    /// The index of a snapshot from the leader that did not fit on the disk.
    refused_snapshot: Option<Index>,
    /// A snapshot that arrived in this batch of events.
    received: Option<SnapshotMeta>,
    /// Entries were dropped since the allocator last returned free memory to the system.
    has_compacted: bool,
    messages_refused: u64,
    logged_members: String,
    soft_state: SoftState,
}

impl<M: StateMachine> RaftLoop<M> {
    pub fn new(
        core: Raft,
        config: GroupConfig,
        channels: Channels<M>,
        transport: Arc<dyn Transport>,
        shared: Arc<Shared>,
        seed: u64,
        log_snapshot: Index,
    ) -> RaftLoop<M> {
        RaftLoop {
            soft_state: core.soft_state(),
            schedule: SnapshotSchedule::new(&config, 0),
            snapshot_turns: None,
            disk_pressure: DiskPressure::None,
            freeing_until: None,
            unfinished_compaction: None,
            replaying_to: None,
            after_replay: None,
            held: HeldEntries::new(config.snapshot_log_bytes),
            core,
            config,
            channels,
            transport,
            shared,
            random: SplitMix64::seed_from_u64(seed),
            commands: Vec::new(),
            replies: Vec::new(),
            waiting_requests: 0,
            proposed_requests: 0,
            pending: VecDeque::new(),
            reads: ReadBatch::default(),
            read_round: None,
            read_rounds: 0,
            change: None,
            transfers: Vec::new(),
            log_snapshot,
            damaged_to: None,
            refused_snapshot: None,
            received: None,
            has_compacted: false,
            messages_refused: 0,
            logged_members: String::new(),
        }
    }

    pub fn with_options(mut self, options: StartOptions) -> Self {
        self.held = options.held_bytes_max.map_or(self.held, HeldEntries::new);
        self.snapshot_turns = options.snapshot_turns;
        self.schedule = SnapshotSchedule::new(&self.config, options.snapshot_log_percent);
        self.schedule.set_state(self.shared.sizes.state_size());
        self
    }

    /// Runs until shutdown or failure. Dropping `self` fails waiting clients and closes the queues.
    pub fn run(mut self) -> Result<(), RaftError> {
        self.resume_compaction();
        let result = self.start_replay().and_then(|()| self.serve());
        if result.is_err() {
            self.step_down();
        }
        result
    }

    fn start_replay(&mut self) -> Result<(), RaftError> {
        let last = self.core.first_in_memory() - 1;
        if last <= self.core.snapshot().index {
            return Ok(());
        }
        self.replaying_to = Some(last);
        self.apply(ApplyJob::Replay(last))
    }

    fn is_replaying(&self) -> bool {
        self.replaying_to.is_some_and(|last| self.shared.applied.load(Ordering::Acquire) < last)
    }

    /// Passes a message to the core, or treats it as lost.
    fn receive(&mut self, message: Message) {
        let lacks_room = || {
            self.disk_pressure == DiskPressure::Exhausted
                || self.shared.sizes.unapplied_bytes() > UNAPPLIED_BYTES_MAX
        };
        match message.body {
            Body::Append { .. } if lacks_room() || self.after_replay.is_some() => return,
            Body::TimeoutNow if self.is_replaying() => return,
            Body::InstallSnapshot { .. } if self.is_replaying() => {
                self.after_replay = Some(message);
                return;
            }
            Body::InstallSnapshot { snapshot, .. } => self.received = Some(snapshot),
            _ => {}
        }
        if let Err(error) = self.core.step(message) {
            self.messages_refused += 1;
            log::warn!("{} refuses a message: {error}", self.shared.name);
        }
    }

    fn serve(&mut self) -> Result<(), RaftError> {
        let mut next_tick = Instant::now() + self.config.tick;
        let mut deferred_since = None;
        self.handle_readies()?; // Applies the recovered committed entries.
        loop {
            let until_tick = next_tick.saturating_duration_since(Instant::now());
            let wait = if self.core.has_deferred_peers() {
                until_tick.min(DEFER_IDLE_MAX)
            } else {
                until_tick
            };
            let mut event = match self.channels.mailbox.recv_timeout(wait) {
                Ok(event) => Some(event),
                Err(queue::RecvTimeoutError::TimedOut) => {
                    self.core.flush_deferred();
                    None
                }
                Err(_) => return Ok(()),
            };
            let mut events = 0;
            while let Some(now) = event {
                if matches!(now, Event::Shutdown) {
                    return Ok(());
                }
                self.handle_event(now)?;
                events += 1;
                event =
                    if events < EVENTS_MAX { self.channels.mailbox.try_recv().ok() } else { None };
            }
            let now = Instant::now();
            if now >= next_tick {
                let random = self.random.next_u64();
                if self.shared.lease.was_used() {
                    self.core.unquiesce(); // Quiescence would let the lease expire.
                }
                if !self.is_replaying() {
                    self.core.tick(random);
                    self.after_replay.take().into_iter().for_each(|message| self.receive(message));
                }
                self.continue_compaction(now)?;
                // Missed ticks are skipped, so a paused node reads its backlog before it times out.
                // Ticks are never shortened, because the leader's lease depends on their length.
                next_tick = now + self.config.tick;
            }
            if deferred_since.is_some_and(|since| now.saturating_duration_since(since) >= DEFER_MAX)
            {
                self.core.flush_deferred();
                deferred_since = None;
            }
            self.core.applied(self.shared.applied.load(Ordering::Acquire));
            loop {
                self.propose();
                self.handle_readies()?;
                // A commit may have released the next batch.
                if !self.may_propose() {
                    break;
                }
            }
            deferred_since =
                deferred_since.or(Some(now)).filter(|_| self.core.has_deferred_peers());
            self.report_received()?;
            if self.refused_snapshot.take_if(|index| *index <= self.core.committed()).is_some() {
                self.shared.disk_space.set_snapshots(false);
            }
            if self.lacks_snapshot() && self.shared.receives_snapshot.swap(false, Ordering::Relaxed)
            {
                self.schedule.retry_at(now + DISCARD_GRACE);
            }
            self.free_memory(now);
            self.follow_schedule(now)?;
        }
    }

    fn handle_event(&mut self, event: Event<M>) -> Result<(), RaftError> {
        match event {
            Event::Propose { command, reply } => {
                self.waiting_requests += reply.requests;
                self.commands.push(command);
                self.replies.push(reply);
            }
            Event::Read(read) => self.reads.queries.push(read),
            Event::ReadIndex(reply) => {
                self.reads.index_requests.push(reply);
                // The requesting node waits for the entries.
                self.core.broadcast();
            }
            Event::Discarded => self.schedule.retry_at(Instant::now() + DISCARD_GRACE),
            Event::Damaged(damage) => self.repair(damage)?,
            Event::NoSpace { offered, bytes } => self.make_space(offered, bytes)?,
            Event::DiskPressure(pressure) => {
                self.disk_pressure = pressure;
                self.shared
                    .is_disk_exhausted
                    .store(pressure == DiskPressure::Exhausted, Ordering::Relaxed);
            }
            Event::Fetched(fetch, result) => {
                self.end_fetch(fetch, result.map_err(|unread| *unread))?
            }
            Event::Receive(message) => self.receive(message),
            Event::ChangeMembers { changes, reply } => self.change_members(&changes, reply),
            Event::ReplaceVoters { voters, reply } => match self.core.replace_voters(&voters) {
                Ok(index) => {
                    log::info!("{} replaces the voters with entry {index}", self.shared.name);
                    self.change = Some((self.core.soft_state().term, reply));
                }
                Err(error) => drop(reply.send(Err(error.into()))),
            },
            Event::Transfer { to, reply } => match self.core.transfer_leadership(to) {
                Ok(to) => {
                    log::info!("{} hands leadership over to node {to}", self.shared.name);
                    self.transfers.push((to, reply));
                }
                Err(error) => drop(reply.send(Err(error.into()))),
            },
            Event::Unreachable(peer) => self.core.report_unreachable(peer),
            Event::Campaign => self.core.campaign_now(),
            Event::Unquiesce => self.core.unquiesce(),
            Event::Persisted(seq) => self.core.persisted(seq),
            Event::PersistedBySnapshot(index) => self.core.persisted_by_snapshot(index),
            Event::TakeSnapshot(reply) => self.take_snapshot(reply),
            Event::SnapshotIsDue => self.schedule.force(),
            Event::SnapshotTaken(result) => self.snapshot_taken(result)?,
            Event::SnapshotSent { ok: false, .. } if planted(Bug::FailedSnapshotUnreported) => {}
            Event::SnapshotSent { to, ok } => self.core.report_snapshot(to, ok),
            Event::Status(reply) => drop(reply.send(self.status())),
            Event::CommittedEntries { after, bytes_max, reply } => {
                let found = self.committed_entries(after, bytes_max);
                drop(reply.send((found, self.core.committed_on_disk())));
            }
            Event::LogTail { after, bytes_max, reply } => {
                let (last, entries) = self.core.log_tail(after, bytes_max);
                drop(reply.send((LogTail { last, entries }, self.core.committed_on_disk())));
            }
            Event::Hold { reader, first } => self.held.set_reader(reader, first, Instant::now()),
            Event::Died(error) => return Err(error),
            Event::Shutdown => {}
        }
        Ok(())
    }

    fn change_members(&mut self, changes: &[MemberChange], reply: MemberReply<Arc<Membership>>) {
        match self.core.change_members(changes) {
            Ok(index) => {
                for change in changes {
                    let verb = match change {
                        MemberChange::AddLearner { .. } => "adds",
                        MemberChange::Promote { .. } => "promotes",
                        MemberChange::Remove { .. } => "removes",
                    };
                    let (name, member) = (self.shared.name, change.id());
                    log::info!("{name} {verb} node {member} with entry {index}");
                }
                self.change = Some((self.core.soft_state().term, reply));
            }
            Err(error) => drop(reply.send(Err(error.into()))),
        }
    }

    /// Replies to finished membership changes and transfers.
    fn end_changes(&mut self) {
        let SoftState { role, term, .. } = self.core.soft_state();
        if let Some((started_in, reply)) = self.change.take() {
            let members = self.core.membership();
            let leads = role == Role::Leader || !members.contains(self.core.id());
            if self.core.is_membership_settled() && leads && term == started_in {
                let _ = reply.send(Ok(Arc::clone(members)));
            } else if role == Role::Leader && term == started_in {
                self.change = Some((started_in, reply));
            } else {
                let _ = reply.send(Err(MemberError::Indefinite));
            }
        }
        if !self.core.is_transferring() {
            for (to, reply) in self.transfers.drain(..) {
                let taken = role != Role::Leader;
                let _ = reply.send(if taken { Ok(to) } else { Err(MemberError::NotTaken { to }) });
            }
        }
    }

    /// Transfers leadership after a fatal error, which saves the group an election timeout.
    fn step_down(&mut self) {
        self.core.step_down();
        self.shared.lease.publish(0, self.core.committed());
        let messages = self.core.ready(lease::now()).map_or_else(Vec::new, |ready| ready.messages);
        let farewell =
            messages.into_iter().filter(|message| matches!(message.body, Body::TimeoutNow));
        send_messages(&*self.transport, None, farewell.collect(), |_| ());
    }

    /// A batch has a fixed cost on every node, so it must have at least half as many requests as
    /// the proposals in flight. Closed-loop clients then form two or three large batches.
    fn may_propose(&self) -> bool {
        let (waiting, oldest) = (self.waiting_requests, self.pending.front());
        let in_flight = oldest.map_or(0, |it| self.proposed_requests - it.earlier_requests);
        let is_worthwhile = waiting >= (in_flight / 2).min(BATCH_MIN);
        // Proposals wait during a transfer, and proceed here if it fails.
        waiting > 0
            && is_worthwhile
            && !self.core.is_transferring()
            && (self.disk_pressure != DiskPressure::Exhausted
                || self.soft_state.role != Role::Leader)
    }

    fn propose(&mut self) {
        if !self.may_propose() {
            return;
        }
        let replies = mem::take(&mut self.replies);
        self.waiting_requests = 0;
        match self.core.propose(mem::take(&mut self.commands)) {
            Ok(proposed) => {
                for (index, mut reply) in (proposed.first_index..).zip(replies) {
                    reply.entered_log();
                    let (term, earlier_requests) = (proposed.term, self.proposed_requests);
                    self.proposed_requests += reply.requests;
                    self.pending.push_back(PendingProposal {
                        index,
                        term,
                        reply,
                        earlier_requests,
                    });
                }
            }
            Err(NotLeader { leader }) => {
                for reply in replies {
                    reply.answer(Err(ProposeError::NotLeader { leader }));
                }
            }
        }
    }

    /// Starts a round for all waiting reads, unless one is in progress.
    fn start_reads(&mut self) {
        if self.reads.is_empty() || self.read_round.is_some() {
            return;
        }
        let reads = mem::take(&mut self.reads);
        self.read_rounds += 1;
        match self.core.read_index(self.read_rounds) {
            Ok(()) => self.read_round = Some((self.read_rounds, reads)),
            Err(NotLeader { leader }) => reads.refuse(leader),
        }
    }

    fn handle_readies(&mut self) -> Result<(), RaftError> {
        let now = lease::now();
        let lease_ns = self.config.lease().as_nanos() as u64;
        let until =
            self.core.lease_start().filter(|_| lease_ns != 0).map_or(0, |start| start + lease_ns);
        self.shared.lease.publish(until, self.core.committed());
        if let Some(observer) = &self.config.observer {
            observer.in_leader_lease(self.core.id(), self.core.in_leader_lease());
        }
        loop {
            self.start_reads();
            match self.core.ready(now) {
                Some(ready) => self.handle_ready(ready)?,
                None => {
                    self.core.take_fetches().into_iter().for_each(|fetch| self.start_fetch(fetch));
                    self.end_changes();
                    return Ok(());
                }
            }
        }
    }

    fn handle_ready(&mut self, ready: Ready) -> Result<(), RaftError> {
        let Ready { seq, hard_state, snapshot, entries, committed, .. } = ready;
        if let Some(observer) = &self.config.observer {
            if snapshot.is_some() || !entries.is_empty() {
                observer.writes(self.core.id(), seq, snapshot, &entries);
                observer.uses_members(self.core.id(), self.core.membership());
            }
            observer.commits(self.core.id(), self.core.committed());
        }
        if let Some(members) = ready.membership {
            // Binding an incarnation changes the configuration, but not its text.
            let text = members.to_string();
            if text != self.logged_members && !members.is_empty() {
                log::info!("{}: the members are {text}", self.shared.name);
                self.logged_members = text;
            }
            self.transport.members_changed(&members);
        }
        // Send first, so that the peers write in parallel with this node.
        self.send(ready.messages)?;
        if let Some(last) = entries.last() {
            self.config.timeline.reached(Stage::Appended, last.index);
        }
        if seq != 0 {
            self.log_snapshot = snapshot.map_or(self.log_snapshot, |s| s.index);
            let messages = ready.messages_after_persist;
            self.write(LogJob::Write(Write { seq, hard_state, snapshot, entries, messages }))?;
        }
        if let Some(snapshot) = snapshot {
            log::info!("{} installs the snapshot at {}", self.shared.name, snapshot.index);
            self.schedule.installed();
            self.shared.disk_space.set_snapshots(false);
            // This node never applies their entries, so they get no result.
            let replaced = self.pending.partition_point(|p| p.index <= snapshot.index);
            for proposal in self.pending.drain(..replaced) {
                proposal.reply.answer(Err(ProposeError::Indefinite));
            }
            self.apply(ApplyJob::Restore(snapshot))?;
        }
        if let Some(last) = committed.last() {
            self.config.timeline.reached(Stage::Committed, last.index);
            let own = self.pending.partition_point(|p| p.index <= last.index);
            let proposals = self.pending.drain(..own).collect();
            let (bytes, queued) = (log_bytes(&committed), &self.shared.sizes.queued);
            queued.set(queued.get() + bytes);
            self.schedule.count(committed.len() as u64, bytes);
            self.apply(ApplyJob::Apply { entries: committed, proposals })?;
        }
        for state in ready.read_states {
            if let Some((_, reads)) =
                self.read_round.take_if(|(context, _)| *context == state.context)
            {
                reads.index_requests.into_iter().for_each(|reply| reply.answer(Ok(state.index)));
                self.apply(ApplyJob::Read { index: state.index, reads: reads.queries })?;
            }
        }
        if let Some(soft_state) = ready.soft_state {
            self.enter(soft_state);
        }
        if ready.is_removed {
            // A leader that removed itself still reports success.
            self.end_changes();
            return Err(RaftError::Evicted);
        }
        Ok(())
    }

    fn send(&mut self, mut messages: Vec<Message>) -> Result<(), RaftError> {
        for &Message { from, to, term, ref body, .. } in &messages {
            if let Body::InstallSnapshot { snapshot, .. } = *body {
                log::info!("node {from} sends the snapshot at {} to node {to}", snapshot.index);
                let job = SnapshotJob::Send { from, to, term, snapshot };
                self.channels
                    .snapshot_jobs
                    .send(job)
                    .map_err(|_| self.task_error("snapshot keeper"))?;
            }
        }
        messages.retain(|message| !matches!(message.body, Body::InstallSnapshot { .. }));
        let core = &mut self.core;
        let observer = self.config.observer.as_deref();
        send_messages(&*self.transport, observer, messages, |peer| core.report_unreachable(peer));
        Ok(())
    }

    /// Publishes a new soft state. After a loss of leadership, fails pending requests.
    fn enter(&mut self, soft_state: SoftState) {
        let SoftState { role, leader, term } = soft_state;
        if (self.soft_state.leader, self.soft_state.term) != (leader, term) {
            let name = self.shared.name;
            match (role, leader) {
                (Role::Leader, _) => log::info!("{name} leads in term {term}"),
                (Role::Candidate, _) => log::info!("{name} campaigns in term {term}"),
                (_, Some(leader)) => log::info!("{name} follows node {leader} in term {term}"),
                (_, None) => log::info!("{name} has no leader in term {term}"),
            }
        }
        if let Some(observer) = &self.config.observer {
            observer.role_changed(self.core.id(), soft_state);
        }
        let before = std::mem::replace(&mut self.soft_state, soft_state);
        self.shared.publish(soft_state);
        if before.leader != leader {
            self.transport.leader_changed();
        }
        if role == Role::Leader {
            return;
        }
        // Committed proposals still get their results. The outcome of the others is unknown.
        let committed = self.core.committed();
        let kept = self.pending.partition_point(|p| p.index <= committed);
        for proposal in self.pending.drain(kept..) {
            let refused = planted(Bug::UncertainReportedAsRefused);
            let error =
                if refused { ProposeError::NotLeader { leader } } else { ProposeError::Indefinite };
            proposal.reply.answer(Err(error));
        }
        mem::take(&mut self.reads).refuse(leader);
        self.read_round.take().unwrap_or_default().1.refuse(leader);
    }

    // Old entries for peers.

    #[cold]
    fn start_fetch(&self, fetch: Fetch) {
        let (shared, events) = (Arc::clone(&self.shared), self.channels.events.clone());
        self.shared.name.task("log reader").spawn(move || {
            let result = shared.old_entries.read(fetch.first, fetch.last);
            let _ = events.send(Event::Fetched(fetch, result.map_err(Box::new)));
        });
    }

    /// A peer gets a snapshot in the place of entries that cannot be read.
    fn end_fetch(
        &mut self,
        fetch: Fetch,
        result: Result<Vec<Entry>, Unread>,
    ) -> Result<(), RaftError> {
        let (name, peer) = (self.shared.name, fetch.peer);
        match result {
            Ok(entries) => {
                self.config.observer.iter().for_each(|it| it.reads_old(name.id, &entries));
                self.core.fetched(fetch, &entries);
                return Ok(());
            }
            Err(Unread::Failed(error)) => log::warn!("{name} cannot read for node {peer}: {error}"),
            Err(Unread::Damaged(error)) if self.damaged_to.is_none() => {
                log::error!("{name} cannot read its log, so node {peer} gets a snapshot: {error}");
                self.repair(Damage::Log)?;
            }
            Err(Unread::Damaged(_) | Unread::Compacted) => {
                if fetch.first > self.core.snapshot().index && self.schedule.is_settled() {
                    self.schedule.force();
                }
            }
        }
        self.core.fetch_failed(fetch);
        Ok(())
    }

    // The other tasks.

    fn write(&self, job: LogJob) -> Result<(), RaftError> {
        self.channels.log_jobs.send(job).map_err(|_| self.task_error("log writer"))
    }

    fn apply(&self, job: ApplyJob<M>) -> Result<(), RaftError> {
        self.channels.apply_jobs.send(job).map_err(|_| self.task_error("applier"))
    }

    /// Waits for the error of a task that closed its queue. Every failed task sends one.
    fn task_error(&self, task: &'static str) -> RaftError {
        while let Ok(event) = self.channels.mailbox.recv() {
            if let Event::Died(error) = event {
                return error;
            }
        }
        RaftError::TaskPanicked { task }
    }

    fn committed_entries(&self, after: Option<Index>, bytes_max: usize) -> CommittedEntries {
        let committed = self.core.committed();
        let after = after.unwrap_or(committed);
        let read = |first, bytes_max| {
            let in_log = self.core.committed_entries(first, bytes_max);
            in_log.or_else(|| self.held.read(first, bytes_max))
        };
        let previous = read(after, 0).and_then(|entries| entries.into_iter().next());
        let entries = read(after.saturating_add(1), bytes_max);
        let first_held = self.held.first_needed();
        CommittedEntries { committed, after, previous, entries, first_held }
    }

    fn status(&self) -> GroupStatus {
        GroupStatus {
            raft: self.core.status(),
            log_disk_bytes: self.shared.log_disk_bytes.load(Ordering::Relaxed),
            disk_full: self.shared.disk_space.is_short(),
            proposal_bytes: self.shared.proposal_bytes(),
            snapshot_running: self.schedule.running().is_some(),
            messages_refused: self.messages_refused,
        }
    }
}

/// Sends one batch per peer, and calls `dropped` for each peer that lost messages.
pub(super) fn send_messages(
    transport: &dyn Transport,
    observer: Option<&dyn Observer>,
    mut messages: Vec<Message>,
    mut dropped: impl FnMut(NodeId),
) {
    if observer.is_some_and(Observer::drops_messages) {
        return;
    }
    for message in &messages {
        match (observer, &message.body) {
            (Some(observer), Body::VoteReply { granted: true }) => {
                observer.votes(message.from, message.to, message.term);
            }
            (Some(observer), Body::TimeoutNow) => observer.hands_over(message.from, message.term),
            _ => {}
        }
    }
    while let Some(&Message { to, .. }) = messages.first() {
        // Usually all are for one peer.
        let own = match messages.iter().all(|message| message.to == to) {
            true => mem::take(&mut messages),
            false => messages.extract_if(.., |message| message.to == to).collect(),
        };
        if transport.send(to, own) == Sent::Dropped {
            dropped(to);
        }
    }
}
