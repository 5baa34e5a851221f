//! The replicated state machine: the store and the sessions, changed by log entries alone.
//!
//! The same entries produce byte-identical snapshots. The leader stamps its time and its limits
//! into each entry. Log time never decreases: an entry with an earlier stamp runs at the time of
//! its predecessor.
//!
//! Each entry purges a bounded number of expired keys. On an idle cluster the leader should propose
//! [`Proposal::tick`] while [`KvStateMachine::is_tick_due`] is true.

#[cfg(test)]
mod memory_tests;
mod proposal;
#[cfg(test)]
mod replica_tests;
mod script_reads;
pub mod sessions;
mod snapshot;
mod waiters;

use core::num::NonZeroU64;

pub use proposal::{Entry, Proposal, ProposalError};
pub use snapshot::{MachineView, SnapshotSummary};
use squall_api::SessionError;
use squall_api::features::{self, LEVEL_FIRST};
use squall_api::limits::SessionLimits;
use squall_raft_core::planted::{PlantedBug, planted};
use squall_resp::Reply;
use squall_script::Engine;
pub(crate) use waiters::Waiters;
pub use waiters::Wakeup;

use crate::command::budget::{Budget, PIPELINE_BYTES_MAX, REPLIES_TOO_LARGE, reply_bytes};
use crate::command::prelude::*;
use crate::command::{
    Batch, Blocking, Call, Context, PENDING, REPEATED_BYTES_MAX, Random, ScriptObserver, Waiting,
    attach_receipt, flag,
};
use crate::host::io::Read;
use crate::state_machine::sessions::{NOT_KEPT, PROGRESS_NOT_KEPT, Sessions, is_always_kept};
use crate::store::{Change, Mark, Message, SnapshotError, Store};

/// A command sets fewer expiries than it has arguments, so the purge keeps pace with any load.
const PURGED_PER_ENTRY: usize = 64;
const PURGED_PER_ARGUMENT: usize = 1;

/// Prefetching more keys than this would only push the first ones out of the caches.
const FETCHED_KEYS_MAX: usize = 512;

/// Options that must be equal on all replicas, or they diverge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineOptions {
    /// Keys the hash that orders the store. The cluster id is suitable: clients do not see it.
    pub hash_key: u128,
    /// The bounds of the session table.
    pub sessions: SessionLimits,
}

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

/// Figures about the state, for display.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineStats {
    /// The number of visible keys.
    pub keys: u64,
    /// The number of keys with an expiry, including expired ones that await a purge.
    pub expiring_keys: u64,
    /// The memory accounted to keys and values, in bytes.
    pub store_bytes: u64,
    /// The size of the session table.
    pub sessions: u64,
    /// The latest log time, in milliseconds since the Unix epoch.
    pub log_time_ms: u64,
    /// The cluster's feature level; see [`squall_api::features`].
    pub level: u32,
}

/// The store and the sessions of one node.
#[derive(Debug)]
pub struct KvStateMachine {
    options: MachineOptions,
    store: Store,
    sessions: Sessions,
    waiters: Waiters,
    log_time_ms: u64,
    level: u32,
    /// Of the entry that was applied last. Not part of the state.
    trace: Option<NonZeroU64>,
    /// Not part of the state, either.
    engine: Engine,
}

impl KvStateMachine {
    /// Creates the state before the first entry.
    pub fn new(options: MachineOptions) -> Self {
        Self {
            options,
            store: Store::at_level(options.hash_key, LEVEL_FIRST),
            waiters: Waiters::default(),
            engine: Engine::default(),
            sessions: Sessions::new(options.sessions),
            log_time_ms: 0,
            level: LEVEL_FIRST,
            trace: None,
        }
    }

