//! Makes the writes of all partitions leave together, in a *wave*, so that their messages to a peer
//! share one packet, and the peer's responses another.
//!
//! It applies the rule of `gate.rs` to the requests of all partitions on one worker. A partition
//! that is stuck must not hold up the others, so the bundles in flight stop counting if none ends
//! within [`TIMEOUT`].

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::gate::{Gate, Threshold};

const TIMEOUT: Duration = Duration::from_millis(5);

pub(crate) struct Waves {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    gate: Gate,
    next: Wave,
    era: Era,
    ended_bundles: u64,
}

/// Counts the waves that have left.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Wave(u64);

/// Counts how often the timeout has expired. The gate has only the bundles of the present era.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Era(u64);

impl State {
    fn release(&mut self) {
        self.next.0 += 1;
        self.gate.wake();
    }
}

impl Default for Waves {
    fn default() -> Self {
        let state = State { gate: Gate::new(Threshold::AlmostAll), ..State::default() };
        Self { state: Mutex::new(state) }
    }
}

impl Waves {
    /// Counts one request as in flight, if it will probably have no company.
    pub(super) fn begin_lone_request(&self) -> Option<Era> {
        let mut state = self.state.lock();
        state.gate.is_quiet().then(|| {
            state.gate.add_waiting();
            state.gate.begin_bundle(1);
            state.era
        })
    }

    /// Counts a request, and returns the wave that will take it.
    pub(super) fn add_waiting(&self) -> Wave {
        let mut state = self.state.lock();
        state.gate.add_waiting();
        state.next
    }

    pub(super) fn next(&self) -> Wave {
        self.state.lock().next
    }

    /// Waits until `wave` has left, and releases it when that is worthwhile.
    pub(super) fn wait_for(&self, wave: Wave) {
        let mut state = self.state.lock();
        while state.next == wave {
            if state.gate.is_worthwhile() {
                return state.release();
            }
            let (change, ended_bundles) = (state.gate.listen(), state.ended_bundles);
            let is_late =
                MutexGuard::unlocked(&mut state, || change.wait_timeout(TIMEOUT).is_err());
            if is_late && state.next == wave && state.ended_bundles == ended_bundles {
                state.era.0 += 1;
                state.gate.end_all_bundles();
            }
        }
    }

    /// Lets the next wave leave now.
    pub(super) fn release(&self) {
        self.state.lock().release();
    }

    pub(super) fn begin_bundle(&self, requests: usize) -> Era {
        let mut state = self.state.lock();
        state.gate.begin_bundle(requests);
        state.era
    }

    pub(super) fn end_bundle(&self, requests: usize, begun_in: Era) {
        let mut state = self.state.lock();
        if state.era == begun_in {
            state.gate.end_bundle(requests);
            state.ended_bundles += 1;
        }
    }

    #[cfg(test)]
    pub(super) fn counts(&self) -> (usize, usize) {
        self.state.lock().gate.counts()
    }
}
