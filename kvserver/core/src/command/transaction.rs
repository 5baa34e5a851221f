//! Runs several commands atomically. The front end builds a transaction from `MULTI` … `EXEC`.
//!
//! ```text
//! TRANSACTION guards [key version]… [arguments argument…]…
//! ```
//!
//! `guards` counts the pairs of key and version (0: absent). If a key has another version, nothing
//! runs and the reply is nil. Each command follows its number of arguments, name included. The
//! reply is the array of their replies.
//!
//! A key with a reserved prefix is a [`Marker`] for the guards after it.

use squall_raft_core::bugs::{Bug, planted};

use super::prelude::*;
use super::{Call, Random, Spec, flag};
use crate::store::{DATABASES, Database, Store};

/// The version of a key that does not exist.
const ABSENT: u64 = 0;

/// A watched key.
pub struct Guard {
    pub database: u8,
    pub key: Bytes,
    pub version: u64,
    /// The store's revision when the key had that version.
    pub revision: u64,
}

/// Qualifies the guards that follow it. It is encoded as the guard of an absent key, which holds on
/// a node that does not know it: a reserved prefix, and the number as 8 bytes, little-endian.
#[derive(Clone, Copy)]
enum Marker {
    /// Absent keys must not have existed after this revision. From feature level 3 on.
    AbsentSince(u64),
    /// The keys are in this database. From feature level 4 on.
    InDatabase(u64),
}

impl Marker {
    const ABSENT_SINCE: &[u8] = b"\0squall\0absent-since\0";
    const IN_DATABASE: &[u8] = b"\0squall\0in-database\0";

    fn encode(self) -> (Bytes, u64) {
        let (prefix, number) = match self {
            Marker::AbsentSince(revision) => (Self::ABSENT_SINCE, revision),
            Marker::InDatabase(index) => (Self::IN_DATABASE, index),
        };
        ([prefix, &number.to_le_bytes()].concat().into(), ABSENT)
    }

    fn decode(key: &[u8]) -> Option<Self> {
        let (prefix, number) = key.split_last_chunk()?;
        match prefix {
            Self::ABSENT_SINCE => Some(Marker::AbsentSince(u64::from_le_bytes(*number))),
            Self::IN_DATABASE => Some(Marker::InDatabase(u64::from_le_bytes(*number))),
            _ => None,
        }
    }
}

/// Builds a `TRANSACTION` that runs `commands` if each key in `guards` has its version.
pub fn transaction(guards: &[(Bytes, u64)], commands: Vec<Vec<Bytes>>) -> Vec<Bytes> {
    let number = |number: usize| Bytes::from(number.to_string());
    let mut arguments = vec![Bytes::from_static(b"TRANSACTION"), number(guards.len())];
    for (key, version) in guards {
        arguments.extend([key.clone(), Bytes::from(version.to_string())]);
    }
    for command in commands {
        arguments.push(number(command.len()));
        arguments.extend(command);
    }
    arguments
}

/// Builds the transaction of an `EXEC` that begins in `database`.
pub fn guarded(
    mut database: u8,
    guards: impl Iterator<Item = Guard>,
    inner: Vec<Call>,
) -> Parsed<Call> {
    let mut pairs = Vec::new();
    let mut absent_since = None;
    for guard in guards {
        if guard.database != database {
            database = guard.database;
            pairs.push(Marker::InDatabase(database.into()).encode());
        }
        if guard.version == ABSENT && absent_since != Some(guard.revision) {
            absent_since = Some(guard.revision);
            pairs.push(Marker::AbsentSince(guard.revision).encode());
        }
        pairs.push((guard.key, guard.version));
    }
    let args = transaction(&pairs, Vec::new());
    Ok(Call { spec: Spec::of(&args)?, args, inner, is_unconfined: false })
}

/// Whether a transaction may have a [`Marker::InDatabase`].
pub(super) fn names_database(call: &Call) -> bool {
    call.args.iter().any(|key| key.starts_with(Marker::IN_DATABASE))
}

/// Returns the keys that a transaction guards, each with its database.
pub(super) fn guarded_keys(call: &Call, mut database: u8) -> impl Iterator<Item = (u8, &Bytes)> {
    let keys = call.args[Call::TRANSACTION_ARGS_MIN..].iter().step_by(2);
    keys.filter_map(move |key| match Marker::decode(key) {
        Some(Marker::InDatabase(index)) => {
            database = (index as usize % DATABASES) as u8;
            None
        }
        Some(Marker::AbsentSince(_)) => None,
        None => Some((database, key)),
    })
}

fn number(argument: &[u8]) -> Parsed<usize> {
    integer(argument)?.try_into().map_err(|_| SYNTAX_ERROR)
}

/// Moves the commands of a transaction from its arguments to its inner calls.
pub(super) fn unflatten(mut call: Call) -> Parsed<Call> {
    let guards = number(&call.args[1])?;
    let mut rest = Options(&call.args[Call::TRANSACTION_ARGS_MIN..]);
    let guard_args = rest.values(2 * guards)?.len();
    while let Ok(count) = rest.value() {
        let args = rest.values(number(count)?)?;
        ensure!(!args.is_empty(), SYNTAX_ERROR);
        let spec = Spec::of(args)?;
        let is_allowed = spec.action.local.is_none() && !spec.has(flag::NO_MULTI | flag::LOOPBACK);
        ensure!(is_allowed, "ERR a transaction consists of reads and writes of keys");
        call.inner.push(Call::new(spec, args.to_vec())?);
    }
    call.args.truncate(Call::TRANSACTION_ARGS_MIN + guard_args);
    Ok(call)
}

