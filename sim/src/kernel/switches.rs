//! Decides where fibers are preempted between their waits, and for how long.
//!
//! Computing takes no simulated time, so two requests that arrive 100 µs apart would never overlap.
//! A preempted fiber therefore also loses time, as a thread does. Each seed draws how often and how
//! much: some races need many short switches, others one long switch and no other.

use super::{HostId, Kernel, ProcessId, ProcessState, State};
use crate::random::Random;
use squall_fiber::{Wake, Waker};
use std::collections::BTreeSet;

/// Nanoseconds per turn. Without a cost, a loop that yields would wait for a timer for ever.
pub(super) const TURN_COST: u64 = 1_000;
const PROBABILITIES: [f64; 4] = [0.5, 0.25, 0.1, 0.02];
/// Limits on one delay, in nanoseconds.
const DELAYS_MAX: [u64; 4] = [0, 100_000, 500_000, 2_000_000];
/// A process loses at most this many nanoseconds, plus one part in `DELAY_SHARE` of its life.
/// More would make the program's own timeouts expire.
const DELAY_BURST: u64 = 5_000_000;
const DELAY_SHARE: u64 = 4;

pub(crate) struct Switches {
    random: Random,
    probability: f64,
    delay_max: u64,
    pub(crate) preempted: Vec<Preempted>,
    /// Callers of [`Kernel::settle`].
    settlers: u32,
    pub(crate) spins: u64,
    /// Fibers that have spun during a wait. It may have ended unnoticed, and a delay would
    /// overwrite its outcome.
    pub(crate) exempt: BTreeSet<u64>,
}

/// A fiber that has been preempted and has not run since.
pub(crate) struct Preempted {
    pub(crate) process: ProcessId,
    pub(crate) fiber: u64,
    /// Ends its delay, if it has one.
    pub(crate) waker: Option<Waker>,
}

/// The delays that a process has had.
#[derive(Debug, Clone, Copy)]
pub(super) enum Delays {
    /// It gets none until all fibers wait, so that a scenario can start a server and sleep briefly.
    StartingUp,
    /// At this time they are within their share again.
    RepaidAt(u64),
}

impl Switches {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed, "switches");
        let (probability, delay_max) =
            (*random.choice(&PROBABILITIES), *random.choice(&DELAYS_MAX));
        Self {
            random,
            probability,
            delay_max,
            preempted: Vec::new(),
            settlers: 0,
            spins: 0,
            exempt: BTreeSet::new(),
        }
    }
}

impl State {
    /// Draws whether the running fiber is preempted, and returns its delay in nanoseconds.
    pub(crate) fn draw_switch(&mut self, process: ProcessId, fiber: u64) -> Option<u64> {
        let switches = self.switches.as_mut().filter(|switches| switches.settlers == 0)?;
        if !switches.random.chance(switches.probability) || switches.exempt.contains(&fiber) {
            return None;
        }
        let Delays::RepaidAt(repaid_at) = &mut self.processes[process].delays else {
            return Some(0);
        };
        let delay = switches.random.below(2 * switches.delay_max + 1);
        let then = self.now.max(*repaid_at) + delay * DELAY_SHARE;
        // Half of the switches have no delay.
        if delay > switches.delay_max || then > self.now + DELAY_BURST * DELAY_SHARE {
            return Some(0);
        }
        *repaid_at = then;
        Some(delay)
    }

    pub(super) fn end_start_ups(&mut self) {
        let newest = self.processes.iter_mut().rev();
        for process in newest.take_while(|process| matches!(process.delays, Delays::StartingUp)) {
            process.delays = Delays::RepaidAt(0);
        }
    }

    fn has_preempted(&self, host: Option<HostId>) -> bool {
        let all = self.switches.iter().flat_map(|switches| &switches.preempted);
        all.map(|fiber| &self.processes[fiber.process]).any(|process| {
            process.state != ProcessState::Ended && host.is_none_or(|host| host == process.host)
        })
    }
}

impl Kernel {
    /// Runs preempted fibers to their next wait, before a kill on `host`, or on any host.
    ///
    /// All hosts share one memory. A fiber that was killed inside `println!`, or while it sends a
    /// result to the scenario, would leave a lock that other hosts need.
    #[inline(never)] // See `World::state`.
    pub(crate) fn settle(&self, host: Option<HostId>) {
        let mut state = self.lock();
        if !state.has_preempted(host) {
            return;
        }
        let Some(switches) = &mut state.switches else { return };
        switches.settlers += 1;
        // The preempted fibers of all hosts: they may hold a lock that a fiber of this host needs.
        for waker in switches.preempted.iter().filter_map(|fiber| fiber.waker.as_ref()) {
            waker.wake(Wake::Ready);
        }
        while state.has_preempted(None) {
            drop(state);
            squall_fiber::yield_now();
            state = self.lock();
        }
        if let Some(switches) = &mut state.switches {
            switches.settlers -= 1;
        }
    }
}
