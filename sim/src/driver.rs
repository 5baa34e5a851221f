//! The driver of a simulation's only worker: when idle, it jumps to the next event.

use crate::kernel::Kernel;
use crate::stall::{self, Cause, Stall};
use core::any::Any;
use squall_fiber::{Current, Driver, ProgramClocks, Unpark};
use squall_hook::{OsExtension, World};
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

#[derive(Clone)]
pub(crate) struct SimDriver {
    pub(crate) kernel: Arc<Kernel>,
    pub(crate) time_limit: Duration,
    pub(crate) stops_at_failure: bool,
    /// Receives the report if the driver ends the run.
    pub(crate) stalls: Sender<Stall>,
}

impl SimDriver {
    /// Advances time by at most `timeout`, and runs the events that are due.
    fn step(&self, timeout: Option<Duration>) -> Result<(), Cause> {
        let mut state = self.kernel.lock();
        if self.stops_at_failure && !state.failures.is_empty() && !state.is_ending {
            return Err(Cause::Failure);
        }
        let timer = timeout.map(|timeout| Duration::from_nanos(state.now).saturating_add(timeout));
        // A timer beyond the 584 years of the clock never fires.
        let timer = timer.and_then(|timer| u64::try_from(timer.as_nanos()).ok());
        let next = timer.into_iter().chain(state.next_event_at()).min().ok_or(Cause::Deadlock)?;
        if Duration::from_nanos(next) > self.time_limit && !state.is_ending {
            return Err(Cause::TimeLimit(self.time_limit));
        }
        if next > state.now {
            state.advance(next);
        }
        state.run_due_events();
        Ok(())
    }
}

impl Driver for SimDriver {
    /// Advances time to the next timer or network event instead of sleeping. If there is none, or
    /// it is past the limit, starts a fiber that ends the run.
    fn poll(&mut self, timeout: Option<Duration>) {
        let Err(cause) = self.step(timeout) else { return };
        let was_ending = core::mem::replace(&mut self.kernel.lock().is_ending, true);
        assert!(!was_ending, "a fiber of no simulated program waits for ever");
        let (kernel, stalls) = (Arc::clone(&self.kernel), self.stalls.clone());
        squall_fiber::spawn(move || stalls.send(stall::stop(&kernel, cause)).is_ok());
    }

    fn unparker(&self) -> Arc<dyn Unpark> {
        Arc::new(NoUnpark)
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn has_events(&self) -> bool {
        true
    }

    fn close(&mut self) {}

    fn now(&self) -> Instant {
        let now = self.kernel.lock().now;
        self.kernel.instant(now)
    }

    fn program_clocks(&self) -> Option<&'static dyn ProgramClocks> {
        Some(&HostClocks)
    }

    fn picks(&self) -> bool {
        true
    }

    fn pick(&mut self, runnable: usize) -> usize {
        self.kernel.lock().pick(runnable)
    }
}

/// Gives each fiber the clock of its program's host.
struct HostClocks;

impl ProgramClocks for HostClocks {
    fn true_time(&self, current: Current<'_>, deadline: Instant) -> Instant {
        world_of(current).map_or(deadline, |world| world.true_time(deadline))
    }

    fn hold_if_paused(&self, current: Current<'_>) {
        if let Some(world) = world_of(current) {
            world.has_waited(current);
        }
    }
}

fn world_of(current: Current<'_>) -> Option<&'static dyn World> {
    current.extension()?.downcast_ref::<OsExtension>()?.0.world()
}

/// The worker never sleeps, so there is nothing to unpark.
struct NoUnpark;

impl Unpark for NoUnpark {
    fn unpark(&self) {}
}
