//! Runs a batch of reads that contains scripts; see `command/unlogged.rs`.

use squall_raft_core::planted::{PlantedBug, planted};

use super::KvStateMachine;
use crate::command::budget::Budget;
use crate::command::prelude::*;
use crate::command::{Batch, Call, Context, PENDING, ScriptObserver, Unlogged};

/// The result of [`KvStateMachine::query_scripts`].
pub struct ScriptReplies {
    /// If a call needs the log, its reply says why, and the later ones are [`PENDING`].
    pub replies: Vec<Frame>,
    pub needs_log: bool,
    /// As [`KvStateMachine::shows_unlogged_expiry`].
    pub shows_unlogged_expiry: bool,
}

impl KvStateMachine {
    /// Changes no replicated state. The store's `reads` then has the keys to track.
    pub fn query_scripts(
        &mut self,
        context: Context,
        batch: &Batch,
        seed: u64,
        observer: Option<&dyn ScriptObserver>,
    ) -> ScriptReplies {
        let log_time_ms = self.log_time_ms;
        let context = Context { now_ms: context.now_ms.max(log_time_ms), ..context };
        self.store.tracked_reads.clear();
        self.store.select(batch.database.into());
        let Batch { protocol, script_steps, .. } = *batch;
        let caller = batch.caller.as_deref();
        let user = caller.map(|caller| self.store.users.resolve(&caller.user));
        let tracks_reads = caller.is_some_and(|caller| caller.tracks_reads);
        let caller = caller.zip(user.as_deref());
        let unlogged = Some(Unlogged { log_time_ms, refusal: None, shows_expiry: false });
        let budget = Budget::new(&self.store, 0, || 0);
        let db =
            Writer { budget, ..Writer::new(&mut self.store, &mut self.engine, &context, seed) };
        let mut db =
            Writer { protocol, script_steps, observer, caller, tracks_reads, unlogged, ..db };
        let run = |call: &Call| {
            if db.is_postponed || db.refusal().is_some() {
                return PENDING;
            }
            let reply = db.run_counted(call);
            let reply =
                db.refusal().cloned().unwrap_or(if db.is_postponed { PENDING } else { reply });
            db.is_postponed |= script_steps > 0 && db.has_filled_pipeline();
            reply
        };
        let replies = batch.calls.iter().map(run).collect();
        let needs_log = db.refusal().is_some();
        let shows_unlogged_expiry = db.unlogged.is_some_and(|unlogged| unlogged.shows_expiry)
            && !needs_log
            && !planted(PlantedBug::UnloggedExpiryShown);
        self.store.select(0);
        ScriptReplies { replies, needs_log, shows_unlogged_expiry }
    }
}
