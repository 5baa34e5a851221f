//! A node's way to one group: through its own replica, or through the other nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use squall_api::partitions::{GroupId, Partition};
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Caller, Reach, flag};
use squall_kvserver_core::state_machine::{KvStateMachine, Stop};
use squall_kvserver_frontend::LeaderLoss;
use squall_raft::core::types::{Index, NodeId, Term};

use super::access::{Access, Serving};
use super::failure::NO_LEADER;
use super::follower::Follower;
use super::forward::{Destination, Stale};
use super::leader::Leader;
use super::replica::Replica;
use super::sessions::SessionPool;
use super::types::{Attempt, ExecuteResult, Finish, Request};
use crate::node::context::NodeContext;
use crate::node::remote::Remote;
use crate::node::replica::{GroupGauges, visit_at};

const COMMITTED_INDEX_TIMEOUT: Duration = Duration::from_secs(2);
const ELECTION_WAIT: Duration = Duration::from_millis(100);

/// A node has one for each group that it knows, with or without a replica, until it stops.
pub(crate) struct GroupHandle {
    /// The partition, with the scope that it had at its start.
    pub partition: Partition,
    pub sessions: SessionPool,
    node: Arc<NodeContext>,
    root: Arc<Replica>,
    /// `None` for the root, whose replica never changes.
    access: Option<Access>,
}

/// An attempt whose request is in a bundle.
pub(crate) struct Begun {
    serving: Arc<Serving>,
    leader: NodeId,
    pending: Pending,
}

enum Pending {
    AtLeader(Finish<Leader>),
    AtFollower(Finish<Follower>),
}

/// What knows the group's leader on this node now.
pub(crate) enum Source<'a> {
    Own(Arc<Replica>),
    Remote(&'a Remote),
}

impl GroupHandle {
    pub fn of_root(root: Arc<Replica>, proposal_bytes_max: usize) -> Self {
        Self {
            partition: root.shared.partition,
            sessions: SessionPool::new(proposal_bytes_max),
            node: root.shared.node.clone(),
            root,
            access: None,
        }
    }

    /// Returns a handle like this one for a partition; see [`Access::new`].
    pub fn for_partition(&self, partition: Partition, serving: Option<Arc<Replica>>) -> Self {
        Self {
            partition,
            sessions: SessionPool::new(self.sessions.proposal_bytes_max),
            access: Some(Access::new(partition, self.root.shared.clone(), serving)),
            node: self.node.clone(),
            root: self.root.clone(),
        }
    }

    /// Makes one attempt at the node `hint`, or else at the leader that this node knows.
    #[inline]
    pub fn attempt(&self, hint: Option<NodeId>, request: &Request) -> Attempt {
        let serving = self.access.as_ref().and_then(Access::serving_here);
        let own = if self.access.is_some() {
            serving.as_ref().map(|it| &*it.0)
        } else {
            Some(&*self.root)
        };
        let leader = hint.or_else(|| own.map_or_else(|| self.leader(), |own| own.shared.leader()));
        let result = match (leader, own, &self.access) {
            (Some(id), Some(own), _) if id == self.node.id => match request.is_read() {
                true => own.leader.read(request),
                false => own.leader.write(request),
            },
            (Some(id), Some(own), _)
                if request.is_read() && !request.batch.has(flag::AT_LEADER) =>
            {
                own.follower.read(id, request)
            }
            (Some(id), Some(own), _) => own.follower.forward(id, request),
            (Some(id), None, Some(access)) => access.forward(id, request),
            _ => Err(NO_LEADER),
        };
        self.conclude(result, request, leader)
    }

    /// As [`Self::attempt`], for a request that has met a lock.
    #[cold]
    #[inline(never)]
    pub fn attempt_in_turn(&self, request: &Request) -> Attempt {
        let leadership @ (_, leader) = self.leadership();
        let result = match (leader, self.serving(), &self.access) {
            (Some(id), Some(own), _) if id == self.node.id => own.leader.execute_in_turn(request),
            (Some(leader), _, Some(access)) => {
                let (peers, group, level) = (&self.node.peers, self.group_id(), self.node.level());
                let may_still_lead = &|| self.leadership() == leadership && self.has_leader();
                let to = Destination { peers, leader, group, level, may_still_lead };
                access.forwarder.queue(&to, request)
            }
            _ => Err(NO_LEADER),
        };
        self.conclude(result, request, leader)
    }

