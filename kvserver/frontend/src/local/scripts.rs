//! What other clients see of a long script (`connection/trials.rs`), and how they kill it.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, Parsed, ensure, is};
use squall_kvserver_core::command::{Call, Spec, flag};
use squall_resp::Frame;

use crate::settings::Tunable;
use crate::{Connection, FrontEnd};

const NOT_BUSY: Frame = Frame::error("NOTBUSY No scripts in execution right now.");

/// Refuses a command once a script of this node has run for `busy-reply-threshold`, as Redis does.
#[inline]
pub fn check_busy(front: &FrontEnd, spec: &Spec) -> Parsed<()> {
    let Some(running) = front.long_scripts.oldest() else { return Ok(()) };
    if spec.has(flag::ALLOW_BUSY) {
        return Ok(());
    }
    let threshold_ms = front.config.get(Tunable::BusyThresholdMs);
    ensure!(
        threshold_ms == 0 || running.started.elapsed().as_millis() < threshold_ms as u128,
        running.busy()
    );
    Ok(())
}

/// `SCRIPT KILL` and `FUNCTION KILL`. Waits for the end of the current trial.
pub fn kill(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let running = connection.front.long_scripts.oldest().ok_or(NOT_BUSY)?;
    ensure!(is(&args[0], running.family()), running.busy());
    running.must_stop.store(true, Relaxed);
    ensure!(*running.was_killed.wait(), NOT_BUSY);
    Ok(Frame::OK)
}

/// `FUNCTION STATS`
pub fn stats(connection: &mut Connection) -> Outcome {
    let running = connection.front.long_scripts.oldest();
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
