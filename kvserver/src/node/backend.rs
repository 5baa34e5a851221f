//! Connects the Redis front end to the cluster.
//!
//! A session matters only while a write is in progress, so connections borrow sessions from a pool.
//! The replicated table then grows with concurrent writes, not with clients, and an idle client has
//! nothing that the cluster could forget.

use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use squall_client::execute::{ExecuteFailure, Request};
use squall_kvserver_core::command::{Batch, Call, Internal};
use squall_raft::group::ProposeError;
use squall_resp::Frame;

use super::broadcast::Broadcast;
use super::executor::Executor;
use super::role_name;
use crate::change_feed::{ChangeFeed, Compacted, Filter, Page};
use crate::config::{NodeConfig, Settings};
use crate::frontend::{
    BackendError, BatchKind, ClientSession, Cluster, IsWanted, ServerInfo, StoreStats,
};
use crate::lock;
use crate::trace_parent::TraceParent;

pub(super) struct NodeBackend {
    executor: Executor,
    cluster_id: String,
    redis_port: u16,
    change_feed: Arc<ChangeFeed>,
    started: Instant,
    /// Open sessions with their last request's number; the most recently used is last.
    sessions: Mutex<Vec<(u128, u64)>>,
    /// Bytes of the writes that wait for a new session. They count as proposals in flight.
    waiting_bytes: AtomicUsize,
    proposal_bytes_max: usize,
    broadcast: Broadcast,
}

impl NodeBackend {
    pub fn new(
        executor: Executor,
        node: &NodeConfig,
        settings: &Settings,
        change_feed: Arc<ChangeFeed>,
        started: Instant,
    ) -> Self {
        Self {
            executor,
            cluster_id: settings.cluster_id_short(),
            redis_port: node.redis_port,
            change_feed,
            started,
            sessions: Mutex::default(),
            broadcast: Broadcast::default(),
            waiting_bytes: AtomicUsize::new(0),
            proposal_bytes_max: super::PROPOSED_COMMANDS_MAX
                * settings.limits().command_bytes_max(),
        }
    }

