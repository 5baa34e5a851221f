//! `WATCH`, `MULTI` and `EXEC`. The queued commands become one call; see `command/transaction.rs`.
//! The versions of watched keys are checked where it runs, so a failover in between does no harm.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use squall_kvserver_core::command::budget::{REPLIES_TOO_LARGE, reply_bytes};
use squall_kvserver_core::command::prelude::{Outcome, Parsed, database_index, ensure};
use squall_kvserver_core::command::{
    Call, Guard, LONG_COST, Local, REPEATED_BYTES_MAX, flag, guarded,
};
use squall_kvserver_core::host::{offload_if, paced};
use squall_resp::Frame;

use super::position::{self, Preparation};
use super::{replication, tracking};
use crate::connection::{
    Observation, Position, Queue, Transaction, Watched, aborted, count_receivers,
};
use crate::shared::{DenialContext, integers};
use crate::{BackendError, Connection, FrontEnd};

/// What an argument counts besides its bytes, so that empty ones reach the limit, too.
const ARGUMENT_OVERHEAD_BYTES: usize = 8;
/// The same for a watched key, whose guard carries a version.
const WATCH_OVERHEAD_BYTES: usize = 32;

/// Executes a queued local command. `dispatch.rs` passes it, since that file is above this one.
type RunLocal = fn(&mut Connection, Local, &Call) -> Frame;

/// How `EXEC` runs its queue.
struct Plan {
    /// One for each queued call, in their order.
    steps: Vec<Step>,
    /// The calls for the store, in their order.
    stored: Vec<Call>,
    /// The indexes of the stand-ins among them.
    stand_ins: BTreeSet<usize>,
}

/// Where the reply to a queued command comes from.
enum Step {
    /// The store runs it, atomically with the other such calls.
    Stored,
    /// Its arguments are wrong, and this is the error.
    Invalid(Frame),
    /// The connection runs it after those of the store, if the transaction takes place.
    Local(Local, Call),
    /// As `Stored`, and the later local commands use this database.
    Select(u8),
    /// As `Local`, for a command that depends on the store; see `position.rs`.
    Positioned { local: Local, call: Call, position: Box<Position>, has_stand_in: bool },
}

/// Refuses calls that may add data while the store is full.
fn check_memory(front: &FrontEnd, calls: &[Call]) -> Parsed<()> {
    let may_grow = calls.iter().any(|call| call.spec.has(flag::DENYOOM));
    if !may_grow || front.cluster.executor.memory_refusal().is_none() {
        return Ok(());
    }
    // The client may just have deleted keys.
    front.cluster.executor.catch_up();
    match front.cluster.executor.memory_refusal() {
        Some(reason) => Err(BackendError::OutOfMemory(reason).into()),
        None => Ok(()),
    }
}

/// Adds a call to the open transaction.
pub fn queue(connection: &mut Connection, call: Call) -> Parsed<()> {
    debug_assert!(connection.transaction.is_queueing() && !call.spec.has(flag::IMMEDIATE));
    ensure!(!call.spec.has(flag::NO_MULTI), "ERR Command not allowed inside a transaction");
    check_memory(connection.front, std::slice::from_ref(&call))?;
    let queue = connection.transaction.queue.get_or_insert_default();
    queue.bytes +=
        call.args.iter().map(|argument| argument.len() + ARGUMENT_OVERHEAD_BYTES).sum::<usize>();
    let bytes = queue.bytes as u64;
    let limit = connection.front.options().limits.request_bytes_max;
    ensure!(
        bytes <= limit,
        "ERR transaction is at least {bytes} bytes, the limit is {limit} (request_bytes_max)"
    );
    queue.calls.push(call);
    Ok(())
}

/// `MULTI`
pub fn multi(connection: &mut Connection) -> Outcome {
    debug_assert!(!connection.transaction.is_running, "MULTI is never queued");
    ensure!(!connection.transaction.is_queueing(), "ERR MULTI calls can not be nested");
    connection.transaction.queue = Some(Queue::default());
    Ok(Frame::OK)
}

/// `DISCARD`
pub fn discard(connection: &mut Connection) -> Outcome {
    ensure!(connection.transaction.is_queueing(), "ERR DISCARD without MULTI");
    connection.transaction = Transaction::default();
    Ok(Frame::OK)
}

/// `UNWATCH`
pub fn unwatch(connection: &mut Connection) -> Outcome {
    connection.transaction.watched = Watched::default();
    Ok(Frame::OK)
}

