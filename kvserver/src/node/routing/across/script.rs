//! Runs a script of a request across partitions on one of the node's stages. Each of its calls runs
//! in the drafts at once, and its writes become part of the plan.

use std::sync::Arc;

use squall_api::partitions::GroupId;
use squall_kvserver_core::command::{
    Batch, Call, Drafting, Footprint, NeedsLog, Performance, Scene, Setup, Stage, flag,
};
use squall_kvserver_core::state_machine::Stop;
use squall_kvserver_frontend::ApplyObserver;
use squall_resp::{Frame, Protocol};

use super::drafts::Drafts;
use super::driver::Setback;
use super::plan::Plan;
use super::spread::spread;
use crate::node::request::Request;
use crate::node::routing::stages::SCRIPT_TIME_MAX;

const TOO_SLOW: Frame = Frame::error(
    "ERR the script has run for 30 s across partitions, and nothing was written; let it do less at \
     once, or give its keys one hash tag",
);
const UNKNOWN_VERSION: Frame = Frame::error(
    "CROSSSLOT across partitions, a script cannot get the version of its own write; give its keys \
     one hash tag",
);

/// Why a run of a request's commands has made no plan.
pub(super) enum Halt {
    Setback(Setback),
    /// The connection or the dispatcher sends the request again, as after a partition's stop.
    Stop(Stop),
}

impl From<Setback> for Halt {
    fn from(setback: Setback) -> Self {
        Halt::Setback(setback)
    }
}

struct Script<'s, 'd, 'a, 'r> {
    plan: &'s mut Plan<'r>,
    drafts: &'s mut Drafts<'d, 'a>,
    request: &'s Request,
    setup: &'s Setup,
    has_read_keys: bool,
    /// Why a call has had no reply.
    halt: Option<Halt>,
}

/// Runs one script of `request`, after the commands that `plan` has.
pub(super) fn add_script(
    plan: &mut Plan,
    drafts: &mut Drafts,
    request: &Request,
    command: (u8, &Call),
    setup: &Setup,
) -> Result<(), Halt> {
    let table = drafts.driver.table;
    table.stages.lend(setup.hash_key, |stage| {
        Script { plan, drafts, request, setup, has_read_keys: false, halt: None }
            .perform(stage, command)
    })
}

impl Script<'_, '_, '_, '_> {
    fn perform(mut self, stage: &mut Stage, (database, call): (u8, &Call)) -> Result<(), Halt> {
        let briefing = self.run_in_drafts((0, &stage.briefing_request(call)), Protocol::Resp2)?;
        let (table, held) = (self.drafts.driver.table, &self.drafts.held);
        let scene = Scene {
            batch: self.batch_of(database, call),
            setup: self.setup,
            seed: (held.attempt.nonce >> u64::BITS) as u64
                ^ held.attempt.nonce as u64
                ^ (self.plan.commands() as u64).reverse_bits(),
            is_full: held.grants.iter().any(|grant| grant.is_full),
            observer: &ApplyObserver::new(table.node.front_state.clone(), GroupId::ROOT, None),
        };
        let performance = stage.perform(&scene, &briefing, &mut self);
        let (reply, load) = match (self.halt.take(), performance) {
            (Some(halt), _) => return Err(halt),
            (_, None) => return Err(Setback::unexpected(&[briefing]).into()),
            (_, Some(Performance::UnknownScript)) => return Err(Halt::Stop(Stop::UnknownScript)),
            (_, Some(Performance::Postponed)) => return Err(Halt::Stop(Stop::Postponed)),
            (_, Some(Performance::Done { reply, load })) => (reply, load),
        };
        // Redis 7.0 tracks the declared keys of a script that reads.
        let declared = Vec::from_iter(call.keys().cloned());
        let tracks_reads = scene.batch.caller.as_ref().is_some_and(|it| it.tracks_reads);
        let is_tracked = self.has_read_keys && tracks_reads && !declared.is_empty();
        for last in load.into_iter().chain(is_tracked.then(|| Call::of("exists", &declared))) {
            self.run_in_drafts((database, &last), Protocol::Resp2)?;
        }
        self.plan.end_script(reply);
        Ok(())
    }

    /// Returns the script with the settings of its request.
    fn batch_of(&self, database: u8, script: &Call) -> Batch {
        let request = &*self.request.batch;
        let mut batch = Arc::new(Batch {
            database,
            calls: vec![script.clone()],
            caller: request.caller.clone(),
            waiting: request.waiting.clone(),
            trial_steps: request.trial_steps.filter(|_| !request.calls[0].is_transaction()),
            ..*request
        });
        // The root has no keys, so this is all that the user has.
        self.drafts.driver.table.root_handle().add_bytes_elsewhere(&mut batch);
        Arc::unwrap_or_clone(batch).with_may_cross(request.may_cross())
    }

    fn reply_to(&mut self, command: (u8, &Call), protocol: Protocol) -> Result<Frame, Halt> {
        let (database, call) = command;
        // No replica repeats this trial, so it may end at any call.
        if self.drafts.driver.must_stop_script() {
            return Err(Halt::Stop(Stop::Postponed));
        }
        if self.request.is_read() && !call.is_query() {
            return Err(Halt::Stop(Stop::NeedsLog(NeedsLog::Writes)));
        }
        if spread(self.drafts.routes, command).is_none() {
            return Err(Setback::Refused(Footprint::of([call], database).refusal()).into());
        }
        self.drafts.note_keys(command)?;
        self.has_read_keys |= call.spec.has(flag::READONLY);
        let reply = self.run_in_drafts(command, protocol)?;
        if call.shows_drafted_version(&reply) {
            return Err(Setback::Refused(UNKNOWN_VERSION).into());
        }
        Ok(reply)
    }

    fn run_in_drafts(
        &mut self,
        command: (u8, &Call),
        protocol: Protocol,
    ) -> Result<Frame, Setback> {
        if self.drafts.started.elapsed() >= SCRIPT_TIME_MAX {
            return Err(Setback::Refused(TOO_SLOW));
        }
        let setup = &Setup { protocol, ..*self.setup };
        self.plan.run_for_script(command, setup, &mut |batches| self.drafts.send(batches))
    }
}

impl Drafting for Script<'_, '_, '_, '_> {
    fn run(&mut self, command: (u8, &Call), protocol: Protocol) -> Option<Frame> {
        if self.halt.is_some() {
            return None;
        }
        self.reply_to(command, protocol).map_err(|halt| self.halt = Some(halt)).ok()
    }

    fn roll_back(&mut self) {
        self.plan.undo_script();
        self.drafts.discard();
    }
}
