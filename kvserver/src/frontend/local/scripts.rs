//! Long scripts, and how to kill them.
//!
//! Every replica must stop a script at the same step, so no request can interrupt a run. A script
//! therefore runs in attempts. One that uses up its steps is undone, and the connection proposes
//! the script again with more. Other commands run in between, and a kill prevents the next attempt.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use squall_kvserver_core::command::{Batch, PENDING};

use super::config::Tunable;
use super::prelude::*;

/// About 20 ms.
pub const FIRST_STEPS: u64 = 1 << 22;
const STEPS_FACTOR: u64 = 8;

const NOT_BUSY: Frame = Frame::error("NOTBUSY No scripts in execution right now.");

/// The scripts of this node's clients that need more than one attempt.
#[derive(Default)]
pub(crate) struct LongScripts {
    is_any: AtomicBool,
    running: Mutex<Vec<Arc<Running>>>,
}

struct Running {
    call: Call,
    started: Instant,
    must_stop: AtomicBool,
    was_killed: OnceLock<bool>,
}

impl Running {
    /// Returns the command whose `KILL` stops it.
    fn family(&self) -> &'static str {
        if self.call.spec.name.starts_with("fcall") { "FUNCTION" } else { "SCRIPT" }
    }

    fn busy(&self) -> Frame {
        error!(
            "BUSY Redis is busy running a script. You can only call {} KILL or SHUTDOWN NOSAVE.",
            self.family()
        )
    }
}

impl LongScripts {
    fn change(&self, change: impl FnOnce(&mut Vec<Arc<Running>>)) {
        let running = &mut *lock(&self.running);
        change(running);
        self.is_any.store(!running.is_empty(), Relaxed);
    }

    fn oldest(&self) -> Option<Arc<Running>> {
        if self.is_any.load(Relaxed) { lock(&self.running).first().cloned() } else { None }
    }
}

#[inline]
pub fn check_busy(front: &FrontEnd, spec: &Spec) -> Parsed<()> {
    let Some(running) = front.long_scripts.oldest().filter(|_| !spec.has(flag::ALLOW_BUSY)) else {
        return Ok(());
    };
    let threshold_ms = front.config.get(Tunable::BusyThresholdMs);
    ensure!(
        threshold_ms == 0 || running.started.elapsed().as_millis() < threshold_ms as u128,
        running.busy()
    );
    Ok(())
}

/// Replaces the replies of a postponed script, and of the calls after it, by their real ones.
/// Calls that are postponed for another reason stay so.
#[inline(never)]
pub fn finish_postponed(connection: &mut Connection, batch: &Batch, replies: &mut Vec<Frame>) {
    while let Some(at) = replies.iter().position(|reply| *reply == PENDING)
        && batch.calls[at].spec.has(flag::LUA)
    {
        replies.truncate(at);
        replies.push(run_long(connection, &batch.calls[at]));
        if let rest @ [_, ..] = &batch.calls[at + 1..] {
            let rest = Batch { script_steps: FIRST_STEPS, ..connection.batch(rest.to_vec()) };
            replies.extend(connection.execute(&Arc::new(rest)));
        }
    }
}

fn run_long(connection: &mut Connection, call: &Call) -> Frame {
    let (started, scripts) = (connection.session.received, &connection.front.long_scripts);
    let (must_stop, was_killed) = Default::default();
    let running = Arc::new(Running { call: call.clone(), started, must_stop, was_killed });
    scripts.change(|all| all.push(Arc::clone(&running)));
    let (mut reply, mut script_steps) = (PENDING, FIRST_STEPS);
    while reply == PENDING && !running.must_stop.load(Relaxed) {
        script_steps = script_steps.saturating_mul(STEPS_FACTOR);
        connection.session.received = Instant::now();
        let batch = Batch { script_steps, ..connection.batch(vec![call.clone()]) };
        reply = connection.execute(&Arc::new(batch)).remove(0);
    }
    connection.session.received = started;
    scripts.change(|all| all.retain(|other| !Arc::ptr_eq(other, &running)));
    let hit_limit = matches!(&reply, Frame::Error(text) if text.contains("script-steps-max"));
    let was_killed = running
        .was_killed
        .get_or_init(|| running.must_stop.load(Relaxed) && (reply == PENDING || hit_limit));
    if *was_killed {
        error!("ERR Script killed by user with {} KILL. Nothing was written.", running.family())
    } else {
        reply
    }
}

/// Waits for the end of the current attempt.
pub fn kill(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let running = connection.front.long_scripts.oldest().ok_or(NOT_BUSY)?;
    ensure!(is(&args[0], running.family()), running.busy());
    running.must_stop.store(true, Relaxed);
    ensure!(*running.was_killed.wait(), NOT_BUSY);
    Ok(Frame::OK)
}

pub fn stats(connection: &mut Connection, _: &[Bytes]) -> Outcome {
    let running = connection.front.long_scripts.oldest();
    if let Some(script) = running.as_ref().filter(|running| running.family() == "SCRIPT") {
        return Err(script.busy());
    }
    let mut reply = connection.ask(Call::of("function|stats", &[]))?;
    if let (Frame::Map(fields), Some(running)) = (&mut reply, running)
        && let Some((_, script)) = fields.first_mut()
    {
        let args = &running.call.args;
        let duration_ms = running.started.elapsed().as_millis() as u64;
        *script = Frame::fields([
            ("name", Frame::bulk(&args[1])),
            ("command", Frame::bulks(args)),
            ("duration_ms", duration_ms.into()),
        ]);
    }
    Ok(reply)
}
