//! `WATCH`, `MULTI` and `EXEC`. The queued commands become one call; see `command/transaction.rs`.
//! The versions of watched keys are checked where it runs, so a failover in between does no harm.

use std::collections::BTreeMap;
use std::sync::Arc;

use squall_kvserver_core::command::budget::{REPLIES_TOO_LARGE, reply_bytes};
use squall_kvserver_core::command::{Guard, REPEATED_BYTES_MAX, guarded};

use super::prelude::*;
use super::{pubsub, stats};
use crate::frontend::BackendError;
use crate::frontend::clients::QueuedCommands;
use crate::frontend::shared::DenialContext;

/// What an argument counts besides its bytes, so that empty ones reach the limit, too.
const ARGUMENT_OVERHEAD_BYTES: usize = 8;
/// The same for a watched key, whose guard carries a version.
const WATCH_OVERHEAD_BYTES: usize = 32;

#[derive(Default)]
pub(crate) struct Transaction {
    /// By database and key: the version, and the store's revision at that time.
    watched: BTreeMap<(u8, Bytes), (u64, u64)>,
    watched_bytes: usize,
    queue: Option<Queue>,
    /// `EXEC` runs the commands about the connection.
    pub is_running: bool,
}

#[derive(Default)]
struct Queue {
    calls: Vec<Call>,
    bytes: usize,
    has_errors: bool,
}

/// Where the reply to a queued command comes from.
enum Step {
    Stored,
    Known(Frame),
    /// It runs after those of the store, if the transaction takes place.
    Local(Local, Call),
}

impl Transaction {
    pub fn is_queueing(&self) -> bool {
        self.queue.is_some()
    }

    /// Returns the number and the size of the queued commands.
    pub fn queued(&self) -> Option<QueuedCommands> {
        self.queue
            .as_ref()
            .map(|queue| QueuedCommands { count: queue.calls.len(), bytes: queue.bytes })
    }

    pub fn calls(&self) -> &[Call] {
        self.queue.as_ref().map_or(&[], |queue| &queue.calls)
    }

    /// Fails the open transaction after a refused command. Returns the reply.
    pub fn note_refusal(&mut self, spec: Option<&Spec>, error: Frame) -> Frame {
        if spec.is_some_and(|spec| spec.is(Local::Exec)) {
            *self = Self::default();
            return aborted(error);
        }
        if let Some(queue) = &mut self.queue {
            (queue.has_errors, queue.calls) = (true, Vec::new());
        }
        error
    }
}

fn aborted(cause: Frame) -> Frame {
    let Frame::Error(text) = cause else { return cause };
    error!("EXECABORT Transaction discarded because of: {}", text.trim_start_matches("ERR "))
}

fn check_memory(front: &FrontEnd, calls: &[Call]) -> Parsed<()> {
    let refusal = || front.cluster.memory_refusal();
    if !calls.iter().any(|call| call.spec.has(flag::DENYOOM)) || refusal().is_none() {
        return Ok(());
    }
    // The client may just have deleted keys.
    front.cluster.catch_up();
    refusal().map_or(Ok(()), |reason| Err(BackendError::OutOfMemory(reason).into()))
}

pub fn queue(connection: &mut Connection, call: Call) -> Parsed<()> {
    ensure!(!call.spec.has(flag::NO_MULTI), "ERR Command not allowed inside a transaction");
    check_memory(connection.front, std::slice::from_ref(&call))?;
    let queue = connection.transaction.queue.get_or_insert_default();
    queue.bytes +=
        call.args.iter().map(|argument| argument.len() + ARGUMENT_OVERHEAD_BYTES).sum::<usize>();
    let (bytes, limit) = (queue.bytes as u64, connection.front.options().limits.request_bytes_max);
    ensure!(
        bytes <= limit,
        "ERR transaction is at least {bytes} bytes, the limit is {limit} (request_bytes_max)"
    );
    queue.calls.push(call);
    Ok(())
}

pub fn multi(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    ensure!(!connection.transaction.is_queueing(), "ERR MULTI calls can not be nested");
    connection.transaction.queue = Some(Queue::default());
    Ok(Frame::OK)
}

pub fn discard(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    ensure!(connection.transaction.is_queueing(), "ERR DISCARD without MULTI");
    connection.transaction = Transaction::default();
    Ok(Frame::OK)
}

pub fn unwatch(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    (connection.transaction.watched, connection.transaction.watched_bytes) = Default::default();
    Ok(Frame::OK)
}