    /// Takes the changes since the last call. They accumulate, so call it after each entry.
    pub fn take_changes(&mut self) -> impl Iterator<Item = Change> + '_ {
        self.store.take_changes()
    }

    /// Takes the number of a pending `CHECK`: every replica must checksum its current state.
    pub fn take_check(&mut self) -> Option<u64> {
        self.store.take_check()
    }

    /// Returns the trace id of the last applied entry.
    pub fn trace(&self) -> Option<NonZeroU64> {
        self.trace
    }

    /// Returns the cluster's feature level.
    pub fn level(&self) -> u32 {
        self.level
    }

    /// Returns the revision of the last change.
    pub fn revision(&self) -> u64 {
        self.store.revision()
    }

    /// Advances the revision, so that a restored backup reuses none that clients may remember.
    pub fn skip_revisions(&mut self, count: u64) {
        self.store.skip_revisions(count);
    }

    /// Prefetches the records of the next few entries. Changes no state.
    pub fn expect<'a>(&self, entries: impl Iterator<Item = &'a Bytes>) {
        let mut entries = entries.peekable();
        let (database, _) = entries.peek().and_then(|first| Entry::peek(first)).unwrap_or_default();
        self.store
            .database(database.into())
            .prefetch(entries.flat_map(|entry| Proposal::keys(entry)).take(FETCHED_KEYS_MAX));
    }

    /// Prefetches the records of the next few reads.
    pub fn expect_queries<'a>(&self, commands: impl Iterator<Item = &'a Vec<Bytes>>) {
        self.store.prefetch(
            commands.filter_map(|arguments| Some(&**arguments.get(1)?)).take(FETCHED_KEYS_MAX),
        );
    }

    /// Applies a committed entry and returns a reply for each of its commands.
    ///
    /// # Errors
    /// [`ApplyError`]: no command was executed.
    pub fn apply(&mut self, entry: &Bytes) -> Result<Vec<Reply>, ApplyError> {
        let replies = self.apply_entry(&Entry::decode(entry)?, (0, 0), None);
        drop(self.take_news());
        replies.map(Reply::all)
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Moves the changes to the change feed, and returns how many keys have expired or were
    /// evicted.
    pub fn feed(&mut self, record: impl FnOnce(&crate::store::ChangeLog) + Send) -> [u64; 2] {
        let changes = &mut self.store.changes;
        offload_if(changes.len() >= LONG_COST, || record(changes));
        changes.clear();
        [&mut self.store.expired_keys, &mut self.store.evicted_keys].map(core::mem::take)
    }

    pub fn waiters(&self) -> &Waiters {
        &self.waiters
    }

    /// Takes what entries have produced for subscribers and for blocked clients.
    pub fn take_news(&mut self) -> (Vec<Message>, Vec<Wakeup>) {
        (core::mem::take(&mut self.store.messages), core::mem::take(&mut self.waiters.wakeups))
    }

    pub fn expect_batches<'a>(&self, batches: impl Iterator<Item = &'a Batch>) {
        let mut batches = batches.peekable();
        let database = self.store.database(batches.peek().map_or(0, |first| first.database.into()));
        let keys =
            batches.flat_map(|batch| &batch.calls).filter_map(|call| Some(&**call.args.get(1)?));
        database.prefetch(keys.take(FETCHED_KEYS_MAX));
    }

    /// Whether reads at `now_ms` would show an expiry that log time has not reached. A write with
    /// an earlier stamp, or the next leader, could still find that key.
    pub fn shows_unlogged_expiry(&self, now_ms: u64, batch: &Batch) -> bool {
        let database = self.store.database(batch.database.into());
        let shows = |call: &Call| call.shows_expiry(database, self.log_time_ms, now_ms);
        database.has_expiry_between(self.log_time_ms, now_ms)
            && batch.calls.iter().any(shows)
            && !planted(PlantedBug::UnloggedExpiryShown)
    }

    /// Returns log time minus Unix time, in milliseconds.
    pub fn skew_ms(&self) -> i64 {
        self.store.skew_ms()
    }

    pub fn apply_entry(
        &mut self,
        entry: &Entry,
        (index, term): (u64, u64),
        observer: Option<&dyn ScriptObserver>,
    ) -> Result<Vec<Frame>, ApplyError> {
        let (proposal, batch) = (&entry.proposal, &entry.proposal.commands);
        self.trace = proposal.trace;
        let mut now_ms = proposal.now_ms;
        if planted(PlantedBug::ExpiryByOwnClock) {
            now_ms = crate::host::planted_wall_clock().as_millis() as u64;
        }
        self.log_time_ms = self.log_time_ms.max(now_ms);
        // A later leader may have proposed a lower level.
        self.level = self.level.max(proposal.level.unwrap_or(LEVEL_FIRST));
        if self.level >= features::RETAINED_SESSIONS {
            self.sessions.retain_recent();
        }
        self.store.raise_level(self.level);
        self.store.tracked_reads.clear();
        if let Some(skew_ms) = entry.skew_ms().filter(|_| self.level >= features::CLOCK_SKEW) {
            self.store.set_skew_ms(skew_ms);
            return Ok(vec![Frame::OK]);
        }
        let context =
            Context { now_ms: self.log_time_ms, value_bytes_max: proposal.value_bytes_max };
        // Counted in arguments as a client sends them, as members of earlier releases do.
        let calls = batch.calls.iter().flat_map(Call::all);
        let arguments: usize = calls.map(|call| call.args.len() + call.inner.len()).sum();
        let seen = self.store.changes.end();
        self.store
            .purge_expired(context.now_ms, PURGED_PER_ENTRY + PURGED_PER_ARGUMENT * arguments);
        self.store.free_cleared();

        self.store.select(batch.database.into());
        let Batch { protocol, script_steps, .. } = *batch;
        let caller = batch.caller.as_deref();
        let user = caller.map(|caller| self.store.users.resolve(&caller.user));
        let tracks_reads = caller.is_some_and(|caller| caller.tracks_reads);
        let (caller, is_full) = (caller.zip(user.as_deref()), entry.is_full);
        let budget = Budget::new(&self.store, entry.memory_bytes_max, || batch.bytes());
        let db =
            Writer { budget, ..Writer::new(&mut self.store, &mut self.engine, &context, index) };
        let db = Writer { protocol, script_steps, is_full, observer, caller, tracks_reads, ..db };
        let replies =
            Execution { db, sessions: &mut self.sessions, waiters: &mut self.waiters, term }
                .run(proposal, seen);
        self.store.select(0);
        replies
    }

    /// Runs reads at the later of `now_ms` and log time, so that an expired key stays expired.
    pub fn query(&self, now_ms: u64, commands: &[Vec<Bytes>]) -> Vec<Reply> {
        Reply::all(self.query_batch(now_ms, &commands.to_vec().into(), &mut Random(now_ms)))
    }

    pub fn query_batch(&self, now_ms: u64, batch: &Batch, random: &mut Random) -> Vec<Frame> {
        let (store, now_ms, protocol) = (&self.store, self.log_time_ms.max(now_ms), batch.protocol);
        let database = store.database(batch.database.into());
        let mut copied_bytes = 0;
        let query = |call: &Call| {
            if batch.script_steps > 0 && copied_bytes > PIPELINE_BYTES_MAX {
                return PENDING;
            } else if copied_bytes > REPEATED_BYTES_MAX {
                return REPLIES_TOO_LARGE;
            }
            let random = Random(random.next_u64());
            let reply = call.query(Reader { store, database, now_ms, protocol, random });
            // A whole string shares the store's memory.
            if !matches!(&reply, Frame::Bulk(string) if !string.is_unique()) {
                copied_bytes += reply_bytes(&reply);
            }
            reply
        };
        batch.calls.iter().map(query).collect()
    }

    /// Whether keys that have expired at `now_ms`, or were cleared, are still in memory.
    pub fn is_tick_due(&self, now_ms: u64) -> bool {
        self.tick_due_ms().is_some_and(|due_ms| due_ms <= now_ms.max(self.log_time_ms))
    }

    /// Returns when [`Self::is_tick_due`] becomes true without further writes; `None` if never.
    pub fn tick_due_ms(&self) -> Option<u64> {
        let cleared = self.store.has_cleared().then_some(0);
        let due = [cleared, self.store.next_expiry_ms(), self.waiters.next_end_ms()];
        due.into_iter().flatten().min()
    }

    /// Returns statistics as of `now_ms`.
    pub fn stats(&self, now_ms: u64) -> MachineStats {
        let keys = self.store.len(now_ms.max(self.log_time_ms)) as u64;
        MachineStats { keys, ..self.stored_stats() }
    }

    /// Returns the figures in constant time: expired keys count until they are removed.
    pub fn stored_stats(&self) -> MachineStats {
        MachineStats {
            keys: self.store.stored_len() as u64,
            expiring_keys: self.store.expiring_len() as u64,
            store_bytes: self.store.bytes(),
            sessions: self.sessions.len() as u64,
            log_time_ms: self.log_time_ms,
            level: self.level,
        }
    }

    /// Replaces the state by that of a snapshot. After an error the state is unchanged.
    ///
    /// # Errors
    /// As [`Self::read_snapshot`].
    ///
    /// # Blocking
    /// As `input` does, and until the former state is freed.
    pub fn restore(&mut self, input: &mut dyn Read) -> Result<(), SnapshotError> {
        *self = Self::read_snapshot(self.options, input)?;
        Ok(())
    }
}

