//! Applies a committed entry: advances log time and the feature level, purges expired keys, and
//! runs the entry's batch unless its session has run it before. Each request of a bundle takes
//! these steps as if it were an entry, with an entry's budget.
//!
//! Stored entries must replay as before, so the order of these steps is part of the log's format.

use core::borrow::Borrow;
use core::num::NonZeroU64;
use core::ops::ControlFlow::{self, Break, Continue};

use squall_api::SessionError;
use squall_api::features::{self, LEVEL_FIRST};
use squall_raft_core::bugs::{Bug, planted};
use squall_raft_core::types::{Index, Term};

use super::drafts::Drafts;
use super::entry::NOW_MS_MAX;
use super::sessions::{NOT_KEPT, PROGRESS_NOT_KEPT, Sessions, is_always_kept};
use super::waiters::{RequestId, Waited, Waiters, checked_user, denial};
use super::{BatchOutcome, Entry, KvStateMachine, Proposal, ProposalError, Stop};
use crate::command::budget::Budget;
use crate::command::prelude::*;
use crate::command::{
    Batch, Blocking, Call, Context, Listener, Owner, Reach, ScriptObserver, Settlement, Waiting,
    attach_receipt, flag,
};
use crate::cross::Step;
use crate::host::planted_wall_clock;
use crate::store::Mark;

/// A command sets fewer expiries than it has arguments, so the purge keeps pace with any load.
const PURGED_PER_ENTRY: usize = 64;
const PURGED_PER_ARGUMENT: usize = 1;
/// A seed has the entry's index in its low bits, and the position in the bundle from this one on.
const SEED_POSITION_SHIFT: u32 = 48;

/// The reason why every replica skipped a committed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The session table rejected the request.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The entry is malformed or of an unknown format.
    #[error(transparent)]
    Proposal(#[from] ProposalError),
}

/// Where an entry is in the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogPosition {
    /// Seeds the entry's random numbers.
    pub index: Index,
    /// Decides whether the entry may serve blocked clients.
    pub term: Term,
}

impl KvStateMachine {
    /// Applies the entry at `position` of the log, or one request of its bundle. The notifications
    /// and changes accumulate until the caller takes them; see `observer.rs`.
    ///
    /// # Errors
    /// [`ApplyError`]: no command was executed.
    #[doc(hidden)]
    pub fn apply_entry(
        &mut self,
        entry: &Entry<impl Borrow<Batch>>,
        position: LogPosition,
        observer: Option<&dyn ScriptObserver>,
    ) -> Result<BatchOutcome, ApplyError> {
        self.apply_borrowed(&entry.borrowed(), position, observer)
    }