/// `WATCH key...`
pub fn watch(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    debug_assert!(!connection.transaction.is_running, "WATCH is never queued");
    ensure!(!connection.transaction.is_queueing(), "ERR WATCH inside MULTI is not allowed");
    let bytes = connection.transaction.watched.bytes as u64;
    let limit = connection.front.options().limits.request_bytes_max;
    ensure!(
        bytes <= limit,
        "ERR watched keys are {bytes} bytes, the limit is {limit} (request_bytes_max)"
    );
    connection.confirm_access(&[])?;
    let keys = &args[1..];
    let observations = observe(connection, keys)?;
    let watched = &mut connection.transaction.watched;
    for (key, observation) in paced(keys).zip(observations) {
        // A key that is watched again keeps its first version.
        if let Entry::Vacant(entry) = watched.keys.entry((connection.database, key.clone())) {
            entry.insert(observation);
            watched.bytes += key.len() + WATCH_OVERHEAD_BYTES;
        }
    }
    Ok(Frame::OK)
}

/// Reads versions and revisions in one batch, so that they belong together.
fn observe(connection: &mut Connection, keys: &[Bytes]) -> Parsed<Vec<Observation>> {
    let versions = Call::of("version", keys);
    let batch = Arc::new(connection.batch(vec![versions.clone(), Call::of("revision", &[])]));
    let mut replies = match connection.execute_all(&batch) {
        // Each partition has its own revision.
        Err(_) if connection.front.cluster.routing.crossing(&batch).is_some() => {
            let of_keys = paced(keys).map(|key| Call::of("revision", &["KEY".into(), key.clone()]));
            let batch = connection.batch([versions].into_iter().chain(of_keys).collect());
            connection.execute_all(&Arc::new(batch))?
        }
        replies => replies?,
    };
    let [Frame::Array(versions), Frame::Integer(_), ..] = &replies[..] else {
        return Err(replies.remove(0));
    };
    let revisions = Vec::from_iter(integers(&replies[1..]));
    let pairs = integers(versions).zip(revisions.into_iter().cycle());
    Ok(pairs
        .map(|(version, at)| Observation { version: version as u64, revision: at as u64 })
        .collect())
}

/// `EXEC`
pub fn exec(connection: &mut Connection, args: &[Bytes], run_local: RunLocal) -> Outcome {
    // Without `MULTI`, the keys stay watched.
    let queue = connection.transaction.queue.take();
    let queue = queue.ok_or(Frame::error("ERR EXEC without MULTI"))?;
    let watched = std::mem::take(&mut connection.transaction).watched;
    let preparations = position::prepare(connection, &queue.calls);
    for call in paced(&queue.calls) {
        connection.observe(call);
    }
    connection.observe(&Call::find(args.to_vec())?);
    ensure!(!queue.has_errors, "EXECABORT Transaction discarded because of previous errors.");
    check_permissions(connection, &queue.calls)?;
    tracking::prepare_transaction(connection, &queue.calls);
    check_memory(connection.front, &queue.calls).map_err(aborted)?;
    replication::check_replicas(connection.front, &queue.calls).map_err(aborted)?;

    let Plan { steps, stored, stand_ins } = Plan::new(connection, queue.calls, preparations);
    let stored_replies = if watched.keys.is_empty() && stored.iter().all(Call::is_query) {
        run_reads(connection, stored, &stand_ins)?
    } else {
        let Some(replies) = run_guarded(connection, watched, stored, &stand_ins)? else {
            return Ok(Frame::NilArray);
        };
        replies
    };
    connection.transaction.is_running = true;
    let replies = run_steps(connection, steps, stored_replies, run_local);
    connection.transaction.is_running = false;
    Ok(Frame::Array(replies))
}

/// The permissions may have changed since the commands were queued.
fn check_permissions(connection: &mut Connection, calls: &[Call]) -> Parsed<()> {
    let uses_store =
        |call: &Call| call.spec.action.local.is_none() || call.spec.is(Local::ConfigSet);
    if calls.iter().any(uses_store) {
        connection.confirm_access(&[])?;
    }
    for call in paced(calls) {
        connection.permit(call, DenialContext::Multi)?;
    }
    Ok(())
}

impl Plan {
    fn new(
        connection: &mut Connection,
        calls: Vec<Call>,
        mut preparations: BTreeMap<usize, Preparation>,
    ) -> Self {
        let mut plan = Plan { steps: Vec::new(), stored: Vec::new(), stand_ins: BTreeSet::new() };
        let mut database = connection.database;
        for (index, call) in paced(calls).enumerate() {
            // The store must see a change of the database, which applies to its later calls.
            let new_database = selected_database(&call).filter(|index| *index != database);
            database = new_database.unwrap_or(database);
            let step = if let Err(error) = call.check() {
                Step::Invalid(connection.recorded(&call, error))
            } else if let Some(local) = call.spec.action.local
                && new_database.is_none()
            {
                plan.local_step(local, call, preparations.remove(&index))
            } else {
                plan.stored.push(call);
                new_database.map_or(Step::Stored, Step::Select)
            };
            plan.steps.push(step);
        }
        plan
    }

