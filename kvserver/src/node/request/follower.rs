//! Executes a request while another node leads: reads this node's state, or forwards the request.

use std::sync::Arc;
use std::time::Instant;

use squall_client::execute::{ExecuteFailure, needs_upgrade};
use squall_kvserver_core::command::{Batch, flag};
use squall_raft::core::types::{Index, NodeId, Term};

use super::failure::{from_read_error, from_unserved};
use super::forward::{Destination, Forwarder, Stale};
use super::read_index::{self, ReadIndex, ReadIndexes, ReadPoint, may_still_lead};
use super::types::{ExecuteResult, Finish, Request};
use super::wire::request_to_wire;
use super::{bundles, cold};
use crate::node::bundler::Bundler;
use crate::node::oneshot;
use crate::node::replica::{Barrier, Query, Served, Unserved};
use crate::node::shared::Shared;

pub(crate) struct Follower {
    shared: Arc<Shared>,
    value_bytes_max: u64,
    read_indexes: ReadIndexes,
    reads: Bundler<Arc<Batch>, Result<Option<Served>, ExecuteFailure>>,
    forwarder: Forwarder,
}

impl Follower {
    pub(super) fn start(shared: Arc<Shared>, value_bytes_max: u64) -> Self {
        Self {
            value_bytes_max,
            read_indexes: ReadIndexes::start(shared.clone()),
            reads: Bundler::default(),
            forwarder: Forwarder::new(&shared.node, shared.partition.group),
            shared,
        }
    }

    /// Serves a read from this node's state if that is recent enough, and forwards it otherwise.
    #[inline(never)] // Its frame would deepen the stack of every connection.
    pub(super) fn read(&self, leader: NodeId, request: &Request) -> ExecuteResult {
        let served = bundles::read(&self.reads, request, |batches| self.read_all(batches))?;
        self.finish_read(leader, request, served)
    }

    /// As [`Self::read`], without the wait. Returns `None` if the read cannot join a bundle.
    pub(super) fn begin_read(
        self: &Arc<Self>,
        leader: NodeId,
        request: &Request,
    ) -> Option<Finish<Self>> {
        let ticket = bundles::begin_read(&self.reads, request, self, Self::read_all)?;
        Some(Box::new(move |own, request| {
            own.finish_read(leader, request, bundles::or_lost(ticket.wait())?)
        }))
    }

    #[inline]
    fn finish_read(
        &self,
        leader: NodeId,
        request: &Request,
        mut served: Option<Served>,
    ) -> ExecuteResult {
        if let Some(read) = served.take_if(|served| matches!(served, Err(Unserved::Cold(_)))) {
            served = Some(cold::finish_read(&self.shared, &request.batch, read)?);
        }
        // The peers have not supplied a damaged value. The leader may have a later one.
        match served.filter(|served| !matches!(served, Err(Unserved::Unreadable))) {
            // Only the leader can advance log time.
            Some(Err(Unserved::NeedsTick)) => self.forward(leader, request),
            Some(served) => Ok(served.map_err(from_unserved)?.into()),
            // Only this node's applier can register the keys for its invalidations.
            None if is_from_tracking_client(&request.batch) => {
                Err(ExecuteFailure::Unreachable("this node lags behind".into()))
            }
            None => self.forward(leader, request),
        }
    }

    /// Runs reads on this node's state. Their results are `None` if it is not recent enough.
    fn read_all(&self, batches: Vec<Arc<Batch>>) -> Result<Vec<Option<Served>>, ExecuteFailure> {
        let group = &self.shared.group;
        let read_check = group.read_check();
        let ReadIndex::Applied(ReadPoint { index, now_ms }) = self.read_indexes.next()? else {
            return Ok(batches.iter().map(|_| None).collect());
        };
        read_check.saw(index);
        let query = Query {
            now_ms,
            value_bytes_max: self.value_bytes_max,
            batches,
            waits_for_disk: false,
            reports_damage: false,
            visitor: None,
        };
        let (sender, receiver) = oneshot::pair();
        group.read_at(index, query, move |result| sender.send(result.map_err(from_read_error)));
        let output = receiver.wait().unwrap_or(Err(ExecuteFailure::Stopped))?;
        Ok(output.results.into_iter().map(Some).collect())
    }

