//! Runs a long script so that it can be killed.
//!
//! Every replica must stop a script at the same step, so no request can interrupt a run. A script
//! therefore runs in trials. One that uses up its steps is undone, and the connection proposes
//! the script again with more. Other commands run in between, and a kill prevents the next trial.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use squall_kvserver_core::command::{Batch, Call, flag, is_step_limit_error};
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use squall_resp::{Frame, error};

use super::Connection;

/// Each trial has this many times the steps of the one before.
const STEPS_FACTOR: u64 = 8;

impl Connection<'_> {
    /// Adds the replies of a postponed script, and of the calls after it. Calls that are postponed
    /// for another reason stay so.
    #[inline(never)]
    pub(super) fn finish_postponed(&mut self, batch: &Batch, outcome: &mut BatchOutcome) {
        while outcome.stop == Some(Stop::Postponed)
            && let [script, rest @ ..] = &batch.calls[outcome.replies.len()..]
            && script.spec.has(flag::LUA)
        {
            outcome.replies.push(self.run_long(script));
            outcome.stop = None;
            if !rest.is_empty() {
                let mut of_rest = self.run_trial(rest.to_vec(), Batch::FIRST_TRIAL_STEPS);
                outcome.replies.append(&mut of_rest.replies);
                outcome.stop = of_rest.stop;
            }
        }
    }

    fn run_trial(&mut self, calls: Vec<Call>, steps: u64) -> BatchOutcome {
        let batch = Batch { trial_steps: Some(steps), ..self.pipelined_batch(calls, true) };
        self.execute_each(&self.part(Arc::new(batch), None))
    }

    /// Runs ever longer trials of a script, until one completes or a `KILL` arrives.
    fn run_long(&mut self, call: &Call) -> Frame {
        let started = self.session.received;
        let scripts = &self.front.shared.long_scripts;
        let running = scripts.insert(self.session.id, call.clone(), self.database, started);
        let mut reply = None;
        let mut steps = Batch::FIRST_TRIAL_STEPS;
        while reply.is_none() && !running.must_stop.load(Relaxed) {
            steps = steps.saturating_mul(STEPS_FACTOR);
            // Each trial has the whole timeout of a request.
            self.session.received = Instant::now();
            reply = self.run_trial(vec![call.clone()], steps).replies.pop();
        }
        self.session.received = started;
        scripts.remove(&running);
        let was_undone = reply.as_ref().is_none_or(is_step_limit_error);
        let was_killed =
            *running.was_killed.get_or_init(|| running.must_stop.load(Relaxed) && was_undone);
        match reply {
            Some(reply) if !was_killed => reply,
            _ => {
                error!(
                    "ERR Script killed by user with {} KILL. Nothing was written.",
                    running.family()
                )
            }
        }
    }
}