    /// Begins an attempt at a partition without waiting for it, if the request can join a bundle of
    /// this node's replica. [`Self::finish`] must follow.
    pub fn begin(&self, request: &Request) -> Option<Begun> {
        // Each part fetches its cold values, and those waits should overlap.
        if self.node.tier.get().is_some() {
            return None;
        }
        let serving = self.access.as_ref()?.serving_here()?;
        let own = &serving.0;
        let leader = own.shared.leader()?;
        let pending = match (leader == self.node.id, request.is_read()) {
            (true, true) => own.leader.begin_read(request).map(Pending::AtLeader),
            (true, false) => own.leader.begin_write(request).map(Pending::AtLeader),
            (false, true) if request.batch.has(flag::AT_LEADER) => None,
            (false, true) => own.follower.begin_read(leader, request).map(Pending::AtFollower),
            (false, false) => own.follower.begin_write(leader, request).map(Pending::AtFollower),
        }?;
        Some(Begun { serving, leader, pending })
    }

    /// Waits for the end of the attempt at `request`.
    pub fn finish(&self, Begun { serving, leader, pending }: Begun, request: &Request) -> Attempt {
        let result = match pending {
            Pending::AtLeader(finish) => finish(&serving.0.leader, request),
            Pending::AtFollower(finish) => finish(&serving.0.follower, request),
        };
        self.conclude(result, request, Some(leader))
    }

    #[inline(always)] // A frame of its own would deepen the stack of every connection.
    fn conclude(
        &self,
        result: ExecuteResult,
        request: &Request,
        leader: Option<NodeId>,
    ) -> Attempt {
        match result {
            Ok(executed) if executed.outcome.stop == Some(Stop::Moved) => Attempt::StaleRoute,
            Ok(executed) if executed.must_queue(request) => Attempt::Locked,
            Ok(executed) => Attempt::Done(executed),
            Err(failure) => self.classify(failure, request, leader),
        }
    }

    /// Returns what the failure of an attempt at the node `tried` means for the next one.
    #[cold]
    fn classify(
        &self,
        failure: ExecuteFailure,
        request: &Request,
        tried: Option<NodeId>,
    ) -> Attempt {
        let no_leader = |failure| Attempt::NoLeader { hint: None, failure };
        match failure {
            ExecuteFailure::NotLeader { leader } => {
                Attempt::NoLeader { hint: leader.filter(|_| leader != tried), failure }
            }
            ExecuteFailure::Unreachable(_) => no_leader(failure),
            // A read has no effect that could be in doubt.
            ExecuteFailure::Indefinite(_) if request.is_read() => no_leader(NO_LEADER),
            ExecuteFailure::Indefinite(_) => Attempt::InDoubt(failure),
            ExecuteFailure::Session(error) => Attempt::NoSession(error),
            ExecuteFailure::Stopped
                if self.outlives_replica() || self.has_passed_on(&request.batch) =>
            {
                no_leader(NO_LEADER)
            }
            _ => Attempt::Rejected(failure),
        }
    }

    /// Tells this group what the user of a write has in the others, if that has a limit.
    #[inline]
    pub fn add_bytes_elsewhere(&self, write: &mut Arc<Batch>) {
        let Some(caller) = &write.caller else { return };
        let others = self.node.gauges.except(self.group_id());
        let bytes_elsewhere = others.map(|(_, gauges)| gauges.user_bytes(&caller.user)).sum();
        if bytes_elsewhere != caller.bytes_elsewhere {
            let caller = Arc::new(Caller { bytes_elsewhere, ..Caller::clone(caller) });
            Arc::make_mut(write).caller = Some(caller);
        }
    }

    /// Whether a replica that has stopped has only left this node, which keeps running.
    #[cold]
    fn outlives_replica(&self) -> bool {
        self.access.is_some() && !self.node.is_stopping() && self.root.shared.is_running()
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

    /// Waits until [`Self::leadership`] differs from `seen`, for [`ELECTION_WAIT`] at most.
    pub fn wait_for_election(&self, seen: (Term, Option<NodeId>)) {
        let started = Instant::now();
        loop {
            let version = self.node.changes.version();
            let left = ELECTION_WAIT.saturating_sub(started.elapsed());
            if self.leadership() != seen || left.is_zero() {
                return;
            }
            self.node.changes.wait_for(version, left);
        }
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

    /// Runs `work` on this node's replica, once that has all that was committed before the call.
    pub fn visit_current<R: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce(&mut KvStateMachine) -> R + Send + Sync + 'static,
    ) -> Result<R, ExecuteFailure> {
        let (own, index) = self.serving().zip(self.committed_index()).ok_or(NO_LEADER)?;
        let result = visit_at(&own.shared.group, index, work).wait_until(Instant::now() + timeout);
        result.ok_or_else(|| ExecuteFailure::Overloaded("it lags behind the leader".into()))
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
