//! Sends one part of a request, and repeats it across new leaders and splits. All requests that
//! this node routes pass through this loop. `retry.rs` decides what follows each attempt.
//!
//! **A write in doubt** is one with an attempt that may have run, for example because its leader
//! has failed after the proposal. It keeps its session and its number in every further attempt. So
//! the group runs it once, or returns the replies that the session has kept.
//!
//! **If its group splits meanwhile**, the parent no longer tells which of the two has happened. But
//! each child has a copy of the parent's sessions, and no write runs in the parent after the split:
//!
//! - If one child has all keys of the write, it gets the write, with the same session and number.
//! - Otherwise one child gets placeholders with that session and number. If the parent has run the
//!   write, the child returns the parent's replies. If the placeholders run instead, the write
//!   never has and never will, and the caller divides it again: [`Sent::Divided`].
//!
//! The doubt ends only with such a response. If none comes in time, or the child refuses, the
//! result is `Indefinite`, which a Redis client sees as `UNCERTAIN`. A `KvClient` gets that result
//! at the split already, and repeats its request itself; see `client_batch.rs`.

use std::time::{Duration, Instant};

use squall_api::partitions::GroupId;
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Call};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use squall_kvserver_frontend::{ClientSession, IsWanted, Route};
use squall_raft::bugs::{Bug, planted};
use squall_raft::core::types::NodeId;

use super::numbering::{Numbering, SessionSource};
use super::part::{Heir, Part, Successor};
use super::retry::{self, Facts, Next};
use super::table::RoutingTable;
use crate::node::request::{Attempt, Executed, GroupHandle, NO_LEADER, Request};

/// The pause between attempts while no leader is known.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// While the node stops, a request waits no longer than this for a leader.
const STOP_WAIT: Duration = Duration::from_secs(5);

pub(super) enum Sent {
    Done(Executed),
    /// The part has not run, and never will. A split has divided its keys, and the node's routes
    /// are newer than the part's.
    Divided,
}

/// A failure is `Indefinite` if the part is a write that may have run.
pub(super) type SendResult = Result<Sent, ExecuteFailure>;

impl Sent {
    /// For a part that one group can always run.
    pub fn into_outcome(self) -> Result<BatchOutcome, ExecuteFailure> {
        match self {
            Sent::Done(executed) => Ok(executed.outcome),
            Sent::Divided => Err(NO_LEADER),
        }
    }
}

/// A part between two attempts.
struct InProgress {
    /// What the next attempt sends: the part's request with its number, or placeholders for it.
    request: Request,
    route: Route,
    /// The leader that the latest attempt was referred to.
    hint: Option<NodeId>,
    /// The wait for a leader counts from here.
    since: Instant,
    /// `None` unless this node has numbered the request here.
    session_source: Option<SessionSource>,
    /// The failure of the latest attempt that may have run.
    doubt: Option<ExecuteFailure>,
    /// The request may have run in an ancestor of the group that gets it now.
    is_inherited: bool,
}

impl InProgress {
    fn new(part: &Part) -> Self {
        Self {
            request: part.request.clone(),
            route: part.route,
            hint: None,
            since: part.request.received,
            session_source: None,
            doubt: None,
            is_inherited: false,
        }
    }

    fn is_in_doubt(&self) -> bool {
        self.doubt.is_some() || self.is_inherited
    }

    /// Continues a request in doubt at the group that has its session now, with the same number.
    fn repeat_at(&mut self, heir: Heir) {
        debug_assert!(self.request.session.is_some() || planted(Bug::RetryWithoutSession));
        self.route = match heir {
            Heir::Whole(route) => route,
            Heir::LookUp(route) => {
                self.request = self.request.with_batch(placeholders(&self.request.batch));
                route
            }
        };
        (self.is_inherited, self.since) = (true, Instant::now());
    }
}