    fn apply_borrowed(
        &mut self,
        entry: &Entry<&Batch>,
        position: LogPosition,
        observer: Option<&dyn ScriptObserver>,
    ) -> Result<BatchOutcome, ApplyError> {
        debug_assert_eq!(self.store.selected_index(), 0);
        self.waiters.assert_invariants();
        let proposal = &entry.proposal;
        let batch = proposal.commands;
        self.trace = proposal.trace;
        self.advance_time(proposal.now_ms);
        self.raise_level(proposal.level.unwrap_or(LEVEL_FIRST));
        self.store.tracked_reads.clear();
        if let Some(skew_ms) = entry.skew_ms()
            && self.level >= features::CLOCK_SKEW
        {
            self.store.set_skew_ms(skew_ms);
            self.store.count_shared_change();
            return Ok(BatchOutcome::complete(vec![Frame::OK]));
        }
        // This precedes the session's check, so no late attempt runs in a group that has split.
        // Whether an earlier one has run, the children know from their copies of the sessions.
        if !self.store.placement.admits(batch) && !planted(Bug::SealedGroupServes) {
            return Ok(BatchOutcome::stopped(Vec::new(), Stop::Moved));
        }

        let step = if batch.is_across() { batch.step() } else { None };
        if let Some(step) = &step {
            // Its node has seen that level in the root, which this partition may not have yet.
            self.raise_level(features::CROSS_PARTITION);
            self.advance_time(step.piece().map_or(0, |(_, time_ms)| time_ms.min(NOW_MS_MAX)));
        }
        if !self.store.locks().is_empty() && self.store.participant.expire(self.log_time_ms) {
            self.waiters.retry_after_unlock();
        }

        let entry_start = self.store.changes.end();
        self.store.purge_expired(self.log_time_ms, purged_keys_max(batch));
        self.store.free_cleared();

        let context =
            Context { now_ms: self.log_time_ms, value_bytes_max: proposal.value_bytes_max };
        let user = batch.caller.as_ref().map(|caller| self.store.users.resolve(&caller.user));
        let budget = Budget::new(&self.store, entry.memory.bytes_max, || batch.bytes());
        let seed = position.index ^ (u64::from(entry.position) << SEED_POSITION_SHIFT);
        let mut db = Writer::new(&mut self.store, &mut self.engine, &context, seed);
        db.begin_batch(batch, user.as_deref(), observer);
        db.budget = budget;
        db.is_full = entry.memory.is_full;
        let mut execution = Execution {
            db,
            proposal,
            sessions: &mut self.sessions,
            waiters: &mut self.waiters,
            drafts: &mut self.drafts,
            position,
            step,
            admitted_bytes: entry.admission().bytes_max,
            is_pipeline_full: false,
        };
        let outcome = execution.run(entry_start);
        let seal = execution.db.seal.take();
        self.store.select(0);
        if let Some(seal) = seal {
            self.split(*seal, position);
        }
        outcome
    }

    fn advance_time(&mut self, mut now_ms: u64) {
        if planted(Bug::ExpiryByOwnClock) {
            now_ms = planted_wall_clock().as_millis() as u64;
        }
        self.log_time_ms = self.log_time_ms.max(now_ms);
    }

    fn raise_level(&mut self, level: u32) {
        // A later leader may have proposed a lower level.
        self.level = self.level.max(level);
        self.store.raise_level(self.level);
        if self.level >= features::RETAINED_SESSIONS {
            self.sessions.retain_recent();
        }
    }
}

/// Returns how many expired keys the entry of `batch` may remove.
fn purged_keys_max(batch: &Batch) -> usize {
    // Members of earlier releases count the arguments as a client sends them. There, the number
    // of its arguments precedes each command of a transaction.
    let arguments: usize = batch.all_calls().map(|call| call.args.len() + call.inner.len()).sum();
    PURGED_PER_ENTRY + PURGED_PER_ARGUMENT * arguments
}

/// The state while the batch of one entry runs.
pub(super) struct Execution<'a> {
    pub db: Writer<'a>,
    pub proposal: &'a Proposal<&'a Batch>,
    pub sessions: &'a mut Sessions,
    pub waiters: &'a mut Waiters,
    pub drafts: &'a mut Drafts,
    pub position: LogPosition,
    /// The step with which the batch begins, until it runs.
    step: Option<Step>,
    admitted_bytes: Option<NonZeroU64>,
    /// The calls so far have taken so much memory that the others are postponed.
    is_pipeline_full: bool,
}

