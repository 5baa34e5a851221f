//! Runs reads, which have no entry in the log and change no replicated state.
//!
//! A read runs at the later of the reader's time and log time, so that an expired key stays
//! expired. At the reader's time it may find a key expired that log time has not reached. A write
//! with an earlier stamp, or the next leader, could still find that key. The node then advances log
//! time and repeats the read.

use core::ops::ControlFlow::{self, Break, Continue};

use squall_raft_core::bugs::{Bug, planted};

use super::{BatchOutcome, KvStateMachine, Stop};
use crate::command::REPEATED_BYTES_MAX;
use crate::command::budget::{Budget, PIPELINE_BYTES_MAX, REPLIES_TOO_LARGE, reply_bytes};
use crate::command::prelude::*;
use crate::command::{
    Batch, Call, Confirmation, Context, Finding, Random, ScriptObserver, Unlogged,
};
use crate::store::Store;

/// The result of [`KvStateMachine::query_scripts`].
#[non_exhaustive]
pub struct ScriptRead {
    pub outcome: BatchOutcome,
    /// As [`KvStateMachine::shows_unlogged_expiry`]. False if the batch needs the log anyway.
    pub shows_unlogged_expiry: bool,
}

impl KvStateMachine {
    /// Returns the time at which a batch of reads without scripts runs, or else its outcome: it
    /// must wait for a lock, or is the second round of a read whose keys have changed.
    #[doc(hidden)]
    #[inline]
    pub fn admit_reads(&self, now_ms: u64, batch: &Batch) -> ControlFlow<BatchOutcome, u64> {
        if self.store.locks().is_empty() && !batch.is_across() {
            return Continue(now_ms);
        }
        self.admit_among_locks(now_ms, batch)
    }

    #[inline(never)]
    fn admit_among_locks(&self, now_ms: u64, batch: &Batch) -> ControlFlow<BatchOutcome, u64> {
        let Some(confirmation) = Confirmation::of(batch) else {
            let locks = self.store.locks();
            return match locks.has_writers() && locks.stop_reads(batch) {
                true => Break(BatchOutcome::stopped(Vec::new(), Stop::Locked)),
                false => Continue(now_ms),
            };
        };
        match confirmation.test(&self.store, batch, now_ms.max(self.log_time_ms)) {
            Finding::Unchanged => Continue(confirmation.time_ms),
            Finding::Early if confirmation.may_lag => Continue(now_ms.max(self.log_time_ms)),
            finding => Break(BatchOutcome::complete(vec![finding.reply(); batch.calls.len()])),
        }
    }

    /// Whether reads at `now_ms` would show an expiry that log time has not reached.
    #[doc(hidden)]
    pub fn shows_unlogged_expiry(&self, now_ms: u64, batch: &Batch) -> bool {
        let database = self.store.database(batch.database.into());
        database.has_expiry_between(self.log_time_ms, now_ms)
            && batch.calls.iter().any(|call| call.shows_expiry(database, self.log_time_ms, now_ms))
            && !planted(Bug::UnloggedExpiryShown)
    }

    /// Runs a batch of reads without scripts.
    #[doc(hidden)]
    pub fn query_batch(&self, now_ms: u64, batch: &Batch, random: &mut Random) -> BatchOutcome {
        match Reads::begin(self, now_ms, batch) {
            Some(mut reads) => {
                BatchOutcome::collect(&batch.calls, |call| reads.run(&self.store, call, random))
            }
            None => BatchOutcome::stopped(Vec::new(), Stop::Moved),
        }
    }

