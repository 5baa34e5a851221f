//! `CLIENT PAUSE`, which holds on all nodes, and the wait of a paused connection.

use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, is, timeout_ms};
use squall_kvserver_core::command::{Call, Local, flag};
use squall_resp::Frame;

use crate::shared::PauseMode;
use crate::{BroadcastRequest, Connection, Port};

/// A longer pause takes several waits, so that no deadline overflows.
const WAIT_MS_MAX: u64 = 60_000;

/// `CLIENT PAUSE milliseconds [WRITE | ALL]`
pub fn pause(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let mode = match &args[3..] {
        [] => PauseMode::All,
        [mode] if is(mode, "ALL") => PauseMode::All,
        [mode] if is(mode, "WRITE") => PauseMode::Write,
        [_] => return Err(Frame::error("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        _ => return Err(super::too_many_arguments(args)),
    };
    let duration_ms = timeout_ms(&args[2])?;
    connection.front.broadcast([BroadcastRequest::Pause { mode, duration_ms }]);
    Ok(Frame::OK)
}

/// `CLIENT UNPAUSE`
pub fn unpause(connection: &mut Connection) -> Outcome {
    connection.front.broadcast([BroadcastRequest::Unpause]);
    Ok(Frame::OK)
}

/// Delays a call during a pause. Returns false if the client has left.
#[inline]
pub fn wait_while_paused(connection: &mut Connection, call: &Call) -> bool {
    !connection.front.shared.pauses.is_any_held()
        || call.spec.is(Local::ClientUnpause)
        || connection.client.port == Port::Sentinel
        || wait_for_end_of_pause(connection, call)
}

#[cold]
fn wait_for_end_of_pause(connection: &mut Connection, call: &Call) -> bool {
    connection.drain_pipeline();
    let is_exec = call.spec.is(Local::Exec);
    let calls = if is_exec { connection.transaction.calls().to_vec() } else { vec![call.clone()] };
    let writes = calls.iter().any(|call| is_paused_as_write(connection, call));
    let pauses = &connection.front.shared.pauses;
    let left_ms = || {
        let of_all_ms = pauses.all.left_ms();
        if writes { of_all_ms.max(pauses.write.left_ms()) } else { of_all_ms }
    };
    while left_ms() > 0 && !connection.is_closing {
        let deadline = Instant::now() + Duration::from_millis(left_ms().min(WAIT_MS_MAX));
        connection.wait_until(deadline, |_| left_ms() == 0);
    }
    !connection.is_closing
}

/// Returns whether a pause of writes applies to a call.
fn is_paused_as_write(connection: &mut Connection, call: &Call) -> bool {
    if call.spec.has(flag::WRITE) {
        return true;
    }
    if !call.spec.has(flag::MAY_REPLICATE) {
        return false;
    }
    !call.spec.has(flag::LUA) || !declares_no_writes(connection, call)
}

/// The store has the flags of a script or function. After an error they count as unknown.
fn declares_no_writes(connection: &mut Connection, script: &Call) -> bool {
    let query = Call::of("script|writes", &script.args[..2]);
    connection.execute_call(query) == Ok(Frame::Integer(0))
}
