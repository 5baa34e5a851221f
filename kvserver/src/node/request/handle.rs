//! Routes a request to the node that can execute it, and repeats it across a change of leaders.
//!
//! A request keeps its session and sequence number across attempts, and the session table runs it
//! once. So attempts with an unknown outcome are retried, which hides a failover from clients, and
//! also a replica that comes or goes.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, Partition};
use squall_client::config::Settings;
use squall_client::execute::{ExecuteFailure, Request};
use squall_kvserver_core::command::{Batch, Reach};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_frontend::sync::{Condvar, StdMutex};
use squall_kvserver_frontend::{IsWanted, LeaderLoss};
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::{Index, NodeId, Term};

use super::ExecuteResult;
use super::access::Access;
use super::failure::{NO_LEADER, without_doubt};
use super::forward::Stale;
use super::leader::opens_session;
use super::replica::Replica;
use super::sessions::SessionPool;
use crate::node::context::NodeContext;
use crate::node::remote::Remote;
use crate::node::replica::GroupGauges;

/// The pause between attempts while no leader is known.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// While the node stops, a request waits no longer than this for a leader.
const STOP_WAIT: Duration = Duration::from_secs(5);
const COMMITTED_INDEX_TIMEOUT: Duration = Duration::from_secs(2);
/// Shorter than [`RETRY_PAUSE`], so that after an election a subscription precedes most writes.
const ELECTION_POLL: Duration = Duration::from_millis(2);
const ELECTION_WAIT: Duration = Duration::from_millis(100);

/// A node has one for each group that it knows, with or without a replica, until it stops.
pub(crate) struct GroupHandle {
    /// The partition, with the scope that it had at its start.
    pub partition: Partition,
    /// How long a request waits for a leader.
    pub leader_wait_timeout: Duration,
    pub sessions: SessionPool,
    node: Arc<NodeContext>,
    root: Arc<Replica>,
    /// `None` for the root, whose replica never changes.
    access: Option<Access>,
    /// Whether a task polls the leadership for all that wait.
    is_election_watched: StdMutex<bool>,
    election_watch_ended: Condvar,
}

/// What knows the group's leader on this node now.
pub(crate) enum Source<'a> {
    Own(Arc<Replica>),
    Remote(&'a Remote),
}

impl GroupHandle {
    pub fn of_root(root: Arc<Replica>, settings: &Settings, proposal_bytes_max: usize) -> Self {
        Self {
            partition: root.shared.partition,
            leader_wait_timeout: Duration::from_millis(settings.no_leader_wait_ms),
            sessions: SessionPool::new(proposal_bytes_max),
            node: root.shared.node.clone(),
            root,
            access: None,
            is_election_watched: StdMutex::default(),
            election_watch_ended: Condvar::default(),
        }
    }

    /// Returns a router like this one for a partition; see [`Access::new`].
    pub fn for_partition(&self, partition: Partition, serving: Option<Arc<Replica>>) -> Self {
        Self {
            partition,
            leader_wait_timeout: self.leader_wait_timeout,
            sessions: SessionPool::new(self.sessions.proposal_bytes_max),
            access: Some(Access::new(partition, self.root.shared.clone(), serving)),
            node: self.node.clone(),
            root: self.root.clone(),
            is_election_watched: StdMutex::default(),
            election_watch_ended: Condvar::default(),
        }
    }

