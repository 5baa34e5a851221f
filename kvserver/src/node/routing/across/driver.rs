//! What reads and writes across partitions share: rounds of requests, locks, and further attempts.
//!
//! The first attempt locks all partitions at once, and never waits. After a conflict the node
//! releases its locks, and takes them in the order of the groups. So no wait is part of a cycle.
//! Before its Commit, an attempt never waits for an election while it holds locks.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use squall_api::partitions::GroupId;
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Call, Footprint, Stamp, flag};
use squall_kvserver_core::cross::{
    Ack, AttemptId, Claim, IfLocked, KeySet, Mode, Position, Step, Verdict,
};
use squall_kvserver_frontend::{BatchKind, ClientSession, IsWanted, Route};
use squall_raft::bugs::{Bug, planted};
use squall_resp::Frame;

use super::spread::{KeysByGroup, keys_by_group, to_claims};
use crate::node::request::{NO_LEADER, Request};
use crate::node::routing::part::{Part, Successor};
use crate::node::routing::routes::Routes;
use crate::node::routing::send::{SendResult, Sent};
use crate::node::routing::table::RoutingTable;

/// For how long the locks of a node that has failed stay. An attempt that was too slow for its
/// lease gets twice as long the next time.
const LEASE_MIN: Duration = Duration::from_millis(500);
const LEASE_MAX: Duration = Duration::from_secs(32);
/// How long a request searches for a leader while its attempt holds locks.
const SEARCH_MAX: Duration = Duration::from_millis(50);
/// How many of those may fail after the request's time for finding leaders is over.
const LATE_SEARCHES_MAX: u32 = 3;
/// Only faults make a request need more than a few attempts.
const ATTEMPTS_MAX: u32 = 32;
/// By how much the log times of partitions may differ.
pub(super) const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(1);

/// Why an attempt has ended without a result. Unless it is in doubt, it has had no effect.
pub(super) enum Setback {
    /// Another request has locked or changed a key.
    Conflict,
    /// The attempt has lost a lock, or its routes or its epoch are out of date.
    Outdated,
    /// The client gets this reply: an error, or nil for a watched key that has changed.
    Refused(Frame),
    Failed(ExecuteFailure),
}

impl From<ExecuteFailure> for Setback {
    fn from(failure: ExecuteFailure) -> Self {
        Setback::Failed(failure)
    }
}

impl From<Frame> for Setback {
    fn from(reply: Frame) -> Self {
        Setback::Refused(reply)
    }
}

impl Setback {
    /// For a reply of another node that has not the expected form.
    pub fn unexpected(replies: &[Frame]) -> Self {
        let error = replies.iter().find(|reply| reply.is_error()).cloned();
        Setback::Refused(error.unwrap_or(Frame::error("ERR a partition's reply is malformed")))
    }

    pub fn clocks_differ() -> Self {
        Setback::Refused(Frame::error("TRYAGAIN the clocks of the partitions differ by over 1 s"))
    }
}

/// Whether a request waits for a leader.
#[derive(Clone, Copy)]
pub(super) enum LeaderWait {
    /// As any request does, until its client leaves.
    WhileWanted,
    /// Also after its client has left: others wait for its locks.
    Regardless,
    /// For [`SEARCH_MAX`].
    Brief,
}

/// The locks of one attempt.
pub(super) struct Held {
    pub attempt: AttemptId,
    /// The partitions that may have one.
    pub routes: Vec<Route>,
    /// The latest reply of each that has granted it.
    pub grants: Vec<Ack>,
    /// No lease has begun earlier.
    pub leased_at: Instant,
}

impl Held {
    pub fn has(&self, group: GroupId) -> bool {
        self.routes.iter().any(|route| route.group == group)
    }

    fn include(&mut self, route: Route) {
        if !self.has(route.group) {
            self.routes.push(route);
        }
    }
}