    #[inline(always)] // A frame of its own would deepen the stack of every connection.
    fn run(
        &self,
        session: &mut ClientSession,
        request: &mut Request<Batch>,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, ExecuteFailure> {
        if !request.read_only {
            return self.write(session, request, is_wanted);
        }
        let executed = self.executor.execute_while(request, is_wanted)?;
        session.times = executed.times;
        Ok(BatchOutcome::decode_read(executed.replies, &request.commands))
    }

    /// Writes within a session, so that a retry after a failover cannot run twice.
    #[inline(always)] // As `run`.
    fn write(
        &self,
        session: &mut ClientSession,
        request: &mut Request<Batch>,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, ExecuteFailure> {
        if session.client_id == 0 {
            (session.client_id, session.seq) = lock(&self.sessions).pop().unwrap_or_default();
        }
        loop {
            let is_new = session.client_id == 0;
            if is_new {
                (session.client_id, session.seq) = self.open_session_for(request, is_wanted)?;
                request.received = Instant::now();
            }
            session.seq += 1;
            request.session = Some((session.client_id, session.seq));
            match self.executor.execute_while(request, is_wanted) {
                Ok(executed) => {
                    session.times = executed.times;
                    let outcome = BatchOutcome::decode(executed.replies, &request.commands);
                    // A waiter keeps its session until it has its reply.
                    if outcome.stop != Some(Stop::Blocked) {
                        self.release(session);
                    }
                    return Ok(outcome);
                }
                // The session was idle for too long, and the request was not executed.
                Err(ExecuteFailure::Session(_)) if !is_new => session.client_id = 0,
                Err(ExecuteFailure::Session(error)) => {
                    return Err(ExecuteFailure::Overloaded(error.to_string()));
                }
                // The connection keeps the session: its next write makes a late attempt stale.
                Err(failure) => return Err(failure),
            }
        }
    }

    #[cold]
    fn open_session_for(
        &self,
        request: &Request<Batch>,
        is_wanted: IsWanted,
    ) -> Result<(u128, u64), ExecuteFailure> {
        // On full disks the session may never open, and the refusal must not wait for that.
        self.executor.check_disk_space(request)?;
        let (bytes, limit) = (request.commands.bytes(), self.proposal_bytes_max);
        let in_flight_bytes = self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed)
            + self.executor.group.proposal_bytes();
        let opened = match in_flight_bytes + bytes <= limit {
            true => self.open_session(is_wanted),
            false => Err(ExecuteFailure::Overloaded(
                ProposeError::Overloaded { in_flight_bytes, limit }.to_string(),
            )),
        };
        self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
        opened
    }

    /// Opens a session with an empty request. The cluster cannot tell the first request of a
    /// forgotten session from that of a new one, so it must not carry a client's commands.
    fn open_session(&self, is_wanted: IsWanted) -> Result<(u128, u64), ExecuteFailure> {
        let mut request = Request::of(None, Batch::default());
        loop {
            let mut id = [0; 16];
            getrandom::fill(&mut id)
                .map_err(|error| ExecuteFailure::Refused(format!("no random numbers: {error}")))?;
            let session = *request.session.insert((u128::from_be_bytes(id).max(1), 1));
            match self.executor.execute_while(&request, is_wanted) {
                Err(ExecuteFailure::Indefinite(_))
                    if request.received.elapsed() < self.executor.leader_wait_timeout
                        && is_wanted() => {}
                Err(ExecuteFailure::Indefinite(_)) => {
                    return Err(ExecuteFailure::NotLeader { leader: None });
                }
                result => return result.map(|_| session),
            }
        }
    }
}

impl From<ExecuteFailure> for BackendError {
    fn from(failure: ExecuteFailure) -> Self {
        match failure {
            ExecuteFailure::NotLeader { .. } | ExecuteFailure::Unreachable(_) => {
                BackendError::NoLeader
            }
            ExecuteFailure::Indefinite(reason) => BackendError::Uncertain(reason),
            ExecuteFailure::Overloaded(reason) => BackendError::Overloaded(reason),
            ExecuteFailure::Session(error) => BackendError::Refused(error.to_string()),
            // The leader's refusal of a forwarded command is a whole error reply.
            ExecuteFailure::Refused(reason) => {
                BackendError::Refused(reason.trim_start_matches("ERR ").to_owned())
            }
            ExecuteFailure::OutOfMemory(reason) => BackendError::OutOfMemory(reason),
            ExecuteFailure::DiskFull(reason) => BackendError::DiskFull(reason),
            ExecuteFailure::Stopped => BackendError::Stopping,
        }
    }
}

impl Cluster for NodeBackend {
    fn execute(
        &self,
        session: &mut ClientSession,
        commands: Arc<Batch>,
        kind: BatchKind,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, BackendError> {
        if self.executor.exporter.as_ref().is_some_and(|exporter| exporter.samples()) {
            return self.execute_traced(
                session,
                commands,
                kind,
                is_wanted,
                &TraceParent::default(),
            );
        }
        let read_only = kind == BatchKind::Read;
        let mut request =
            Request { session: None, commands, read_only, received: session.received, trace: None };
        Ok(self.run(session, &mut request, is_wanted)?)
    }

    #[cold]
    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn execute_traced(
        &self,
        session: &mut ClientSession,
        commands: Arc<Batch>,
        kind: BatchKind,
        is_wanted: IsWanted,
        parent: &TraceParent,
    ) -> Result<BatchOutcome, BackendError> {
        let (exporter, received) = (self.executor.exporter.as_ref(), session.received);
        let trace = exporter.and_then(|exporter| exporter.admit());
        let read_only = kind == BatchKind::Read;
        let mut request = Request { session: None, commands, read_only, received, trace };
        let result = self.run(session, &mut request, is_wanted);
        if let Some(exporter) = exporter {
            let replies = result.as_ref().map(|outcome| &outcome.replies[..]);
            exporter.record(&request, parent, received.elapsed(), replies);
        }
        Ok(result?)
    }

    fn repeat(
        &self,
        session: (u128, u64),
        batch: Arc<Batch>,
    ) -> Result<Option<BatchOutcome>, BackendError> {
        let request = Request::of(Some(session), batch);
        match self.executor.execute(&request) {
            Ok(executed) => Ok(Some(BatchOutcome::decode(executed.replies, &request.commands))),
            Err(ExecuteFailure::Session(_) | ExecuteFailure::Refused(_)) => Ok(None),
            Err(_) if self.executor.group.status().is_none() => Err(BackendError::Stopping),
            Err(failure) => Err(failure.into()),
        }
    }

    fn release(&self, session: &mut ClientSession) {
        lock(&self.sessions).push((std::mem::take(&mut session.client_id), session.seq));
    }

    fn changes(
        &self,
        database: u8,
        seen: u64,
        filter: &Filter,
        count_max: usize,
        wait: Duration,
    ) -> Result<Page, Compacted> {
        self.change_feed.read_in(database, seen, filter, count_max, wait)
    }

    fn broadcast(&self, request: &Frame) -> Vec<Frame> {
        self.broadcast.send(&self.executor, request, true)
    }

    fn broadcast_one_way(&self, request: &Frame) {
        self.broadcast.send(&self.executor, request, false);
    }

    fn broadcast_in_order(&self, request: &Frame) -> Vec<Frame> {
        self.broadcast.send_in_order(&self.executor, request)
    }

    fn catch_up(&self) {
        self.executor.catch_up();
    }

    fn committed_index(&self) -> Option<u64> {
        let Executor { group, peers, .. } = &self.executor;
        let of_leader = || {
            Some(
                super::follower_reads::fetch_read_point(group, peers)
                    .ok()?
                    .map_or(0, |point| point.index),
            )
        };
        let index = if group.soft_state().leader == Some(group.id()) {
            group.read_index().ok()
        } else {
            of_leader()
        };
        if index.is_none() {
            // A quiesced group would not notice that its leader has failed.
            group.unquiesce();
        }
        index
    }

    fn store_stats(&self) -> StoreStats {
        self.executor.gauges.store_stats()
    }

    fn memory_refusal(&self) -> Option<String> {
        self.executor.memory_refusal().filter(|_| self.store_stats().settings.eviction().is_none())
    }

    fn users_after(
        &self,
        version: u64,
        is_wanted: IsWanted,
    ) -> Result<Option<bytes::Bytes>, BackendError> {
        let calls = vec![Call::internal(Internal::Users, [version.to_string().into()])];
        let request = Request::of(None, Batch { calls, ..Batch::default() });
        match self
            .executor
            .execute_while(&Request { read_only: true, ..request }, is_wanted)
            .map(|mut done| done.replies.pop())
        {
            Ok(Some(Frame::Bulk(users))) => Ok(Some(users)),
            Ok(Some(Frame::Error(text))) => Err(ExecuteFailure::Refused(text.into()).into()),
            Ok(_) => Ok(None),
            // A leader of an earlier release has no users.
            Err(ExecuteFailure::Refused(_)) if !self.store_stats().has_users => Ok(None),
            // The client's request was not sent, so it is not in doubt.
            Err(ExecuteFailure::Indefinite(_)) => Err(BackendError::NoLeader),
            Err(failure) => Err(failure.into()),
        }
    }

    fn runs_scripts_as_reads(&self) -> bool {
        // The read may be forwarded, so the leader must support it, too.
        self.executor.gauges.level() >= crate::features::SAFEGUARDS
    }

    fn has_leader(&self) -> bool {
        self.executor.group.soft_state().leader.is_some()
    }

    fn save(&self) -> Result<(), String> {
        self.executor.group.take_snapshot().map(drop).map_err(|error| error.to_string())
    }

    fn info(&self) -> ServerInfo {
        let group = &self.executor.group;
        let status = group.status();
        let raft = status.as_ref().map(|status| &status.raft);
        ServerInfo {
            cluster_id: self.cluster_id.clone(),
            node_id: group.id(),
            redis_port: self.redis_port,
            uptime_seconds: self.started.elapsed().as_secs(),
            raft_role: raft
                .map_or_else(|| "stopped".into(), |raft| role_name(raft.role).to_owned()),
            raft_term: raft.map_or(0, |raft| raft.term),
            raft_leader: raft.and_then(|raft| raft.leader),
            raft_members: raft.map_or_else(String::new, |raft| raft.membership.to_string()),
            raft_commit_index: raft.map_or(0, |raft| raft.committed),
            raft_applied_index: raft.map_or(0, |raft| raft.applied),
            raft_first_index: raft.map_or(0, |raft| raft.first_index),
            raft_last_index: raft.map_or(0, |raft| raft.last_index),
            raft_log_bytes: status.as_ref().map_or(0, |status| status.log_disk_bytes),
            machine: self.executor.gauges.stats(),
        }
    }
}