    /// Executes a request wherever the leader is, and retries attempts that are safe to repeat.
    ///
    /// # Errors
    /// `NotLeader` or `Unreachable` after `leader_wait_timeout` without a leader, or when the
    /// request is no longer wanted, or belongs to a child of the group now. `Indefinite` if a
    /// write may have run. Refusals are final.
    pub fn route(&self, request: &Request<Batch>, is_wanted: IsWanted) -> ExecuteResult {
        let may_repeat =
            request.read_only || (request.session.is_some() && !opens_session(request));
        let received = request.received;
        let mut request = Cow::Borrowed(request);
        // The failure of the latest attempt that may have run.
        let mut in_doubt: Option<ExecuteFailure> = None;
        // The leader that the latest attempt was referred to.
        let mut hint = None;
        let last_failure = loop {
            let (leader, result) = self.attempt(hint.take(), &request);
            let failure = match result {
                // Only the group's children can tell whether the earlier attempt has run.
                Ok(executed) if in_doubt.is_some() && BatchOutcome::is_moved(&executed.replies) => {
                    NO_LEADER
                }
                Ok(executed) => return Ok(executed),
                Err(failure) => failure,
            };
            match &failure {
                ExecuteFailure::NotLeader { leader: other } if *other != leader => hint = *other,
                ExecuteFailure::NotLeader { .. } | ExecuteFailure::Unreachable(_) => {}
                ExecuteFailure::Indefinite(_) if may_repeat => in_doubt = Some(failure.clone()),
                ExecuteFailure::Stopped if self.outlives_replica() => {}
                _ => break failure,
            }
            if received.elapsed() >= self.leader_wait_timeout
                || (received.elapsed() >= STOP_WAIT && self.node.is_stopping())
                || self.has_passed_on(&request.commands)
            {
                break failure;
            }
            if in_doubt.is_some() && planted(Bug::RetryWithoutSession) {
                request.to_mut().session = None;
            }
            if hint.is_none() {
                self.unquiesce();
                std::thread::sleep(RETRY_PAUSE);
            }
            if !is_wanted() {
                break failure;
            }
            // The wait for a leader belongs to no stage of the write.
            request.to_mut().received = Instant::now();
        };
        // Even an expired session leaves an earlier attempt in doubt.
        let failure = in_doubt.unwrap_or(last_failure);
        // A read has no effect that could be in doubt.
        Err(if request.read_only { without_doubt(failure) } else { failure })
    }

    #[inline(always)] // A frame of its own would deepen the stack of every connection.
    fn attempt(
        &self,
        hint: Option<NodeId>,
        request: &Request<Batch>,
    ) -> (Option<NodeId>, ExecuteResult) {
        if let Some(access) = &self.access {
            return access.attempt(hint, request);
        }
        let leader = hint.or(self.root.shared.leader());
        (leader, self.root.attempt(leader, request))
    }

    /// Whether a replica that has stopped has only left this node, which keeps running.
    #[cold]
    fn outlives_replica(&self) -> bool {
        let root = &self.root.shared;
        self.access.is_some() && !root.node.is_stopping() && root.is_running()
    }

    #[inline]
    pub fn group_id(&self) -> GroupId {
        self.partition.group
    }

    #[inline]
    pub fn gauges(&self) -> &GroupGauges {
        self.node.gauges.of(self.partition.group)
    }

    /// See [`Gauges::has_children`](crate::node::replica::Gauges::has_children).
    pub fn has_children(&self) -> bool {
        self.gauges().own.has_children.load(Relaxed)
    }

    /// Whether `batch` belongs to a child of this group now. The root keeps the shared state.
    pub fn has_passed_on(&self, batch: &Batch) -> bool {
        let is_for_root = || {
            let mut reaches = batch.calls.iter().map(|call| call.spec.action.reach);
            self.partition.group.is_root()
                && reaches.all(|reach| matches!(reach, Reach::Shared | Reach::Group))
        };
        self.has_children() && !is_for_root()
    }

    /// Returns `None` for the root.
    pub fn access(&self) -> Option<&Access> {
        self.access.as_ref()
    }

    /// Returns the node's replica, also if it joins or has stopped.
    pub fn replica(&self) -> Option<Arc<Replica>> {
        self.access.as_ref().map_or_else(|| Some(self.root.clone()), Access::replica)
    }

    /// Returns the node's replica, if that serves the node's clients.
    pub fn serving(&self) -> Option<Arc<Replica>> {
        self.access.as_ref().map_or_else(|| Some(self.root.clone()), Access::serving)
    }

    /// Returns the node's view of the partition, unless its own replica serves.
    pub fn remote(&self) -> Option<&Remote> {
        self.access.as_ref().filter(|access| access.serving().is_none()).map(|it| &*it.remote)
    }