/// Drives one request.
pub(super) struct Driver<'a> {
    pub table: &'a Arc<RoutingTable>,
    connection: &'a mut ClientSession,
    is_wanted: IsWanted<'a>,
    lease: Duration,
    if_locked: IfLocked,
    /// An earlier attempt has not reached some leader.
    has_missed_leader: bool,
    /// This attempt has given up a [`LeaderWait::Brief`], and not a wait for a lock.
    has_abandoned_search: bool,
    /// What the drafts have shown that the request writes, for the limits on memory.
    pub expected_bytes: u64,
    /// The nodes trace its Commit, and this one notes the other steps.
    pub trace: Option<NonZeroU64>,
}

/// Stands for a connection in the node's own requests.
pub(super) fn own_connection() -> ClientSession {
    ClientSession::new(0, SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))
}

pub(super) fn argument_bytes(call: &Call) -> u64 {
    call.args.iter().map(|it| it.len() as u64).sum()
}

/// Returns the replies of a part that only its own group can run.
pub(super) fn replies_of(sent: SendResult) -> Result<Vec<Frame>, Setback> {
    match sent? {
        Sent::Done(executed) if executed.is_locked() => Err(Setback::Conflict),
        Sent::Done(executed) => Ok(executed.outcome.replies),
        Sent::NeedsRouting => Err(Setback::Outdated),
    }
}

/// Returns what a request uses in each partition. A split may have made it impossible.
pub(super) fn claims_of(
    routes: &Routes,
    request: &Batch,
    mode: Mode,
    add_further: impl FnOnce(&mut KeysByGroup),
) -> Result<Vec<(Route, Claim)>, Setback> {
    let refusal = || Setback::Refused(Footprint::of(&request.calls, request.database).refusal());
    let mut all = keys_by_group(routes, request).ok_or_else(refusal)?;
    add_further(&mut all);
    if all.is_empty() { Err(refusal()) } else { Ok(to_claims(routes, all, mode)) }
}

impl<'a> Driver<'a> {
    pub fn new(
        table: &'a Arc<RoutingTable>,
        connection: &'a mut ClientSession,
        is_wanted: IsWanted<'a>,
    ) -> Self {
        Self {
            table,
            connection,
            is_wanted,
            lease: LEASE_MIN,
            if_locked: IfLocked::Fail,
            has_missed_leader: false,
            has_abandoned_search: false,
            expected_bytes: 0,
            trace: None,
        }
    }

    /// Adds a line to the request's trace, if it has one.
    pub fn note(&self, text: fmt::Arguments) {
        if let Some(id) = self.trace {
            self.table.root().shared.traces.note(id, text.to_string());
        }
    }

    pub fn must_stop_script(&self) -> bool {
        self.table.node.front_state.must_stop_script(self.connection.id)
    }

