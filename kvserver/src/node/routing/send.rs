//! Sends one part of a request, and repeats it across new leaders and splits. Every request of a
//! client passes through this loop once it is routed. `retry.rs` decides what follows each attempt.
//!
//! **A write in doubt** is one with an attempt that may have run, for example because its leader
//! has failed after the proposal. It keeps its session and its number in every further attempt. So
//! the group runs it once, or returns the replies that the session has kept.
//!
//! **If its group splits meanwhile**, the parent's response is `StaleRoute`, which does not show
//! whether the write has run. But each child has a copy of the parent's sessions:
//!
//! - If one child can run the whole part, as for a `SET`, it gets the part, with the same session
//!   and number.
//! - Otherwise one child gets placeholders with that session and number. If the parent has run the
//!   write, the child returns the parent's replies. If the placeholders run instead, the write
//!   never has and never will: [`Sent::NeedsRouting`]. The caller then routes it as a new request.
//!   The connection divides a pipeline, and an `MSET` becomes a transaction across partitions.
//!
//! The doubt ends only with such a response. The result is `Indefinite` if none comes in time, if
//! the child rejects the write, or if the session has expired. A Redis client sees `UNCERTAIN`.
//!
//! A `KvClient` numbers its own requests. For those the node returns `Indefinite` at the split, and
//! the client's `Router::execute` repeats the request with its number; see `client_batch.rs`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_api::partitions::GroupId;
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Call};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use squall_kvserver_frontend::{ClientSession, IsWanted, LeaderLoss, Route};
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::NodeId;

use super::numbering::Numbering;
use super::part::{Heir, Part, Successor};
use super::retry::{self, Facts, Next};
use super::stages::SCRIPT_TIME_MAX;
use super::table::RoutingTable;
use crate::node::request::{Attempt, Begun, Executed, GroupHandle, NO_LEADER, Request, Waiting};

/// The pause between attempts while no leader is known.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// While the node stops, a request waits no longer than this for a leader.
const STOP_WAIT: Duration = Duration::from_secs(5);

pub(super) enum Sent {
    Done(Executed),
    /// No attempt of this call has run or will run, and no single group can run the part any more.
    /// The node's routes are newer than the part's. An earlier call of a `KvClient` may have run
    /// the request, so its new parts keep their number.
    NeedsRouting,
}

/// A failure is `Indefinite` if an attempt of this call may have run a write. It says nothing about
/// earlier calls with the same number.
pub(super) type SendResult = Result<Sent, ExecuteFailure>;

/// A part during its first attempt, which no task waits for yet.
pub(super) struct Underway<'a> {
    progress: InProgress<'a>,
    begun: Begun,
}

/// A part between two attempts.
pub(super) struct InProgress<'a> {
    /// What the next attempt sends: the part's request with its number, or placeholders for it.
    request: Request,
    route: Route,
    /// The leader that the latest attempt was referred to.
    hint: Option<NodeId>,
    /// The wait for a leader counts from here.
    since: Instant,
    /// Present while the write waits for the group to open a session.
    waiting: Option<Waiting<'a>>,
    /// The write's session is from the group's pool, and not just opened.
    has_pooled_session: bool,
    /// The failure of the latest attempt that may have run.
    doubt: Option<ExecuteFailure>,
    /// The request repeats a number that may have run, in this group or in an ancestor.
    is_repeated: bool,
    /// How long the request has waited for locks, if it has met one.
    queued: Option<Duration>,
    /// An attempt whose consequences the loop has yet to draw.
    failed: Option<Box<Attempt>>,
}

impl<'a> InProgress<'a> {
    fn new(part: &Part) -> Self {
        Self {
            request: part.request.clone(),
            route: part.route,
            hint: None,
            since: part.request.received,
            waiting: None,
            has_pooled_session: false,
            doubt: None,
            is_repeated: false,
            queued: None,
            failed: None,
        }
    }

    fn is_in_doubt(&self) -> bool {
        self.doubt.is_some() || self.is_repeated
    }

