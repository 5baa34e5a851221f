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
//! Two reserved prefixes make a guard a marker for those after it. `ABSENT_SINCE` names the
//! revision from which absent keys must not have existed; to a node below feature level 3 it is
//! the guard of an absent key, which holds. `IN_DATABASE` names the database of the keys.

use squall_raft_core::planted::{PlantedBug, planted};

use super::prelude::*;
use super::{Call, Spec, flag};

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

const ABSENT_SINCE: &[u8] = b"\0squall\0absent-since\0";

const IN_DATABASE: &[u8] = b"\0squall\0in-database\0";

/// A watched key.
pub struct Guard {
    pub database: u8,
    pub key: Bytes,
    pub version: u64,
    /// Of the store, when the key had that version.
    pub revision: u64,
}

/// Makes the transaction of an `EXEC` that begins in `database`.
pub fn guarded(
    mut database: u8,
    guards: impl Iterator<Item = Guard>,
    inner: Vec<Call>,
) -> Parsed<Call> {
    let marker = |prefix: &[u8], number: u64| ([prefix, &number.to_le_bytes()].concat().into(), 0);
    let (mut pairs, mut since) = (Vec::new(), None);
    for guard in guards {
        if core::mem::replace(&mut database, guard.database) != guard.database {
            pairs.push(marker(IN_DATABASE, database.into()));
        }
        if guard.version == 0 && since.replace(guard.revision) != Some(guard.revision) {
            pairs.push(marker(ABSENT_SINCE, guard.revision));
        }
        pairs.push((guard.key, guard.version));
    }
    let args = transaction(&pairs, Vec::new());
    Ok(Call { spec: Spec::of(&args)?, args, inner })
}

pub(super) fn names_database(call: &Call) -> bool {
    call.args.iter().any(|key| key.starts_with(IN_DATABASE))
}

fn number(argument: &[u8]) -> Parsed<usize> {
    integer(argument)?.try_into().map_err(|_| SYNTAX_ERROR)
}

/// Moves the commands out of the arguments.
pub(super) fn unflatten(mut call: Call) -> Parsed<Call> {
    let mut rest = Options(&call.args[2..]);
    let guards = rest.values(2 * number(&call.args[1])?)?.len();
    while let Ok(count) = rest.value() {
        let args @ [_, ..] = rest.values(number(count)?)? else { return Err(SYNTAX_ERROR) };
        let spec = Spec::of(args)?;
        let is_allowed = spec.action.local.is_none() && !spec.has(flag::NO_MULTI | flag::LOOPBACK);
        ensure!(is_allowed, "ERR a transaction consists of reads and writes of keys");
        call.inner.push(Call::new(spec, args.to_vec())?);
    }
    call.args.truncate(2 + guards);
    Ok(call)
}

/// Checks the guards. The error is the nil reply.
pub(super) fn guards(args: &[Bytes]) -> Parsed<impl Update> {
    let guards =
        args[2..].as_chunks().0.iter().map(|[key, version]| Ok((key, number(version)? as u64)));
    let guards: Vec<_> = guards.collect::<Parsed<_>>()?;
    Ok(move |db: &mut Writer| {
        let (mut database, mut since) = (db.store.selected(), u64::MAX);
        for (key, version) in paced(guards) {
            let marked =
                |prefix| Some(u64::from_le_bytes(key.strip_prefix(prefix)?.try_into().ok()?));
            if let Some(index) = marked(IN_DATABASE) {
                database = db.store.database(index as usize % crate::store::DATABASES);
                continue;
            }
            since = marked(ABSENT_SINCE).unwrap_or(since);
            let has_existed =
                || marked(ABSENT_SINCE).is_none() && database.may_have_existed_after(key, since);
            let holds = match database.get(key, db.now_ms) {
                Some(record) => record.version() == version,
                None => version == 0 && (!has_existed() || planted(PlantedBug::DeletionUnwatched)),
            };
            ensure!(holds || planted(PlantedBug::GuardsIgnored), Frame::Nil);
        }
        Ok(Frame::OK)
    })
}

pub(super) fn run(db: &mut Writer, call: &Call) -> Outcome {
    guards(&call.args)?(db)?;
    // A refusal halfway would tear the transaction, so its own size counts in advance.
    let grows = |inner: &Call| inner.spec.has(flag::DENYOOM);
    if db.caller.is_some() && call.inner.iter().any(grows) {
        let arguments =
            call.inner.iter().filter(|inner| grows(inner)).flat_map(|inner| &inner.args);
        db.check_quota(arguments.map(Bytes::len).sum())?;
    }
    // A script in here cannot be postponed.
    let selected = db.store.selected_index();
    let script_steps = core::mem::take(&mut db.script_steps);
    let mut replies = Vec::with_capacity(call.inner.len());
    for inner in paced(&call.inner) {
        let admitted = if grows(inner) { db.check_quota(0) } else { Ok(()) };
        replies.push(admitted.map_or_else(|error| error, |()| db.run_counted(inner)));
        if planted(PlantedBug::TransactionEndsAtError)
            && replies.last().is_some_and(Frame::is_error)
        {
            break;
        }
    }
    db.store.select(selected);
    db.script_steps = script_steps;
    Ok(Frame::Array(replies))
}
