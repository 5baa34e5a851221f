//! What other clients see of a long script (`connection/trials.rs`), and how they kill it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, Parsed, ensure, is};
use squall_kvserver_core::command::{Call, Local, flag};
use squall_resp::Frame;

use crate::Connection;
use crate::settings::Tunable;
use crate::shared::LongScript;

const NOT_BUSY: Frame = Frame::error("NOTBUSY No scripts in execution right now.");

/// Refuses a command once a script of this node has run for `busy-reply-threshold`, as Redis does.
#[inline]
pub fn check_busy(connection: &Connection, call: &Call) -> Parsed<()> {
    if !connection.front.shared.long_scripts.is_any() || call.spec.has(flag::ALLOW_BUSY) {
        return Ok(());
    }
    let queued = if call.spec.is(Local::Exec) { connection.transaction.calls() } else { &[] };
    let mut calls = [call].into_iter().chain(queued);
    calls
        .find_map(|call| blocking_script(connection, call))
        .map_or(Ok(()), |script| Err(script.busy()))
}

/// With partitions, a script refuses only the commands for its own partition.
#[cold]
fn blocking_script(connection: &Connection, call: &Call) -> Option<Arc<LongScript>> {
    let (front, database) = (connection.front, connection.database);
    let threshold_ms = front.config.get(Tunable::BusyThresholdMs);
    let is_overdue = |script: &LongScript| {
        threshold_ms > 0 && script.started.elapsed().as_millis() >= threshold_ms as u128
    };
    let partition_of = |database, call: &Call| front.cluster.routing.group_of(database, call);
    let needed = partition_of(database, call).filter(|_| call.keys().next().is_some());
    // A refusal has dropped its commands, and may have been for this script.
    let is_aborted = call.spec.is(Local::Exec)
        && connection.transaction.queue.as_ref().is_some_and(|queue| queue.has_errors);
    let is_in_the_way = |script: &LongScript| match partition_of(script.database, &script.call) {
        _ if is_aborted || !front.cluster.routing.is_split() => true,
        Some(group) => needed == Some(group),
        // It declares no keys, so it may use any partition of its database.
        None => needed.is_some() && script.database == database,
    };
    front
        .shared
        .long_scripts
        .all()
        .into_iter()
        .find(|script| is_overdue(script) && is_in_the_way(script))
}

/// `SCRIPT KILL` and `FUNCTION KILL`. Waits for the end of the current trial.
pub fn kill(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let running = connection.front.shared.long_scripts.oldest().ok_or(NOT_BUSY)?;
    ensure!(is(&args[0], running.family()), running.busy());
    running.must_stop.store(true, Relaxed);
    ensure!(*running.was_killed.wait(), NOT_BUSY);
    Ok(Frame::OK)
}

/// `FUNCTION STATS`
pub fn stats(connection: &mut Connection) -> Outcome {
    let running = connection.front.shared.long_scripts.oldest();
    if let Some(script) = &running {
        ensure!(script.call.spec.has(flag::CALLS_FUNCTION), script.busy());
    }
    let mut reply = connection.execute_at_position(Call::of("function|stats", &[]))?;
    // The store does not know what runs, and leaves the first field empty.
    if let Some(function) = running
        && let Frame::Map(fields) = &mut reply
        && let Some((_, running_script)) = fields.first_mut()
    {
        let args = &function.call.args;
        let duration_ms = function.started.elapsed().as_millis() as u64;
        *running_script = Frame::fields([
            ("name", Frame::bulk(&args[1])),
            ("command", Frame::bulks(args)),
            ("duration_ms", duration_ms.into()),
        ]);
    }
    Ok(reply)
}