    /// Gives the write the next number of the connection's session.
    #[inline]
    fn take_number(&mut self, group: &GroupHandle, connection: &mut ClientSession) {
        connection.seq += 1;
        self.request.session = Some((connection.client_id, connection.seq));
        group.add_bytes_elsewhere(&mut self.request.batch);
    }

    /// Makes one attempt to open a session for the write, whose wait for a leader then begins
    /// again.
    #[cold]
    fn open_session(
        &mut self,
        group: &'a GroupHandle,
        connection: &mut ClientSession,
    ) -> Result<(), Box<Attempt>> {
        if self.waiting.is_none() {
            self.waiting =
                Some(group.admit_waiting(&self.request.batch).map_err(Attempt::Rejected)?);
        }
        group.open_session(connection, self.hint).inspect_err(|_| self.hint = None)?;
        self.since = Instant::now();
        self.request.received = self.since;
        Ok(())
    }

    #[cold]
    #[inline(never)] // Its frame would deepen the stack of every connection.
    fn queue(&mut self, group: &GroupHandle) {
        let started = Instant::now();
        self.failed = Some(Box::new(group.attempt_in_turn(&self.request)));
        let waited = started.elapsed();
        *self.queued.get_or_insert_default() += waited;
        // The request has had a leader meanwhile.
        self.since += waited;
    }

    /// Continues a request in doubt at the group that has its session now, with the same number.
    fn repeat_at(&mut self, heir: Heir) {
        debug_assert!(self.request.session.is_some() || planted(Bug::RetryWithoutSession));
        self.route = match heir {
            Heir::Whole(route) => route,
            Heir::NotWhole(route) => {
                self.request = self.request.with_batch(placeholders(&self.request.batch));
                route
            }
        };
        (self.is_repeated, self.since) = (true, Instant::now());
    }
}

/// Returns a batch that changes nothing, and whose replies have the form of those to `batch`.
fn placeholders(batch: &Batch) -> Batch {
    let calls = vec![Call::placeholder(); batch.calls.len()];
    Batch { calls, caller: None, waiting: batch.waiting.clone(), ..*batch }
        .with_may_cross(batch.may_cross())
}

impl RoutingTable {
    /// Sends a part until a group has taken it. Gives up after `leader_wait_timeout` without a
    /// leader or without the routes to a split's children, and when it is no longer wanted.
    pub(super) fn send(
        &self,
        part: &Part,
        numbering: &mut Numbering,
        is_wanted: IsWanted,
    ) -> SendResult {
        let mut progress = InProgress::new(part);
        if matches!(numbering, Numbering::Earlier) {
            progress.repeat_at(self.heir(part, part.route));
        }
        self.keep_sending(part, progress, numbering, is_wanted)
    }

