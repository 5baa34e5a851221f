//! Derives the request that the wanted state applies from the one in the log.

use squall_api::partitions::DATABASES;
use squall_kvserver_core::command::{Batch, Call, flag};
use squall_kvserver_core::state_machine::{BatchOutcome, Entry, LeaderMemory, Proposal, Stop};
use squall_resp::Frame;

/// Returns the calls that have run in the actual state. The wanted state has other sizes, so it
/// must not decide by itself what to postpone or to refuse.
pub fn as_it_ran(request: &Entry, outcome: Option<&BatchOutcome>) -> Entry {
    let Proposal { mut session, trace, level, now_ms, value_bytes_max, .. } = request.proposal;
    let mut commands = Batch { may_postpone: false, trial_steps: None, ..request.batch().clone() };
    match outcome {
        Some(BatchOutcome { stop: Some(Stop::Blocked | Stop::ReplyNotKept), .. }) => {}
        None | Some(BatchOutcome { stop: Some(Stop::Outgrown | Stop::Moved), .. }) => {
            session = None;
            commands.calls.clear();
        }
        Some(BatchOutcome { replies, .. }) => {
            commands.calls.truncate(replies.len());
            for (call, reply) in commands.calls.iter_mut().zip(replies) {
                if call.is_transaction() {
                    *call = if *reply == Frame::Nil { nothing() } else { unguarded(call) };
                }
            }
        }
    }
    let proposal = Proposal { session, trace, level, now_ms, value_bytes_max, commands };
    Entry::new(proposal, LeaderMemory { bytes_max: None, ..request.memory }, request.position)
}

/// The client has watched the actual keys.
fn unguarded(transaction: &Call) -> Call {
    let mut call = transaction.clone();
    call.args = vec![call.args[0].clone(), "0".into()];
    call
}

/// Returns a call without effect.
pub fn nothing() -> Call {
    Call::of("transaction", &["0".into()])
}

pub fn is_flush(call: &Call) -> bool {
    call.all().any(|call| matches!(call.spec.name, "flushall" | "flushdb"))
}

/// Removes the writes with these names, or without names all writes.
pub fn omit(batch: &mut Batch, names: &[String]) {
    let is_omitted = |call: &Call| match names {
        [] => !call.is_transaction() && !call.spec.has(flag::READONLY) && selected(call).is_none(),
        _ => names.iter().any(|name| name == call.spec.name),
    };
    for call in &mut batch.calls {
        call.inner.retain(|inner| !is_omitted(inner));
        if is_omitted(call) {
            *call = nothing();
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