pub fn watch(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    ensure!(!connection.transaction.is_queueing(), "ERR WATCH inside MULTI is not allowed");
    let bytes = connection.transaction.watched_bytes as u64;
    let limit = connection.front.options().limits.request_bytes_max;
    ensure!(
        bytes <= limit,
        "ERR watched keys are {bytes} bytes, the limit is {limit} (request_bytes_max)"
    );
    connection.confirm_access(&[])?;
    let batch = connection.batch(vec![Call::of("version", &args[1..]), Call::of("revision", &[])]);
    let mut replies = connection.execute_all(&Arc::new(batch))?;
    let [Frame::Array(versions), Frame::Integer(revision)] = &replies[..] else {
        return Err(replies.remove(0));
    };
    let Transaction { watched, watched_bytes, .. } = &mut connection.transaction;
    for (key, version) in paced(&args[1..]).zip(pubsub::numbers(versions)) {
        // A key that is watched again keeps its first version.
        watched.entry((connection.database, key.clone())).or_insert_with(|| {
            *watched_bytes += key.len() + WATCH_OVERHEAD_BYTES;
            (version as u64, *revision as u64)
        });
    }
    Ok(Frame::OK)
}

pub fn exec(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let queue =
        connection.transaction.queue.take().ok_or(Frame::error("ERR EXEC without MULTI"))?;
    let watched = std::mem::take(&mut connection.transaction).watched;
    paced(&queue.calls)
        .chain([&Call::find(args.to_vec())?])
        .for_each(|call| connection.observe(call));
    ensure!(!queue.has_errors, "EXECABORT Transaction discarded because of previous errors.");
    if queue.calls.iter().any(|call| call.spec.action.local.is_none()) {
        connection.confirm_access(&[])?;
    }
    // The permissions may have changed since the commands were queued.
    paced(&queue.calls).try_for_each(|call| connection.permit(call, DenialContext::Multi))?;
    super::tracking::prepare_transaction(connection, &queue.calls);
    check_memory(connection.front, &queue.calls).map_err(aborted)?;
    super::node::check_replicas(connection.front, &queue.calls).map_err(aborted)?;

    let (mut steps, mut stored, mut database) = (Vec::new(), Vec::new(), connection.database);
    for call in paced(queue.calls) {
        let selected =
            if call.spec.is(Local::Select) { database_index(&call.args[1]).ok() } else { None };
        let switches = selected
            .is_some_and(|index| std::mem::replace(&mut database, index as u8) != index as u8);
        steps.push(match (call.check(), call.spec.action.local) {
            (Err(error), _) => Step::Known(connection.recorded(&call, error)),
            (_, Some(local)) if !switches => Step::Local(local, call),
            _ => {
                stored.push(call);
                Step::Stored
            }
        });
    }
    let guard = |((database, key), (version, revision))| Guard { database, key, version, revision };
    let mut replies = run_stored(connection, watched.into_iter().map(guard), stored)?.into_iter();
    connection.transaction.is_running = true;
    let mut local_bytes = 0;
    let replies = Frame::array(paced(steps).filter_map(|step| match step {
        Step::Stored => replies.next(),
        Step::Known(reply) => Some(reply),
        Step::Local(..) if local_bytes > REPEATED_BYTES_MAX => Some(REPLIES_TOO_LARGE),
        Step::Local(local, call) => {
            let reply = connection.run_local(local, &call);
            local_bytes += reply_bytes(&reply);
            Some(reply)
        }
    }));
    (connection.transaction.is_running, connection.database) = (false, database);
    Ok(replies)
}

/// Executes the commands of the store. The error is the reply of `EXEC`, which may be nil.
fn run_stored(
    connection: &mut Connection,
    guards: impl ExactSizeIterator<Item = Guard> + Send,
    calls: Vec<Call>,
) -> Parsed<Vec<Frame>> {
    if guards.len() == 0 && calls.iter().all(Call::is_query) {
        let batch = Arc::new(connection.batch(calls));
        let replies =
            if batch.calls.is_empty() { Vec::new() } else { connection.execute_all(&batch)? };
        stats::record(connection, &batch.calls, &replies);
        return Ok(replies);
    }
    let (database, publishes) = (connection.database, |call: &&Call| call.spec.has(flag::PUBSUB));
    let receivers = pubsub::receivers(connection.front, calls.iter().filter(publishes));
    let batch =
        Arc::new(connection.batch(vec![offload_if(guards.len() >= LONG_COST, || {
            guarded(database, guards, calls)
        })?]));
    let (calls, mut replies) = match connection.execute_all(&batch)?.remove(0) {
        Frame::Array(replies) => (&batch.calls[0].inner, replies),
        Frame::Nil => return Err(Frame::NilArray),
        error => return Err(error),
    };
    let published = calls.iter().zip(&mut replies).filter(|(call, _)| publishes(call));
    published.zip(receivers).for_each(|((_, reply), count)| *reply = count);
    stats::record(connection, calls, &replies);
    offload_if(calls.len() >= LONG_COST, || drop(batch));
    Ok(replies)
}