    /// Runs a batch of reads with scripts; see `command/unlogged.rs`. The store then has the reads
    /// to track.
    #[doc(hidden)]
    pub fn query_scripts(
        &mut self,
        context: Context,
        batch: &Batch,
        seed: u64,
        observer: Option<&dyn ScriptObserver>,
    ) -> ScriptRead {
        let context = Context { now_ms: context.now_ms.max(self.log_time_ms), ..context };
        self.store.tracked_reads.clear();
        if !self.store.placement.admits(batch) {
            let outcome = BatchOutcome::stopped(Vec::new(), Stop::Moved);
            return ScriptRead { outcome, shows_unlogged_expiry: false };
        }
        let user = batch.caller.as_ref().map(|caller| self.store.users.resolve(&caller.user));
        let budget = Budget::for_reads(&self.store);
        let mut db = Writer::new(&mut self.store, &mut self.engine, &context, seed);
        db.begin_batch(batch, user.as_deref(), observer);
        db.budget = budget;
        db.unlogged = Some(Unlogged::new(self.log_time_ms));

        let outcome = run_unlogged(&mut db, batch);
        let shows_unlogged_expiry = db.needs_log().is_none()
            && db.unlogged.is_some_and(|unlogged| unlogged.shows_expiry)
            && !planted(Bug::UnloggedExpiryShown);
        self.store.select(0);
        ScriptRead { outcome, shows_unlogged_expiry }
    }
}

/// The state while a batch of reads without scripts runs.
pub(super) struct Reads<'a> {
    batch: &'a Batch,
    now_ms: u64,
    /// The memory that only the replies so far hold.
    copied_bytes: usize,
}

impl<'a> Reads<'a> {
    /// Returns `None` if the group does not have the keys.
    #[inline]
    pub fn begin(machine: &KvStateMachine, now_ms: u64, batch: &'a Batch) -> Option<Self> {
        let is_admitted = machine.store.placement.admits(batch) || planted(Bug::SealedGroupServes);
        // The keys of a confirmed read are unchanged since its time, so none was purged.
        let earliest_ms = if Confirmation::precedes(batch) { 0 } else { machine.log_time_ms };
        is_admitted.then(|| Self { batch, now_ms: now_ms.max(earliest_ms), copied_bytes: 0 })
    }

    #[inline(always)] // It is the body of two loops, which each read passes.
    pub fn run(
        &mut self,
        store: &Store,
        call: &Call,
        random: &mut Random,
    ) -> ControlFlow<Stop, Frame> {
        let Self { batch, now_ms, copied_bytes } = *self;
        if batch.may_postpone && copied_bytes > PIPELINE_BYTES_MAX {
            return Break(Stop::Postponed);
        }
        if copied_bytes > REPEATED_BYTES_MAX {
            return Continue(REPLIES_TOO_LARGE);
        }
        let (database, random) = (store.database(batch.database.into()), random.split());
        let reply =
            call.query(Reader { store, database, now_ms, protocol: batch.protocol, random });
        // With a tier, the store may drop its share at any time. A postponement limits those.
        let shares_stored_string = matches!(&reply, Frame::Bulk(string) if !string.is_unique());
        if !shares_stored_string || (store.has_tier() && batch.may_postpone) {
            self.copied_bytes += reply_bytes(&reply);
        }
        Continue(reply)
    }
}

fn run_unlogged(db: &mut Writer, batch: &Batch) -> BatchOutcome {
    let locked = BatchOutcome::stopped(Vec::new(), Stop::Locked);
    if !db.store.locks().is_empty() && db.store.locks().stop_reads(batch) {
        return locked;
    }
    let mut is_pipeline_full = false;
    let outcome = BatchOutcome::collect(&batch.calls, |call| {
        if is_pipeline_full {
            return Break(Stop::Postponed);
        }
        if db.lacks_script(batch, call) {
            return Break(Stop::UnknownScript);
        }
        let reply = db.run_counted(call);
        if let Some(reason) = db.needs_log() {
            return Break(Stop::NeedsLog(reason));
        }
        if let Some(obstacle) = db.obstacle {
            return Break(obstacle.into());
        }
        if db.has_failed_trial {
            return Break(Stop::Postponed);
        }
        is_pipeline_full = batch.may_postpone && db.has_filled_pipeline();
        Continue(reply)
    });
    if outcome.stop == Some(Stop::Locked) { locked } else { outcome }
}
