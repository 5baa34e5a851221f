//! The process that a check starts. It runs only the calling test, and forks once for each seed.
//!
//! It never runs a scenario itself, so every seed begins with the same memory.

use super::{Check, Failure, SEED_VARIABLE, TRACE_VARIABLE, wire};
use crate::trace::end_of;
use crate::{Outcome, World, stall};
use core::fmt::Write as _;
use squall_fiber::FiberState;
use squall_hook_world::real;
use squall_hook_world::traps::{self, Trap};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{env, thread};

/// Marks the server. The value is the number of checks that the test makes before this one.
pub(super) const VARIABLE: &str = "SQUALL_SIM_SERVER";

const STARTS_FIBERS: &str =
    "the test starts a fiber or a `Simulation` before the check: give the check a test of its own";

type Scenario = Box<dyn FnOnce(&World) + Send>;

/// Returns the known result of an earlier check. Serves the wanted one, and ends the process.
pub(super) fn repeat_or_serve(
    check: &Check,
    index: usize,
    scenario: Scenario,
) -> io::Result<Option<Failure>> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    if env::var(VARIABLE) != Ok(index.to_string()) {
        return wire::receive_result(&socket);
    }
    // A replay may run in a debugger.
    let trap = if env::var_os(SEED_VARIABLE).is_some() { Trap::Illegal } else { Trap::Breakpoint };
    let unusable = traps::install(trap)
        .err()
        .map(|error| format!("the executable cannot be prepared for switches at locks: {error}"));
    let mut scenario = Some(scenario);
    wire::send(&socket, wire::READY, "")?;
    while let Ok((request, seed)) = wire::receive(&socket) {
        let seed = seed.parse().map_err(io::Error::other)?;
        let status = real::in_child(|| {
            let (verdict, text) = match (&unusable, scenario.take()) {
                (Some(reason), _) => (wire::UNUSABLE, reason.clone()),
                (_, Some(scenario)) if !squall_fiber::is_forked_child() => {
                    run(check, seed, request == wire::REPLAY, scenario)
                }
                _ => (wire::UNUSABLE, STARTS_FIBERS.into()),
            };
            _ = wire::send(&socket, verdict, &text);
        })?;
        wire::send(&socket, wire::READY, &status.to_string())?;
    }
    std::process::exit(0)
}

/// Runs one seed, and returns the message for the test.
fn run(check: &Check, seed: u64, is_replay: bool, scenario: Scenario) -> (u8, String) {
    let mut simulation = check.simulation.clone().for_check(seed);
    if env::var_os(TRACE_VARIABLE).is_some_and(|value| !value.is_empty() && value != "0") {
        simulation = simulation.detailed();
    }
    // Its reports depend on real time.
    squall_fiber::set_watchdog(Duration::ZERO);
    squall_fiber::await_watchdog();
    let (sender, outcome) = mpsc::channel();
    // A new thread allocates from a new arena, so its addresses do not depend on earlier requests.
    thread::spawn(move || sender.send(simulation.run(scenario)).is_ok());
    match outcome.recv_timeout(check.real_time_limit) {
        Ok(outcome) => report(outcome, is_replay),
        Err(RecvTimeoutError::Timeout) => (wire::FAILED, report_overrun(check.real_time_limit)),
        Err(RecvTimeoutError::Disconnected) => (wire::FAILED, "the simulation has panicked".into()),
    }
}

fn report(outcome: Outcome<()>, is_replay: bool) -> (u8, String) {
    let Outcome { result, failures: mut causes, digest, timeline, .. } = outcome;
    // A panic of the scenario is among the failures, with its place.
    let unlisted = result.err().filter(|error| !causes.iter().any(|cause| cause.ends_with(error)));
    causes.extend(unlisted);
    causes.dedup();
    let verdict = if causes.is_empty() { wire::PASSED } else { wire::FAILED };
    causes.push(match is_replay {
        true => timeline
            .iter()
            .fold(String::from("the timeline:"), |text, line| text + &format!("\n{line}")),
        false => end_of(&timeline),
    });
    (verdict, format!("{}\nthe digest of the run: {digest:016x}", causes.join("\n")))
}

fn report_overrun(limit: Duration) -> String {
    let mut report = format!(
        "the run has taken more than {limit:?} of real time, which `real_time_limit` sets. \
         Does a loop wait without a call or `std::hint::spin_loop`? If a fast timer hides a \
         deadlock, a short `time_limit` lists the fibers"
    );
    for fiber in squall_fiber::dump().fibers {
        if let (FiberState::Running, Some(backtrace)) = (fiber.state, &fiber.backtrace) {
            let name = fiber.name.map_or(format!("fiber {}", fiber.id), |name| format!("'{name}'"));
            _ = write!(report, "\n  {name} runs");
            _ = stall::write_place(&mut report, backtrace);
        }
    }
    report
}
