//! Long scripts, and how to kill them.
//!
//! Every replica must stop a script at the same step, so no request can interrupt a run. A script
//! therefore runs in trials. One that uses up its steps is undone, and the connection proposes
//! the script again with more. Other commands run in between, and a kill prevents the next trial.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{Outcome, Parsed, ensure, is};
use squall_kvserver_core::command::{Batch, Call, Spec, flag, is_step_limit_error};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use squall_resp::{Frame, error};

use crate::frontend::settings::Tunable;
use crate::frontend::{Connection, FrontEnd};

/// Each trial has this many times the steps of the one before.
const STEPS_FACTOR: u64 = 8;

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

/// Adds the replies of a postponed script, and of the calls after it. Calls that are postponed for
/// another reason stay so.
#[inline(never)]
pub fn finish_postponed(connection: &mut Connection, batch: &Batch, outcome: &mut BatchOutcome) {
    while outcome.stop == Some(Stop::Postponed)
        && let [script, rest @ ..] = &batch.calls[outcome.replies.len()..]
        && script.spec.has(flag::LUA)
    {
        outcome.replies.push(run_long(connection, script));
        outcome.stop = None;
        if !rest.is_empty() {
            let mut of_rest = run_trial(connection, rest.to_vec(), Batch::FIRST_TRIAL_STEPS);
            outcome.replies.append(&mut of_rest.replies);
            outcome.stop = of_rest.stop;
        }
    }
}

fn run_trial(connection: &mut Connection, calls: Vec<Call>, steps: u64) -> BatchOutcome {
    let batch = Batch { may_postpone: true, trial_steps: Some(steps), ..connection.batch(calls) };
    connection.execute_each(&Arc::new(batch))
}

/// Runs ever longer trials of a script, until one completes or a `KILL` arrives.
fn run_long(connection: &mut Connection, call: &Call) -> Frame {
    let started = connection.session.received;
    let scripts = &connection.front.long_scripts;
    let running = scripts.insert(call.clone(), started);
    let mut reply = None;
    let mut steps = Batch::FIRST_TRIAL_STEPS;
    while reply.is_none() && !running.must_stop.load(Relaxed) {
        steps = steps.saturating_mul(STEPS_FACTOR);
        // Each trial has the whole timeout of a request.
        connection.session.received = Instant::now();
        reply = run_trial(connection, vec![call.clone()], steps).replies.pop();
    }
    connection.session.received = started;
    scripts.remove(&running);
    let was_undone = reply.as_ref().is_none_or(is_step_limit_error);
    let was_killed =
        *running.was_killed.get_or_init(|| running.must_stop.load(Relaxed) && was_undone);
    match reply {
        Some(reply) if !was_killed => reply,
        _ => {
            error!("ERR Script killed by user with {} KILL. Nothing was written.", running.family())
        }
    }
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
    let mut reply = connection.execute_call(Call::of("function|stats", &[]))?;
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
