//! Has the cluster execute a connection's batches. Nothing here writes a reply.
//!
//! Each step calls the next:
//!
//! 1. `execute_each` makes a failure the reply to each call. `execute_all` returns it.
//! 2. `read_or_write` chooses whether the batch needs the log, and checks the result.
//! 3. `send_to_cluster` adds the client's trace, and ends the wait if the client leaves.

use std::cell::Cell;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use squall_kvserver_core::command::{Batch, Call, Caller, Merge, flag};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use squall_kvserver_core::store::users::{DEFAULT_USER, Limit};
use squall_resp::Frame;

use super::Connection;
use crate::change_feed::SlotRange;
use crate::shared::NO_AUTH;
use crate::{BackendError, BatchKind, ClientSession, Cluster, IsWanted, LeaderLoss, Part};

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

impl Connection<'_> {
    /// Returns a batch of `calls` with the connection's settings.
    pub fn batch(&self, calls: Vec<Call>) -> Batch {
        let needs_caller = self.needs_check_by_replicas(&calls) || self.caching.is_on();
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

    /// Executes a batch of a pipeline. Its failure becomes the reply to each call, except to those
    /// that can run despite a lack of memory or disk space.
    pub(super) fn execute_each(&mut self, batch: &Arc<Batch>) -> BatchOutcome {
        let result = self.read_or_write(batch);
        self.outcome_of_each(batch, result)
    }

    /// Completes what [`Cluster::execute_parts`] has returned for a part, as [`Self::execute_each`]
    /// would have.
    pub(super) fn finish_part(
        &mut self,
        part: &Part,
        result: Result<BatchOutcome, BackendError>,
    ) -> BatchOutcome {
        match result {
            Ok(outcome) if matches!(outcome.stop, Some(Stop::NeedsLog(_))) => {
                self.note_need_of_log(&part.batch, &outcome);
                self.execute_each(&part.batch)
            }
            result => {
                let result = result.map_err(BatchError::from);
                let result =
                    result.and_then(|done| self.check_outcome(&part.batch, part.kind, done));
                self.outcome_of_each(&part.batch, result)
            }
        }
    }

    #[inline]
    fn outcome_of_each(
        &mut self,
        batch: &Batch,
        result: Result<BatchOutcome, BatchError>,
    ) -> BatchOutcome {
        match result {
            Ok(outcome) => outcome,
            Err(BatchError::Cluster(error)) => self.execute_despite_shortage(batch, error),
            Err(error) => BatchOutcome::complete(vec![error.into(); batch.calls.len()]),
        }
    }

    /// Executes all calls of a batch, or none.
    pub fn execute_all(&mut self, batch: &Arc<Batch>) -> Result<Vec<Frame>, Frame> {
        debug_assert!(!batch.may_postpone);
        let mut outcome = self.read_or_write(batch)?;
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
        let outcome = self.while_connected(|cluster, session, is_wanted| {
            cluster.read_in_slots(session, Arc::clone(&batch), slots, merge, is_wanted)
        })?;
        Ok(self.check_outcome(&batch, BatchKind::Read, outcome)?.replies.remove(0))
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
    fn read_or_write(&mut self, batch: &Arc<Batch>) -> Result<BatchOutcome, BatchError> {
        let (kind, outcome) = if batch.has(flag::LUA)
            && let Some(outcome) = self.try_as_read(batch)?
        {
            (BatchKind::Read, outcome)
        } else {
            let only_reads = batch.calls.iter().all(Call::is_query);
            let kind = if only_reads { BatchKind::Read } else { BatchKind::Write };
            (kind, self.send_to_cluster(Arc::clone(batch), kind)?)
        };
        self.check_outcome(batch, kind, outcome)
    }

    #[inline]
    fn check_outcome(
        &mut self,
        batch: &Batch,
        kind: BatchKind,
        outcome: BatchOutcome,
    ) -> Result<BatchOutcome, BatchError> {
        match kind {
            BatchKind::Write => {
                if self.front.cluster.is_split() {
                    self.note_partition_of(batch);
                }
                self.wait_for_pushes_of(batch);
            }
            BatchKind::Read if self.has_lost_login() => return Err(BatchError::LoginLost),
            BatchKind::Read => {}
        }
        if outcome.fits(batch) { Ok(outcome) } else { Err(BatchError::WrongReplyCount) }
    }

    #[inline]
    pub(super) fn send_to_cluster(
        &mut self,
        batch: Arc<Batch>,
        kind: BatchKind,
    ) -> Result<BatchOutcome, BackendError> {
        if self.has_left {
            return Err(BackendError::NoLeader);
        }
        let parent = self.trace_parent.take();
        self.while_connected(|cluster, session, is_wanted| match parent {
            None => cluster.execute(session, batch, kind, is_wanted),
            Some(parent) => cluster.execute_traced(session, batch, kind, is_wanted, &parent),
        })
    }

    /// Runs a request that stops waiting for a leader when the client leaves. The connection then
    /// ends: its commands must not run after the election, when the client may have repeated them.
    ///
    /// It also ends after a wait in vain at a node that is cut off, so that the client moves on.
    #[inline]
    pub(super) fn while_connected<R>(
        &mut self,
        request: impl FnOnce(&dyn Cluster, &mut ClientSession, IsWanted) -> Result<R, BackendError>,
    ) -> Result<R, BackendError> {
        let received = self.session.received;
        let has_left = Cell::new(false);
        let is_wanted = || {
            has_left.set(
                received.elapsed() >= TRANSFER_WAIT
                    && !self.front.shared.is_stopping()
                    && self.client.has_stopped_sending(),
            );
            !has_left.get()
        };
        let result = request(&*self.front.cluster, &mut self.session, &is_wanted);
        if has_left.get() {
            self.has_left = true;
            self.is_closing = true;
        }
        if let Err(BackendError::NoLeader | BackendError::Uncertain(_)) = result {
            self.is_closing |= self.front.cluster.leader_loss().is_some();
        }
        result
    }

    /// Fails if the node is cut off or is stopping, for a command that does not need one.
    pub fn check_availability(&mut self) -> Result<(), BackendError> {
        if self.front.shared.is_stopping() {
            return Err(BackendError::Stopping);
        }
        let Some(loss) = self.front.cluster.leader_loss() else { return Ok(()) };
        self.is_closing |= loss == LeaderLoss::Lasting;
        Err(BackendError::NoLeader)
    }
}