/// The state while the batch of one entry runs.
struct Execution<'a> {
    db: Writer<'a>,
    sessions: &'a mut Sessions,
    waiters: &'a mut Waiters,
    term: u64,
}

impl Execution<'_> {
    /// `seen` is the end of the store's changes before the entry.
    fn run(&mut self, proposal: &Proposal<Batch>, seen: Mark) -> Result<Vec<Frame>, ApplyError> {
        let (batch, now_ms) = (&proposal.commands, self.db.now_ms);
        let ticket = |waiters: &Waiters| waiters.ticket(proposal.session?);
        self.waiters.expire(self.sessions, now_ms);
        match (&batch.waiting, ticket(self.waiters)) {
            (Waiting::Absent(owners), _) => self.waiters.confirm(owners, now_ms, self.term),
            (Waiting::Cancel, Some(ticket)) => {
                self.waiters.finish(ticket, Frame::NilArray, self.sessions, now_ms)
            }
            (_, Some(ticket)) => self.waiters.resume(ticket),
            (_, None) => {}
        }
        self.waiters.serve(&mut self.db, seen, self.sessions, self.term);
        // A waiter's session may have been evicted; the reply recreates it.
        if ticket(self.waiters).is_some() {
            return Ok(vec![PENDING]);
        }
        if let Some((client_id, seq)) = proposal.session
            && let Some(mut replies) = self.sessions.cached_replies(client_id, seq, now_ms)?
        {
            if replies.is_empty() {
                let may_be_partial = batch.script_steps > 0;
                let lost = if may_be_partial { PROGRESS_NOT_KEPT } else { NOT_KEPT };
                replies.resize(batch.calls.len(), lost);
            }
            return Ok(replies);
        }
        let replies: Vec<Frame> =
            batch.calls.iter().map(|call| self.run_call(call, proposal)).collect();
        if let Some((client_id, seq)) = proposal.session {
            self.sessions.cache_replies(client_id, seq, now_ms, &replies);
        }
        Ok(replies)
    }

    fn run_call(&mut self, call: &Call, proposal: &Proposal<Batch>) -> Frame {
        let (db, batch) = (&mut self.db, &proposal.commands);
        match batch.waiting {
            // The request itself was lost or is late. The session now keeps it from running.
            Waiting::Cancel => return Frame::NilArray,
            Waiting::Allowed { .. } if batch.calls.len() == 1 && call.may_block() => {
                db.blocking = Blocking::Allowed
            }
            _ if db.is_postponed => return PENDING,
            _ => {}
        }
        if batch.waiting == Waiting::Never
            && let Some(error) = db.quota_refusal(1)
            && call.all().any(|call| call.spec.has(flag::DENYOOM))
        {
            return db.refused_for_quota(error);
        }
        let seen = db.store.changes.end();
        let reply = attach_receipt(db.run_counted(call), db.receipt.take());
        if let (Blocking::Waits(wait), Some(session)) =
            (core::mem::replace(&mut db.blocking, Blocking::Never), proposal.session)
        {
            self.waiters.add(session, batch, wait, db.now_ms, self.term);
            return PENDING;
        }
        // If the leader's response is lost, the client's node has no other copy of the elements.
        if let Waiting::Allowed { owner, token } = batch.waiting
            && !is_always_kept(&reply)
        {
            self.waiters.wakeups.push(Wakeup { owner, token, reply: Some(reply.clone()) });
        }
        self.waiters.serve(db, seen, self.sessions, self.term);
        if db.is_postponed {
            return PENDING;
        }
        db.is_postponed = batch.script_steps > 0 && db.has_filled_pipeline();
        reply
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::{Guard, guarded};

    const OPTIONS: MachineOptions = MachineOptions {
        hash_key: 42,
        sessions: SessionLimits { sessions_max: 4, idle_ms_max: 1000, reply_bytes_max: 1000 },
    };

    fn entry(session: Option<(u128, u64)>, now_ms: u64, lines: &[&str]) -> Bytes {
        let words = |line: &&str| {
            line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
        };
        let commands: Vec<Vec<Bytes>> = lines.iter().map(words).collect();
        Proposal { session, now_ms, value_bytes_max: 100, commands, ..Proposal::default() }.encode()
    }

    fn snapshot(machine: &KvStateMachine) -> Vec<u8> {
        let mut bytes = Vec::new();
        machine.view().write_snapshot(&mut bytes).unwrap();
        bytes
    }

    fn restore(bytes: &[u8]) -> Result<KvStateMachine, SnapshotError> {
        KvStateMachine::read_snapshot(OPTIONS, &mut &bytes[..])
    }

    fn get(machine: &KvStateMachine, now_ms: u64, key: &str) -> Reply {
        let command = vec![Bytes::from("GET"), Bytes::copy_from_slice(key.as_bytes())];
        machine.query(now_ms, &[command]).remove(0)
    }

    fn at_level(level: u32) -> KvStateMachine {
        let mut machine = KvStateMachine::new(OPTIONS);
        machine.apply(&Proposal::raise(level, 0).encode()).unwrap();
        machine
    }

    #[test]
    fn watch_of_an_absent_key_sees_each_way_to_vanish_also_in_a_snapshot() {
        let commits = |level, between: &[&str]| {
            let mut machine = at_level(level);
            machine.apply(&entry(None, 1, &["SET key expired PXAT 1"])).unwrap();
            let guard =
                Guard { database: 0, key: "key".into(), version: 0, revision: machine.revision() };
            machine.apply(&entry(None, 2, between)).unwrap();
            let exec = Proposal {
                commands: vec![guarded(0, [guard].into_iter(), Vec::new()).unwrap().flatten()],
                ..Proposal::tick(9)
            };
            restore(&snapshot(&machine)).unwrap().apply(&exec.encode()).unwrap() != [Reply::Nil]
        };
        assert!(commits(3, &["DEL key", "SET other 1", "DEL other"]));
        for vanish in ["DEL key", "GETDEL key", "PEXPIRE key 1", "FLUSHALL"] {
            assert!(
                !commits(3, &["SET key 1", vanish]) && !commits(4, &["SET key 1", vanish]),
                "{vanish}"
            );
            assert!(commits(2, &["SET key 1", vanish]), "replicas of the earlier release commit");
        }
    }

    #[test]
    fn full_table_keeps_recent_sessions_and_drops_long_replies() {
        let mut machine = at_level(3);
        let set = format!("SET long {}", "x".repeat(2000));
        let requests =
            [entry(Some((1, 1)), 0, &["INCR count"]), entry(Some((2, 1)), 0, &[&set, "GET long"])];
        requests.iter().for_each(|request| drop(machine.apply(request)));
        (3..100).for_each(|client| drop(machine.apply(&entry(Some((client, 1)), 10, &[]))));
        let mut machine = restore(&snapshot(&machine)).unwrap();
        assert_eq!(machine.apply(&requests[0]), Ok(vec![Reply::Integer(1)]));
        assert_eq!(machine.apply(&requests[1]), Ok(vec![NOT_KEPT.into(); 2]));
        machine.apply(&entry(Some((100, 1)), 500, &[])).unwrap();
        assert_eq!(machine.stats(0).sessions, 4);
    }

    fn apply(machine: &mut KvStateMachine, client: u128, batch: Batch) -> Vec<Frame> {
        let proposal =
            Proposal { session: Some((client, 1)), value_bytes_max: 1 << 20, ..Proposal::tick(0) };
        let entry =
            Entry { proposal: proposal.map(|_| batch), is_full: false, memory_bytes_max: 0 };
        machine.apply_entry(&entry, (1, 1), None).unwrap()
    }

    #[test]
    fn retry_of_a_pipeline_without_its_replies_is_uncertain() {
        let mut machine = at_level(features::LEVEL);
        let set = Call::of("set", &["long".into(), "x".repeat(2000).into()]);
        let calls = vec![set, Call::of("get", &["long".into()])];
        let pipeline = Batch { calls, script_steps: 1, ..Batch::default() };
        apply(&mut machine, 1, pipeline.clone());
        apply(&mut machine, 2, Batch::default());
        assert_eq!(apply(&mut machine, 1, pipeline), [PROGRESS_NOT_KEPT; 2]);
    }

    #[test]
    fn long_element_of_an_immediate_pop_also_reaches_its_node_by_the_log() {
        let mut machine = at_level(features::LEVEL);
        let push = Call::of("rpush", &["jobs".into(), "x".repeat(2000).into()]);
        apply(&mut machine, 1, Batch { calls: vec![push], ..Batch::default() });
        let calls = vec![Call::of("blpop", &["jobs".into(), "0".into()])];
        let waiting = Waiting::Allowed { owner: (2, 7), token: 9 };
        let mut replies = apply(&mut machine, 2, Batch { calls, waiting, ..Batch::default() });
        let wakeup = machine.take_news().1.pop().unwrap();
        assert_eq!((wakeup.owner, wakeup.token, wakeup.reply), ((2, 7), 9, replies.pop()));
    }

    #[test]
    fn a_batch_is_executed_in_order() {
        let mut machine = KvStateMachine::new(OPTIONS);
        let replies = machine
            .apply(&entry(None, 1, &["SET a 1", "INCR a", "GET a", "NOSUCH", "INCR a"]))
            .unwrap();
        assert_eq!(replies[..3], [Reply::OK, Reply::Integer(2), Reply::bulk("2")]);
        assert!(replies[3].is_error());
        assert_eq!(replies[4], Reply::Integer(3));
    }

    #[test]
    fn a_repeated_request_runs_once_also_after_a_restart_from_a_snapshot() {
        let mut machine = KvStateMachine::new(OPTIONS);
        let request = entry(Some((7, 1)), 1, &["INCR a", "INCR a"]);
        let replies = machine.apply(&request).unwrap();
        assert_eq!(machine.apply(&request).unwrap(), replies);
        let bytes = snapshot(&machine);
        assert!(machine.restore(&mut &bytes[1..]).is_err());
        machine.restore(&mut &bytes[..]).unwrap();
        assert_eq!(machine.apply(&request).unwrap(), replies);
        assert_eq!(get(&machine, 1, "a"), Reply::bulk("2"));
        assert_eq!(
            machine.apply(&entry(Some((8, 2)), 1, &["INCR a"])),
            Err(SessionError::Expired { seq: 2 }.into())
        );
        assert_eq!(get(&machine, 1, "a"), Reply::bulk("2"));
    }

    #[test]
    fn snapshots_keep_the_feature_level_and_its_format() {
        let mut machine = KvStateMachine::new(OPTIONS);
        let before = snapshot(&machine);
        assert_eq!(before[8], 2, "a release without levels reads it");
        machine.apply(&Proposal::raise(3, 0).encode()).unwrap();
        machine.apply(&Proposal::raise(2, 0).encode()).unwrap();
        assert_eq!(machine.stats(0).level, 3);
        let after = snapshot(&machine);
        assert_eq!(after[8], 4, "it does not");
        machine.restore(&mut &after[..]).unwrap();
        assert_eq!((machine.stats(0).level, snapshot(&machine)), (3, after));
        machine.restore(&mut &before[..]).unwrap();
        assert_eq!(machine.stats(0).level, 1);
    }

    #[test]
    fn log_time_never_goes_back() {
        let mut machine = KvStateMachine::new(OPTIONS);
        machine.apply(&entry(None, 1000, &["SET a 1 PX 10", "SET b 1 PX 100"])).unwrap();
        machine.apply(&entry(None, 1050, &[])).unwrap();
        assert_eq!(get(&machine, 0, "a"), Reply::Nil);
        let replies = machine
            .apply(&entry(None, 5, &["GET a", "PTTL b", "SET c 1 PX 10", "PEXPIRETIME c"]))
            .unwrap();
        assert_eq!(replies, [Reply::Nil, Reply::Integer(50), Reply::OK, Reply::Integer(1060)]);
        assert_eq!(get(&machine, 1100, "b"), Reply::Nil, "a later reader sees the later expiry");
    }

    #[test]
    fn ticks_purge_what_has_expired_in_bounded_amounts() {
        let mut machine = KvStateMachine::new(OPTIONS);
        for key in 0..150 {
            machine.apply(&entry(None, 1, &[&format!("SET {key} v PX 10")])).unwrap();
        }
        assert!(!machine.is_tick_due(10));
        let mut ticks = 0;
        while machine.is_tick_due(11) {
            assert_eq!(machine.stats(11).keys, 0);
            machine.apply(&Proposal::tick(11).encode()).unwrap();
            ticks += 1;
        }
        assert_eq!(ticks, 3);
        assert_eq!(
            machine.stats(0),
            MachineStats { log_time_ms: 11, level: 1, ..MachineStats::default() }
        );
    }

    #[test]
    fn a_malformed_entry_is_an_error_and_changes_nothing() {
        let mut machine = KvStateMachine::new(OPTIONS);
        machine.apply(&entry(None, 1, &["SET a 1"])).unwrap();
        let before = snapshot(&machine);
        let valid = entry(Some((1, 1)), 99, &["SET a 2"]);
        for length in 0..valid.len() {
            assert!(machine.apply(&valid.slice(..length)).is_err(), "{length} bytes");
        }
        let trailing = Bytes::from([&valid[..], b"x"].concat());
        assert!(machine.apply(&trailing).is_err());
        assert_eq!(snapshot(&machine), before);
    }

    #[test]
    fn a_damaged_snapshot_is_refused() {
        let mut machine = KvStateMachine::new(OPTIONS);
        machine.apply(&entry(Some((1, 1)), 1, &["SET a 1", "SET b 2 EX 5"])).unwrap();
        let bytes = snapshot(&machine);
        for length in 0..bytes.len() {
            assert!(restore(&bytes[..length]).is_err(), "cut to {length} bytes");
        }
        for index in 0..bytes.len() {
            for bit in 0..8 {
                let mut flipped = bytes.clone();
                flipped[index] ^= 1 << bit;
                assert!(restore(&flipped).is_err(), "bit {bit} of byte {index}");
            }
        }
        assert!(matches!(restore(&[&bytes[..], b"x"].concat()), Err(SnapshotError::Damaged(_))));
        let mut newer = bytes.clone();
        newer[8] = 9;
        assert!(matches!(restore(&newer), Err(SnapshotError::UnknownVersion { found: 9, .. })));
        assert!(matches!(restore(b"something else"), Err(SnapshotError::NotASnapshot)));
    }

    /// Log entries on few keys, so that they often conflict.
    fn entries() -> impl Strategy<Value = Vec<Bytes>> {
        let key = || prop::sample::select(vec!["a", "b", "c", "d"]);
        let line = prop_oneof![
            (key(), 0..50_u32).prop_map(|(key, value)| format!("SET {key} {value}")),
            (key(), 1..90_u32).prop_map(|(key, px)| format!("SET {key} 1 PX {px}")),
            (key(), 1..90_u32).prop_map(|(key, px)| format!("PEXPIRE {key} {px} GT")),
            (key(), 0..9_u32).prop_map(|(key, suffix)| format!("APPEND {key} {suffix}")),
            key().prop_map(|key| format!("INCR {key}")),
            key().prop_map(|key| format!("GETDEL {key}")),
            (key(), key()).prop_map(|(a, b)| format!("DEL {a} {b}")),
            (key(), key()).prop_map(|(a, b)| format!("MSET {a} 1 {b} x")),
            Just("RANDOMKEY".to_owned()),
            Just("SCAN 0 COUNT 2".to_owned()),
            Just("FLUSHALL".to_owned()),
            Just("SET a 1 EX nonsense".to_owned()),
        ];
        let session = prop::option::of((1_u128..7, 1_u64..5));
        let proposal = (session, 0_u64..300, prop::collection::vec(line, 0..4)).prop_map(
            |(session, now_ms, lines)| {
                let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
                entry(session, now_ms, &lines)
            },
        );
        let garbage = prop::collection::vec(any::<u8>(), 0..30).prop_map(Bytes::from);
        prop::collection::vec(prop_oneof![9 => proposal, 1 => garbage], 0..60)
    }

    proptest! {
        #[test]
        fn replicas_agree_also_when_one_restarts_from_a_snapshot(
            entries in entries(),
            restart in 0_usize..60,
        ) {
            let mut steady = KvStateMachine::new(OPTIONS);
            let mut restarted = KvStateMachine::new(OPTIONS);
            for (index, entry) in entries.iter().enumerate() {
                if index == restart {
                    restarted = restore(&snapshot(&restarted)).unwrap();
                }
                prop_assert_eq!(steady.apply(entry), restarted.apply(entry));
            }
            let bytes = snapshot(&steady);
            prop_assert_eq!(&snapshot(&restarted), &bytes);
            prop_assert_eq!(&snapshot(&restore(&bytes).unwrap()), &bytes);
        }

        #[test]
        fn reading_arbitrary_bytes_as_a_snapshot_does_not_panic(
            bytes in prop::collection::vec(any::<u8>(), 0..80),
        ) {
            let framed = [b"SQUALLKV\x02\0\0\0".as_slice(), &bytes].concat();
            prop_assert!(restore(&framed).is_err());
        }
    }
}
