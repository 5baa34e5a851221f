//! Has the cluster execute a connection's batches. Nothing here writes a reply.
//!
//! A batch takes three steps:
//!
//! 1. `part` chooses whether it needs the log.
//! 2. `send_to_cluster` adds the client's trace, and ends the wait if the client leaves.
//! 3. `outcome_of_each` checks the result, and makes a failure the reply to each call.

use std::cell::Cell;
use std::slice;
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_kvserver_core::command::{Batch, Call, Caller, Merge, Shortage, flag};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use squall_kvserver_core::store::users::{DEFAULT_USER, Limit};
use squall_resp::Frame;

use super::Connection;
use super::script_reads::{is_worth_a_try, note_need_of_log};
use crate::change_feed::SlotRange;
use crate::clients::Client;
use crate::shared::NO_AUTH;
use crate::{
    BackendError, BatchKind, ClientSession, Executor, FrontEnd, IsWanted, LeaderLoss, Part, Port,
    Route,
};

/// A client that sends a command and closes at once must not lose it to a leadership transfer.
const TRANSFER_WAIT: Duration = Duration::from_millis(100);

/// Why a batch has no replies for the client.
enum BatchError {
    Cluster(BackendError),
    /// A read has waited for a leader, and shows a state from after the user's deletion.
    LoginLost,
    /// The cluster has returned too few or too many. Sending them would give every later request
    /// another one's reply.
    WrongReplyCount,
}

impl From<BackendError> for BatchError {
    fn from(error: BackendError) -> Self {
        BatchError::Cluster(error)
    }
}

impl From<BatchError> for Frame {
    #[cold]
    fn from(error: BatchError) -> Frame {
        match error {
            BatchError::Cluster(error) => error.into(),
            BatchError::LoginLost => NO_AUTH,
            BatchError::WrongReplyCount => {
                Frame::error("ERR internal error: the command may or may not have been executed")
            }
        }
    }
}

/// Notices that a client has left while its request waits for a leader.
struct Departure<'a> {
    front: &'a FrontEnd,
    client: &'a Client,
    received: Instant,
    has_left: Cell<bool>,
}

impl<'a> Departure<'a> {
    fn watch(front: &'a FrontEnd, client: &'a Client, session: &ClientSession) -> Self {
        Self { front, client, received: session.received, has_left: Cell::new(false) }
    }

    fn is_wanted(&self) -> bool {
        self.has_left.set(
            self.received.elapsed() >= TRANSFER_WAIT
                && !self.front.shared.is_stopping()
                && self.client.has_stopped_sending(),
        );
        !self.has_left.get()
    }
}

fn needs_log(outcome: &BatchOutcome) -> bool {
    matches!(outcome.stop, Some(Stop::NeedsLog(_)))
}

