//! Two histories of one group, for `kvctl backup undo`: the *actual* one, and the *wanted* one,
//! which omits some requests. Where they differ, the cluster needs a repair.
//!
//! The actual state applies the log as a node does, so it knows the version of each key in the
//! cluster. The wanted state gets the calls that the actual one has run, and takes its versions. A
//! repair that reaches the log makes a key equal in both, so the differences run out.
//!
//! `request.rs` derives the wanted request. `queues.rs` keeps old elements from consumers that
//! never saw them.

mod queues;
mod request;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use bytes::Bytes;
use squall_api::partitions::GroupId;
use squall_archive::ArchiveError;
use squall_client::kvctl::replayer::{
    self, Doubt, Doubts, EntryName, Key, Omission, Repair, Value,
};
use squall_kvserver_core::command::{Batch, Call, flag};
use squall_kvserver_core::state_machine::{
    BatchOutcome, Dump, Entry, KvStateMachine, LeaderMemory, LogPosition, Proposal, Stop,
};
use squall_kvserver_core::store::Unreadable;
use squall_raft::core::types::{self, EntryKind, Index};
use squall_resp::Frame;

use self::queues::{Observed, Queues};
use super::state::State;
use crate::cold_load::Spiller;
use crate::script_stack;

/// Repairs are returned once they have either size.
const REPAIRS_MAX: usize = 1024;
const REPAIRS_BYTES: usize = 512 << 10;
const DOUBTS_SHOWN_MAX: usize = 5;

pub(super) struct Fork {
    group: GroupId,
    actual: State,
    wanted: State,
    queues: Queues,
    /// Of all groups.
    omissions: Vec<Omission>,
    /// Those whose request has met a lock, and runs in a later entry; by its session and number.
    deferred: BTreeMap<(u128, u64), Omission>,
    /// Those that this group and its ancestors have passed.
    omitted: Vec<EntryName>,
    /// Those that the omitted requests have changed.
    databases: BTreeSet<u8>,
    other_undo: Option<EntryName>,
    /// Invariant: all other keys are equal in both states, or were returned as repairs that have
    /// not reached the log.
    unchecked: BTreeSet<Key>,
    doubts: Doubts,
    copied_keys: BTreeSet<Key>,
    spillers: [Spiller; 2],
    /// For values that exceed the memory.
    dir: PathBuf,
}

impl Fork {
    /// The two states are equal, and precede the first omission.
    pub fn new([actual, mut wanted]: [State; 2], omissions: &[Omission], dir: PathBuf) -> Self {
        wanted.machine.settle([]);
        Self {
            group: actual.machine.store().placement().partition.group,
            queues: Queues::beside(&actual.machine),
            actual,
            wanted,
            omissions: omissions.into(),
            deferred: BTreeMap::new(),
            omitted: Vec::new(),
            databases: BTreeSet::new(),
            other_undo: None,
            unchecked: BTreeSet::new(),
            doubts: Doubts::default(),
            copied_keys: BTreeSet::new(),
            spillers: Default::default(),
            dir,
        }
    }

    fn apply_entry(&mut self, entry: &types::Entry) -> Result<(), ArchiveError> {
        if entry.index != self.actual.last.index + 1 || self.actual.has_split() {
            return Ok(());
        }
        if entry.kind == EntryKind::Command {
            let position = LogPosition { index: entry.index, term: entry.term };
            let malformed = |error| ArchiveError::damaged(format!("entry {}", entry.index), error);
            for request in Entry::decode_all(&entry.data).map_err(malformed)? {
                self.apply_request(&request, position).map_err(std::io::Error::from)?;
            }
        }
        (self.actual.last, self.wanted.last) = (entry.position(), entry.position());
        self.tidy()
    }