    fn local_step(&mut self, local: Local, call: Call, preparation: Option<Preparation>) -> Step {
        let Some(Preparation { stand_in, position }) = preparation else {
            return Step::Local(local, call);
        };
        let has_stand_in = stand_in.is_some();
        if let Some(stand_in) = stand_in {
            self.stand_ins.insert(self.stored.len());
            self.stored.push(stand_in);
        }
        Step::Positioned { local, call, position, has_stand_in }
    }
}

/// Counts the calls that the store has run, except the stand-ins.
fn record(
    connection: &mut Connection,
    calls: &[Call],
    replies: &[Frame],
    stand_ins: &BTreeSet<usize>,
) {
    let mut start = 0;
    // A cluster that returns too few replies must not cause a panic.
    let count = calls.len().min(replies.len());
    for end in paced(stand_ins.range(..count)).copied().chain([count]) {
        if start < end {
            connection.count(&calls[start..end], &replies[start..end]);
        }
        start = end + 1;
    }
}

/// Returns the argument of a valid `SELECT`.
fn selected_database(call: &Call) -> Option<u8> {
    if !call.spec.is(Local::Select) {
        return None;
    }
    database_index(&call.args[1]).ok().map(|index| index as u8)
}

/// Executes reads as an ordinary batch, which sees one state.
fn run_reads(
    connection: &mut Connection,
    calls: Vec<Call>,
    stand_ins: &BTreeSet<usize>,
) -> Parsed<Vec<Frame>> {
    let batch = Arc::new(connection.batch(calls));
    if batch.calls.is_empty() {
        return Ok(Vec::new());
    }
    let reply = connection.execute_all(&batch).map_or_else(|error| error, Frame::Array);
    connection.audit_exec(&batch.calls, &reply, stand_ins);
    let Frame::Array(replies) = reply else { return Err(reply) };
    record(connection, &batch.calls, &replies, stand_ins);
    Ok(replies)
}

/// Executes calls as one. Returns `None`, without effect, if a watched key has changed.
fn run_guarded(
    connection: &mut Connection,
    watched: Watched,
    calls: Vec<Call>,
    stand_ins: &BTreeSet<usize>,
) -> Parsed<Option<Vec<Frame>>> {
    // Subscribers are not replicated, so the store cannot count the receivers of a message.
    let publishes = |call: &Call| call.spec.has(flag::PUBSUB);
    let messages = calls.iter().filter(|call| publishes(call));
    let mut receivers = count_receivers(connection.front, messages).into_iter();

    let database = connection.database;
    let guards = watched.keys.into_iter().map(|((database, key), seen)| Guard {
        database,
        key,
        version: seen.version,
        revision: seen.revision,
    });
    let transaction = offload_if(guards.len() >= LONG_COST, || guarded(database, guards, calls))?;
    let may_cross = transaction.has(flag::LUA) && connection.may_cross();
    let batch = Arc::new(connection.batch(vec![transaction]).with_may_cross(may_cross));
    let calls = &batch.calls[0].inner;
    connection.audit_start(&batch.calls);
    let reply = connection.execute_all(&batch).map_or_else(|error| error, |mut it| it.remove(0));
    connection.audit_exec(calls, &reply, stand_ins);
    let mut replies = match reply {
        Frame::Array(replies) => replies,
        Frame::Nil => return Ok(None),
        error => return Err(error),
    };
    for (call, reply) in calls.iter().zip(&mut replies) {
        if publishes(call)
            && let Some(count) = receivers.next()
        {
            *reply = count;
        }
    }
    record(connection, calls, &replies, stand_ins);
    offload_if(calls.len() >= LONG_COST, || drop(batch));
    Ok(Some(replies))
}

/// Runs the local commands, and returns the replies of all steps.
fn run_steps(
    connection: &mut Connection,
    steps: Vec<Step>,
    stored: Vec<Frame>,
    run_local: RunLocal,
) -> Vec<Frame> {
    let mut stored = stored.into_iter();
    let mut replies = Vec::with_capacity(steps.len());
    let mut local_reply_bytes = 0;
    let mut run = |connection: &mut Connection, local, call: Call| {
        if local_reply_bytes > REPEATED_BYTES_MAX {
            return REPLIES_TOO_LARGE;
        }
        let reply = run_local(connection, local, &call);
        local_reply_bytes += reply_bytes(&reply);
        reply
    };
    for step in paced(steps) {
        match step {
            Step::Stored => replies.extend(stored.next()),
            Step::Select(database) => {
                connection.database = database;
                replies.extend(stored.next());
            }
            Step::Invalid(error) => replies.push(error),
            Step::Local(local, call) => replies.push(run(connection, local, call)),
            Step::Positioned { local, call, mut position, has_stand_in } => {
                position.reply = if has_stand_in { stored.next() } else { None };
                connection.transaction.position = Some(position);
                replies.push(run(connection, local, call));
                connection.transaction.position = None;
            }
        }
    }
    replies
}