impl Execution<'_> {
    /// `entry_start` is the end of the store's changes before the purge.
    fn run(&mut self, entry_start: Mark) -> Result<BatchOutcome, ApplyError> {
        self.update_waiters();
        self.serve_waiters(entry_start);
        let Some(request) = self.proposal.session else {
            return Ok(self.check_admission().unwrap_or_else(|| self.run_calls()));
        };
        // This precedes the session's check: a waiter's session may have been evicted, and the
        // reply creates it again.
        if self.waiters.ticket(request).is_some() {
            return Ok(BatchOutcome::stopped(Vec::new(), Stop::Blocked));
        }
        if let Some(outcome) = self.earlier_outcome(request)?.or_else(|| self.check_admission()) {
            return Ok(outcome);
        }
        let mut outcome = self.run_calls();
        if outcome.stop == Some(Stop::Locked) {
            return Ok(outcome);
        }
        let (client_id, seq) = request;
        outcome.with_encoded(self.proposal.commands, |frames| {
            self.sessions.cache_replies(client_id, seq, self.db.now_ms, frames);
        });
        Ok(outcome)
    }

    #[inline]
    fn has_outgrown_admission(&self) -> bool {
        self.admitted_bytes.is_some_and(|bytes| self.db.store.counted_bytes() > bytes.get())
    }

    /// Stops a request that needs memory, if earlier ones have taken the room that the leader saw.
    #[inline]
    fn check_admission(&self) -> Option<BatchOutcome> {
        let batch = self.proposal.commands;
        let must_stop = self.has_outgrown_admission()
            && batch.waiting == Waiting::Never
            && batch.has(flag::DENYOOM | flag::LUA)
            && !batch.has_piece();
        must_stop.then(|| BatchOutcome::stopped(Vec::new(), Stop::Outgrown))
    }

    /// Ends the waits whose time is up, and does what the batch requests for its waiter.
    fn update_waiters(&mut self) {
        let now_ms = self.db.now_ms;
        self.waiters.expire(self.sessions, now_ms);
        self.waiters.return_overdue(&mut self.db);
        let ticket = self.proposal.session.and_then(|request| self.waiters.ticket(request));
        match (&self.proposal.commands.waiting, ticket) {
            (Waiting::Absent(owners), _) => {
                self.waiters.suspend_absent(owners, now_ms, self.position.term);
                self.waiters.return_from(owners, &mut self.db);
            }
            (Waiting::Cancel, Some(ticket)) => {
                self.waiters.finish(ticket, Frame::NilArray, self.sessions, now_ms);
            }
            (_, Some(ticket)) => self.waiters.resume(ticket, self.proposal.commands, &self.db),
            (_, None) => {}
        }
    }

    pub fn serve_waiters(&mut self, since: Mark) {
        self.waiters.serve(&mut self.db, since, self.sessions, self.position.term);
    }

    /// Returns the outcome of a request that has run before.
    fn earlier_outcome(&mut self, request: RequestId) -> Result<Option<BatchOutcome>, ApplyError> {
        let (client_id, seq) = request;
        let Some(mut frames) = self.sessions.cached_replies(client_id, seq, self.db.now_ms)? else {
            return Ok(None);
        };
        let batch = self.proposal.commands;
        if frames.is_empty() {
            // The table has dropped the replies, and with them how far a pipeline got.
            let lost = if batch.may_postpone { PROGRESS_NOT_KEPT } else { NOT_KEPT };
            frames.resize(batch.calls.len(), lost);
        }
        Ok(Some(BatchOutcome::decode(frames, batch)))
    }

    fn run_calls(&mut self) -> BatchOutcome {
        if let Some(step) = self.step.take() {
            return self.run_step(step);
        }
        let (batch, participant) = (self.proposal.commands, &self.db.store.participant);
        if !participant.is_idle() && participant.stops(batch) {
            return BatchOutcome::stopped(Vec::new(), Stop::Locked);
        }
        let mut outcome = BatchOutcome::collect(&batch.calls, |call| self.run_call(call));
        if outcome.stop == Some(Stop::Locked) && !outcome.replies.is_empty() {
            // The session must keep those replies. The script begins the pipeline's next batch.
            debug_assert!(batch.may_postpone);
            outcome.stop = Some(Stop::Postponed);
        }
        outcome
    }

    fn run_call(&mut self, call: &Call) -> ControlFlow<Stop, Frame> {
        let batch = self.proposal.commands;
        if self.is_pipeline_full {
            return Break(Stop::Postponed);
        }
        if self.db.lacks_script(batch, call) {
            return Break(Stop::UnknownScript);
        }
        if call.spec.action.reach == Reach::Shared {
            self.db.store.count_shared_change();
        }
        match batch.waiting {
            // The request itself was lost or is late. The session now keeps it from running.
            Waiting::Cancel => return Continue(Frame::NilArray),
            Waiting::Allowed { .. }
                if batch.calls.len() == 1 && call.may_block_at(self.db.store.level()) =>
            {
                // The request may be old: its node repeats it after an element has returned.
                let user = checked_user(&self.db, batch);
                if let Some(denial) = user.and_then(|user| denial(&self.db, user, call)) {
                    return Continue(denial);
                }
                self.db.blocking = Blocking::Allowed;
            }
            Waiting::Never => {
                if let Some(error) = self.db.quota_error()
                    && call.has(flag::DENYOOM)
                {
                    return Continue(self.db.report_quota_error(error));
                }
            }
            Waiting::Allowed { owner, token } => {
                if let Some(settlement) = Settlement::of(call) {
                    return Continue(self.settle(owner, token, settlement));
                }
                if call.is_transaction() {
                    let call_start = self.db.store.changes.end();
                    let reply = self.run_delivering(call);
                    self.serve_waiters(call_start);
                    return Continue(reply);
                }
            }
            Waiting::Absent(_) => {}
        }

        let call_start = self.db.store.changes.end();
        let reply = self.db.run_counted(call);
        let mut reply = attach_receipt(reply, self.db.receipt.take());
        if let Some(wait) = self.db.take_wait() {
            if let Some(listener) = Listener::of(call) {
                self.waiters.listen(&listener, wait, &self.db, self.position.term);
            } else if let Some(request) = self.proposal.session {
                self.waiters.add(request, batch, wait, &self.db, self.position.term);
                return Break(Stop::Blocked);
            }
        }
        if let Waiting::Allowed { owner, token } = batch.waiting {
            reply = self.deliver_at_once(owner, token, reply, Waited::No);
        }
        self.serve_waiters(call_start);
        if let Some(obstacle) = self.db.obstacle {
            return Break(obstacle.into());
        }
        if self.db.has_failed_trial {
            return Break(Stop::Postponed);
        }
        self.is_pipeline_full =
            batch.may_postpone && (self.db.has_filled_pipeline() || self.has_outgrown_admission());
        Continue(reply)
    }

    /// Runs a transaction. If it stands for a blocking pop, that gets its receipt and its delivery.
    #[inline(never)]
    pub fn run_delivering(&mut self, transaction: &Call) -> Frame {
        let pop = transaction.inner.first().filter(|call| call.may_block() && call.pops_first());
        let (Some(_), &Waiting::Allowed { owner, token }) = (pop, &self.proposal.commands.waiting)
        else {
            return self.db.run_counted(transaction);
        };
        self.db.blocking = Blocking::Allowed;
        let mut replies = self.db.run_counted(transaction);
        // Its client waits through listeners.
        self.db.take_wait();
        let receipt = self.db.receipt.take();
        if let Frame::Array(all) = &mut replies {
            // Its node does not repeat a pop in doubt, so the cluster must be able to put it back.
            let popped = attach_receipt(all.remove(0), receipt);
            all.insert(0, self.deliver_at_once(owner, token, popped, Waited::Yes));
        }
        replies
    }

    /// Returns the reply to a blocking command that leaves no waiter, as its node gets it.
    #[inline(never)]
    fn deliver_at_once(&mut self, owner: Owner, token: u64, reply: Frame, waited: Waited) -> Frame {
        let reply = self.waiters.record_delivery(
            (owner, token),
            reply,
            &self.db,
            waited,
            self.position.term,
        );
        // If the leader's response is lost, the client's node has no other copy of the elements.
        if !is_always_kept(&reply) {
            self.waiters.send_reply(owner, token, reply.clone());
        }
        reply
    }

    #[inline(never)]
    fn settle(&mut self, owner: Owner, token: u64, settlement: Settlement) -> Frame {
        let call_start = self.db.store.changes.end();
        let reply = self.waiters.settle((owner, token), settlement, &mut self.db);
        self.serve_waiters(call_start);
        reply
    }
}