    fn apply_request(&mut self, request: &Entry, position: LogPosition) -> Result<(), Unreadable> {
        let name = EntryName::of(self.group, position.index, request.position);
        let omission = self.omissions.iter().find(|omission| omission.entry == name).cloned();
        let session = request.proposal.session;
        let omission = omission.or_else(|| self.deferred.remove(&session?));
        let batch = request.batch();
        if omission.is_none() && batch.is_across() {
            self.record_copies(batch)?;
        }
        let own_pops =
            self.queues.prepare(batch, &self.actual.machine, &mut self.wanted.machine, position)?;

        let outcome = self.actual.machine.apply_entry(request, position, None).ok();
        let mut observed = self.queues.observe(self.actual.machine.store().changes());
        let mut changed = take_changed_keys(&mut self.actual.machine);
        let mut wanted = request::as_it_ran(request, outcome.as_ref());
        let calls = &mut wanted.proposal.commands;
        let mut is_altered = omission.is_some();
        if let Some(omission) = omission {
            // A blocked client has received its element, and must not get a later one instead.
            let is_awaited = |key: &Bytes| observed.popped.contains(key) && !own_pops.contains(key);
            let is_delivered = |call: &Call| queues::is_push(call) && call.keys().any(is_awaited);
            request::omit(calls, &omission.commands, is_delivered);
            self.omitted.extend((omission.entry == name).then_some(name));
            if outcome.as_ref().is_some_and(|outcome| outcome.stop == Some(Stop::Locked)) {
                self.deferred.extend(session.zip(Some(omission)));
            }
            self.databases.extend(changed.iter().map(|change| change.database));
        }
        let replies = outcome.as_ref().map_or(&[][..], |outcome| &outcome.replies);
        for ((database, call), reply) in request::with_databases(calls).zip(replies) {
            if let Some(replacement) = self.follow_repair(database, call, reply, &mut observed)? {
                (*call, is_altered) = (replacement, true);
            }
        }
        // Only now, because a repair replaces its key too, with a value that has the surplus.
        observed.replaced.iter().for_each(|key| self.queues.forget(key));
        changed.extend(self.queues.follow_removals(&wanted));
        let other = self.wanted.machine.apply_without_locks(&wanted, position).ok();
        if let Some((outcome, other)) = outcome.zip(other) {
            for key in request::keys_of_failures(wanted.batch(), &outcome.replies, &other.replies) {
                self.adopt(&key, position)?;
            }
            if !is_altered {
                self.record_doubts(name, batch, &outcome, &other);
            }
        }
        changed.extend(take_changed_keys(&mut self.wanted.machine));
        let is_concerned = changed.iter().any(|change| self.databases.contains(&change.database));
        if is_concerned && wanted.batch().calls.iter().any(request::is_flush) && !is_altered {
            self.doubts.later_flush.get_or_insert(name);
        }
        changed.into_iter().for_each(|change| self.mark(change));
        Ok(())
    }

    fn record_copies(&mut self, piece: &Batch) -> Result<(), Unreadable> {
        let mut sources = Vec::new();
        request::for_each_call(piece, |database, call| {
            sources.extend(call.copied_key().map(|name| Key { database, name: name.clone() }));
        });
        for key in sources {
            if self.actual.machine.dump(key.database, &key.name)? != self.wanted_value(&key)? {
                self.copied_keys.insert(key);
            }
        }
        Ok(())
    }

    /// Gives a wanted key its actual value, as if the application had replaced it.
    fn adopt(&mut self, key: &Key, position: LogPosition) -> Result<(), Unreadable> {
        let value = self.actual.machine.dump(key.database, &key.name)?;
        self.queues.forget(key);
        run(&mut self.wanted.machine, key.database, restore(&key.name, value), position);
        Ok(())
    }

