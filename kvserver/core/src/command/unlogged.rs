//! Runs scripts as reads, without an entry in the log.
//!
//! Scripts need a [`Writer`], but only this node runs them, so nothing may change the store.
//! [`Call::run`] passes every call through [`admit`], also those of scripts and transactions. The
//! first one that needs the log ends the run, and the connection proposes the whole batch.

use super::prelude::*;
use super::{Call, flag};
use crate::store::Database;

/// The reply to a call that has tried to write.
pub const WRITES: Frame = Frame::error("NEEDSLOG the command writes");
/// The reply to a script that all nodes must load, or mark as recently used.
pub const LOADS: Frame = Frame::error("NEEDSLOG the script must be loaded");

/// The state of a batch that runs outside the log.
#[derive(Debug)]
pub(crate) struct Unlogged {
    /// At most the time of the run.
    pub log_time_ms: u64,
    /// [`WRITES`] or [`LOADS`]. No further call runs.
    pub refusal: Option<Frame>,
    /// A call has seen an expiry that log time has not reached.
    pub shows_expiry: bool,
}

impl Call {
    /// Whether it is a form of `EVAL`, `EVALSHA` or `FCALL`.
    pub fn runs_script(&self) -> bool {
        self.spec.has(flag::LUA) && self.spec.has(flag::READONLY | flag::MAY_REPLICATE)
    }

    /// Whether it changes nothing, apart from what its script or its inner calls do.
    pub fn may_run_unlogged(&self) -> bool {
        let is_unguarded = || self.is_transaction() && self.args.len() == 2;
        self.is_query() || self.runs_script() || self.spec.name == "select" || is_unguarded()
    }

    /// Whether it may find that a key or field has expired between `log_time_ms` and `now_ms`.
    pub(crate) fn shows_expiry(&self, database: &Database, log_time_ms: u64, now_ms: u64) -> bool {
        let expires = |record: &Record| {
            let mut expiries = record.expires_at_ms().into_iter().chain(record.field_expiry_ms());
            expiries.any(|at_ms| at_ms <= now_ms)
        };
        self.spec.has(flag::ALL_KEYS)
            || self.keys().filter_map(|key| database.get(key, log_time_ms)).any(expires)
    }
}

/// Refuses a call that needs the log, if the batch runs outside it.
pub(super) fn admit(db: &mut Writer, call: &Call) -> Parsed<()> {
    let Some(unlogged) = &mut db.unlogged else { return Ok(()) };
    let (database, log_time_ms) = (db.store.selected(), unlogged.log_time_ms);
    if !call.may_run_unlogged() {
        unlogged.refusal.get_or_insert(WRITES);
    } else if call.runs_script() && db.store.scripts.is_changed_by(&call.args[0], &call.args[1]) {
        unlogged.refusal.get_or_insert(LOADS);
    }
    unlogged.shows_expiry |= database.has_expiry_between(log_time_ms, db.now_ms)
        && call.shows_expiry(database, log_time_ms, db.now_ms);
    unlogged.refusal.clone().map_or(Ok(()), Err)
}
