//! The node's side of an attempt's drafts, and the locks for the keys that its scripts find.
//!
//! A script that uses a key without its lock continues all the same, as a *rehearsal*: that shows
//! its other keys, too. The node then adds them all to its locks, and runs the script again. It
//! keeps its locks meanwhile, because such a name often comes from a counter. If the names keep
//! changing, it locks their whole databases, so every script ends.

use std::collections::BTreeMap;
use std::time::Instant;
use std::{mem, slice};

use squall_api::partitions::{DatabaseSet, GroupId};
use squall_kvserver_core::command::{Batch, Call, DraftRequest};
use squall_kvserver_core::cross::{Claim, KeySet, Mode};
use squall_resp::Frame;

use super::driver::{Driver, Held, LeaderWait, Setback, replies_of};
use super::spread::{KeysByGroup, add_keys, to_claims};
use crate::node::routing::part::Successor;
use crate::node::routing::routes::Routes;

/// Beyond either, a request locks whole databases.
const REHEARSALS_MAX: u32 = 4;
const FOUND_KEYS_MAX: usize = 1024;

/// What the scripts of a request may use, as far as its attempts have shown.
pub(super) struct Found {
    /// Invariant: between the runs, the attempt has locked them all.
    pub keys: KeySet,
    declared_keys: usize,
    rehearsals: u32,
}

impl Found {
    pub fn of(request: &Batch) -> Self {
        let declared = request.may_cross().then(|| Claim::of(&request.calls, request.database));
        let keys = declared.map(|claim| claim.keys.keys).unwrap_or_default();
        Self {
            declared_keys: keys.len(),
            keys: KeySet { keys, ..KeySet::default() },
            rehearsals: 0,
        }
    }
}

pub(super) struct Drafts<'d, 'a> {
    pub driver: &'d mut Driver<'a>,
    pub held: &'d mut Held,
    pub routes: &'a Routes,
    /// The commands as which the leaders admit a Lock.
    pub admitted: &'d Batch,
    pub found: &'d mut Found,
    pub started: Instant,
    pub run: Run,
}

/// The state of one run of the request's commands.
#[derive(Default)]
pub(super) struct Run {
    /// The transaction's log time: that of its latest lock before this run.
    pub time_ms: u64,
    pub is_rehearsal: bool,
    /// The keys that the run has used, and the attempt has not locked yet.
    unlocked: KeySet,
    /// See [`DraftRequest`].
    edition: u64,
    requests: BTreeMap<GroupId, u64>,
}

fn reply_of_draft(mut replies: Vec<Frame>) -> Result<(u64, Frame), Setback> {
    match replies[..] {
        [Frame::Integer(bytes), _] => Ok((bytes.unsigned_abs(), replies.remove(1))),
        [Frame::Nil, _] => Err(Setback::Outdated),
        _ => Err(Setback::unexpected(&replies)),
    }
}

impl Drafts<'_, '_> {
    /// Locks what the last run has found, and begins another.
    pub fn begin_run(&mut self) -> Result<(), Setback> {
        self.lock_found(KeysByGroup::new())?;
        self.discard();
        self.run.time_ms = self.held.grants.iter().map(|grant| grant.time_ms).max().unwrap_or(0);
        self.run.is_rehearsal = false;
        Ok(())
    }

    /// Has the next requests begin with empty drafts.
    pub fn discard(&mut self) {
        self.run.edition += 1;
        self.run.requests.clear();
    }

    /// Precedes a script's call. Ends the attempt if the next one must lock whole databases.
    pub fn note_keys(&mut self, (database, call): (u8, &Call)) -> Result<(), Setback> {
        let Self { found, run, .. } = self;
        let mut new = Claim::of(slice::from_ref(call), database).keys;
        new.keys.retain(|key| !found.keys.has(key));
        let count = found.keys.keys.len() - found.declared_keys + new.keys.len();
        if !new.keys.is_empty() && !mem::replace(&mut run.is_rehearsal, true) {
            found.rehearsals += 1;
        }
        if found.rehearsals > REHEARSALS_MAX || count > FOUND_KEYS_MAX {
            let databases = mem::take(&mut new.keys).into_iter().map(|it| DatabaseSet::of(it.0));
            new.whole = databases.fold(new.whole, DatabaseSet::union);
        }
        let has_databases = found.keys.whole.includes(new.whole);
        run.unlocked.keys.extend(new.keys.iter().cloned());
        found.keys.add(new);
        if has_databases { Ok(()) } else { Err(Setback::Outdated) }
    }

    /// Has the draft of each partition run a transaction, and returns its written bytes and reply.
    pub fn send(&mut self, batches: Vec<(GroupId, Batch)>) -> Result<Vec<(u64, Frame)>, Setback> {
        // A draft ends with its lock, and so needs one.
        let new = batches.iter().map(|(group, _)| *group).filter(|group| !self.held.has(*group));
        let new = KeysByGroup::from_iter(new.map(|group| (group, KeySet::default())));
        if !new.is_empty() {
            self.lock_found(new)?;
        }
        if !batches.is_empty() && self.driver.must_renew(self.held) {
            self.renew()?;
        }
        let Run { time_ms, edition, ref mut requests, .. } = self.run;
        let attempt = self.held.attempt;
        let parts = batches.into_iter().map(|(group, batch)| {
            let count = requests.entry(group).or_default();
            let request = DraftRequest { attempt, time_ms, edition, earlier_requests: *count };
            *count += u64::from(!batch.calls[0].has_guards());
            (self.routes.route_to(group), request.before(batch))
        });
        let sent = self.driver.send(parts, Successor::All, LeaderWait::Brief);
        sent.into_iter().map(|sent| reply_of_draft(replies_of(sent)?)).collect()
    }

    /// Renews all leases, and has the leaders admit the request again.
    pub fn renew(&mut self) -> Result<(), Setback> {
        self.held.leased_at = Instant::now();
        self.lock_found(self.held.routes.iter().map(|it| (it.group, KeySet::default())).collect())
    }

    /// Sends a Lock to `groups`, and to the partitions of the unlocked keys.
    fn lock_found(&mut self, mut groups: KeysByGroup) -> Result<(), Setback> {
        add_keys(self.routes, &mut groups, &self.run.unlocked);
        if !groups.is_empty() {
            let claims = to_claims(self.routes, groups, Mode::Write);
            self.driver.lock_further(self.held, &claims, self.admitted)?;
            self.run.unlocked = KeySet::default();
        }
        Ok(())
    }
}
