//! Runs scripts as reads, without an entry in the log.
//!
//! Scripts need a [`Writer`], but only this node runs them, so nothing may change the store.
//! [`Call::run`] passes every call through [`admit`], also those of scripts and transactions. The
//! first one that needs the log ends the run, and the connection proposes the whole batch.

use super::prelude::*;
use super::{Call, Local, flag};
use crate::store::Database;

/// Ends a call that needs the log. No client sees it: the batch stops instead.
const REFUSED: Frame = Frame::error("ERR the command needs the log");

/// Why a call cannot run as a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NeedsLog {
    /// It has tried to write or to publish.
    Writes,
    /// All nodes must load its script, or mark it as recently used.
    LoadsScript,
}

/// The state of a batch that runs outside the log.
#[derive(Debug)]
pub(crate) struct Unlogged {
    /// At most the time of the run.
    log_time_ms: u64,
    /// The first refusal. After it no call runs.
    needs_log: Option<NeedsLog>,
    /// A call has seen an expiry that log time has not reached.
    pub shows_expiry: bool,
}

impl Unlogged {
    pub fn new(log_time_ms: u64) -> Self {
        Self { log_time_ms, needs_log: None, shows_expiry: false }
    }
}

impl Writer<'_> {
    /// Returns why a batch cannot continue outside the log.
    pub(crate) fn needs_log(&self) -> Option<NeedsLog> {
        self.unlogged.as_ref()?.needs_log
    }
}

impl Call {
    /// Whether it is a form of `EVAL`, `EVALSHA` or `FCALL`. Other commands run Lua to load it.
    pub fn runs_script(&self) -> bool {
        self.spec.has(flag::LUA) && self.spec.has(flag::READONLY | flag::MAY_REPLICATE)
    }

    /// Whether it changes nothing, apart from what its script or its inner calls do.
    pub fn may_run_unlogged(&self) -> bool {
        if self.is_transaction() {
            return !self.has_guards();
        }
        self.is_query() || self.runs_script() || self.spec.is(Local::Select)
    }

    /// Whether it may find that a key or field has expired between `log_time_ms` and `now_ms`.
    pub(crate) fn shows_expiry(&self, database: &Database, log_time_ms: u64, now_ms: u64) -> bool {
        let has_passed = |expiry_ms: Option<u64>| expiry_ms.is_some_and(|at_ms| at_ms <= now_ms);
        let expires = |record: &Record| {
            has_passed(record.expires_at_ms()) || has_passed(record.field_expiry_ms())
        };
        self.spec.has(flag::ALL_KEYS)
            || self.keys().filter_map(|key| database.get(key, log_time_ms)).any(expires)
    }
}

/// Refuses a call that needs the log, and all after it, if the batch runs outside the log.
pub(super) fn admit(db: &mut Writer, call: &Call) -> Parsed<()> {
    let Some(unlogged) = &mut db.unlogged else { return Ok(()) };
    if !call.may_run_unlogged() {
        unlogged.needs_log.get_or_insert(NeedsLog::Writes);
    } else if call.runs_script() && db.store.scripts.is_changed_by(&call.args[0], &call.args[1]) {
        unlogged.needs_log.get_or_insert(NeedsLog::LoadsScript);
    }
    let database = db.store.selected();
    unlogged.shows_expiry |= database.has_expiry_between(unlogged.log_time_ms, db.now_ms)
        && call.shows_expiry(database, unlogged.log_time_ms, db.now_ms);
    ensure!(unlogged.needs_log.is_none(), REFUSED);
    Ok(())
}