/// Returns the keys and versions among a transaction's own arguments.
fn parse_guards(args: &[Bytes]) -> Parsed<Vec<(&Bytes, u64)>> {
    let (pairs, _) = args[Call::TRANSACTION_ARGS_MIN..].as_chunks();
    pairs.iter().map(|[key, version]| Ok((key, number(version)? as u64))).collect()
}

/// A transaction without inner calls, which only tests its guards.
pub(super) fn guards(args: &[Bytes]) -> Parsed<impl Update> {
    let guards = parse_guards(args)?;
    Ok(move |db: &mut Writer| {
        Ok(if all_hold(db.read(), &guards) { Frame::EMPTY } else { Frame::Nil })
    })
}

impl Call {
    /// Reverses [`guarded`]. Other calls have no guards.
    pub fn guards(&self, mut database: u8) -> Vec<Guard> {
        let pairs = self.has_guards().then(|| parse_guards(&self.args).ok()).flatten();
        let (mut guards, mut revision) = (Vec::new(), u64::MAX);
        for (key, version) in paced(pairs.unwrap_or_default()) {
            match Marker::decode(key) {
                Some(Marker::InDatabase(index)) => database = (index as usize % DATABASES) as u8,
                Some(Marker::AbsentSince(since)) => revision = since,
                None => guards.push(Guard { database, key: key.clone(), version, revision }),
            }
        }
        guards
    }

    /// Returns the reply of a transaction without commands, which needs no writer.
    pub(crate) fn test_guards(&self, store: &Store, database: u8, now_ms: u64) -> Frame {
        let (database, protocol) = (store.database(database.into()), Protocol::Resp2);
        let db = Reader { store, database, now_ms, protocol, random: Random(0) };
        let holds = parse_guards(&self.args).is_ok_and(|guards| all_hold(db, &guards));
        if holds { Frame::EMPTY } else { Frame::Nil }
    }
}

fn all_hold(db: Reader, guards: &[(&Bytes, u64)]) -> bool {
    let mut database = db.database;
    // Without a marker, a key only has to be absent now.
    let mut absent_since = u64::MAX;
    for &(key, version) in paced(guards) {
        let holds = match Marker::decode(key) {
            Some(Marker::InDatabase(index)) => {
                database = db.store.database(index as usize % DATABASES);
                true
            }
            Some(Marker::AbsentSince(revision)) => {
                absent_since = revision;
                // As on a node that takes the marker for a key.
                database.get(key, db.now_ms).map_or(ABSENT, Record::version) == version
            }
            None => match database.get(key, db.now_ms) {
                Some(record) => record.version() == version,
                None => version == ABSENT && !may_have_existed(database, key, absent_since),
            },
        };
        if !holds && !planted(Bug::GuardsIgnored) {
            return false;
        }
    }
    true
}

fn may_have_existed(database: &Database, key: &[u8], since: u64) -> bool {
    database.may_have_existed_after(key, since) && !planted(Bug::DeletionUnwatched)
}

/// Runs a transaction that has inner calls.
pub(super) fn run(db: &mut Writer, call: &Call) -> Outcome {
    if !all_hold(db.read(), &parse_guards(&call.args)?) {
        return Ok(Frame::Nil);
    }
    // A refusal halfway would tear the transaction, so its own size counts in advance.
    if db.client.is_some() && call.inner.iter().any(may_grow) {
        let growing = call.inner.iter().filter(|inner| may_grow(inner));
        db.check_overdraft(growing.flat_map(|inner| &inner.args).map(Bytes::len).sum())?;
    }
    // A `SELECT` in here lasts until the end, and a script cannot be postponed.
    let selected = db.store.selected_index();
    let trial_steps = db.trial_steps.take();
    // Only its run shows whether a script meets a lock, or leaves the partition.
    let may_be_undone = db.may_cross && !db.store.placement.has_everything();
    if may_be_undone {
        db.store.begin();
        db.held_flushes = Some(Vec::new());
    }
    let mut replies = Vec::with_capacity(call.inner.len());
    for inner in paced(&call.inner) {
        let reply = run_inner(db, inner).unwrap_or_else(|error| error);
        let ends = planted(Bug::TransactionEndsAtError) && reply.is_error();
        replies.push(reply);
        if ends || db.obstacle.is_some() {
            break;
        }
    }
    if may_be_undone {
        if db.obstacle.is_some() && !planted(Bug::StrayedTransactionKept) {
            db.store.roll_back();
        }
        db.store.commit();
        if let Some(flushes) = db.held_flushes.take().filter(|held| !held.is_empty())
            && db.obstacle.is_none()
        {
            db.report_flushes(flushes, false);
        }
    }
    db.store.select(selected);
    db.trial_steps = trial_steps;
    Ok(Frame::Array(replies))
}

fn run_inner(db: &mut Writer, call: &Call) -> Outcome {
    // A command can add far more than its arguments, so the earlier ones may have used the quota.
    if may_grow(call) {
        db.check_overdraft(0)?;
    }
    if let Some(seeds) = db.piece_seeds.as_mut().filter(|_| call.spec.has(flag::WRITE)) {
        db.random = seeds.split();
    }
    Ok(db.run_counted(call))
}

fn may_grow(call: &Call) -> bool {
    call.spec.has(flag::DENYOOM)
}