impl Connection<'_> {
    /// Returns a batch of `calls` with the connection's settings.
    pub fn batch(&self, calls: Vec<Call>) -> Batch {
        let needs_caller = self.needs_check_by_replicas(&calls)
            || self.caching.is_on()
            || self.audits_scripts_of(&calls);
        let caller = needs_caller.then(|| {
            Arc::new(Caller {
                run: self.front.shared.owner.run,
                client: self.client.id,
                tracks_reads: self.caching.tracks_reads(),
                user: self.identity.user.name.clone(),
                bytes_elsewhere: 0,
            })
        });
        Batch {
            caller,
            database: self.database,
            protocol: self.protocol,
            is_untouching: !self.touches_keys,
            calls,
            ..Batch::default()
        }
    }

    /// See [`Batch::may_cross`]. The cluster port keeps the rules of Redis Cluster.
    pub fn may_cross(&self) -> bool {
        self.client.port != Port::Cluster
    }

    /// Only the state machine knows a user's memory, the commands that a script runs, and when a
    /// blocked client wakes. Without a caller, that one has the default user.
    fn needs_check_by_replicas(&self, calls: &[Call]) -> bool {
        let user = &self.identity.user;
        let writes = || !calls.iter().all(Call::is_query);
        let has_scripts = || calls.iter().any(|call| call.has(flag::LUA));
        (user.limit(Limit::Memory).is_some() && writes())
            || (!user.is_unrestricted() && has_scripts())
            || (user.name != DEFAULT_USER && matches!(calls, [call] if call.may_block()))
    }

    /// Chooses whether a batch needs the log. Scripts may be tried without it.
    #[inline]
    pub(super) fn part(&self, batch: Arc<Batch>, route: Option<Route>) -> Part {
        let is_read = (batch.has(flag::LUA) && is_worth_a_try(self.front, &batch))
            || batch.calls.iter().all(Call::is_query);
        Part { batch, kind: if is_read { BatchKind::Read } else { BatchKind::Write }, route }
    }

    /// Has the cluster execute a part, unless the client leaves while that waits for a leader.
    #[inline]
    pub(super) fn send_to_cluster(&mut self, part: &Part) -> Result<BatchOutcome, BackendError> {
        if self.has_left {
            return Err(BackendError::NoLeader);
        }
        // That port keeps the rules of Redis Cluster.
        if part.route.is_none()
            && self.client.port == Port::Cluster
            && let Some(footprint) = self.front.cluster.routing.crossing(&part.batch)
        {
            return Ok(BatchOutcome::refused(footprint.refusal(), &part.batch));
        }
        let departure = Departure::watch(self.front, &self.client, &self.session);
        let (executor, trace) = (&self.front.cluster.executor, self.trace_parent.as_ref());
        let result = executor.execute(&mut self.session, part, trace, &|| departure.is_wanted());
        self.close_after_wait(departure.has_left.get(), result.as_ref().err());
        // After a try as a read, the write belongs to the same trace.
        if !result.as_ref().is_ok_and(needs_log) {
            self.trace_parent = None;
        }
        result
    }

    /// Checks the result of a part of a pipeline. A failure becomes the reply to each call, except
    /// to those that can run despite a lack of memory or disk space.
    #[inline]
    pub(super) fn outcome_of_each(
        &mut self,
        part: &Part,
        result: Result<BatchOutcome, BackendError>,
    ) -> BatchOutcome {
        match self.check_result(part, result) {
            Ok(outcome) => outcome,
            Err(BatchError::Cluster(error @ BackendError::OutOfMemory(_))) => {
                self.execute_despite_shortage(&part.batch, Shortage::Memory, error)
            }
            Err(BatchError::Cluster(error @ BackendError::DiskFull(_))) => {
                self.execute_despite_shortage(&part.batch, Shortage::Disk, error)
            }
            Err(error) => {
                let error = error.into();
                self.audit_failure(&error);
                BatchOutcome::complete(vec![error; part.batch.calls.len()])
            }
        }
    }

    /// Takes steps 2 and 3 for a part of a pipeline.
    pub(super) fn execute_each(&mut self, part: &Part) -> BatchOutcome {
        let result = self.send_to_cluster(part);
        self.outcome_of_each(part, result)
    }

    /// Executes all calls of a batch, or none.
    pub fn execute_all(&mut self, batch: &Arc<Batch>) -> Result<Vec<Frame>, Frame> {
        debug_assert!(!batch.may_postpone);
        let part = self.part(Arc::clone(batch), None);
        let result = self.send_to_cluster(&part);
        let mut outcome = self.check_result(&part, result)?;
        match outcome.stop {
            None => Ok(outcome.replies),
            Some(Stop::Refused) => Err(outcome.replies.remove(0)),
            Some(_) => Err(BatchError::WrongReplyCount.into()),
        }
    }

    /// Executes one read of all keys, on the partitions that have any of `slots`.
    pub fn read_in_slots(
        &mut self,
        call: Call,
        slots: &[SlotRange],
        merge: Merge,
    ) -> Result<Frame, Frame> {
        let batch = Arc::new(self.batch(vec![call]));
        let result = self.while_connected(|executor, session, is_wanted| {
            executor.read_in_slots(session, Arc::clone(&batch), slots, merge, is_wanted)
        });
        let part = Part { batch, kind: BatchKind::Read, route: None };
        Ok(self.check_result(&part, result)?.replies.remove(0))
    }

    /// Executes one call on behalf of a local command. An error reply is an `Err`.
    pub fn execute_call(&mut self, call: Call) -> Result<Frame, Frame> {
        // Other calls are only steps of the client's command, and need no permission.
        let rechecked = if call.spec.has(flag::ADMIN) { slice::from_ref(&call) } else { &[] };
        self.confirm_access(rechecked)?;
        let reply = self.execute_all(&Arc::new(self.batch(vec![call])))?.remove(0);
        if reply.is_error() { Err(reply) } else { Ok(reply) }
    }

    /// As [`Self::execute_call`], unless the call has run as a stand-in within a transaction.
    pub fn execute_at_position(&mut self, call: Call) -> Result<Frame, Frame> {
        match self.transaction.position.as_mut().and_then(|position| position.reply.take()) {
            Some(reply) if reply.is_error() => Err(reply),
            Some(reply) => Ok(reply),
            None => self.execute_call(call),
        }
    }

    #[inline]
    fn check_result(
        &mut self,
        part: &Part,
        result: Result<BatchOutcome, BackendError>,
    ) -> Result<BatchOutcome, BatchError> {
        let outcome = result?;
        match part.kind {
            BatchKind::Read if needs_log(&outcome) => return self.execute_in_log(part, &outcome),
            BatchKind::Read if self.has_lost_login() => return Err(BatchError::LoginLost),
            BatchKind::Read => {}
            BatchKind::Write => {
                self.note_partition_of(part);
                self.wait_for_pushes_of(&part.batch);
            }
        }
        if outcome.fits(&part.batch) { Ok(outcome) } else { Err(BatchError::WrongReplyCount) }
    }

    /// Executes a part in the log, because its try as a read has ended with `stopped`.
    #[cold]
    fn execute_in_log(
        &mut self,
        read: &Part,
        stopped: &BatchOutcome,
    ) -> Result<BatchOutcome, BatchError> {
        note_need_of_log(self.front, &read.batch, stopped);
        let write = Part { batch: read.batch.clone(), kind: BatchKind::Write, route: read.route };
        let result = self.send_to_cluster(&write);
        self.check_result(&write, result)
    }

    /// As [`Self::send_to_cluster`], for the executor's other requests.
    pub(super) fn while_connected<R, F>(&mut self, request: F) -> Result<R, BackendError>
    where
        F: FnOnce(&dyn Executor, &mut ClientSession, IsWanted) -> Result<R, BackendError>,
    {
        let departure = Departure::watch(self.front, &self.client, &self.session);
        let executor = &*self.front.cluster.executor;
        let result = request(executor, &mut self.session, &|| departure.is_wanted());
        self.close_after_wait(departure.has_left.get(), result.as_ref().err());
        result
    }

    /// Ends the connection if its client has left: its commands must not run after the election,
    /// when the client may have repeated them.
    ///
    /// It also ends after a wait in vain at a node that is cut off, so that the client moves on.
    #[inline]
    fn close_after_wait(&mut self, has_left: bool, failure: Option<&BackendError>) {
        if has_left {
            self.has_left = true;
            self.is_closing = true;
        }
        if let Some(BackendError::NoLeader | BackendError::Uncertain(_)) = failure {
            self.is_closing |= self.front.cluster.status.leader_loss().is_some();
        }
    }

    /// Fails if the node is cut off or is stopping, for a command that does not need one.
    pub fn check_availability(&mut self) -> Result<(), BackendError> {
        if self.front.shared.is_stopping() {
            return Err(BackendError::Stopping);
        }
        let Some(loss) = self.front.cluster.status.leader_loss() else { return Ok(()) };
        self.is_closing |= loss == LeaderLoss::Lasting;
        Err(BackendError::NoLeader)
    }
}
