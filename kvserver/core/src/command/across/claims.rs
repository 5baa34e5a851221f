//! Which calls wait for which locks. Replicas decide by these rules whether a request runs, so they
//! change only with a feature level.

use squall_api::partitions::DatabaseSet;
use squall_raft_core::bugs::{Bug, planted};

use crate::command::keyspace::sort;
use crate::command::prelude::*;
use crate::command::{
    Batch, Call, Footprint, Internal, Merge, Reach, Settlement, Waiting, flag, transaction,
};
use crate::cross::{Claim, Encoded, KeySet, Locks, Mode, Participant, Step};

/// What a request that has met a lock waits for.
#[derive(Debug)]
pub enum Demand {
    /// It uses the keys once.
    Use(Claim),
    /// It keeps them, so it must not overtake the requests that wait for them.
    Lock(Claim),
    /// It is a seal, which no lock or outbox may outlast.
    Idle,
}

impl Demand {
    pub fn of(batch: &Batch) -> Self {
        if let Some(Step::Lock { claim, .. }) = batch.step() {
            return Demand::Lock(claim);
        }
        if batch.is_seal() {
            return Demand::Idle;
        }
        let mut claim = Claim::of(&batch.calls, batch.database);
        if batch.all_calls().any(Call::runs_script) {
            // It may have met a key that it has not declared.
            claim.keys = KeySet::EVERYTHING;
        }
        Demand::Use(claim)
    }

    pub fn is_met_by(&self, participant: &Participant) -> bool {
        match self {
            Demand::Use(claim) | Demand::Lock(claim) => !participant.locks().exclude(claim),
            Demand::Idle => participant.is_idle(),
        }
    }

    /// Whether the request would have to wait for a new lock with this claim.
    pub fn is_delayed_by(&self, lock: &Claim) -> bool {
        match self {
            Demand::Use(claim) | Demand::Lock(claim) => claim.conflicts_with(lock),
            Demand::Idle => true,
        }
    }
}

impl Claim {
    /// Returns what calls that begin in `database` use, apart from a script's undeclared keys.
    pub fn of(calls: &[Call], mut database: u8) -> Self {
        let mut keys = KeySet::default();
        calls.iter().for_each(|call| add_keys(&mut keys, call, &mut database));
        let writes = calls.iter().any(|call| mode_of(call) == Mode::Write);
        Claim { mode: if writes { Mode::Write } else { Mode::Read }, keys }
    }
}

fn mode_of(call: &Call) -> Mode {
    if call.is_query() || call.spec.has(flag::READONLY) { Mode::Read } else { Mode::Write }
}

/// Adds the keys of a call that runs in `database`, which it may change.
fn add_keys(set: &mut KeySet, call: &Call, database: &mut u8) {
    if call.is_transaction() {
        let guarded = transaction::guarded_keys(call, *database);
        set.keys.extend(guarded.map(|(database, key)| (database, key.clone())));
        let mut selected = *database;
        return paced(&call.inner).for_each(|inner| add_keys(set, inner, &mut selected));
    }
    if call.is_internal(Internal::Observe) {
        return set.add(KeySet::decode(&call.args[1]).unwrap_or_default());
    }
    let reach = call.spec.action.reach;
    let mut footprint = Footprint::default();
    match reach {
        Reach::Keys => footprint.databases = DatabaseSet::of(*database),
        _ => footprint.add(call, database),
    }
    if uses_all_keys(call) {
        set.whole = set.whole.union(footprint.databases);
        return;
    }
    let unlisted = if let Reach::KeysFrom(at) = reach { at } else { call.args.len() };
    for database in footprint.databases.iter() {
        let keys = call.keys().chain(call.args.iter().skip(unlisted));
        set.keys.extend(paced(keys).map(|key| (database, key.clone())));
    }
}

/// Whether a call may use any key of its databases.
fn uses_all_keys(call: &Call) -> bool {
    match call.spec.action.reach {
        Reach::Database(merge) => merge != Merge::Revision,
        Reach::Cluster(merge) => merge == Merge::Digest || call.spec.has(flag::WRITE),
        Reach::Patterns => sort::key_patterns(&call.args).next().is_some(),
        Reach::Swap | Reach::Slot => true,
        Reach::Keys | Reach::KeysFrom(_) | Reach::Move | Reach::Copy => false,
        Reach::Select | Reach::Base | Reach::Shared | Reach::Group => false,
    }
}

impl Locks {
    /// Whether a call that begins in `database` must wait.
    #[inline]
    pub(crate) fn stop(&self, call: &Call, mut database: u8) -> bool {
        !self.is_empty() && self.stop_in(call, mode_of(call), &mut database)
    }

    /// Whether a batch must wait that runs outside the log, and so changes nothing.
    pub(crate) fn stop_reads(&self, batch: &Batch) -> bool {
        let mut database = batch.database;
        batch.calls.iter().any(|call| self.stop_in(call, Mode::Read, &mut database))
            && !planted(Bug::ReadIgnoresLock)
    }

    #[inline(never)]
    fn stop_in(&self, call: &Call, mode: Mode, database: &mut u8) -> bool {
        // The usual call needs no set.
        if call.spec.action.reach == Reach::Keys && !call.spec.keys.is_empty() {
            return paced(call.keys()).any(|key| self.exclude_key(*database, key, mode));
        }
        let mut keys = KeySet::default();
        add_keys(&mut keys, call, database);
        self.exclude(&Claim { mode, keys })
    }
}

impl Participant {
    /// Whether a batch in the log must wait, before any of its calls has run.
    #[inline(never)]
    pub(crate) fn stops(&self, batch: &Batch) -> bool {
        if batch.is_seal() {
            return !self.is_idle() && !planted(Bug::SealIgnoresLocks);
        }
        if self.locks().is_empty() || batch.waiting == Waiting::Cancel {
            return false;
        }
        let mut database = batch.database;
        let can_stop_later = batch.may_postpone || batch.calls.len() == 1;
        // A delivery itself waits if it must put elements back, and a listener takes nothing.
        let is_exempt = |call| Settlement::of(call).is_some() || call.is_internal(Internal::Listen);
        batch.calls.iter().filter(|call| !is_exempt(call)).any(|call| {
            // A script is undone when it meets a lock, but not always the commands before it.
            (call.inner.iter().any(Call::runs_script) && !batch.may_cross())
                || (call.runs_script() && !can_stop_later)
                || self.locks().stop_in(call, mode_of(call), &mut database)
        })
    }
}

impl Batch {
    fn is_seal(&self) -> bool {
        matches!(&self.calls[..], [call] if call.is_internal(Internal::Seal))
    }
}