    /// Makes attempts with the latest routes, until one has a result or an error reply.
    pub fn retry<R>(
        &mut self,
        mut attempt: impl FnMut(&mut Self, &'a Routes) -> Result<R, Setback>,
    ) -> Result<Result<R, Frame>, ExecuteFailure> {
        let (mut first_failure, mut late_failures) = (None, 0);
        for _ in 0..ATTEMPTS_MAX {
            let started = Instant::now();
            self.has_abandoned_search = false;
            match attempt(self, self.table.routes()) {
                Ok(result) => return Ok(Ok(result)),
                Err(Setback::Refused(error)) => return Ok(Err(error)),
                Err(Setback::Conflict) => {
                    self.note(format_args!("has met a lock, and waits for its turn"));
                    self.if_locked = IfLocked::Wait;
                }
                Err(Setback::Outdated) => self.note(format_args!("begins again")),
                Err(Setback::Failed(
                    ExecuteFailure::NotLeader { .. } | ExecuteFailure::Unreachable(_),
                )) => {
                    // An old request may have waited only for locks. After a brief search, its
                    // next attempt waits for the leaders in full.
                    let timeout = self.table.leader_wait_timeout;
                    let (since, allowed) = match self.has_abandoned_search {
                        true => (Instant::now(), LATE_SEARCHES_MAX),
                        false => (started, 0),
                    };
                    if first_failure.get_or_insert(since).elapsed() >= timeout {
                        late_failures += 1;
                    }
                    let is_late = late_failures > allowed;
                    if is_late || self.table.node.is_stopping() || !(self.is_wanted)() {
                        return Err(NO_LEADER);
                    }
                    self.has_missed_leader = true;
                    continue;
                }
                Err(Setback::Failed(failure)) => return Err(failure),
            }
            self.table.node.gauges.cross.repeats.fetch_add(1, Relaxed);
            if started.elapsed() >= self.lease {
                self.lease = LEASE_MAX.min(2 * self.lease);
            }
        }
        Err(ExecuteFailure::Overloaded("the request has lost its locks too often".into()))
    }

    /// Sends one batch to each of some partitions, in parallel.
    pub fn send(
        &mut self,
        batches: impl IntoIterator<Item = (Route, Batch)>,
        successor: Successor,
        leader_wait: LeaderWait,
    ) -> Vec<SendResult> {
        let part_of = |(route, batch): (Route, Batch)| {
            let kind = if batch.calls[0].is_query() { BatchKind::Read } else { BatchKind::Write };
            let trace = self.trace.filter(|_| matches!(batch.step(), Some(Step::Commit { .. })));
            Part { request: Request { trace, ..Request::new(kind, batch) }, route, successor }
        };
        let parts = Vec::from_iter(batches.into_iter().map(part_of));
        let (started, is_wanted) = (Instant::now(), self.is_wanted);
        let keeps_waiting = || match leader_wait {
            LeaderWait::WhileWanted => is_wanted(),
            LeaderWait::Regardless => true,
            LeaderWait::Brief => started.elapsed() < SEARCH_MAX,
        };
        let sent =
            self.table.send_pipeline(&parts, self.connection, &keeps_waiting, |_, sent, _, _| sent);
        self.has_abandoned_search |= matches!(leader_wait, LeaderWait::Brief)
            && sent.iter().any(Result::is_err)
            && started.elapsed() < self.table.lock_wait_timeout();
        sent
    }

    /// Returns the ack in the reply to a step, and the reply to its piece.
    pub fn ack_of(&self, sent: SendResult) -> Result<(Ack, Option<Frame>), Setback> {
        let replies = replies_of(sent)?;
        let ack = replies.first().and_then(Ack::of).ok_or_else(|| Setback::unexpected(&replies))?;
        self.table.attempts.learn_epoch(ack.epoch);
        Ok((ack, replies.into_iter().nth(1)))
    }

    /// Sends one step to a partition or, after its split, to a child.
    pub fn step(&mut self, route: Route, batch: Batch) -> Result<(Ack, Option<Frame>), Setback> {
        let sent = self.send([(route, batch)], Successor::Any, LeaderWait::Regardless).remove(0);
        self.ack_of(sent)
    }

    /// Returns the stamps of keys in several partitions.
    pub fn observe<'k>(
        &mut self,
        keys: impl Iterator<Item = (Route, &'k KeySet)>,
        leader_wait: LeaderWait,
    ) -> Result<Vec<Stamp>, Setback> {
        let read = |keys| Batch { calls: vec![Stamp::request(keys)], ..Batch::default() };
        let sent =
            self.send(keys.map(|(route, keys)| (route, read(keys))), Successor::All, leader_wait);
        let stamp_of = |replies: Vec<Frame>| {
            replies.first().and_then(Stamp::of).ok_or_else(|| Setback::unexpected(&replies))
        };
        sent.into_iter().map(|sent| stamp_of(replies_of(sent)?)).collect()
    }

    /// Takes all locks for the commands of `request`, or none. `claims` are in the order of their
    /// groups, and the first is that of the home.
    pub fn lock(&mut self, claims: &[(Route, Claim)], request: &Batch) -> Result<Held, Setback> {
        let lacks_leader = |(route, _): &(Route, _)| !self.table.of(route.group).has_live_leader();
        if self.has_missed_leader || claims.iter().any(lacks_leader) {
            let no_keys = &KeySet::default();
            self.observe(
                claims.iter().map(|(route, _)| (*route, no_keys)),
                LeaderWait::WhileWanted,
            )?;
        }
        let attempt =
            self.table.attempts.next(self.table.node.front_state.owner, claims[0].0.group);
        let mut held =
            Held { attempt, routes: Vec::new(), grants: Vec::new(), leased_at: Instant::now() };
        let is_in_order = self.if_locked == IfLocked::Wait && !planted(Bug::LocksOutOfOrder);
        let at_once = if is_in_order { 1 } else { claims.len() };
        for next in claims.chunks(at_once) {
            if let Err(setback) = self.add_locks(&mut held, next, request, self.if_locked) {
                self.release(held, None);
                return Err(setback);
            }
        }
        Ok(held)
    }

    /// Adds to the locks of an attempt. It never waits, since it cannot keep the groups' order.
    pub fn lock_further(
        &mut self,
        held: &mut Held,
        claims: &[(Route, Claim)],
        request: &Batch,
    ) -> Result<(), Setback> {
        self.add_locks(held, claims, request, IfLocked::Fail)
    }

    /// Whether half of an attempt's lease has passed.
    pub fn must_renew(&self, held: &Held) -> bool {
        2 * held.leased_at.elapsed() >= self.lease
    }

    fn add_locks(
        &mut self,
        held: &mut Held,
        claims: &[(Route, Claim)],
        request: &Batch,
        if_locked: IfLocked,
    ) -> Result<(), Setback> {
        let growing = request.all_calls().filter(|call| call.spec.has(flag::DENYOOM));
        let added_bytes = self.expected_bytes.max(growing.map(argument_bytes).sum());
        let (attempt, lease_ms) = (held.attempt, self.lease.as_millis() as u64);
        let uses_values = request.calls.iter().any(Call::uses_values);
        let locks = claims.iter().cloned().map(|(route, claim)| {
            let if_locked = if held.has(route.group) { IfLocked::Overtake } else { if_locked };
            let lock = Step::Lock { attempt, claim, lease_ms, if_locked, added_bytes, uses_values };
            (route, lock.to_batch_for(request))
        });
        let mut result = Ok(());
        for ((route, _), sent) in
            claims.iter().zip(self.send(locks, Successor::All, LeaderWait::Brief))
        {
            match self.ack_of(sent) {
                Ok((ack, _)) if ack.verdict == Verdict::Granted => {
                    held.include(*route);
                    held.grants.retain(|earlier| earlier.position.group != ack.position.group);
                    held.grants.push(ack);
                    self.note(format_args!("has locked its keys in partition {}", route.group));
                }
                Ok(_) => result = result.and(Err(Setback::Outdated)),
                // The lock is in doubt, but the transaction is not.
                Err(Setback::Failed(ExecuteFailure::Indefinite(_))) => {
                    held.include(*route);
                    result = Err(NO_LEADER.into());
                }
                Err(setback) => result = result.and(Err(setback)),
            }
        }
        result
    }

    /// A lock that this fails to release becomes overdue.
    pub fn release(&mut self, Held { attempt, routes, .. }: Held, decision: Option<Position>) {
        let release = Step::Release { attempt, decision };
        let releases = routes.into_iter().map(|route| (route, release.to_batch()));
        // It is not why the attempt has ended.
        let had_abandoned_search = self.has_abandoned_search;
        self.send(releases, Successor::Any, LeaderWait::Brief);
        self.has_abandoned_search = had_abandoned_search;
    }
}