    /// Returns what the wanted state runs in the place of a repair of this undo. A repair has the
    /// wanted value of an earlier moment, so the state restores its own.
    fn follow_repair(
        &mut self,
        database: u8,
        call: &Call,
        reply: &Frame,
        observed: &mut Observed,
    ) -> Result<Option<Call>, Unreadable> {
        let Some(repair) = replayer::parse_repair(&call.args) else { return Ok(None) };
        if let Some(other) = repair.undone.iter().find(|entry| !self.omitted.contains(entry)) {
            self.other_undo =
                self.other_undo.or(self.databases.contains(&database).then_some(*other));
            return Ok(None);
        }
        let key = Key { database, name: Bytes::copy_from_slice(repair.key) };
        self.unchecked.insert(key.clone());
        if *reply != Frame::Integer(1) {
            return Ok(Some(request::nothing()));
        }
        // Blocked clients got elements of the repair's value, which an undo of fewer entries has
        // computed. So that value must serve them here too.
        if observed.popped.contains(&key.name) && self.queues.has_set_aside(&key) {
            let payload = match repair.staged {
                Some(staged) => self.wanted.machine.dump(database, staged)?.map(|it| it.payload),
                None => repair.payload.map(|payload| payload.to_vec()),
            };
            self.queues.subtract(&key, payload.map(|payload| Dump { payload, expiry_ms: None }));
            observed.replaced.retain(|other| *other != key);
            return Ok(Some(call.clone()));
        }
        let value = self.wanted_value(&key)?;
        self.queues.forget(&key);
        Ok(Some(restore(&key.name, value)))
    }

    fn wanted_value(&mut self, key: &Key) -> Result<Option<Dump>, Unreadable> {
        self.queues.whole_value(key, &self.wanted.machine)
    }

    fn mark(&mut self, Changed { database, name }: Changed) {
        let (actual, wanted) = (&self.actual.machine, &mut self.wanted.machine);
        let names = match name {
            Some(name) => vec![name],
            None => {
                let all = actual.keys_in(database).chain(wanted.keys_in(database));
                all.chain(self.queues.keys_in(database)).map(Bytes::copy_from_slice).collect()
            }
        };
        for name in names {
            if let Some(version) = actual.version_of(database, &name) {
                wanted.set_version(database, &name, version);
            }
            self.unchecked.insert(Key { database, name });
        }
    }

    fn record_doubts(
        &mut self,
        entry: EntryName,
        batch: &Batch,
        actual: &BatchOutcome,
        wanted: &BatchOutcome,
    ) {
        let replies = actual.replies.iter().zip(&wanted.replies);
        for (call, (actual, wanted)) in batch.calls.iter().zip(replies) {
            if actual == wanted || (call.is_transaction() && *actual == Frame::Nil) {
                continue;
            }
            let mut writes = call.all().filter(|call| !call.spec.has(flag::READONLY));
            let Some(key) = writes.find_map(|call| call.keys().next()) else { continue };
            self.doubts.other_replies += 1;
            let examples = &mut self.doubts.examples;
            let is_new = examples.iter().all(|example| example.key != key);
            if is_new && examples.len() < DOUBTS_SHOWN_MAX {
                let key = Bytes::copy_from_slice(key);
                examples.push(Doubt { entry, command: call.spec.name, key });
            }
        }
    }

    fn tidy(&mut self) -> Result<(), ArchiveError> {
        let states = [&mut self.actual, &mut self.wanted];
        for (state, spiller) in states.into_iter().zip(&mut self.spillers) {
            spiller.tidy(state.machine.store_mut(), &self.dir)?;
        }
        self.actual.check_level()
    }
}

impl replayer::Fork for Fork {
    fn group(&self) -> GroupId {
        self.group
    }

    fn last_index(&self) -> Index {
        self.actual.last.index
    }

    fn apply(&mut self, entries: &[types::Entry]) -> Result<(), ArchiveError> {
        script_stack::run(|| entries.iter().try_for_each(|entry| self.apply_entry(entry)))?
    }

    fn has_split(&self) -> bool {
        self.actual.has_split()
    }