/// Returns a batch that changes nothing, and whose replies have the form of those to `batch`.
fn placeholders(batch: &Batch) -> Batch {
    let calls = vec![Call::placeholder(); batch.calls.len()];
    Batch { calls, caller: None, waiting: batch.waiting.clone(), ..*batch }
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
        let last_attempt = loop {
            let group = self.of(progress.route.group);
            let attempt = match self.number(&mut progress, group, numbering) {
                Ok(()) => group.attempt(progress.hint.take(), &progress.request),
                Err(failed_opening) => failed_opening,
            };
            match attempt {
                Attempt::Done(executed) => return Ok(self.complete(&progress, executed, numbering)),
                Attempt::InDoubt(ref failure) => progress.doubt = Some(failure.clone()),
                _ => {}
            }
            match retry::next(&attempt, &self.facts(part, &progress, numbering)) {
                Next::Stop => break attempt,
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
                Next::FollowSplit => {
                    if !self.wait_for_routes(progress.route.version, progress.since, is_wanted) {
                        break Attempt::StaleRoute;
                    }
                    match self.heir(part, progress.route) {
                        heir if progress.is_in_doubt() => progress.repeat_at(heir),
                        Heir::Whole(route) => {
                            progress.route = route;
                            // Each group has its own pool of sessions.
                            progress.request.session = part.request.session;
                        }
                        Heir::LookUp(_) => return Ok(Sent::Divided),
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
            // The wait belongs to no stage of the write.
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
        self.send(&part, &mut Numbering::AsGiven, is_wanted)?.into_outcome()
    }

    /// Numbers the write of a connection, unless it has its number from an earlier attempt.
    #[inline]
    fn number(
        &self,
        progress: &mut InProgress,
        group: &GroupHandle,
        numbering: &mut Numbering,
    ) -> Result<(), Attempt> {
        let InProgress { request, hint, since, session_source, .. } = progress;
        let Numbering::Pooled(connection) = numbering else { return Ok(()) };
        if request.is_read() || request.session.is_some() {
            return Ok(());
        }
        *session_source = None;
        let source = self.lend_session(group, connection, &request.batch, *hint);
        let source = source.inspect_err(|_| *hint = None)?;
        if source == SessionSource::Opened {
            request.received = Instant::now();
            *since = request.received;
        }
        *session_source = Some(source);
        request.session = Some(next_number(connection));
        group.add_bytes_elsewhere(&mut request.batch);
        Ok(())
    }

    #[inline]
    fn complete(
        &self,
        progress: &InProgress,
        executed: Executed,
        numbering: &mut Numbering,
    ) -> Sent {
        // A waiter keeps its session until it has its reply. So does a connection whose write has
        // failed: its next write then makes a late attempt stale.
        if let Numbering::Pooled(connection) = numbering
            && progress.request.session.is_some()
            && executed.outcome.stop != Some(Stop::Blocked)
        {
            self.release_session(connection);
        }
        if progress.is_inherited && executed.outcome.begins_with_placeholder() {
            return Sent::Divided;
        }
        Sent::Done(executed)
    }

    #[cold]
    fn facts(&self, part: &Part, progress: &InProgress, numbering: &Numbering) -> Facts {
        let waited = progress.since.elapsed();
        Facts {
            repeatable: numbering.repeatable(&part.request),
            is_in_doubt: progress.is_in_doubt(),
            follows_keys: part.successor != Successor::None,
            has_split: self.of(progress.route.group).has_passed_on(&progress.request.batch),
            has_pooled_session: progress.session_source == Some(SessionSource::Pool),
            is_late: waited >= self.leader_wait_timeout
                || (waited >= STOP_WAIT && self.node.is_stopping()),
        }
    }

    /// Returns where a part goes by the latest routes, after the group of `stale` has split.
    #[cold]
    fn heir(&self, part: &Part, stale: Route) -> Heir {
        part.heir(&self.of(stale.group).partition, self.routes())
    }
}

fn next_number(connection: &mut ClientSession) -> (u128, u64) {
    connection.seq += 1;
    (connection.client_id, connection.seq)
}