    /// Begins the first attempt at the part of a `connection`, if that needs no wait. The
    /// connection must have no session.
    pub(super) fn begin<'a>(
        &'a self,
        part: &Part,
        connection: &mut ClientSession,
    ) -> Option<Underway<'a>> {
        let group = self.of(part.route.group);
        let mut progress = InProgress::new(part);
        if !part.request.is_read() {
            if !group.sessions.lend(connection) {
                return None;
            }
            progress.has_pooled_session = true;
            progress.take_number(group, connection);
        }
        if part.request.batch.may_cross() {
            self.fit_to_level(&mut progress.request);
        }
        let begun = group.begin(&progress.request);
        if begun.is_none() && !part.request.is_read() {
            // The connection keeps the session for `send`, which takes the number again.
            connection.seq -= 1;
        }
        Some(Underway { progress, begun: begun? })
    }

    /// Waits for the first attempt. Returns the part's result, or else what [`Self::resume`] needs.
    pub(super) fn finish_first<'a>(
        &self,
        Underway { mut progress, begun }: Underway<'a>,
        connection: &mut ClientSession,
    ) -> Result<Sent, Box<InProgress<'a>>> {
        match self.of(progress.route.group).finish(begun, &progress.request) {
            Attempt::Done(executed) => {
                Ok(self.complete(&progress, executed, &mut Numbering::Pooled(connection)))
            }
            failed => {
                progress.failed = Some(Box::new(failed));
                Err(Box::new(progress))
            }
        }
    }

    /// Continues as [`Self::send`] after a first attempt that has failed.
    pub(super) fn resume<'a>(
        &'a self,
        part: &Part,
        mut progress: InProgress<'a>,
        connection: &mut ClientSession,
        is_wanted: IsWanted,
    ) -> SendResult {
        // The other parts may have kept it waiting.
        progress.since = Instant::now();
        self.keep_sending(part, progress, &mut Numbering::Pooled(connection), is_wanted)
    }

    #[inline(always)] // A frame of its own would deepen the stack of every connection.
    fn keep_sending<'a>(
        &'a self,
        part: &Part,
        mut progress: InProgress<'a>,
        numbering: &mut Numbering,
        is_wanted: IsWanted,
    ) -> SendResult {
        let last_attempt = loop {
            let group = self.of(progress.route.group);
            if part.request.batch.may_cross() {
                self.fit_to_level(&mut progress.request);
            }
            let failed = progress.failed.take();
            let attempt =
                match failed.or_else(|| self.number(&mut progress, group, numbering).err()) {
                    None => group.attempt(progress.hint.take(), &progress.request),
                    Some(failed) => *failed,
                };
            match attempt {
                Attempt::Done(executed) => return Ok(self.complete(&progress, executed, numbering)),
                Attempt::InDoubt(ref failure) => progress.doubt = Some(failure.clone()),
                Attempt::StaleRoute if !progress.is_in_doubt() => {
                    self.release(&progress, numbering)
                }
                _ => {}
            }
            match retry::next(&attempt, &self.facts(part, &progress, numbering, &attempt)) {
                Next::Return => break attempt,
                Next::Redirect(leader) => {
                    progress.hint = Some(leader);
                    if !is_wanted() {
                        break attempt;
                    }
                }
                Next::AwaitLeader => {
                    group.unquiesce();
                    std::thread::sleep(RETRY_PAUSE);
                    if !is_wanted() {
                        break attempt;
                    }
                }
                // Also if the client has left: as in Redis, a command that has arrived runs.
                Next::Queue => progress.queue(group),
                Next::FollowSplit => {
                    if !self.wait_for_routes(progress.route.version, progress.since, is_wanted) {
                        break Attempt::StaleRoute;
                    }
                    match self.heir(part, progress.route) {
                        heir if progress.is_in_doubt() => progress.repeat_at(heir),
                        Heir::Whole(route) => {
                            // Each group has its own pool of sessions.
                            (progress.route, progress.waiting) = (route, None);
                            progress.request.session = part.request.session;
                        }
                        Heir::NotWhole(_) => return Ok(Sent::NeedsRouting),
                    }
                }
                Next::RenewSession => {
                    numbering.discard_session();
                    progress.request.session = None;
                }
            }
            if progress.doubt.is_some() && planted(Bug::RetryWithoutSession) {
                progress.request.session = None;
            }
            // Latency figures exclude this wait. The timeout counts from `since`.
            progress.request.received = Instant::now();
        };
        match (progress.doubt, last_attempt) {
            // No later failure, not even an expired session, says that the write has not run.
            (Some(doubt), _) => Err(doubt),
            // The group's table is so full that it has dropped a session which was just opened.
            (None, Attempt::NoSession(error)) if matches!(numbering, Numbering::Pooled(_)) => {
                Err(ExecuteFailure::Overloaded(error.to_string()))
            }
            (None, attempt) => attempt.into_result().map(Sent::Done),
        }
    }

    /// Sends a request of this node to one group, also if that has split.
    pub fn send_to_group(
        &self,
        group: GroupId,
        request: Request,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, ExecuteFailure> {
        let route = self.routes().route_to(group);
        let part = Part { request, route, successor: Successor::None };
        match self.send(&part, &mut Numbering::AsGiven, is_wanted)? {
            Sent::Done(executed) => Ok(executed.outcome),
            Sent::NeedsRouting => Err(NO_LEADER),
        }
    }

    /// Precedes each attempt at a request that may cross partitions. A node that has just started
    /// learns the feature level only while its first requests wait.
    #[inline(never)]
    fn fit_to_level(&self, request: &mut Request) {
        let may_cross = self.may_cross();
        if request.batch.may_cross() != may_cross {
            Arc::make_mut(&mut request.batch).set_may_cross(may_cross);
        }
    }

    /// Numbers the write of a connection, unless it has its number from an earlier attempt.
    #[inline]
    fn number<'a>(
        &self,
        progress: &mut InProgress<'a>,
        group: &'a GroupHandle,
        numbering: &mut Numbering,
    ) -> Result<(), Box<Attempt>> {
        let Numbering::Pooled(connection) = numbering else { return Ok(()) };
        if progress.request.is_read() || progress.request.session.is_some() {
            return Ok(());
        }
        progress.has_pooled_session = self.lend_session(group, connection);
        if !progress.has_pooled_session {
            progress.open_session(group, connection)?;
        }
        progress.waiting = None;
        progress.take_number(group, connection);
        Ok(())
    }

    /// Frees the session of a write that has ended. After a failure the connection keeps it
    /// instead: its next write to the same group then makes a late attempt stale. After a split
    /// that write has a session of the child, so a late attempt can still run there, once.
    #[inline]
    fn release(&self, progress: &InProgress, numbering: &mut Numbering) {
        if let Numbering::Pooled(connection) = numbering
            && progress.request.session.is_some()
        {
            self.release_session(connection);
        }
    }

    #[inline]
    fn complete(
        &self,
        progress: &InProgress,
        executed: Executed,
        numbering: &mut Numbering,
    ) -> Sent {
        // A waiter keeps its session until it has its reply.
        if executed.outcome.stop != Some(Stop::Blocked) {
            self.release(progress, numbering);
        }
        if progress.is_repeated && executed.outcome.begins_with_placeholder() {
            return Sent::NeedsRouting;
        }
        Sent::Done(executed)
    }

    #[cold]
    fn facts(
        &self,
        part: &Part,
        progress: &InProgress,
        numbering: &Numbering,
        attempt: &Attempt,
    ) -> Facts {
        let is_locked = matches!(attempt, Attempt::Locked);
        let queued = progress.queued.filter(|_| is_locked).unwrap_or_default();
        let waited = progress.since.elapsed() + queued;
        let awaits_turn = is_locked && part.successor != Successor::None;
        let timeout = if awaits_turn { self.lock_wait_timeout() } else { self.leader_wait_timeout };
        Facts {
            repeatable: numbering.repeatable(&part.request),
            is_in_doubt: progress.is_in_doubt(),
            follows_keys: part.successor != Successor::None,
            has_split: self.of(progress.route.group).has_passed_on(&progress.request.batch),
            has_pooled_session: progress.has_pooled_session,
            has_queued: progress.queued.is_some(),
            is_late: waited >= timeout || (waited >= STOP_WAIT && self.node.is_stopping()),
        }
    }

    /// How long a part may wait for locks. They all end, unless a partition stays without a leader.
    pub(super) fn lock_wait_timeout(&self) -> Duration {
        let is_lasting = self.lost().any(|group| group.leader_loss() == Some(LeaderLoss::Lasting));
        self.leader_wait_timeout + if is_lasting { Duration::ZERO } else { SCRIPT_TIME_MAX }
    }

    /// Returns where a part goes by the latest routes, after the group of `stale` has split.
    #[cold]
    fn heir(&self, part: &Part, stale: Route) -> Heir {
        let mut part = Part { request: part.request.clone(), ..*part };
        if part.request.batch.may_cross() {
            self.fit_to_level(&mut part.request);
        }
        part.heir(&self.of(stale.group).partition, self.routes())
    }
}