    fn take_children(&mut self) -> Result<Vec<Box<dyn replayer::Fork>>, ArchiveError> {
        let pairs = self.actual.take_children().into_iter().zip(self.wanted.take_children());
        let mut children = Vec::<Box<dyn replayer::Fork>>::new();
        for ((_, actual), (_, wanted)) in pairs {
            let scope = actual.machine.store().placement().partition.scope;
            let is_own =
                |key: &Key| scope.has(key.database, squall_api::partitions::key_slot(&key.name));
            children.push(Box::new(Self {
                queues: self.queues.share(is_own).map_err(std::io::Error::from)?,
                omitted: self.omitted.clone(),
                databases: self.databases.clone(),
                unchecked: self.unchecked.iter().filter(|key| is_own(key)).cloned().collect(),
                ..Self::new([actual, wanted], &self.omissions, self.dir.clone())
            }));
        }
        Ok(children)
    }

    fn next_repairs(
        &mut self,
        is_selected: &dyn Fn(&Key) -> bool,
    ) -> Result<Vec<Repair>, ArchiveError> {
        let (mut repairs, mut bytes) = (Vec::<Repair>::new(), 0);
        while repairs.len() < REPAIRS_MAX
            && bytes < REPAIRS_BYTES
            && let Some(key) = self.unchecked.pop_first()
        {
            if !is_selected(&key) {
                continue;
            }
            let wanted = self.wanted_value(&key).map_err(std::io::Error::from)?;
            let (actual, Key { database, name }) = (&self.actual.machine, &key);
            if actual.dump(*database, name).map_err(std::io::Error::from)? == wanted {
                continue;
            }
            bytes += name.len() + wanted.as_ref().map_or(0, |dump| dump.payload.len());
            let wanted_bytes = self.wanted.machine.bytes_of(*database, name).unwrap_or(0);
            repairs.push(Repair {
                version: actual.version_of(*database, name),
                added_bytes: (wanted_bytes + self.queues.bytes_of(&key))
                    .saturating_sub(actual.bytes_of(*database, name).unwrap_or(0)),
                value: wanted.map(|Dump { payload, expiry_ms }| Value { payload, expiry_ms }),
                key,
            });
        }
        self.tidy().map(|()| repairs)
    }

    fn omitted(&self) -> &[EntryName] {
        &self.omitted
    }

    fn other_undo(&self) -> Option<EntryName> {
        self.other_undo
    }

    fn take_copied_keys(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.copied_keys).into_iter().collect()
    }

    fn take_doubts(&mut self) -> Doubts {
        std::mem::take(&mut self.doubts)
    }
}

/// A key that has changed, or without a name all keys of a database.
struct Changed {
    database: u8,
    name: Option<Bytes>,
}

fn take_changed_keys(machine: &mut KvStateMachine) -> Vec<Changed> {
    let mut changed = Vec::new();
    drop(machine.take_notifications());
    machine.flush_changes(|changes| {
        changed.extend(changes.iter().map(|change| Changed {
            database: change.database,
            name: change.key().map(Bytes::copy_from_slice),
        }));
    });
    changed
}

/// Returns the call that gives a key a value, or deletes it.
fn restore(name: &Bytes, value: Option<Dump>) -> Call {
    let Some(Dump { payload, expiry_ms }) = value else {
        return Call::of("del", std::slice::from_ref(name));
    };
    let expiry = expiry_ms.unwrap_or(0).to_string().into();
    Call::of("restore", &[name.clone(), expiry, payload.into(), "ABSTTL".into(), "REPLACE".into()])
}

/// Runs a call that is not in the log, without limits, and returns its reply.
fn run(machine: &mut KvStateMachine, database: u8, call: Call, position: LogPosition) -> Frame {
    let batch = Batch { database, calls: vec![call], ..Batch::default() };
    let proposal = Proposal { value_bytes_max: u64::MAX, ..Proposal::tick(0) }.map(|_| batch);
    let outcome =
        machine.apply_entry(&Entry::new(proposal, LeaderMemory::default(), 0), position, None);
    outcome.ok().and_then(|mut outcome| outcome.replies.pop()).map_or(Frame::Nil, Frame::expand)
}