    pub fn source(&self) -> Source<'_> {
        match &self.access {
            Some(access) => access.serving().map_or(Source::Remote(&access.remote), Source::Own),
            None => Source::Own(self.root.clone()),
        }
    }

    /// Returns the latest term that this node knows, and its leader, which may have been replaced.
    pub fn leadership(&self) -> (Term, Option<NodeId>) {
        match self.source() {
            Source::Own(own) => {
                let state = own.shared.group.soft_state();
                (state.term, state.leader)
            }
            Source::Remote(remote) => remote.leadership(),
        }
    }

    pub fn leader(&self) -> Option<NodeId> {
        match self.source() {
            Source::Own(own) => own.shared.leader(),
            Source::Remote(remote) => remote.leader(),
        }
    }

    /// Waits until [`Self::leadership`] differs from `seen`, for about [`ELECTION_WAIT`] at most.
    pub fn wait_for_election(&self, seen: (Term, Option<NodeId>)) {
        // The task that watches may have seen the change already.
        if self.leadership() != seen {
            return;
        }
        let mut is_watched = self.is_election_watched.lock();
        if std::mem::replace(&mut *is_watched, true) {
            drop(self.election_watch_ended.wait_timeout_while(is_watched, ELECTION_WAIT, |it| *it));
            return;
        }
        drop(is_watched);
        let started = Instant::now();
        while self.leadership() == seen && started.elapsed() < ELECTION_WAIT {
            std::thread::sleep(ELECTION_POLL);
        }
        *self.is_election_watched.lock() = false;
        self.election_watch_ended.notify_all();
    }

    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.node.id)
    }

    /// See [`Shared::leader_loss`].
    pub fn leader_loss(&self) -> Option<LeaderLoss> {
        match self.source() {
            Source::Own(own) => own.shared.leader_loss(),
            Source::Remote(remote) => remote.leader_loss(),
        }
    }

    /// Whether it knows a leader that is not long silent.
    pub fn has_leader(&self) -> bool {
        self.leader().is_some() && self.leader_loss().is_none()
    }

    /// As [`Self::has_leader`], but false as soon as this node misses the leader.
    pub fn has_live_leader(&self) -> bool {
        match self.source() {
            Source::Own(own) => own.shared.transport.leader_watch.had_leader(),
            Source::Remote(remote) => remote.had_leader(),
        }
    }

    /// Makes a quiesced group notice that its leader has failed. A poll does that by itself.
    pub fn unquiesce(&self) {
        if let Source::Own(own) = self.source() {
            own.shared.group.unquiesce();
        }
    }

    /// Returns the last entry whose effects this node has.
    pub fn applied(&self) -> Index {
        match self.source() {
            Source::Own(own) => own.shared.group.applied(),
            Source::Remote(remote) => remote.index(),
        }
    }

    /// Returns the last committed index, or `None` without a leader.
    pub fn committed_index(&self) -> Option<Index> {
        let index = match self.source() {
            Source::Own(own) if own.shared.is_leader() => own.shared.group.read_index().ok(),
            Source::Own(own) => own.follower.leaders_committed_index(),
            Source::Remote(remote) => remote.catch_up(Instant::now() + COMMITTED_INDEX_TIMEOUT),
        };
        if index.is_none() {
            self.unquiesce();
        }
        index
    }

    /// Waits until this node has the effects of all that was committed before the call.
    pub fn wait_until_current(&self, deadline: Instant) -> Result<(), Stale> {
        match self.source() {
            Source::Own(own) => own.follower.wait_until_current(deadline),
            Source::Remote(remote) if remote.leader().is_none() => Err(Stale::NoLeader),
            Source::Remote(remote) => remote.catch_up(deadline).map(drop).ok_or(Stale::Unconfirmed),
        }
    }

    /// Waits, for a limited time, until this node has the effects of the writes that it has
    /// acknowledged to its clients.
    pub fn catch_up(&self) {
        if let Some(access) = &self.access {
            access.forwarder.catch_up(|deadline| self.wait_until_current(deadline));
        }
        if let Source::Own(own) = self.source() {
            own.follower.catch_up();
        }
    }

    #[inline]
    pub fn node(&self) -> &NodeContext {
        &self.node
    }
}
