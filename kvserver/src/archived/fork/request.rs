//! Derives the request that the wanted state applies from the one in the log.

use squall_api::partitions::DATABASES;
use squall_client::kvctl::replayer::Key;
use squall_kvserver_core::command::{Batch, Call, Waiting, flag};
use squall_kvserver_core::cross::{Ack, Verdict};
use squall_kvserver_core::state_machine::{BatchOutcome, Entry, LeaderMemory, Proposal, Stop};
use squall_resp::Frame;

/// Returns the calls that have run in the actual state. The wanted state has other sizes, so it
/// must not decide by itself what to postpone or to refuse.
pub fn as_it_ran(request: &Entry, outcome: Option<&BatchOutcome>) -> Entry {
    let Proposal { mut session, trace, level, now_ms, value_bytes_max, .. } = request.proposal;
    let mut commands = Batch { may_postpone: false, trial_steps: None, ..request.batch().clone() };
    match outcome {
        Some(BatchOutcome { stop: Some(Stop::Blocked | Stop::ReplyNotKept), .. }) => {}
        None
        | Some(BatchOutcome { stop: Some(Stop::Outgrown | Stop::Moved | Stop::Locked), .. }) => {
            session = None;
            commands.calls.clear();
        }
        Some(BatchOutcome { replies, .. }) => {
            commands.calls.truncate(replies.len());
            for (call, reply) in commands.calls.iter_mut().zip(replies) {
                if call.is_transaction() {
                    *call = if *reply == Frame::Nil { nothing() } else { unguarded(call, reply) };
                }
                if was_refused(call, reply) {
                    *call = nothing();
                }
            }
            // The wanted state has no locks, and takes only the steps that have run a piece.
            let ack = replies.first().and_then(Ack::of);
            if request.batch().is_across() && ack.is_none_or(|ack| ack.verdict != Verdict::Run) {
                commands.calls.fill(nothing());
            }
            // The user's quota must not apply. But a script that it was denied must fail again.
            if commands.waiting == Waiting::Never && !replies.iter().any(has_error) {
                commands.caller = None;
            }
        }
    }
    let proposal = Proposal { session, trace, level, now_ms, value_bytes_max, commands };
    Entry::new(proposal, LeaderMemory { bytes_max: None, ..request.memory }, request.position)
}

/// The client has watched the actual keys.
fn unguarded(transaction: &Call, reply: &Frame) -> Call {
    let mut call = transaction.clone();
    call.args = vec![call.args[0].clone(), "0".into()];
    if let Frame::Array(replies) = reply {
        let mut replies = replies.iter();
        call.inner.retain(|inner| replies.next().is_none_or(|reply| !was_refused(inner, reply)));
    }
    call
}

/// Whether the client knows that a call had no effect. A script may write before it fails.
fn was_refused(call: &Call, reply: &Frame) -> bool {
    matches!(reply, Frame::Error(_)) && !call.spec.has(flag::LUA)
}

fn has_error(reply: &Frame) -> bool {
    match reply {
        Frame::Array(replies) => replies.iter().any(|reply| matches!(reply, Frame::Error(_))),
        reply => matches!(reply, Frame::Error(_)),
    }
}

/// Returns the keys of the calls that the cluster has acknowledged, and the wanted state has not,
/// for example because an old key has another type.
pub fn keys_of_failures(batch: &Batch, actual: &[Frame], wanted: &[Frame]) -> Vec<Key> {
    let mut keys = Vec::new();
    let mut database = batch.database;
    for (at, (call, actual)) in batch.calls.iter().zip(actual).enumerate() {
        database = selected(call).unwrap_or(database);
        let failed = match wanted.get(at) {
            Some(Frame::Array(replies)) if call.is_transaction() => {
                let inner = call.inner.iter().zip(replies);
                inner.map(|(call, reply)| (call, matches!(reply, Frame::Error(_)))).collect()
            }
            Some(Frame::Error(_)) | None => Vec::from_iter(call.all().map(|call| (call, true))),
            Some(_) => continue,
        };
        let mut database = database;
        for (call, has_failed) in failed {
            database = selected(call).unwrap_or(database);
            let has_failed_too = call.spec.has(flag::LUA) && has_error(actual);
            if has_failed && !has_failed_too && writes_keys(call) {
                keys.extend(call.keys().map(|name| Key { database, name: name.clone() }));
            }
        }
    }
    keys
}

fn writes_keys(call: &Call) -> bool {
    let has_keys = call.keys().next().is_some() || is_flush(call) || call.spec.name == "swapdb";
    !call.is_transaction()
        && !call.spec.has(flag::READONLY)
        && (has_keys || call.spec.has(flag::LUA) || call.spec.has(flag::IMPORT))
        && selected(call).is_none()
}

/// Returns a call without effect.
pub fn nothing() -> Call {
    Call::of("transaction", &["0".into()])
}

pub fn is_flush(call: &Call) -> bool {
    call.all().any(|call| matches!(call.spec.name, "flushall" | "flushdb"))
}

/// Removes the writes to keys: those with these names, or all. `is_kept` makes exceptions.
pub fn omit(batch: &mut Batch, names: &[String], is_kept: impl Fn(&Call) -> bool) {
    let mut inseparable = batch.calls.iter().filter_map(Call::drafted_names).flatten();
    let omits_all = names.is_empty() || inseparable.any(|it| names.iter().any(|name| name == it));
    let is_omitted = |call: &Call| {
        let is_named = omits_all || names.iter().any(|name| name == call.spec.name);
        is_named && writes_keys(call) && !is_kept(call)
    };
    // Later requests may name a script by its hash.
    let remainder = |call: &Call| {
        let text = call.args.get(1).filter(|_| call.spec.has(flag::SCRIPT_TEXT))?;
        Some(Call::unchecked(vec!["script".into(), "load".into(), text.clone()]))
    };
    for call in &mut batch.calls {
        let inner = std::mem::take(&mut call.inner).into_iter();
        call.inner = inner
            .filter_map(|it| if is_omitted(&it) { remainder(&it) } else { Some(it) })
            .collect();
        if is_omitted(call) {
            *call = remainder(call).unwrap_or_else(nothing);
        }
    }
}

/// Returns the database that a call selects.
pub fn selected(call: &Call) -> Option<u8> {
    let index = call.args.last().filter(|_| matches!(call.spec.name, "select" | "import|select"));
    squall_resp::parse_integer(index?)?.try_into().ok().filter(|index| *index < DATABASES)
}

/// Returns the calls of a batch, each with the database in which it begins.
pub fn with_databases(batch: &mut Batch) -> impl Iterator<Item = (u8, &mut Call)> {
    batch.calls.iter_mut().scan(batch.database, |database, call| {
        *database = selected(call).unwrap_or(*database);
        Some((*database, call))
    })
}

/// As [`with_databases`], also for the calls within transactions.
pub fn for_each_call(batch: &Batch, mut visit: impl FnMut(u8, &Call)) {
    let mut outer = batch.database;
    for call in &batch.calls {
        outer = selected(call).unwrap_or(outer);
        let mut database = outer;
        for call in call.all() {
            database = selected(call).unwrap_or(database);
            visit(database, call);
        }
    }
}