    /// Sends a request to the leader, and waits for its replies.
    #[inline(never)] // As `read`.
    pub(super) fn forward(&self, leader: NodeId, request: &Request) -> ExecuteResult {
        let bundled_bytes = bundles::joining_bytes(&self.shared, request);
        let result = self.with_destination(leader, self.shared.group.term(), |to| {
            self.forwarder.forward(to, request, bundled_bytes)
        });
        self.explain_refusal(leader, &request.batch, result)
    }

    /// As [`Self::forward`], without the wait. Returns `None` if the write cannot join a bundle.
    pub(super) fn begin_write(
        self: &Arc<Self>,
        leader: NodeId,
        request: &Request,
    ) -> Option<Finish<Self>> {
        let Shared { group, partition, gauges, .. } = &*self.shared;
        let term = group.term();
        let runner = || {
            let own = Arc::clone(self);
            move |requests| {
                let send = |to: &Destination| own.forwarder.send_bundle(to, requests);
                own.with_destination(leader, term, send)
            }
        };
        let bytes = bundles::joining_bytes(&self.shared, request)?;
        let message = request_to_wire(request, partition.group, gauges.level());
        let ticket = self.forwarder.writes.join(message.1.clone(), bytes, runner);
        Some(Box::new(move |follower, request| {
            let finish = |to: &Destination| to.finish(ticket.wait(), request, message);
            let result = follower.with_destination(leader, term, finish);
            follower.explain_refusal(leader, &request.batch, result)
        }))
    }

    #[inline(always)] // A frame of its own would deepen the stack of every connection.
    fn with_destination<R>(
        &self,
        leader: NodeId,
        term: Term,
        send: impl FnOnce(&Destination) -> R,
    ) -> R {
        send(&Destination {
            peers: &self.shared.peers,
            leader,
            group: self.shared.partition.group,
            level: self.shared.gauges.level(),
            may_still_lead: &may_still_lead(&self.shared, leader, term),
        })
    }

    #[inline]
    fn explain_refusal(
        &self,
        leader: NodeId,
        batch: &Batch,
        result: ExecuteResult,
    ) -> ExecuteResult {
        let leader_lacks_level =
            || self.shared.node.levels.common([leader]).is_some_and(|level| level < batch.level());
        match result {
            // A leader of an earlier release calls an unknown command malformed.
            Err(ExecuteFailure::Refused(_)) if leader_lacks_level() => {
                Err(ExecuteFailure::Refused(needs_upgrade(batch.level())))
            }
            result => result,
        }
    }

    /// Waits, for a limited time, until this node has applied the writes that it has forwarded.
    pub(super) fn catch_up(&self) {
        self.forwarder.catch_up(|deadline| self.wait_until_current(deadline));
    }

    /// Waits until this node has applied all that was committed before the call.
    pub fn wait_until_current(&self, deadline: Instant) -> Result<(), Stale> {
        let group = &self.shared.group;
        if self.shared.leader().ok_or(Stale::NoLeader)? != self.shared.id {
            let index = self.read_indexes.next_until(deadline).ok_or(Stale::Unconfirmed)?;
            let is_applied = self.shared.barriers.wait(group, Barrier::At(index), deadline);
            return if is_applied { Ok(()) } else { Err(Stale::Lagging) };
        }
        let is_applied = self.shared.barriers.wait(group, Barrier::Linearizable, deadline);
        if is_applied { Ok(()) } else { Err(Stale::Unconfirmed) }
    }

    /// Returns `None` if no leader responds, and 0 if its release does not report the index.
    pub fn leaders_committed_index(&self) -> Option<Index> {
        let point = read_index::fetch(&self.shared).ok()?;
        Some(point.map_or(0, |point| point.index))
    }
}

fn is_from_tracking_client(batch: &Batch) -> bool {
    // Scripts also have a caller for their permissions, which the leader can check.
    batch.caller.as_ref().is_some_and(|caller| caller.tracks_reads || !batch.has(flag::LUA))
}
